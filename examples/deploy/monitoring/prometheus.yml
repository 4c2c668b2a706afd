# Scrapes the three nodes of `quorumor dev`. For another cluster, list each node's --http address.
# Use one job per cluster; the alert QuorumorNodeDown matches job names that begin with "quorumor".
global:
  scrape_interval: 15s
  evaluation_interval: 15s

rule_files:
  - alerts.yml

scrape_configs:
  - job_name: quorumor
    static_configs:
      - targets: ["127.0.0.1:7402", "127.0.0.1:7412", "127.0.0.1:7422"]

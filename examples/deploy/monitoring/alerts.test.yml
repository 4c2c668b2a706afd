# Cases for `promtool test rules`. Each alert fires for the instance "bad" and for no other.
rule_files:
  - alerts.yml

tests:
  - interval: 1m
    input_series:
      - { series: 'up{job="quorumor",instance="bad"}', values: 0x30 }
      - { series: 'up{job="quorumor",instance="good"}', values: 1x30 }
      - { series: 'up{job="quorumor",instance="restarted"}', values: 1x18 0 1x10 }
    alert_rule_test:
      - alertname: QuorumorNodeDown
        eval_time: 19m
        exp_alerts:
          - exp_labels: { job: quorumor, instance: bad, severity: warning }
            exp_annotations:
              summary: >-
                Prometheus cannot scrape bad.
              remedy: >-
                Start the node. If it runs, check that its --http address is reachable from
                Prometheus.

  - interval: 1m
    input_series:
      - { series: 'quorumor_peers_down{job="quorumor",instance="bad"}', values: 1x30 }
      - { series: 'quorumor_peers_down{job="quorumor",instance="good"}', values: 0x30 }
    alert_rule_test:
      - alertname: QuorumorPeerDown
        eval_time: 20m
        exp_alerts:
          - exp_labels: { job: quorumor, instance: bad, severity: warning }
            exp_annotations:
              summary: >-
                bad cannot reach a peer.
              remedy: >-
                Find the peer with `quorumor members`. Start it or repair the network; if it is gone
                for good, run `quorumor retire NODE`.

  - interval: 1m
    input_series:
      - { series: 'quorumor_voters_up{job="quorumor",instance="bad"}', values: 2x30 }
      - { series: 'quorumor_voters{job="quorumor",instance="bad"}', values: 4x30 }
      - { series: 'quorumor_epoch{job="quorumor",instance="bad"}', values: 1x30 }
      - { series: 'quorumor_voters_up{job="quorumor",instance="good"}', values: 2x30 }
      - { series: 'quorumor_voters{job="quorumor",instance="good"}', values: 3x30 }
      - { series: 'quorumor_epoch{job="quorumor",instance="good"}', values: 1x30 }
      - { series: 'quorumor_voters_up{job="quorumor",instance="eventual"}', values: 1x30 }
      - { series: 'quorumor_voters{job="quorumor",instance="eventual"}', values: 3x30 }
      - { series: 'quorumor_epoch{job="quorumor",instance="eventual"}', values: 2x30 }
    alert_rule_test:
      - alertname: QuorumorNoQuorum
        eval_time: 20m
        exp_alerts:
          - exp_labels: { job: quorumor, instance: bad, severity: critical }
            exp_annotations:
              summary: >-
                bad cannot reach a majority of voters and refuses requests.
              remedy: >-
                Start the missing voters or repair the network. If a majority is lost for good, run
                `quorumor recover` on a survivor.

  - interval: 1m
    input_series:
      - { series: 'quorumor_writes_refused{job="quorumor",instance="bad"}', values: 1x30 }
      - { series: 'quorumor_writes_refused{job="quorumor",instance="good"}', values: 0x30 }
    alert_rule_test:
      - alertname: QuorumorWritesRefused
        eval_time: 20m
        exp_alerts:
          - exp_labels: { job: quorumor, instance: bad, severity: critical }
            exp_annotations:
              summary: >-
                bad refuses writes.
              remedy: >-
                `quorumor status` gives the reason. Usually the disk is full: free some space.

  - interval: 1m
    input_series:
      - { series: 'quorumor_damage_total{job="quorumor",instance="bad"}', values: 0x15 1x15 }
      - { series: 'quorumor_damage_total{job="quorumor",instance="good"}', values: 1x30 }
    alert_rule_test:
      - alertname: QuorumorDivergence
        eval_time: 20m
        exp_alerts:
          - exp_labels: { job: quorumor, instance: bad, severity: critical }
            exp_annotations:
              summary: >-
                bad and a peer hold the same writes but different data.
              remedy: >-
                The nodes start a repair themselves; confirm it with `quorumor status --wait-converged
                2m`. The node's log names the peer. If it recurs, check both machines' memory and
                disks, and replace the faulty node.

  - interval: 1m
    input_series:
      - { series: 'quorumor_collection_blocked_seconds{job="quorumor",instance="bad",peer="ab12"}', values: 3000+60x30 }
      - { series: 'quorumor_collection_blocked_seconds{job="quorumor",instance="good",peer="ab12"}', values: 0+60x30 }
    alert_rule_test:
      - alertname: QuorumorCollectionBlocked
        eval_time: 20m
        exp_alerts:
          - exp_labels: { job: quorumor, instance: bad, severity: warning, peer: ab12 }
            exp_annotations:
              summary: >-
                Member ab12 has been down for over an hour, so bad cannot purge deleted and expired
                keys.
              remedy: >-
                Start the member, or run `quorumor retire ab12`.

  - interval: 1m
    input_series:
      - { series: 'quorumor_memory_bytes{job="quorumor",instance="bad"}', values: 95x30 }
      - { series: 'quorumor_memory_limit_bytes{job="quorumor",instance="bad"}', values: 100x30 }
      - { series: 'quorumor_memory_bytes{job="quorumor",instance="good"}', values: 80x30 }
      - { series: 'quorumor_memory_limit_bytes{job="quorumor",instance="good"}', values: 100x30 }
      - { series: 'quorumor_memory_bytes{job="quorumor",instance="unlimited"}', values: 95x30 }
      - { series: 'quorumor_memory_limit_bytes{job="quorumor",instance="unlimited"}', values: 0x30 }
    alert_rule_test:
      - alertname: QuorumorMemoryHigh
        eval_time: 20m
        exp_alerts:
          - exp_labels: { job: quorumor, instance: bad, severity: warning }
            exp_annotations:
              summary: >-
                bad uses over 90% of its memory limit.
              remedy: >-
                Delete keys or raise --max-memory. At the limit, writes fail with -OOM.

  - interval: 1m
    input_series:
      - { series: 'quorumor_convergence_seconds_bucket{job="quorumor",instance="bad",le="1.0"}', values: 0+90x30 }
      - { series: 'quorumor_convergence_seconds_bucket{job="quorumor",instance="bad",le="2.5"}', values: 0+100x30 }
      - { series: 'quorumor_convergence_seconds_bucket{job="quorumor",instance="bad",le="+Inf"}', values: 0+100x30 }
      - { series: 'quorumor_convergence_seconds_bucket{job="quorumor",instance="good",le="1.0"}', values: 0+100x30 }
      - { series: 'quorumor_convergence_seconds_bucket{job="quorumor",instance="good",le="2.5"}', values: 0+100x30 }
      - { series: 'quorumor_convergence_seconds_bucket{job="quorumor",instance="good",le="+Inf"}', values: 0+100x30 }
    alert_rule_test:
      - alertname: QuorumorConvergenceSlow
        eval_time: 20m
        exp_alerts:
          - exp_labels: { job: quorumor, instance: bad, severity: warning }
            exp_annotations:
              summary: >-
                Writes at bad take over 1 s to reach all peers (p99).
              remedy: >-
                Find the lagging peer with `quorumor status`, and check its CPU, disk and link.

  - interval: 1m
    input_series:
      - { series: 'quorumor_convergence_incomplete_total{job="quorumor",instance="bad",reason="timeout"}', values: 0x15 1x15 }
      - { series: 'quorumor_convergence_incomplete_total{job="quorumor",instance="good",reason="peer_lost"}', values: 0x15 1x15 }
    alert_rule_test:
      - alertname: QuorumorConvergenceStalled
        eval_time: 20m
        exp_alerts:
          - exp_labels: { job: quorumor, instance: bad, severity: warning, reason: timeout }
            exp_annotations:
              summary: >-
                A write at bad did not reach all live peers within 60 s.
              remedy: >-
                Run `quorumor status --wait-converged 2m` to find the peer. It may be catching up;
                otherwise check its disk and link.

  - interval: 1m
    input_series:
      - { series: 'quorumor_switching{job="quorumor",instance="bad"}', values: 1x30 }
      - { series: 'quorumor_switching{job="quorumor",instance="good"}', values: 0x17 1x13 }
    alert_rule_test:
      - alertname: QuorumorSwitchStuck
        eval_time: 20m
        exp_alerts:
          - exp_labels: { job: quorumor, instance: bad, severity: warning }
            exp_annotations:
              summary: >-
                A mode switch at bad has not finished.
              remedy: >-
                Run `quorumor mode` to see its state, and start the members that are down.

  - interval: 1m
    input_series:
      - { series: 'quorumor_orphans{job="quorumor",instance="bad"}', values: 3x30 }
      - { series: 'quorumor_orphans{job="quorumor",instance="good"}', values: 0x30 }
    alert_rule_test:
      - alertname: QuorumorOrphans
        eval_time: 20m
        exp_alerts:
          - exp_labels: { job: quorumor, instance: bad, severity: warning }
            exp_annotations:
              summary: >-
                bad has set aside writes that conflict with the cluster's.
              remedy: >-
                List them with `quorumor orphans`, write again those that you need, then dismiss them.

  - interval: 1m
    input_series:
      - { series: 'quorumor_shards_unavailable{job="quorumor",instance="bad"}', values: 2x30 }
      - { series: 'quorumor_shards_unavailable{job="quorumor",instance="good"}', values: 0x19 2 0x10 }
      - { series: 'quorumor_shards_under_replicated{job="quorumor",instance="bad"}', values: 3x30 }
      - { series: 'quorumor_shards_under_replicated{job="quorumor",instance="good"}', values: 0x10 3x20 }
    alert_rule_test:
      - alertname: QuorumorShardUnavailable
        eval_time: 20m
        exp_alerts:
          - exp_labels: { job: quorumor, instance: bad, severity: critical }
            exp_annotations:
              summary: >-
                bad reaches no replica of 2 shard(s), so requests for their keys fail.
              remedy: >-
                `quorumor shards` names the nodes that hold them. Start one, or repair the network.
      - alertname: QuorumorShardUnderReplicated
        eval_time: 20m
        exp_alerts:
          - exp_labels: { job: quorumor, instance: bad, severity: warning }
            exp_annotations:
              summary: >-
                bad reaches too few replicas of 3 shard(s).
              remedy: >-
                Start the nodes that `quorumor shards` shows as down. If one is lost, `quorumor retire
                NODE` copies its shards to other nodes.

  # A partitioned node lists no voters, because they differ by shard.
  - interval: 1m
    input_series:
      - { series: 'quorumor_shards_without_quorum{job="quorumor",instance="bad"}', values: 1x30 }
      - { series: 'quorumor_shards_without_quorum{job="quorumor",instance="good"}', values: 0x30 }
      - { series: 'quorumor_voters{job="quorumor",instance="good"}', values: 0x30 }
      - { series: 'quorumor_voters_up{job="quorumor",instance="good"}', values: 0x30 }
      - { series: 'quorumor_epoch{job="quorumor",instance="good"}', values: 1x30 }
    alert_rule_test:
      - alertname: QuorumorNoQuorum
        eval_time: 20m
        exp_alerts: []
      - alertname: QuorumorShardNoQuorum
        eval_time: 20m
        exp_alerts:
          - exp_labels: { job: quorumor, instance: bad, severity: critical }
            exp_annotations:
              summary: >-
                bad has no quorum for 1 shard(s).
              remedy: >-
                Start the nodes that `quorumor shards` shows as down. If they are lost for good, run
                `quorumor recover`.

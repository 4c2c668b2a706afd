# Alert rules for Quorumor. The thresholds suit a LAN.
# After a change, run `promtool test rules alerts.test.yml`.
groups:
  - name: quorumor
    rules:
      - alert: QuorumorNodeDown
        expr: up{job=~"quorumor.*"} == 0
        for: 1m
        labels:
          severity: warning
        annotations:
          summary: >-
            Prometheus cannot scrape {{ $labels.instance }}.
          remedy: >-
            Start the node. If it runs, check that its --http address is reachable from Prometheus.

      - alert: QuorumorPeerDown
        expr: quorumor_peers_down > 0
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: >-
            {{ $labels.instance }} cannot reach a peer.
          remedy: >-
            Find the peer with `quorumor members`. Start it or repair the network; if it is gone for
            good, run `quorumor retire NODE`.

      - alert: QuorumorNoQuorum
        expr: quorumor_voters_up * 2 <= (quorumor_voters > 0) and quorumor_epoch % 2 == 1
        for: 30s
        labels:
          severity: critical
        annotations:
          summary: >-
            {{ $labels.instance }} cannot reach a majority of voters and refuses requests.
          remedy: >-
            Start the missing voters or repair the network. If a majority is lost for good, run
            `quorumor recover` on a survivor.

      - alert: QuorumorWritesRefused
        expr: quorumor_writes_refused == 1
        for: 1m
        labels:
          severity: critical
        annotations:
          summary: >-
            {{ $labels.instance }} refuses writes.
          remedy: >-
            `quorumor status` gives the reason. Usually the disk is full: free some space.

      - alert: QuorumorDivergence
        expr: increase(quorumor_damage_total[15m]) > 0
        labels:
          severity: critical
        annotations:
          summary: >-
            {{ $labels.instance }} and a peer hold the same writes but different data.
          remedy: >-
            The nodes start a repair themselves; confirm it with `quorumor status --wait-converged
            2m`. The node's log names the peer. If it recurs, check both machines' memory and disks,
            and replace the faulty node.

      - alert: QuorumorCollectionBlocked
        expr: quorumor_collection_blocked_seconds > 3600
        labels:
          severity: warning
        annotations:
          summary: >-
            Member {{ $labels.peer }} has been down for over an hour, so {{ $labels.instance }} cannot
            purge deleted and expired keys.
          remedy: >-
            Start the member, or run `quorumor retire {{ $labels.peer }}`.

      - alert: QuorumorMemoryHigh
        expr: quorumor_memory_bytes / (quorumor_memory_limit_bytes > 0) > 0.9
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: >-
            {{ $labels.instance }} uses over 90% of its memory limit.
          remedy: >-
            Delete keys or raise --max-memory. At the limit, writes fail with -OOM.

      - alert: QuorumorConvergenceSlow
        expr: histogram_quantile(0.99, rate(quorumor_convergence_seconds_bucket[5m])) > 1
        for: 10m
        labels:
          severity: warning
        annotations:
          summary: >-
            Writes at {{ $labels.instance }} take over 1 s to reach all peers (p99).
          remedy: >-
            Find the lagging peer with `quorumor status`, and check its CPU, disk and link.

      - alert: QuorumorConvergenceStalled
        expr: increase(quorumor_convergence_incomplete_total{reason="timeout"}[10m]) > 0
        labels:
          severity: warning
        annotations:
          summary: >-
            A write at {{ $labels.instance }} did not reach all live peers within 60 s.
          remedy: >-
            Run `quorumor status --wait-converged 2m` to find the peer. It may be catching up;
            otherwise check its disk and link.

      - alert: QuorumorSwitchStuck
        expr: quorumor_switching == 1
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: >-
            A mode switch at {{ $labels.instance }} has not finished.
          remedy: >-
            Run `quorumor mode` to see its state, and start the members that are down.

      - alert: QuorumorOrphans
        expr: quorumor_orphans > 0
        labels:
          severity: warning
        annotations:
          summary: >-
            {{ $labels.instance }} has set aside writes that conflict with the cluster's.
          remedy: >-
            List them with `quorumor orphans`, write again those that you need, then dismiss them.

      - alert: QuorumorShardUnavailable
        expr: quorumor_shards_unavailable > 0
        for: 1m
        labels:
          severity: critical
        annotations:
          summary: >-
            {{ $labels.instance }} reaches no replica of {{ $value }} shard(s), so requests for their
            keys fail.
          remedy: >-
            `quorumor shards` names the nodes that hold them. Start one, or repair the network.

      - alert: QuorumorShardNoQuorum
        expr: quorumor_shards_without_quorum > 0
        for: 30s
        labels:
          severity: critical
        annotations:
          summary: >-
            {{ $labels.instance }} has no quorum for {{ $value }} shard(s).
          remedy: >-
            Start the nodes that `quorumor shards` shows as down. If they are lost for good, run
            `quorumor recover`.

      - alert: QuorumorShardUnderReplicated
        expr: quorumor_shards_under_replicated > 0
        for: 15m
        labels:
          severity: warning
        annotations:
          summary: >-
            {{ $labels.instance }} reaches too few replicas of {{ $value }} shard(s).
          remedy: >-
            Start the nodes that `quorumor shards` shows as down. If one is lost, `quorumor retire
            NODE` copies its shards to other nodes.

# Alert rules for Prometheus. Run their tests with: promtool test rules monitoring/alerts*.test.yml
# docs/checks.md#alerts is generated from this file.
# Rules about a whole cluster join caskade_cluster_info, so that no other cluster hides it. Their `or` keeps nodes of
# release 0.3.0 and older, which lack that metric.
groups:
  - name: caskade
    rules:
      - alert: CaskadeNodeDown
        expr: up{job="caskade"} == 0
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.instance }} does not answer"
          action: Look at its log and start it again. Its keys are served by the other nodes.
      - alert: CaskadeKeysUnavailable
        expr: max by (cluster_id) (caskade_cluster_partitions_unavailable * ignoring (cluster_id) group_left (cluster_id) caskade_cluster_info or ignoring (cluster_id) caskade_cluster_partitions_unavailable) > 0
        for: 30s
        labels: {severity: critical}
        annotations:
          summary: "{{ $value }} of 1024 partitions have no live primary: requests for their keys fail"
          action: Start the nodes that are down. If one is lost for good, see `caskctl partition give-up all`.
      - alert: CaskadeNoCoordinator
        expr: max by (cluster_id) (caskade_coordinator_known * ignoring (cluster_id) group_left (cluster_id) caskade_cluster_info or ignoring (cluster_id) caskade_coordinator_known) == 0
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: No node knows a coordinator, so no failover is possible
          action: Start the voters that are down (`caskctl status`); if they are lost for good, see docs/failures.md#loss-of-the-majority.
      - alert: CaskadeNoLease
        expr: caskade_lease_held == 0
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.instance }} has no lease and serves none of its partitions"
          action: Check its network to the other nodes; `caskctl status` at this node has the reason.
      - alert: CaskadeUnderReplicated
        expr: max by (cluster_id) (caskade_cluster_partitions_under_replicated * ignoring (cluster_id) group_left (cluster_id) caskade_cluster_info or ignoring (cluster_id) caskade_cluster_partitions_under_replicated) > 0
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "{{ $value }} of 1024 partitions have fewer complete copies than they should"
          action: Start the node that is down, or rebuild its copies with `caskctl node rebuild NODE`.
      - alert: CaskadeDiskMinimum
        expr: caskade_disk_size_bytes > 0 and caskade_disk_free_bytes < caskade_disk_minimum_bytes
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.instance }} rejects writes that add data: its disk is at the minimum"
          action: Delete keys, enlarge the file system or add a node. Reads and deletes continue.
      - alert: CaskadeCrashLoop
        expr: max_over_time(caskade_recent_crashes[5m]) >= 3
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.instance }} has crashed three times or more within 15 minutes"
          action: Read the end of its log before each start, and the kernel's log for a kill for lack of memory.
      - alert: CaskadeMemoryFull
        expr: caskade_memory_state >= 2
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.instance }} rejects writes that add data: its memory is full"
          action: Delete keys, add a node, or restart it with more memory. Reads and deletes continue.
      - alert: CaskadeMemoryLow
        expr: caskade_memory_state >= 1
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} uses about two thirds of its memory limit or more"
          action: Delete keys, add a node, or restart it with more memory. At three quarters it rejects writes.
      - alert: CaskadeCopiesWithoutRoom
        expr: caskade_copies_without_room > 0
        for: 2m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} lacks the disk space or memory for new copies"
          action: Delete keys, add a node, or give it more disk space or memory. The copies continue by themselves.
      - alert: CaskadeDiskOverdue
        expr: caskade_disk_overdue == 1
        labels: {severity: critical}
        annotations:
          summary: "A sync or read of {{ $labels.instance }} has taken longer than disk_timeout_ms"
          action: Check the device and the kernel's log. Other nodes serve its keys, and it returns by itself.
      - alert: CaskadeDiskFullSoon
        # The last term: six hours have been measured. A shorter time says nothing about the next days.
        expr: caskade_disk_size_bytes > 0 and predict_linear(caskade_disk_free_bytes[6h], 4 * 86400) < caskade_disk_minimum_bytes and caskade_disk_free_bytes offset 6h
        for: 1h
        labels: {severity: warning}
        annotations:
          summary: "The disk of {{ $labels.instance }} reaches its minimum within four days at the present rate"
          action: Enlarge the file system or add a node.
      - alert: CaskadeSlowDisk
        expr: histogram_quantile(0.99, rate(caskade_store_sync_seconds_bucket[5m])) > 0.1
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "The disk of {{ $labels.instance }} takes more than 100 ms for one in a hundred syncs"
          action: Look for other programs that use the disk, or move the data directory to a faster one.
      - alert: CaskadeDamagedRecords
        expr: increase(caskade_damaged_records_total{result="missing"}[1h]) > 0 or caskade_partitions_damaged > 0
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.instance }} has damaged records that no other copy restores"
          action: Start the nodes that are down; `caskctl partition give-up all` names the keys.
      - alert: CaskadeClockWrong
        expr: abs(caskade_clock_offset_seconds) > 0.5
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "The clock of {{ $labels.instance }} is wrong by {{ $value }} s"
          action: Correct it (NTP). No key expires early or late because of it.
      - alert: CaskadeClientsRejected
        expr: rate(caskade_connections_rejected_total{reason="refused"}[5m]) > 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} rejects client connections"
          action: Raise max_clients, or look for clients that open too many connections (CLIENT LIST).
      - alert: CaskadeSlowCommands
        expr: histogram_quantile(0.99, sum by (instance, le) (rate(caskade_command_duration_seconds_bucket[5m]))) > 0.25
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "1 % of the commands at {{ $labels.instance }} take longer than {{ $value }} s"
          action: Compare disks, CPU and copies in progress of the nodes (`casktop`).
      - alert: CaskadePeersRejected
        expr: rate(caskade_peer_rejected_total[5m]) > 0
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} rejects peers or their messages: {{ $labels.kind }}"
          action: "`caskctl status` and the log have the remedy for each kind."
      - alert: CaskadeCertificateEnds
        expr: caskade_certificate_end_timestamp_seconds > 0 and caskade_certificate_end_timestamp_seconds - time() < 14 * 86400
        labels: {severity: warning}
        annotations:
          summary: "The certificate of {{ $labels.instance }} ends within two weeks, or has ended"
          action: Replace the files of tls_cert and tls_key. The node uses new ones within seconds.
      - alert: CaskadeDatabaseFull
        expr: max by (cluster_id, database) (caskade_database_full * ignoring (cluster_id, database) group_left (cluster_id) caskade_cluster_info or ignoring (cluster_id) caskade_database_full) > 0
        for: 2m
        labels: {severity: critical}
        annotations:
          summary: "Database {{ $labels.database }} is full, and rejects the writes that add data"
          action: Delete keys, or raise the limit with `caskctl database limit`. Start or remove nodes that are down.
      - alert: CaskadeBackupOld
        # Two days: for daily backups. Raise it if yours are less frequent. A cluster without any backup does not fire.
        expr: time() - (max by (cluster_id) (caskade_last_backup_timestamp_seconds * ignoring (cluster_id) group_left (cluster_id) caskade_cluster_info or ignoring (cluster_id) caskade_last_backup_timestamp_seconds) > 0) > 2 * 86400
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "The last complete backup is {{ $value | humanizeDuration }} old"
          action: Run `caskctl backup create DIRECTORY`, and look for the reason why it no longer runs by itself.
      - alert: CaskadeStandbyOld
        # Five minutes: for the default of --every. The job reads --metrics-listen of `caskctl export --follow`.
        expr: caskctl_standby_age_seconds > 300 or up{job="caskade-standby"} == 0
        for: 2m
        labels: {severity: warning}
        annotations:
          summary: "The standby of {{ $labels.instance }} gets no new snapshots"
          action: The output of `caskctl export --follow` has the reason. If it has ended, start it again.
      - alert: CaskadeStandbyChanged
        expr: increase(caskctl_standby_repaired_keys_total[15m]) > 0
        labels: {severity: warning}
        annotations:
          summary: "Keys have changed or vanished in the standby of {{ $labels.instance }}"
          action: The output of `caskctl export --follow` names them; it sets them back. Stop the client that writes there.
      - alert: CaskadeLogLinesDropped
        expr: increase(caskade_log_lines_dropped_total[10m]) > 0
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} cannot write its log"
          action: Check the disk or the reader of the log. The node itself is not affected.
      # One rule for each background job of docs/monitoring.md#background-jobs. The node sets the limit of each age.
      - alert: CaskadeExpiryBehind
        expr: caskade_backlog_age_seconds{work="expiry"} > caskade_backlog_age_limit_seconds
        for: 2m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} removes expired keys late"
          action: Check its processors and its disk. If they are busy, add a node or write fewer keys with a TTL.
      - alert: CaskadeTombstonesBehind
        expr: caskade_backlog_age_seconds{work="tombstones"} > caskade_backlog_age_limit_seconds
        for: 2m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} keeps deleted keys in memory for a copy that is absent or incomplete"
          action: Start or replace the nodes that are down, and let the copies end (`caskctl tasks`).
      - alert: CaskadeCopiesBehind
        expr: caskade_backlog_age_seconds{work="copies"} > caskade_backlog_age_limit_seconds
        for: 2m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} copies partitions to other nodes too slowly"
          action: Continue a paused plan, or raise its throttle, migration_bytes_per_s and background_bytes_per_s.
      - alert: CaskadeEvictionBehind
        expr: caskade_backlog_age_seconds{work="eviction"} > caskade_backlog_age_limit_seconds
        for: 2m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} evicts too slowly, so a database stays above its limit"
          action: Start or replace the nodes that are down. Raise the limit, or write less to that database.
      - alert: CaskadeVotersBehind
        expr: caskade_backlog_age_seconds{work="voters"} > caskade_backlog_age_limit_seconds
        for: 2m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} has not spread the voters over the zones"
          action: Check the network and the disks of the nodes in the zones with few voters (`caskctl status`).
      - alert: CaskadeScrubBehind
        expr: caskade_backlog_age_seconds{work="scrub"} > caskade_backlog_age_limit_seconds
        for: 2m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} verifies its data files too rarely"
          action: Raise scrub_bytes_per_s and background_bytes_per_s.
      - alert: CaskadeHealingBehind
        expr: caskade_backlog_age_seconds{work="healing"} > caskade_backlog_age_limit_seconds
        for: 2m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} has damaged data files that are not healed"
          action: Start the nodes that are down, and check its free disk space. `caskctl events` names the records that no copy has.
      - alert: CaskadeRepairBehind
        expr: caskade_backlog_age_seconds{work="repair"} > caskade_backlog_age_limit_seconds
        for: 2m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} has not compared some partitions with their copies"
          action: Check its load and its network to the other nodes, or raise repair_interval_ms.
      - alert: CaskadeMergesBehind
        expr: caskade_backlog_age_seconds{work="merges"} > caskade_backlog_age_limit_seconds
        for: 2m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} compacts its data files late"
          action: Widen merge_window, or raise merge_bytes_per_s and background_bytes_per_s.
      - alert: CaskadeHintsBehind
        expr: caskade_backlog_age_seconds{work="hints"} > caskade_backlog_age_limit_seconds
        for: 2m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} lacks hint files, so its next start is slow"
          action: Check its free disk space, and raise merge_bytes_per_s.
      - alert: CaskadeHistoryBehind
        expr: caskade_backlog_age_seconds{work="history"} > caskade_backlog_age_limit_seconds
        for: 2m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} keeps history beyond history_keep_s or history_bytes"
          action: Check its disk, and raise merge_bytes_per_s.
      - alert: CaskadeSweepBehind
        expr: caskade_backlog_age_seconds{work="sweep"} > caskade_backlog_age_limit_seconds
        for: 2m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} frees the pages of removed collections late"
          action: Check its processors and its disk. If they are busy, add a node.
      - alert: CaskadeReleaseBehind
        expr: caskade_backlog_age_seconds{work="release"} > caskade_backlog_age_limit_seconds
        for: 2m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} keeps the data of partitions that have moved to other nodes"
          action: Check its lease and its free disk space. Its log has the reason.
      - alert: CaskadeTransactionsBehind
        expr: caskade_backlog_age_seconds{work="transactions"} > caskade_backlog_age_limit_seconds
        for: 2m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} has unfinished transactions, whose keys stay locked"
          action: Start or replace the nodes that are down. `caskctl events` names a node that they wait for.

# Tests of the alert rules: promtool test rules monitoring/alerts.test.yml
rule_files: [alerts.yml]
evaluation_interval: 15s
tests:
  - name: a dead node fires, and the copies it lacks once ten minutes have passed
    interval: 15s
    input_series:
      - {series: 'up{job="caskade", instance="one"}', values: "1x100"}
      - {series: 'up{job="caskade", instance="two"}', values: "1x4 0x96"}
      - {series: 'caskade_cluster_partitions_under_replicated{instance="one"}', values: "0x4 512x96"}
    alert_rule_test:
      - {eval_time: 1m, alertname: CaskadeNodeDown, exp_alerts: []}
      - eval_time: 3m
        alertname: CaskadeNodeDown
        exp_alerts:
          - exp_labels: {severity: critical, job: caskade, instance: two}
            exp_annotations:
              summary: two does not answer
              action: Look at its log and start it again. Its keys are served by the other nodes.
      - {eval_time: 5m, alertname: CaskadeUnderReplicated, exp_alerts: []}
      - eval_time: 15m
        alertname: CaskadeUnderReplicated
        exp_alerts:
          - exp_labels: {severity: warning}
            exp_annotations:
              summary: 512 of 1024 partitions have fewer complete copies than they should
              action: Start the node that is down, or rebuild its copies with `caskctl node rebuild NODE`.
  - name: a healthy cluster fires nothing, and a lost coordinator does
    interval: 15s
    input_series:
      - {series: 'caskade_coordinator_known{instance="one"}', values: "1x10 0x30"}
      - {series: 'caskade_lease_held{instance="one"}', values: "1x40"}
      - {series: 'caskade_cluster_partitions_unavailable{instance="one"}', values: "0x40"}
    alert_rule_test:
      - {eval_time: 2m, alertname: CaskadeNoCoordinator, exp_alerts: []}
      - {eval_time: 9m, alertname: CaskadeNoLease, exp_alerts: []}
      - {eval_time: 9m, alertname: CaskadeKeysUnavailable, exp_alerts: []}
      - eval_time: 5m
        alertname: CaskadeNoCoordinator
        exp_alerts:
          - exp_labels: {severity: critical}
            exp_annotations:
              summary: No node knows a coordinator, so no failover is possible
              action: Start the voters that are down (`caskctl status`); if they are lost for good, see docs/failures.md#loss-of-the-majority.
  - name: a standby fires if it falls behind or its process ends, and a current one does not
    interval: 1m
    input_series:
      - {series: 'caskctl_standby_age_seconds{job="caskade-standby", instance="current"}', values: "5x20"}
      - {series: 'caskctl_standby_age_seconds{job="caskade-standby", instance="behind"}', values: "5+60x20"}
      - {series: 'up{job="caskade-standby", instance="ended"}', values: "1x5 0x15"}
    alert_rule_test:
      - {eval_time: 6m, alertname: CaskadeStandbyOld, exp_alerts: []}
      - eval_time: 10m
        alertname: CaskadeStandbyOld
        exp_alerts:
          - exp_labels: {severity: warning, job: caskade-standby, instance: behind}
            exp_annotations:
              summary: The standby of behind gets no new snapshots
              action: The output of `caskctl export --follow` has the reason. If it has ended, start it again.
          - exp_labels: {severity: warning, job: caskade-standby, instance: ended}
            exp_annotations:
              summary: The standby of ended gets no new snapshots
              action: The output of `caskctl export --follow` has the reason. If it has ended, start it again.
  - name: a standby that other clients change fires, and so does one that stays in doubt
    interval: 1m
    input_series:
      - {series: 'caskctl_standby_repaired_keys_total{instance="quiet"}', values: "0x30"}
      - {series: 'caskctl_standby_repaired_keys_total{instance="flushed"}', values: "0x4 1000x25"}
      - {series: 'caskctl_standby_age_seconds{instance="flushed"}', values: "5x3 Inf 5x25"}
      - {series: 'caskctl_standby_age_seconds{instance="written"}', values: "5 5 Inf Inf Inf Inf Inf"}
    alert_rule_test:
      - {eval_time: 4m, alertname: CaskadeStandbyChanged, exp_alerts: []}
      - eval_time: 6m
        alertname: CaskadeStandbyChanged
        exp_alerts:
          - exp_labels: {severity: warning, instance: flushed}
            exp_annotations:
              summary: Keys have changed or vanished in the standby of flushed
              action: The output of `caskctl export --follow` names them; it sets them back. Stop the client that writes there.
      - {eval_time: 25m, alertname: CaskadeStandbyChanged, exp_alerts: []}
      - eval_time: 6m
        alertname: CaskadeStandbyOld
        exp_alerts:
          - exp_labels: {severity: warning, instance: written}
            exp_annotations:
              summary: The standby of written gets no new snapshots
              action: The output of `caskctl export --follow` has the reason. If it has ended, start it again.
  - name: a full database fires once for all nodes
    interval: 1m
    input_series:
      - {series: 'caskade_database_full{instance="one", database="1"}', values: "0x10"}
      - {series: 'caskade_database_full{instance="one", database="2"}', values: "1x10"}
      - {series: 'caskade_database_full{instance="two", database="2"}', values: "1x10"}
    alert_rule_test:
      - eval_time: 5m
        alertname: CaskadeDatabaseFull
        exp_alerts:
          - exp_labels: {severity: critical, database: "2"}
            exp_annotations:
              summary: Database 2 is full, and rejects the writes that add data
              action: Delete keys, or raise the limit with `caskctl database limit`. Start or remove nodes that are down.
  - name: CaskadeCrashLoop fires only for the node in that state
    input_series:
      - {series: 'caskade_recent_crashes{instance="one"}', values: "2x40"}
      - {series: 'caskade_recent_crashes{instance="two"}', values: "3x40"}
    interval: 15s
    alert_rule_test:
      - eval_time: 6m
        alertname: CaskadeCrashLoop
        exp_alerts:
          - exp_labels: {severity: critical, instance: two}
            exp_annotations:
              summary: "two has crashed three times or more within 15 minutes"
              action: Read the end of its log before each start, and the kernel's log for a kill for lack of memory.
  - name: CaskadeMemoryFull fires only for the node in that state
    input_series:
      - {series: 'caskade_memory_state{instance="one"}', values: "1x40"}
      - {series: 'caskade_memory_state{instance="two"}', values: "2x40"}
    interval: 15s
    alert_rule_test:
      - eval_time: 6m
        alertname: CaskadeMemoryFull
        exp_alerts:
          - exp_labels: {severity: critical, instance: two}
            exp_annotations:
              summary: "two rejects writes that add data: its memory is full"
              action: Delete keys, add a node, or restart it with more memory. Reads and deletes continue.
  - name: CaskadeMemoryLow fires only for the node in that state
    input_series:
      - {series: 'caskade_memory_state{instance="one"}', values: "0x40"}
      - {series: 'caskade_memory_state{instance="two"}', values: "1x40"}
    interval: 15s
    alert_rule_test:
      - eval_time: 6m
        alertname: CaskadeMemoryLow
        exp_alerts:
          - exp_labels: {severity: warning, instance: two}
            exp_annotations:
              summary: "two uses about two thirds of its memory limit or more"
              action: Delete keys, add a node, or restart it with more memory. At three quarters it rejects writes.
  - name: CaskadeCopiesWithoutRoom fires only for the node in that state
    input_series:
      - {series: 'caskade_copies_without_room{instance="one"}', values: "0x40"}
      - {series: 'caskade_copies_without_room{instance="two"}', values: "9x40"}
    interval: 15s
    alert_rule_test:
      - eval_time: 6m
        alertname: CaskadeCopiesWithoutRoom
        exp_alerts:
          - exp_labels: {severity: warning, instance: two}
            exp_annotations:
              summary: "two lacks the disk space or memory for new copies"
              action: Delete keys, add a node, or give it more disk space or memory. The copies continue by themselves.
  - name: a healthy cluster does not hide a sick one
    interval: 15s
    input_series:
      - {series: 'caskade_cluster_info{instance="one", cluster_id="a"}', values: "1x40"}
      - {series: 'caskade_cluster_info{instance="two", cluster_id="b"}', values: "1x40"}
      - {series: 'caskade_coordinator_known{instance="one"}', values: "1x40"}
      - {series: 'caskade_coordinator_known{instance="two"}', values: "0x40"}
    alert_rule_test:
      - eval_time: 3m
        alertname: CaskadeNoCoordinator
        exp_alerts:
          - exp_labels: {severity: critical, cluster_id: b}
            exp_annotations:
              summary: No node knows a coordinator, so no failover is possible
              action: Start the voters that are down (`caskctl status`); if they are lost for good, see docs/failures.md#loss-of-the-majority.

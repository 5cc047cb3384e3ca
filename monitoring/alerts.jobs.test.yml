# Tests of the alert rules for background jobs: promtool test rules monitoring/alerts.jobs.test.yml
rule_files: [alerts.yml]
evaluation_interval: 1m
tests:
  - name: expiry fires beyond its limit, and neither within it nor without one
    interval: 1m
    input_series:
      - {series: 'caskade_backlog_age_seconds{instance="late", work="expiry"}', values: "0+60x10"}
      - {series: 'caskade_backlog_age_limit_seconds{instance="late", work="expiry"}', values: "200x10"}
      - {series: 'caskade_backlog_age_seconds{instance="large", work="expiry"}', values: "0+60x10"}
      - {series: 'caskade_backlog_age_limit_seconds{instance="large", work="expiry"}', values: "9000x10"}
      - {series: 'caskade_backlog_age_seconds{instance="off", work="expiry"}', values: "9000x10"}
    alert_rule_test:
      - {eval_time: 5m, alertname: CaskadeExpiryBehind, exp_alerts: []}
      - eval_time: 7m
        alertname: CaskadeExpiryBehind
        exp_alerts:
          - exp_labels: {severity: warning, instance: late, work: expiry}
            exp_annotations:
              summary: late removes expired keys late
              action: Check its processors and its disk. If they are busy, add a node or write fewer keys with a TTL.
  - name: tombstones fires beyond its limit, and neither within it nor without one
    interval: 1m
    input_series:
      - {series: 'caskade_backlog_age_seconds{instance="late", work="tombstones"}', values: "0+60x10"}
      - {series: 'caskade_backlog_age_limit_seconds{instance="late", work="tombstones"}', values: "200x10"}
      - {series: 'caskade_backlog_age_seconds{instance="large", work="tombstones"}', values: "0+60x10"}
      - {series: 'caskade_backlog_age_limit_seconds{instance="large", work="tombstones"}', values: "9000x10"}
      - {series: 'caskade_backlog_age_seconds{instance="off", work="tombstones"}', values: "9000x10"}
    alert_rule_test:
      - {eval_time: 5m, alertname: CaskadeTombstonesBehind, exp_alerts: []}
      - eval_time: 7m
        alertname: CaskadeTombstonesBehind
        exp_alerts:
          - exp_labels: {severity: warning, instance: late, work: tombstones}
            exp_annotations:
              summary: late keeps deleted keys in memory for a copy that is absent or incomplete
              action: Start or replace the nodes that are down, and let the copies end (`caskctl tasks`).
  - name: copies fires beyond its limit, and neither within it nor without one
    interval: 1m
    input_series:
      - {series: 'caskade_backlog_age_seconds{instance="late", work="copies"}', values: "0+60x10"}
      - {series: 'caskade_backlog_age_limit_seconds{instance="late", work="copies"}', values: "200x10"}
      - {series: 'caskade_backlog_age_seconds{instance="large", work="copies"}', values: "0+60x10"}
      - {series: 'caskade_backlog_age_limit_seconds{instance="large", work="copies"}', values: "9000x10"}
      - {series: 'caskade_backlog_age_seconds{instance="off", work="copies"}', values: "9000x10"}
    alert_rule_test:
      - {eval_time: 5m, alertname: CaskadeCopiesBehind, exp_alerts: []}
      - eval_time: 7m
        alertname: CaskadeCopiesBehind
        exp_alerts:
          - exp_labels: {severity: warning, instance: late, work: copies}
            exp_annotations:
              summary: late copies partitions to other nodes too slowly
              action: Continue a paused plan, or raise its throttle, migration_bytes_per_s and background_bytes_per_s.
  - name: eviction fires beyond its limit, and neither within it nor without one
    interval: 1m
    input_series:
      - {series: 'caskade_backlog_age_seconds{instance="late", work="eviction"}', values: "0+60x10"}
      - {series: 'caskade_backlog_age_limit_seconds{instance="late", work="eviction"}', values: "200x10"}
      - {series: 'caskade_backlog_age_seconds{instance="large", work="eviction"}', values: "0+60x10"}
      - {series: 'caskade_backlog_age_limit_seconds{instance="large", work="eviction"}', values: "9000x10"}
      - {series: 'caskade_backlog_age_seconds{instance="off", work="eviction"}', values: "9000x10"}
    alert_rule_test:
      - {eval_time: 5m, alertname: CaskadeEvictionBehind, exp_alerts: []}
      - eval_time: 7m
        alertname: CaskadeEvictionBehind
        exp_alerts:
          - exp_labels: {severity: warning, instance: late, work: eviction}
            exp_annotations:
              summary: late evicts too slowly, so a database stays above its limit
              action: Start or replace the nodes that are down. Raise the limit, or write less to that database.
  - name: voters fires beyond its limit, and neither within it nor without one
    interval: 1m
    input_series:
      - {series: 'caskade_backlog_age_seconds{instance="late", work="voters"}', values: "0+60x10"}
      - {series: 'caskade_backlog_age_limit_seconds{instance="late", work="voters"}', values: "200x10"}
      - {series: 'caskade_backlog_age_seconds{instance="large", work="voters"}', values: "0+60x10"}
      - {series: 'caskade_backlog_age_limit_seconds{instance="large", work="voters"}', values: "9000x10"}
      - {series: 'caskade_backlog_age_seconds{instance="off", work="voters"}', values: "9000x10"}
    alert_rule_test:
      - {eval_time: 5m, alertname: CaskadeVotersBehind, exp_alerts: []}
      - eval_time: 7m
        alertname: CaskadeVotersBehind
        exp_alerts:
          - exp_labels: {severity: warning, instance: late, work: voters}
            exp_annotations:
              summary: late has not spread the voters over the zones
              action: Check the network and the disks of the nodes in the zones with few voters (`caskctl status`).
  - name: scrub fires beyond its limit, and neither within it nor without one
    interval: 1m
    input_series:
      - {series: 'caskade_backlog_age_seconds{instance="late", work="scrub"}', values: "0+60x10"}
      - {series: 'caskade_backlog_age_limit_seconds{instance="late", work="scrub"}', values: "200x10"}
      - {series: 'caskade_backlog_age_seconds{instance="large", work="scrub"}', values: "0+60x10"}
      - {series: 'caskade_backlog_age_limit_seconds{instance="large", work="scrub"}', values: "9000x10"}
      - {series: 'caskade_backlog_age_seconds{instance="off", work="scrub"}', values: "9000x10"}
    alert_rule_test:
      - {eval_time: 5m, alertname: CaskadeScrubBehind, exp_alerts: []}
      - eval_time: 7m
        alertname: CaskadeScrubBehind
        exp_alerts:
          - exp_labels: {severity: warning, instance: late, work: scrub}
            exp_annotations:
              summary: late verifies its data files too rarely
              action: Raise scrub_bytes_per_s and background_bytes_per_s.
  - name: healing fires beyond its limit, and neither within it nor without one
    interval: 1m
    input_series:
      - {series: 'caskade_backlog_age_seconds{instance="late", work="healing"}', values: "0+60x10"}
      - {series: 'caskade_backlog_age_limit_seconds{instance="late", work="healing"}', values: "200x10"}
      - {series: 'caskade_backlog_age_seconds{instance="large", work="healing"}', values: "0+60x10"}
      - {series: 'caskade_backlog_age_limit_seconds{instance="large", work="healing"}', values: "9000x10"}
      - {series: 'caskade_backlog_age_seconds{instance="off", work="healing"}', values: "9000x10"}
    alert_rule_test:
      - {eval_time: 5m, alertname: CaskadeHealingBehind, exp_alerts: []}
      - eval_time: 7m
        alertname: CaskadeHealingBehind
        exp_alerts:
          - exp_labels: {severity: warning, instance: late, work: healing}
            exp_annotations:
              summary: late has damaged data files that are not healed
              action: Start the nodes that are down, and check its free disk space. `caskctl events` names the records that no copy has.
  - name: repair fires beyond its limit, and neither within it nor without one
    interval: 1m
    input_series:
      - {series: 'caskade_backlog_age_seconds{instance="late", work="repair"}', values: "0+60x10"}
      - {series: 'caskade_backlog_age_limit_seconds{instance="late", work="repair"}', values: "200x10"}
      - {series: 'caskade_backlog_age_seconds{instance="large", work="repair"}', values: "0+60x10"}
      - {series: 'caskade_backlog_age_limit_seconds{instance="large", work="repair"}', values: "9000x10"}
      - {series: 'caskade_backlog_age_seconds{instance="off", work="repair"}', values: "9000x10"}
    alert_rule_test:
      - {eval_time: 5m, alertname: CaskadeRepairBehind, exp_alerts: []}
      - eval_time: 7m
        alertname: CaskadeRepairBehind
        exp_alerts:
          - exp_labels: {severity: warning, instance: late, work: repair}
            exp_annotations:
              summary: late has not compared some partitions with their copies
              action: Check its load and its network to the other nodes, or raise repair_interval_ms.
  - name: merges fires beyond its limit, and neither within it nor without one
    interval: 1m
    input_series:
      - {series: 'caskade_backlog_age_seconds{instance="late", work="merges"}', values: "0+60x10"}
      - {series: 'caskade_backlog_age_limit_seconds{instance="late", work="merges"}', values: "200x10"}
      - {series: 'caskade_backlog_age_seconds{instance="large", work="merges"}', values: "0+60x10"}
      - {series: 'caskade_backlog_age_limit_seconds{instance="large", work="merges"}', values: "9000x10"}
      - {series: 'caskade_backlog_age_seconds{instance="off", work="merges"}', values: "9000x10"}
    alert_rule_test:
      - {eval_time: 5m, alertname: CaskadeMergesBehind, exp_alerts: []}
      - eval_time: 7m
        alertname: CaskadeMergesBehind
        exp_alerts:
          - exp_labels: {severity: warning, instance: late, work: merges}
            exp_annotations:
              summary: late compacts its data files late
              action: Widen merge_window, or raise merge_bytes_per_s and background_bytes_per_s.
  - name: hints fires beyond its limit, and neither within it nor without one
    interval: 1m
    input_series:
      - {series: 'caskade_backlog_age_seconds{instance="late", work="hints"}', values: "0+60x10"}
      - {series: 'caskade_backlog_age_limit_seconds{instance="late", work="hints"}', values: "200x10"}
      - {series: 'caskade_backlog_age_seconds{instance="large", work="hints"}', values: "0+60x10"}
      - {series: 'caskade_backlog_age_limit_seconds{instance="large", work="hints"}', values: "9000x10"}
      - {series: 'caskade_backlog_age_seconds{instance="off", work="hints"}', values: "9000x10"}
    alert_rule_test:
      - {eval_time: 5m, alertname: CaskadeHintsBehind, exp_alerts: []}
      - eval_time: 7m
        alertname: CaskadeHintsBehind
        exp_alerts:
          - exp_labels: {severity: warning, instance: late, work: hints}
            exp_annotations:
              summary: late lacks hint files, so its next start is slow
              action: Check its free disk space, and raise merge_bytes_per_s.
  - name: history fires beyond its limit, and neither within it nor without one
    interval: 1m
    input_series:
      - {series: 'caskade_backlog_age_seconds{instance="late", work="history"}', values: "0+60x10"}
      - {series: 'caskade_backlog_age_limit_seconds{instance="late", work="history"}', values: "200x10"}
      - {series: 'caskade_backlog_age_seconds{instance="large", work="history"}', values: "0+60x10"}
      - {series: 'caskade_backlog_age_limit_seconds{instance="large", work="history"}', values: "9000x10"}
      - {series: 'caskade_backlog_age_seconds{instance="off", work="history"}', values: "9000x10"}
    alert_rule_test:
      - {eval_time: 5m, alertname: CaskadeHistoryBehind, exp_alerts: []}
      - eval_time: 7m
        alertname: CaskadeHistoryBehind
        exp_alerts:
          - exp_labels: {severity: warning, instance: late, work: history}
            exp_annotations:
              summary: late keeps history beyond history_keep_s or history_bytes
              action: Check its disk, and raise merge_bytes_per_s.
  - name: sweep fires beyond its limit, and neither within it nor without one
    interval: 1m
    input_series:
      - {series: 'caskade_backlog_age_seconds{instance="late", work="sweep"}', values: "0+60x10"}
      - {series: 'caskade_backlog_age_limit_seconds{instance="late", work="sweep"}', values: "200x10"}
      - {series: 'caskade_backlog_age_seconds{instance="large", work="sweep"}', values: "0+60x10"}
      - {series: 'caskade_backlog_age_limit_seconds{instance="large", work="sweep"}', values: "9000x10"}
      - {series: 'caskade_backlog_age_seconds{instance="off", work="sweep"}', values: "9000x10"}
    alert_rule_test:
      - {eval_time: 5m, alertname: CaskadeSweepBehind, exp_alerts: []}
      - eval_time: 7m
        alertname: CaskadeSweepBehind
        exp_alerts:
          - exp_labels: {severity: warning, instance: late, work: sweep}
            exp_annotations:
              summary: late frees the pages of removed collections late
              action: Check its processors and its disk. If they are busy, add a node.
  - name: release fires beyond its limit, and neither within it nor without one
    interval: 1m
    input_series:
      - {series: 'caskade_backlog_age_seconds{instance="late", work="release"}', values: "0+60x10"}
      - {series: 'caskade_backlog_age_limit_seconds{instance="late", work="release"}', values: "200x10"}
      - {series: 'caskade_backlog_age_seconds{instance="large", work="release"}', values: "0+60x10"}
      - {series: 'caskade_backlog_age_limit_seconds{instance="large", work="release"}', values: "9000x10"}
      - {series: 'caskade_backlog_age_seconds{instance="off", work="release"}', values: "9000x10"}
    alert_rule_test:
      - {eval_time: 5m, alertname: CaskadeReleaseBehind, exp_alerts: []}
      - eval_time: 7m
        alertname: CaskadeReleaseBehind
        exp_alerts:
          - exp_labels: {severity: warning, instance: late, work: release}
            exp_annotations:
              summary: late keeps the data of partitions that have moved to other nodes
              action: Check its lease and its free disk space. Its log has the reason.
  - name: transactions fires beyond its limit, and neither within it nor without one
    interval: 1m
    input_series:
      - {series: 'caskade_backlog_age_seconds{instance="late", work="transactions"}', values: "0+60x10"}
      - {series: 'caskade_backlog_age_limit_seconds{instance="late", work="transactions"}', values: "200x10"}
      - {series: 'caskade_backlog_age_seconds{instance="large", work="transactions"}', values: "0+60x10"}
      - {series: 'caskade_backlog_age_limit_seconds{instance="large", work="transactions"}', values: "9000x10"}
      - {series: 'caskade_backlog_age_seconds{instance="off", work="transactions"}', values: "9000x10"}
    alert_rule_test:
      - {eval_time: 5m, alertname: CaskadeTransactionsBehind, exp_alerts: []}
      - eval_time: 7m
        alertname: CaskadeTransactionsBehind
        exp_alerts:
          - exp_labels: {severity: warning, instance: late, work: transactions}
            exp_annotations:
              summary: late has unfinished transactions, whose keys stay locked
              action: Start or replace the nodes that are down. `caskctl events` names a node that they wait for.

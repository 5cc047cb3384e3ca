# Tests of the alert rules that take hours or days to fire: promtool test rules monitoring/alerts.days.test.yml
# They have their own file for the interval, because promtool evaluates all rules at each step.
rule_files: [alerts.yml]
evaluation_interval: 5m
tests:
  - name: a disk that fills is announced before it is full
    interval: 1m
    input_series:
      - {series: 'caskade_disk_size_bytes{instance="one"}', values: "1000000x800"}
      - {series: 'caskade_disk_minimum_bytes{instance="one"}', values: "30000x800"}
      - {series: 'caskade_disk_free_bytes{instance="one"}', values: "900000-200x800"}
    alert_rule_test:
      - {eval_time: 12h, alertname: CaskadeDiskMinimum, exp_alerts: []}
      - eval_time: 12h
        alertname: CaskadeDiskFullSoon
        exp_alerts:
          - exp_labels: {severity: warning, instance: one}
            exp_annotations:
              summary: The disk of one reaches its minimum within four days at the present rate
              action: Enlarge the file system or add a node.
  - name: two hours of writes do not announce a full disk
    interval: 1m
    input_series:
      - {series: 'caskade_disk_size_bytes{instance="one"}', values: "1000000x300"}
      - {series: 'caskade_disk_minimum_bytes{instance="one"}', values: "30000x300"}
      - {series: 'caskade_disk_free_bytes{instance="one"}', values: "900000-1000x300"}
    alert_rule_test:
      - {eval_time: 3h, alertname: CaskadeDiskFullSoon, exp_alerts: []}
  - name: a certificate fires two weeks before its end, and no TLS never
    interval: 1h
    input_series:
      - {series: 'caskade_certificate_end_timestamp_seconds{instance="one"}', values: "1296000x100"}
      - {series: 'caskade_certificate_end_timestamp_seconds{instance="two"}', values: "0x100"}
    alert_rule_test:
      - {eval_time: 20h, alertname: CaskadeCertificateEnds, exp_alerts: []}
      - eval_time: 30h
        alertname: CaskadeCertificateEnds
        exp_alerts:
          - exp_labels: {severity: warning, instance: one}
            exp_annotations:
              summary: The certificate of one ends within two weeks, or has ended
              action: Replace the files of tls_cert and tls_key. The node uses new ones within seconds.
  - name: missed backups fire after two days, and a cluster that never had one does not
    interval: 5m
    input_series:
      - {series: 'caskade_last_backup_timestamp_seconds{instance="one"}', values: "0x120 36000x700"}
      - {series: 'caskade_last_backup_timestamp_seconds{instance="two"}', values: "0x120 36000x700"}
    alert_rule_test:
      - {eval_time: 9h, alertname: CaskadeBackupOld, exp_alerts: []}
      - {eval_time: 57h, alertname: CaskadeBackupOld, exp_alerts: []}
      - eval_time: 60h
        alertname: CaskadeBackupOld
        exp_alerts:
          - exp_labels: {severity: warning}
            exp_annotations:
              summary: The last complete backup is 2d 2h 0m 0s old
              action: Run `caskctl backup create DIRECTORY`, and look for the reason why it no longer runs by itself.

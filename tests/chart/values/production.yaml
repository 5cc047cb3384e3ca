# Existing secrets, TLS, monitoring, and backups into a volume.
image: {repository: team/caskade, tag: custom, pullPolicy: Always, pullSecrets: [pull]}
volume: {size: 200Gi, storageClass: fast}
resources:
  limits: {memory: 8Gi}
auth:
  existingSecret: logins
  keys: {cluster: peers, password: redis-password, metrics: token}
tls: {existingSecret: certificate}
together: [1, 3]
settings: {repair_interval_ms: 7200000, disk_minimum: 1M, disk_low: 2M, sentinel: false}
terminationGracePeriodSeconds: 3600
nodeSelector: {disk: nvme}
tolerations: [{key: storage, operator: Exists}]
priorityClassName: databases
podLabels: {team: shop}
podAnnotations: {restarted: "1"}
monitoring:
  enabled: true
  labels: {release: prometheus}
backup: {destination: /backup/shop, restoreFrom: /backup/shop, existingClaim: backups, keep: 2}

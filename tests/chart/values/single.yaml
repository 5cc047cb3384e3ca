# One node with a file of users, and backups into an object store.
fullnameOverride: trial
nodes: 1
antiAffinity: preferred
redirect: cluster
service:
  type: LoadBalancer
  port: 7000
  annotations: {scope: internal}
settings: {replicas: 1, aclfile: /etc/caskade-users/acl}
extraVolumes: [{name: users, secret: {secretName: users}}]
extraVolumeMounts: [{name: users, mountPath: /etc/caskade-users}]
monitoring: {enabled: true, alerts: false}
backup: {destination: "s3://backups/trial", existingSecret: store, serviceAccountName: backups, schedule: "@hourly", rate: 20M}

# docs/kubernetes.md#values explains these values, and values.schema.json checks them.

# Name of the StatefulSet and of the clients' service. Empty: RELEASE-caskade, or RELEASE if that contains "caskade".
fullnameOverride: ""

# Number of nodes. Before you lower it, move the data of the last nodes away with `caskctl plan leave`.
nodes: 3

image:
  repository: caskade
  # Empty: the version of the chart.
  tag: ""
  # Empty: the default of Kubernetes.
  pullPolicy: ""
  # Names of secrets.
  pullSecrets: []

# The volume of each node. Kubernetes rejects a later change.
volume:
  size: 50Gi
  # Empty: the default class.
  storageClass: ""

# The page cache counts towards the memory limit.
resources:
  requests: {cpu: "1", memory: 2Gi}
  limits: {memory: 2Gi}

auth:
  # Empty: the installation creates a secret with random values. Set it if a tool applies the output of `helm template`.
  existingSecret: ""
  # Keys of the secret: the cluster secret, the password of the default user, and the token for HTTP.
  keys: {cluster: cluster, password: password, metrics: metrics}
  # The key of a second cluster secret that the nodes accept, while you change the cluster secret. Needs existingSecret.
  secondClusterKey: ""

tls:
  # A secret with tls.crt, tls.key and ca.crt. With it, the ports for clients and for HTTP accept only TLS.
  existingSecret: ""

# Kind of server that clients see. Cluster clients need "cluster".
redirect: standalone
# Only one node reports the role of a master, for clients that ask each pod for its role. Clients of the service need false.
singleMaster: false
# Opens port 26379 of the pods and of the service, which is only a sentinel. Its clients must reach the pods.
sentinelPort: false
# Clients find their master at that port without a password, for programs that cannot send one to a sentinel.
sentinelOpen: false
# Databases that a new cluster keeps together, such as [0].
together: []
# Any other setting of docs/settings.md, such as {replicas: 3, history_keep_s: 86400}.
settings: {}

service:
  type: ClusterIP
  port: 6379
  annotations: {}

# Time limit of a stop. A node that the cluster needs keeps running for all but the last 40 seconds of it.
terminationGracePeriodSeconds: 300
# required: each node needs a machine of its own. preferred: nodes may share one, as in a trial.
antiAffinity: required
# These six also apply to the jobs.
nodeSelector: {}
tolerations: []
priorityClassName: ""
podSecurityContext:
  runAsNonRoot: true
  runAsUser: 10001
  runAsGroup: 10001
  fsGroup: 10001
  fsGroupChangePolicy: OnRootMismatch
  seccompProfile: {type: RuntimeDefault}
podLabels: {}
podAnnotations: {}
# For files that settings name, such as an aclfile.
extraVolumes: []
extraVolumeMounts: []

monitoring:
  # Creates a ServiceMonitor, which needs the Prometheus operator.
  enabled: false
  # Also creates a PrometheusRule.
  alerts: true
  # Time between two scrapes. The alerts need 2m or less.
  interval: 15s
  # Labels by which your Prometheus selects both.
  labels: {}

backup:
  # s3://BUCKET/PREFIX, or a folder in /backup. Empty: no backups.
  destination: ""
  # The claim to mount at /backup.
  existingClaim: ""
  schedule: "0 3 * * *"
  timeZone: Etc/UTC
  keep: 14
  # Bytes per second such as 20M, auto or full.
  rate: auto
  # Time limit of one backup. The next one continues an interrupted one.
  deadlineSeconds: 43200
  # A secret whose keys become variables, such as AWS_ACCESS_KEY_ID and AWS_ENDPOINT_URL.
  existingSecret: ""
  # An account that has a role in the object store.
  serviceAccountName: ""
  # caskctl needs about 50 bytes for each key, and 200 MiB of buffers.
  resources:
    requests: {cpu: 250m, memory: 512Mi}
  # A place like `destination`. Creates a suspended CronJob, from which you start a restore by hand.
  restoreFrom: ""

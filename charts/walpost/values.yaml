# For high availability: one pod reads each slot, and the other is a standby.
replicas: 2

image:
  repository: "" # required: where you have pushed the image
  tag: "" # the chart's appVersion
  pullPolicy: IfNotPresent
imagePullSecrets: []

# The worker file: properties of Kafka Connect's workers and Kafka's clients, such as
#   bootstrap.servers: kafka:9092
# The second listener accepts writes through `kubectl port-forward`; the first is read-only.
worker:
  listeners: http://:8083,http://127.0.0.1:8084

# Connector files by name, each with the properties of its "config" object:
#   orders:
#     database.hostname: postgres
#     database.user: walpost
#     database.password: ${dir:/run/secrets/orders-db:password}
#     database.dbname: orders
#     table.include.list: public.outbox
# Without any, walpost takes the place of a Kafka Connect cluster: `worker` then names its
# config.storage.topic, status.storage.topic, offset.storage.topic and group.id. Each pod advertises its IP address.
connectors: {}

# Names of Secrets. Each is a directory /run/secrets/NAME with a file for each of its keys, for placeholders
# and paths in the properties above. Changed Secrets take effect without a restart.
secrets: []

# The container's env and envFrom. CONNECT_* variables are worker properties, too.
env: []
envFrom: []

# Further options of `walpost run`, such as [--log-format, json].
extraArgs: []

# A busy source needs in.flight.max.bytes (16 MiB) plus overhead; see docs/benchmarks.md.
resources:
  requests: { cpu: 100m, memory: 128Mi }
  limits: { memory: 512Mi }

# Longer than task.shutdown.graceful.timeout.ms (10 s), so that a shutdown causes no duplicates.
terminationGracePeriodSeconds: 60

# Allows node drains, one pod at a time, with any number of replicas.
podDisruptionBudget:
  enabled: true

# The label selector defaults to this release's pods.
topologySpreadConstraints:
  - { topologyKey: kubernetes.io/hostname, maxSkew: 1, whenUnsatisfiable: ScheduleAnyway }
  - { topologyKey: topology.kubernetes.io/zone, maxSkew: 1, whenUnsatisfiable: ScheduleAnyway }
affinity: {}
nodeSelector: {}
tolerations: []
priorityClassName: ""

# For the Prometheus operator. `labels` must match its selectors.
serviceMonitor:
  enabled: false
  interval: 15s
  labels: {}
# The rules of monitoring/alerts.yaml. With serviceMonitor, they also alert while this release has no pod.
prometheusRule:
  enabled: false
  labels: {}

service:
  annotations: {}
serviceAccountName: ""
# Required by the config providers for Secrets and ConfigMaps.
automountServiceAccountToken: false
podAnnotations: {}
podLabels: {}

nameOverride: ""
fullnameOverride: ""

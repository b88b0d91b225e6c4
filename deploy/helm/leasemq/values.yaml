# docs/deploy/kubernetes.md in the LeaseMQ repository shows how to install and operate the chart.
#
# A parent chart can list this one as a dependency, with "condition: leasemq.enabled" or tags, and under several aliases.
# The resources of an alias are named RELEASE-ALIAS. Global values have no effect.

# Replaces the name of the StatefulSet and the Service, from which all other names are derived.
fullnameOverride: ""

image:
  # Required. If the repository is empty, build an image from deploy/Dockerfile and push it to your registry.
  repository: ""
  tag: ""
  digest: "" # such as sha256:...; it replaces the tag
  pullPolicy: IfNotPresent
  pullSecrets: [] # such as [{name: my-registry}]

cluster:
  # Run three brokers with automatic failover instead of one. This cannot be changed by an upgrade.
  enabled: false
  # Keep all data in your database. The cluster then has two brokers instead of three.
  database:
    # "mysql" (also for MariaDB) or "postgres". This cannot be changed by an upgrade.
    type: ""
    # The Secret that holds the connection URL. It is mounted at /run/secrets/database, so the URL can refer to
    # certificates in the same Secret.
    secretName: ""
    urlKey: url
  # With "required", each broker needs its own topology domain. With "preferred", brokers can share one.
  antiAffinity: required
  topologyKey: kubernetes.io/hostname
  # The DNS domain of the Kubernetes cluster.
  domain: cluster.local

# The number of shards. Each shard is a cluster, so more than one shard requires cluster.enabled.
# Before you lower this number, run "broker shard drain" for each shard that the upgrade would remove.
shards: 1

auth:
  # Required. A Secret with the keys admin-password, admin-token, app-password, sqs-secret-key and, for a cluster,
  # cluster-secret.
  existingSecret: ""
  # The permissions of the user "app". Put those of other users in files.acl.
  appRules:
    - "queue all *"
    - "topic all #"
    - "topic readwrite $exchange/#"
    - "topic write $temp/#"
    - "topic read $SYS/broker/#"
  # In a cluster, run a job after each installation, upgrade and rollback that applies changed users, keys, permissions,
  # quotas and policies. Helm waits for the job. Without it, run "broker definitions apply" in a pod.
  applyOnUpgrade: true

tls:
  # A Secret of type kubernetes.io/tls. If it is set, clients can connect only with TLS, on each listener's tlsPort.
  # For the chart's jobs and "helm test", the certificate must cover the admin Service: NAME-admin.NAMESPACE.svc.
  secretName: ""

# The ports of the containers and of the Services. A name selects the broker's settings: for example, "mqtt-ws"
# sets mqtt.ws_listen and mqtt.ws_tls_listen.
listeners:
  admin: { port: 9325, tlsPort: 9335 }
  sqs: { port: 9324, tlsPort: 9334 }
  stomp: { port: 61613, tlsPort: 61614 }
  stomp-ws: { port: 15674, tlsPort: 15673 }
  mqtt: { port: 1883, tlsPort: 8883 }
  mqtt-ws: { port: 8083, tlsPort: 8084 }
  openwire: { port: 61616, tlsPort: 61617 }
  amqp: { port: 5672, tlsPort: 5671 }

# Broker settings, as in broker.yaml. The chart adds its own users, access key, admin role and token to those listed here.
config: {}
# Additional files for /etc/leasemq. Maps each file name to its text. The file "acl" holds the permissions.
files: {}

# The Service for the protocol listeners.
service:
  type: ClusterIP
  annotations: {}
  labels: {}
  # These fields are copied to the Service. Empty values leave the defaults of Kubernetes.
  externalTrafficPolicy: "" # "Local" preserves the addresses of clients outside Kubernetes
  loadBalancerClass: ""
  loadBalancerSourceRanges: []
  sessionAffinity: ""
  nodePorts: {} # by listener, such as {mqtt: 31883}

# The Service for the admin API and the console. It takes the same values as "service".
adminService:
  type: ClusterIP
  # A console login is valid on one broker only.
  sessionAffinity: ClientIP

serviceAccount:
  create: false
  name: "" # empty selects the release's name if "create" is set, and otherwise the namespace's default account
  annotations: {}

# Each list holds NetworkPolicy peers, such as {namespaceSelector: {matchLabels: {team: shop}}}. Only the brokers of this
# release can reach the cluster ports.
networkPolicy:
  enabled: true
  # Who may reach the protocol listeners. Empty allows everyone, including load balancers.
  clientsFrom: []
  # Who may reach the admin API, apart from the chart's jobs, its test and kubectl. The default is this namespace's pods.
  adminFrom: [{ podSelector: {} }]
  # Who may reach the metrics port. The default is the pods of all namespaces.
  metricsFrom: [{ namespaceSelector: {} }]

persistence:
  # With a database, false replaces the volumes by emptyDir, and a new pod restores its data before it is ready.
  # To change this value, follow docs/deploy/database.md#deploy-on-kubernetes.
  enabled: true
  # An upgrade alone cannot change the size. Follow docs/deploy/kubernetes.md#enlarge-resize-the-volumes.
  size: 20Gi
  storageClass: "" # empty selects the default class
  # For a standalone broker: a PersistentVolumeClaim to use instead of a new one.
  existingClaim: ""

backup:
  # A cron schedule, such as "0 3 * * *", on which a job downloads a backup of each shard. Empty turns the job off.
  schedule: ""
  # Required with a schedule: the PersistentVolumeClaim that stores the archives.
  existingClaim: ""
  # The number of archives to keep for each shard.
  keep: 7
  resources:
    requests: { cpu: 100m, memory: 128Mi }

metrics:
  # Serve /metrics without authentication on the pods. Metrics include queue names.
  enabled: false
  port: 9326
  # A ServiceMonitor for the Prometheus Operator. It requires metrics.enabled.
  serviceMonitor:
    enabled: false
    interval: 30s
    labels: {}

# The broker sizes its caches and buffers from the memory limit.
resources:
  requests: { cpu: 250m, memory: 1Gi }
  limits: { memory: 1Gi }

podSecurityContext:
  runAsNonRoot: true
  runAsUser: 65532
  runAsGroup: 65532
  fsGroup: 65532
  fsGroupChangePolicy: OnRootMismatch
  seccompProfile: { type: RuntimeDefault }

securityContext:
  allowPrivilegeEscalation: false
  readOnlyRootFilesystem: true
  capabilities: { drop: [ALL] }

extraEnv: []
extraVolumes: []
extraVolumeMounts: []
initContainers: []
extraContainers: []
podAnnotations: {}
podLabels: {}
nodeSelector: {}
tolerations: []
# Added to the rule of cluster.antiAffinity.
affinity: {}
# A constraint without a labelSelector applies to the brokers of one shard.
topologySpreadConstraints: []
terminationGracePeriodSeconds: 30
priorityClassName: ""

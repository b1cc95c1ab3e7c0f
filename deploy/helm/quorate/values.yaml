# The kind of deployment:
#   store        recommended: three copies of each key, with durable writes. Any client sees one server. Set `replicas` to 3;
#                each three further pods become a shard. The values `durable` and `cluster` are not needed.
#   cache        the same, with the keys only in memory, and with eviction
#   cluster      nodes that share the keys. They replace failed nodes, and divide the work anew when nodes come or go.
#   sentinel     a primary and its replicas, with three Sentinels that replace a failed primary
#   replication  a primary and its replicas, without a failover. The first pod is always the primary.
mode: cluster

# Pods with data. `kubectl scale` changes the number, too. An upgrade keeps it unless this value changes.
replicas: 6

# Give it a tag or a digest. Otherwise pods that start at different times may run different versions.
image: quorate:0.6.0
# If it is empty: Always for the tag `latest` and for an image without a tag, otherwise IfNotPresent.
imagePullPolicy: ""
# Names of Secrets with the login of the registry.
imagePullSecrets: []
# Let the cluster assign the pods' user ID and `fsGroup`, as OpenShift does. Otherwise both are 999.
assignedUser: false

# Acknowledge a write only when the replicas have it (`sync-replication`), and with volumes only when it is on their disks.
# Each primary needs a replica.
durable: false

# More directives for the servers, one a line.
config: ""

# The shape in which a new cluster begins. More pods become more shards and replicas.
cluster:
  shards: 3
  # Replicas of each primary.
  replicas: 1

auth:
  # Name of a Secret with the keys `password` and `cluster-secret`. If it is empty, the chart creates a Secret with random values.
  secret: ""

tls:
  # Name of a Secret with `tls.crt`, `tls.key` and `ca.crt`. If it is empty, connections are not encrypted.
  secret: ""
  # Whether clients need a certificate, too: yes, optional or no.
  clients: "optional"

persistence:
  # Without volumes, the data are only in memory. A pod ends only when another one has them.
  enabled: true
  # If it is empty, four times the memory limit, and at least 8Gi. An upgrade can't change it.
  size: ""
  # If it is empty, the default class of Kubernetes.
  storageClass: ""

# For each pod with data. Keys get 60 % of the memory limit, and clients 15 %. Kubernetes requests the whole limit, unless you name a
# request.
resources:
  requests: { cpu: 100m }
  limits: { memory: 1Gi }

# Name of a zone in which all pods run. If it is empty, they are spread over all zones.
zone: ""
# Where a replica runs: in another `zone` than its primary, or on another `machine`. With one zone, a store is `degraded` unless you
# choose the latter.
separateBy: zone
# Name of a release whose cluster these nodes join, instead of forming one of their own.
joins: ""
nodeSelector: {}
tolerations: []
# For all pods of the release. They can't replace the labels by which the chart finds its pods.
podLabels: {}
podAnnotations: {}

networkPolicy:
  enabled: true
  # Pods that may connect as clients.
  clients:
    - podSelector: { matchLabels: { quorate-client: "true" } }
  # Addresses or pods that may connect to the link, such as `- ipBlock: { cidr: 203.0.113.0/24 }` for the other site.
  links: []

# A pod that records all writes, so that any instant can be restored.
backup:
  enabled: false
  # s3://BUCKET/PREFIX, or with `claim` a directory such as /backup/shop.
  location: ""
  # Name of a Secret whose keys become variables, such as AWS_REGION, and files in /etc/quorate-secret.
  secret: ""
  # Name of a service account that has a role in AWS, in place of keys.
  serviceAccount: ""
  # Name of a PersistentVolumeClaim to mount at /backup, in place of a bucket.
  claim: ""
  # How far back a restore can go. If it is empty, nothing is deleted.
  keep: 7d
  # More options of `quorate backup run`, such as [--full-every, 12h].
  options: []
  # The most data that wait for the upload. The pod's volume needs more than twice that. An upgrade can't change `size`.
  maxJournal: 10gb
  size: 25Gi
  # If it is empty, those of a server, with at least 256Mi of memory. docs/hardware.md says when it needs more.
  resources: {}

# A pod that connects this deployment with a standby at another site, or fills it from Redis or Valkey.
link:
  enabled: false
  # HOST:PORT of the other site's link.
  peer: ""
  # Begin as the standby. Afterwards the pod's volume remembers the role.
  standby: false
  # In place of `peer`: HOST:PORT of a server or Sentinel to migrate from.
  from: ""
  # Name of a Secret with QUORATE_LINK_SECRET, and QUORATE_FROM_AUTH if `from` needs it. Its keys are also files in /etc/quorate-secret.
  secret: ""
  # Name of a Secret with `tls.crt`, `tls.key`, and the CAs of both sites in `ca.crt`. If it is empty, `tls.secret`.
  tlsSecret: ""
  # The Service at which the other site reaches port 7400.
  service: { type: ClusterIP, annotations: {} }
  # More options of `quorate link serve`, such as [--from-user, NAME].
  options: []
  # As for the backup.
  maxJournal: 10gb
  size: 25Gi
  resources: {}

dashboard:
  enabled: true
  # Let users with the token fail over, move slots, and read keys. The Secret has it as `dashboard-token`.
  actions: false
  # Host names under which an Ingress serves the page.
  names: []

# Needs the Prometheus Operator.
serviceMonitor:
  enabled: false
  interval: 30s
  # Labels by which your Prometheus chooses its monitors.
  labels: {}

# With `mode: sentinel`, what leads clients to the primary: the `plain` port of any server, or `haproxy`. If it is empty, a release that
# has HAProxy keeps it, and so does one with another `routerImage`. All others use the client port.
router: ""
routerImage: haproxy:3.2

clusterDomain: cluster.local
# The time for which the DNS of Kubernetes may repeat an old answer. An update waits that long after each pod.
dnsCacheSeconds: 30

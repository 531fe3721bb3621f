# The values of the chart. docs/guides/kubernetes.md shows them by task.

# Number of pods. Three or more survive the failure of one. With 0, the keys stay in the volumes.
replicas: 3

image:
  # Required: the name of the image in your registry, such as registry.example.com/larder.
  repository: ""
  # Empty for the version of the chart. A digest may follow: 1.0.0@sha256:…
  tag: ""
  pullPolicy: IfNotPresent
imagePullSecrets: []

# A node takes up to 75 % of the memory limit for data, and at most a thread for each core; see `threads`.
# There is no CPU limit: a node that has used up its quota pauses, and so do the writes that it replicates.
resources:
  requests:
    cpu: 1
  limits:
    memory: 1Gi

# Any parameter of config/README.md, except for ports, paths and secrets. A change replaces the pods one by one.
config:
  logformat: json
  # The one database that is spread over all pods. Each other one behaves like one Redis, so with 15 an application can
  # keep its URLs. Set it when you install the chart: it is fixed when the cluster forms.
  cluster-spread-database: 0
  # Seconds without progress after which a stopping pod gives up passing its keys to the others. The pod's grace period
  # adds two hours for the work itself.
  cluster-drain-timeout: 120
  shutdown-timeout: 10
  # A stopping pod drains, unless all pods stop within these seconds. Then each saves its own keys.
  cluster-drain-after: 3
  # Seconds for which the first pods wait for the last ones, after all have been stopped.
  cluster-restart-grace: 300

# Seconds without an answer after which a node is killed and restarted. Only that closes the connections of its clients.
# Keep it above cluster-node-timeout. Raise it if the keys have no replicas, because a killed node starts empty.
restartFrozenAfter: 5

# Prefix rules, as the arguments of PREFIX SET. For example: ["session: EVICT no"]
rules: []

auth:
  # A Secret with the keys requirepass, cluster-secret and cluster-secret-accepted. If this is empty, the chart generates
  # one and keeps it over upgrades. That needs access to the cluster: with `helm template` or Argo CD, name your own.
  existingSecret: ""

# ACL users beside `default`, from one of two sources.
users:
  # The lines of an ACL file. For example: ["user shop on #SHA256_OF_THE_PASSWORD ~cart:* +@all -@dangerous"]
  acl: []
  # A Secret with such a file in the key users.acl.
  existingSecret: ""

tls:
  # A Secret with the keys tls.crt and tls.key, and with the CA. All clients then need TLS. The traffic between the
  # nodes is always encrypted.
  existingSecret: ""
  # The key of the CA's certificate in that Secret.
  caKey: ca.crt
  # Whether clients need a certificate of that CA, too.
  clientCertificates: false
  # Whether the port for metrics and probes uses TLS, too.
  metrics: true

# A volume for each pod, with the node's identity and its snapshot. Without it, a stop of all pods loses all keys.
persistence:
  enabled: true
  # Make it as large as the memory limit, which is enough for the file of a stop. SAVE writes plain values, which can take
  # ten times as much. `larder status` warns before the volume is too small.
  size: 8Gi
  # Empty for the default StorageClass.
  storageClass: ""

# The Service of the gateway: one address at which any Redis client reaches all keys.
service:
  type: ClusterIP
  annotations: {}

# The peers that may connect, as in the `from` of a NetworkPolicy. An empty list admits none.
networkPolicy:
  enabled: true
  # All pods of the release's namespace.
  clients:
    - podSelector: {}
  # Prometheus. Add a load balancer such as HAProxy here, too, because its health checks use this port.
  metrics:
    - namespaceSelector:
        matchLabels:
          kubernetes.io/metadata.name: monitoring

# Resources for the Prometheus Operator.
monitoring:
  podMonitor: false
  # The alerts cover all Larder clusters of a Prometheus, so enable them in one release only.
  alerts: false
  # The labels by which your Prometheus selects both, such as `release: kube-prometheus-stack`.
  labels: {}

# The field of a pod that becomes its `cluster-zone`. Kubernetes 1.35 and newer copy this label from the pod's node.
zoneFrom: metadata.labels['topology.kubernetes.io/zone']

# The fields of the pods with the same names. Without constraints of your own, pods spread over machines and zones.
topologySpreadConstraints: []
nodeSelector: {}
tolerations: []
affinity: {}
priorityClassName: ""
podLabels: {}
podAnnotations: {}
# On OpenShift, which assigns the ids, set the three numbers to null.
podSecurityContext:
  runAsNonRoot: true
  runAsUser: 999
  runAsGroup: 999
  fsGroup: 999
  seccompProfile:
    type: RuntimeDefault

# The name of the resources. Empty for the release's name, with "-larder" unless it contains that word.
fullnameOverride: ""

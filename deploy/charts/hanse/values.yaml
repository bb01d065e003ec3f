# Values that are the same in every region.

# URL of a global load balancer for all regions, such as https://hanse.example.com. Defaults to the URL of the first
# server of the installation.
externalURL: ""
# For GitOps, instead of init: the one region whose first server creates the installation.
initialRegion: ""
# The UID of that region's namespace, from `kubectl get namespace NAME -o jsonpath='{.metadata.uid}'`. No release in
# another namespace or in a rebuilt cluster creates an installation. It is not needed once the installation exists.
initialNamespaceUID: ""

image:
  # Required. The repository to which you have copied the image of `cargo xtask dist`.
  repository: ""
  # Defaults to the version of the chart.
  tag: ""
  # Pins the image, as in sha256:0123...
  digest: ""
  pullPolicy: IfNotPresent
imagePullSecrets: []

# Settings of server.toml (docs/reference/configuration.md). A change restarts the servers.
config:
  log_format: json
  gateway:
    shutdown_delay_seconds: 10
  # If a round trip between two servers takes more than 300 ms, set raft.election_ms to twice that time.

tls:
  # Secret of type kubernetes.io/tls with a public certificate for externalURL. Servers reload it when it changes.
  existingSecret: ""

# Values of this region.

# Makes the first server of this release create the installation. Pass it by hand, in one region. Do not keep it in a
# file or in Git, from where it would create a second installation in a rebuilt cluster.
init: false

# A key service that encrypts the keyring of each server (docs/guides/encryption-keys.md).
kms:
  # Path of the Unix socket of a Kubernetes KMS v2 plugin. Its directory must contain nothing else.
  socket: ""
  # The container of the plugin, without a name. It shares that directory with the server, and can mount extraVolumes.
  plugin: {}

# Path of the readiness probe. A region with a store group can stay ready while cut off (docs/guides/partitions.md).
readinessPath: /readyz
# Required. Name of the region. It cannot be changed.
region: ""
# Required. One DNS name or IPv4 address per server, at which other regions reach it. The first belongs to the server
# REGION-1, which has the pod and the Service RELEASE-0. Append an entry to add a server; do not change existing ones.
addresses: []

join:
  # The output of `hanse server token create`, for all servers of this release. Pass it with --set-file.
  token: ""
  # Secret with such a token under the name of a server, such as "us-1". It takes precedence.
  tokenSecret: hanse-join
  # URL of a running server. Defaults to externalURL.
  url: ""

# Keeps the pods running without their servers, for commands that need a stopped server.
maintenance: false

# The Service for externalURL, if that is set, on the port of that URL. It selects the servers that are ready.
service:
  type: LoadBalancer
  annotations: {}
  loadBalancerSourceRanges: []
# The Service of each server, for its entry in addresses: TCP 8443, TCP 8444 and UDP 8445.
serverService:
  type: LoadBalancer
  # Values are templates, in which .address and .index refer to the server.
  annotations: {}
  loadBalancerSourceRanges: []

# The volume of each server. `helm uninstall` keeps it.
persistence:
  size: 50Gi
  storageClass: ""
resources:
  requests: {cpu: 500m, memory: 1Gi}
podDisruptionBudget:
  enabled: true
  maxUnavailable: 1
# Replaces the default, which requires a node per server of this release and prefers different zones.
affinity: {}
# For the files that config refers to. Mount Secrets with defaultMode 0440.
extraVolumes: []
extraVolumeMounts: []

# The agent that makes this Kubernetes cluster a connected cluster.
agent:
  enabled: true
  # Name of the connected cluster. Defaults to local-REGION.
  cluster: ""
  rbac:
    # Lets users of Hanse reach this cluster. The agent then may impersonate users and bind ClusterRoles, which
    # amounts to cluster-admin. If false, it gets no cluster-wide permission, and `hanse connect --cluster` is denied.
    # It is off by default, because this cluster holds the CA key and the encryption keys.
    clusterAccess: false
    # Lets the agent run tenant clusters, spaces and apps in this cluster. It needs clusterAccess.
    workloads: false
  # These are described in the chart hanse-agent.
  replicas: 2
  pod: {enabled: true}
  vcluster: {}
  admissionPolicy: true
  limits: {}
  config: {}
  volumes: []
  volumeMounts: []
  resources:
    requests: {cpu: 100m, memory: 256Mi}
    limits: {memory: 2Gi}

# Values of both the servers and the agent.

# See docs/guides/install-kubernetes.md#network-policies.
networkPolicy:
  enabled: true
  # Peers that may connect to the Raft port, such as [{ipBlock: {cidr: 10.0.0.0/8}}]. Defaults to all.
  raftFrom: []
  # Peers that may connect to the metrics port. Defaults to all pods outside tenant clusters and spaces.
  metricsFrom: []
  # Ingress controllers that may send the agent the requests for sleeping vClusters and spaces. It has the same default,
  # which may not include pods on the host's network.
  httpFrom: []
  # Egress rules. Without any, outgoing connections are not limited.
  egress: []

# See docs/guides/monitoring.md.
metrics:
  # Serves /metrics on the container port "metrics". Without tokenSecret, only `kubectl port-forward` reaches it.
  enabled: true
  # Secret whose key "token" has a bearer token of at least 16 characters. It opens the port to other pods.
  tokenSecret: ""
  # Needs the Prometheus Operator. Set the labels that your Prometheus selects.
  podMonitor:
    enabled: false
    interval: 30s
    labels: {}
  # The alerts of servers and agents. Enable them in one release per Prometheus.
  prometheusRule:
    enabled: false
    labels: {}
    # Names of alerts to leave out.
    disabled: []
    # URL of your copy of docs/reference/alerts.md.
    runbookURL: ""
  # A ConfigMap for Grafana's dashboard sidecar. Enable it in one release per Grafana.
  dashboards:
    enabled: false
    labels: {grafana_dashboard: "1"}
    annotations: {}

# Further environment variables, such as HTTPS_PROXY or HANSE_LOG.
env: []
podAnnotations: {}
podLabels: {}
nodeSelector: {}
tolerations: []
# Defaults to hanse-system if the agent runs workloads.
priorityClassName: ""
# On OpenShift, set the three IDs to null.
podSecurityContext:
  runAsNonRoot: true
  runAsUser: 65532
  runAsGroup: 65532
  fsGroup: 65532
  fsGroupChangePolicy: OnRootMismatch
  seccompProfile:
    type: RuntimeDefault

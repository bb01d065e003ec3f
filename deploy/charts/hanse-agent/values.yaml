# Required. URL of the installation, such as https://hanse.example.com.
url: ""
# Region whose servers the agent prefers.
region: ""
# Secret whose key "token" has the output of `hanse agent token create`. It is needed only to enrol.
tokenSecret: hanse-agent-token
# The token itself, instead of tokenSecret. Pass it with --set-file, which keeps it out of the process list.
token: ""
# Lets the platform change the tag of the image to the version of the servers. Turn this off if a GitOps tool manages
# the release. It has no effect if image.digest is set.
autoUpgrade: true
# Number of pods, at most 4. All of them carry traffic, and one reconciles.
replicas: 2

image:
  # Required. The repository to which you have copied the image of `cargo xtask dist`.
  repository: ""
  # Defaults to the version of the chart.
  tag: ""
  # Pins the image, as in sha256:0123...
  digest: ""
  pullPolicy: IfNotPresent
imagePullSecrets: []

rbac:
  # Lets users of Hanse reach this cluster. The agent then may impersonate users and bind ClusterRoles, which amounts
  # to cluster-admin. If false, the agent gets no cluster-wide permission, and `hanse connect --cluster` is denied.
  clusterAccess: true
  # Lets the agent run tenant clusters, spaces and apps: it manages namespaces, and has the role "admin" in all of them.
  # It has no effect without clusterAccess.
  workloads: true
# Rejects objects with which a tenant cluster or a space could harm others, such as Services with external IPs. It needs
# Kubernetes 1.30, and has no effect without rbac.workloads.
admissionPolicy: true
# The section kubernetes.limits of agent.toml, which widens that policy, as in {allow: {features: [LoadBalancer]}}. See
# docs/guides/connected-clusters.md.
limits: {}

# The runtime "pod", for tenant clusters with private nodes. An empty value selects the default of the agent.
pod:
  enabled: true
  # Has the images kube-apiserver, kube-controller-manager and kube-scheduler. Defaults to registry.k8s.io.
  imageRepository: ""
  # A Secret in the agent's namespace with the credentials for that registry.
  imagePullSecret: ""
  # The versions to offer, such as ["1.36.0"]. The first one is the default.
  kubernetesVersions: []
  # For the pods of the control planes.
  nodeSelector: {}
  # Defaults to hanse-pod-runtime, which preempts no pods.
  priorityClassName: ""
# The runtime "helm", for vClusters. An empty value selects the default of the agent.
vcluster:
  chart:
    # An https:// repository, an oci:// registry, or a directory in the pod with files named NAME-VERSION.tgz.
    repo: ""
    name: ""
    version: ""
  # The versions to offer, such as ["1.36.0"]. The first one is the default.
  kubernetesVersions: []
  # Values for the vCluster chart, such as a private registry. The values of a tenant cluster take precedence.
  values: {}
# Further settings of agent.toml, such as egress.allow.
config: {}

resources:
  requests: {cpu: 100m, memory: 256Mi}
  # Includes the helm processes that the agent starts.
  limits: {memory: 2Gi}

# See docs/guides/install-kubernetes.md#network-policies.
networkPolicy:
  enabled: true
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

# Further environment variables, such as HTTPS_PROXY or HANSE_LOG.
env: []
volumes: []
volumeMounts: []
hostAliases: []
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
affinity: {}

# `vcluster platform add cluster` sets these. agentOnly gives the pod the label and the container name that the command
# waits for. additionalCA is not needed, because the token pins the CA.
agentOnly: false
additionalCA: ""

# Required. URL of the installation, such as https://hanse.example.com.
url: ""
# Region whose servers the agent prefers.
region: ""
# Secret whose key "token" has the output of `hanse agent token create`. It is needed only to enrol.
tokenSecret: hanse-agent-token
# Lets the platform change the tag of the image to the version of the servers. Turn this off if a GitOps tool manages
# the release. It has no effect if image.digest is set.
autoUpgrade: true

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
resources:
  requests: {cpu: 50m, memory: 64Mi}
  limits: {memory: 512Mi}
# The volume for the key of the agent. `helm uninstall` keeps it.
persistence:
  size: 1Gi
  storageClass: ""

# Further environment variables, such as HTTPS_PROXY or HANSE_LOG.
env: []
podAnnotations: {}
podLabels: {}
nodeSelector: {}
tolerations: []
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

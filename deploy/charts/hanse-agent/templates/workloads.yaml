{{- if and .Values.rbac.clusterAccess .Values.rbac.workloads }}
{{- $selector := include "hanse.selector" (list . "agent") | fromYaml }}
# The name does not depend on the release, so Helm rejects a second agent that would run workloads in this cluster.
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRole
metadata:
  name: hanse-agent:workloads
  labels: {{ toJson $selector }}
rules:
  # The namespaces of tenant clusters and spaces, and their limits.
  - apiGroups: [""]
    resources: [namespaces, resourcequotas, limitranges]
    verbs: [get, list, watch, create, update, patch, delete, deletecollection]
  # Charts and objects are applied as other users, whose permissions end at one namespace. The admission policy is
  # applied as hanse:policy-manager, whose ClusterRole the agent creates.
  - apiGroups: [rbac.authorization.k8s.io]
    resources: [roles]
    verbs: [bind, escalate]
  - apiGroups: [rbac.authorization.k8s.io]
    resources: [clusterroles]
    verbs: [patch]
{{- /* The built-in role "admin" covers what is inside those namespaces. */}}
{{- range $name, $role := dict "workloads" "hanse-agent:workloads" "admin" "admin" }}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRoleBinding
metadata:
  name: hanse-agent:{{ $name }}
  labels: {{ toJson $selector }}
roleRef: {apiGroup: rbac.authorization.k8s.io, kind: ClusterRole, name: {{ quote $role }}}
subjects:
  - {kind: ServiceAccount, name: {{ quote $.Release.Name }}, namespace: {{ quote $.Release.Namespace }}}
{{- end }}
---
# The tenant store, for the control planes of vClusters. Each needs its own client certificate.
apiVersion: v1
kind: Service
metadata:
  {{- include "hanse.metadata" (list . "agent" (print .Release.Name "-store")) | nindent 2 }}
spec:
  selector: {{ toJson $selector }}
  publishNotReadyAddresses: true
  ports:
    - {name: etcd, port: 8443}
{{- if and .Values.admissionPolicy (semverCompare "<1.30.0-0" .Capabilities.KubeVersion.Version) }}
{{- fail "admissionPolicy needs Kubernetes 1.30; upgrade the cluster, or set it to false if you trust all tenants" }}
{{- end }}
{{- end }}

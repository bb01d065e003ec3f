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
  # Charts and objects are applied as other users, whose permissions end at one namespace.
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
{{- if .Values.admissionPolicy }}
{{- if semverCompare "<1.30.0-0" .Capabilities.KubeVersion.Version }}
{{- fail "admissionPolicy needs Kubernetes 1.30; upgrade the cluster, or set it to false if you trust all tenants" }}
{{- end }}
---
# Rejects objects of tenants and spaces that Pod Security "baseline" accepts, but that can harm others.
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicy
metadata:
  name: hanse-agent-isolation
  labels: {{ toJson $selector }}
spec:
  failurePolicy: Fail
  matchConstraints:
    namespaceSelector:
      matchExpressions: [{key: hanse.dev/owner-kind, operator: Exists}]
    resourceRules:
      - apiGroups: [""]
        apiVersions: [v1]
        operations: [CREATE, UPDATE]
        # An update of a pod's status can also change its labels.
        resources: [configmaps, pods, pods/status, secrets, services]
  variables:
    - name: labels
      expression: "has(object.metadata.labels) ? object.metadata.labels : {}"
    - name: isSynced
      expression: "'vcluster.loft.sh/managed-by' in variables.labels"
    # The pods of a control plane are exempt, because administrators define them.
    - name: newUserPods
      expression: >-
        request.kind.kind == 'Pod' && request.operation == 'CREATE' &&
        (variables.isSynced || namespaceObject.metadata.labels['hanse.dev/owner-kind'] == 'space')
        ? [dyn(object).spec] : []
  validations:
    - message: spec.externalIPs can capture the traffic of others; use a LoadBalancer Service
      expression: request.kind.kind != 'Service' || !has(dyn(object).spec.externalIPs)
    - message: spec.priorityClassName must not be a system class; remove it
      expression: variables.newUserPods.all(pod, !pod.?priorityClassName.orValue('').startsWith('system-'))
    - message: a required podAntiAffinity must not select other namespaces; remove namespaces and namespaceSelector
      expression: >-
        variables.newUserPods.all(pod,
        pod.?affinity.?podAntiAffinity.?requiredDuringSchedulingIgnoredDuringExecution.orValue([]).all(term,
        !has(term.namespaceSelector) && term.?namespaces.orValue([]).all(name, name == request.namespace)))
    # The kubelet mounts the other types, such as nfs and gitRepo, as root and from the node's network.
    - message: spec.volumes has a type that is not allowed; use a PersistentVolumeClaim
      expression: >-
        variables.newUserPods.all(pod, pod.?volumes.orValue([]).all(v,
        has(v.configMap) || has(v.csi) || has(v.downwardAPI) || has(v.emptyDir) || has(v.ephemeral) || has(v.image) ||
        has(v.persistentVolumeClaim) || has(v.projected) || has(v.secret)))
    # The control plane would write to any file or URL that the request names.
    - message: a tenant cannot request a snapshot or a restore from its control plane; remove that label
      expression: >-
        !variables.isSynced ||
        !['vcluster.loft.sh/snapshot-request', 'vcluster.loft.sh/restore-request'].exists(key, key in variables.labels)
    # A NetworkPolicy of the vCluster chart lets such pods connect to every address.
    - message: the label app=vcluster-snapshot is reserved; use another value
      expression: "!variables.isSynced || variables.labels[?'app'].orValue('') != 'vcluster-snapshot'"
    - message: a tenant cannot add a revision to the release of its own vCluster; change the label name
      expression: >-
        !variables.isSynced || request.kind.kind != 'Secret' || variables.labels[?'owner'].orValue('') != 'helm' ||
        variables.labels[?'name'].orValue('') != variables.labels['vcluster.loft.sh/managed-by']
---
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicyBinding
metadata:
  name: hanse-agent-isolation
  labels: {{ toJson $selector }}
spec:
  policyName: hanse-agent-isolation
  validationActions: [Deny]
{{- end }}
{{- end }}

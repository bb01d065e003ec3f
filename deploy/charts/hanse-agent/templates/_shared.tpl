{{/* Both charts use this file. In the chart hanse, it is a symbolic link. */}}

{{/* The labels that select the pods of a component. Takes a list of the context and the component. */}}
{{- define "hanse.selector" -}}
app.kubernetes.io/name: hanse
app.kubernetes.io/instance: {{ (first .).Release.Name | quote }}
app.kubernetes.io/component: {{ last . }}
{{- end }}

{{/* The metadata of an object. Takes a list of the context, the component and the name. */}}
{{- define "hanse.metadata" -}}
name: {{ last . | quote }}
namespace: {{ (first .).Release.Namespace | quote }}
labels:
  {{- include "hanse.selector" (initial .) | nindent 2 }}
{{- end }}

{{/* A ServiceAccount's binding to the Role of the same name. Takes the same list. */}}
{{- define "hanse.roleBinding" -}}
apiVersion: rbac.authorization.k8s.io/v1
kind: RoleBinding
metadata:
  {{- include "hanse.metadata" . | nindent 2 }}
roleRef: {apiGroup: rbac.authorization.k8s.io, kind: Role, name: {{ last . | quote }}}
subjects:
  - {kind: ServiceAccount, name: {{ last . | quote }}, namespace: {{ (first .).Release.Namespace | quote }}}
{{- end }}

{{/* The fields that all pods have. Service links would set variables with the prefix HANSE_. */}}
{{- define "hanse.pod" -}}
enableServiceLinks: false
securityContext: {{ toJson .Values.podSecurityContext }}
{{- $rbac := .Values.rbac | default (and (.Values.agent).enabled .Values.agent.rbac) | default dict }}
{{- with .Values.priorityClassName | default (and $rbac.clusterAccess $rbac.workloads "hanse-system") }}
priorityClassName: {{ quote . }}
{{- end }}
{{- range $key, $value := pick .Values "imagePullSecrets" "nodeSelector" "tolerations" "affinity" }}
{{- with $value }}
{{ $key }}: {{ toJson . }}
{{- end }}
{{- end }}
{{- end }}

{{/* The fields that all containers have. */}}
{{- define "hanse.container" -}}
{{- $image := .Values.image -}}
image: "{{ $image.repository }}:{{ $image.tag | default .Chart.AppVersion }}{{ with $image.digest }}@{{ . }}{{ end }}"
imagePullPolicy: {{ $image.pullPolicy }}
resources: {{ toJson .Values.resources }}
terminationMessagePolicy: FallbackToLogsOnError
securityContext:
  allowPrivilegeEscalation: false
  readOnlyRootFilesystem: true
  capabilities: {drop: [ALL]}
{{- end }}

{{/* The section [metrics] of a configuration. Takes a list of the context and the port. */}}
{{- define "hanse.metricsConfig" -}}
{{- if (first .).Values.metrics.tokenSecret -}}
listen: "0.0.0.0:{{ last . }}"
token_file: /etc/hanse/metrics/token
{{- else -}}
listen: "127.0.0.1:{{ last . }}"
{{- end }}
{{- end }}

{{/* The PodMonitor of a component, if it is enabled. Takes a list of the context, the component and the name. */}}
{{- define "hanse.podMonitor" -}}
{{- $values := (first .).Values }}
{{- if $values.metrics.podMonitor.enabled }}
{{- if not (and $values.metrics.enabled $values.metrics.tokenSecret) }}
{{- fail "metrics.podMonitor.enabled needs metrics.enabled and metrics.tokenSecret" }}
{{- end }}
---
apiVersion: monitoring.coreos.com/v1
kind: PodMonitor
metadata:
  {{- merge (include "hanse.metadata" . | fromYaml) (pick $values.metrics.podMonitor "labels") | toYaml | nindent 2 }}
spec:
  selector:
    matchLabels: {{- include "hanse.selector" (initial .) | nindent 6 }}
  podMetricsEndpoints:
    - port: metrics
      interval: {{ $values.metrics.podMonitor.interval }}
      authorization:
        credentials: {name: {{ quote $values.metrics.tokenSecret }}, key: token}
      relabelings:
        - {action: replace, targetLabel: job, replacement: hanse-{{ index . 1 }}}
        # The names and addresses of pods repeat across regions.
        - action: replace
          sourceLabels: [__meta_kubernetes_pod_name]
          targetLabel: instance
          replacement: "{{ with $values.region }}{{ . }}/{{ end }}$1"
{{- end }}
{{- end }}

{{/*
The NetworkPolicy of a component. Takes a list of the context, the component, the name, and the component's own ingress
and egress rules. After `helm upgrade --reuse-values`, the values that are newer than the release are missing.
*/}}
{{- define "hanse.networkPolicy" -}}
{{- $values := (first .).Values }}
{{- $ingress := index . 3 }}
{{- if ($values.networkPolicy).enabled }}
{{- if and $values.metrics.enabled $values.metrics.tokenSecret }}
{{- $noTenant := "namespaceSelector: {matchExpressions: [{key: hanse.dev/owner-kind, operator: DoesNotExist}]}" }}
{{- $from := $values.networkPolicy.metricsFrom | default (list (fromYaml $noTenant)) }}
{{- $port := ternary 8447 8448 (eq (index . 1) "server") }}
{{- $ingress = append $ingress (dict "from" $from "ports" (list (dict "port" $port))) }}
{{- end }}
---
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata:
  {{- include "hanse.metadata" (slice . 0 3) | nindent 2 }}
spec:
  podSelector:
    matchLabels: {{- include "hanse.selector" (slice . 0 2) | nindent 6 }}
  policyTypes: [Ingress{{ if $values.networkPolicy.egress }}, Egress{{ end }}]
  {{- with $ingress }}
  ingress: {{ toJson . }}
  {{- end }}
  {{- if $values.networkPolicy.egress }}
  egress:
    - ports: [{port: 53, protocol: UDP}, {port: 53}]
    # kube-proxy replaces the address of a load balancer of this cluster with that of a pod.
    - to: [{podSelector: {matchLabels: {{ include "hanse.selector" (list (first .) "server") | fromYaml | toJson }}}}]
    {{- range concat (last .) $values.networkPolicy.egress }}
    - {{ toJson . }}
    {{- end }}
  {{- end }}
{{- end }}
{{- end }}

{{/* The files of an agent's ConfigMap. The agent adds settings.json to its agent.toml at each start. */}}
{{- define "hanse.agentFiles" -}}
{{- $settings := dict "replicas" (dict "name" .name) }}
{{- $files := dict }}
{{- if and .Values.rbac.clusterAccess .Values.rbac.workloads }}
{{- $vcluster := .Values.vcluster | default dict }}
{{- $helm := dict "values_file" "/etc/hanse/settings/vcluster-values.json" }}
{{- $_ := set $files "vcluster-values.json" (toPrettyJson ($vcluster.values | default dict)) }}
{{- with ($vcluster.chart).repo }}{{ $_ := set $helm "chart_repository" . }}{{ end }}
{{- with ($vcluster.chart).name }}{{ $_ := set $helm "chart_name" . }}{{ end }}
{{- with ($vcluster.chart).version }}{{ $_ := set $helm "chart_version" . }}{{ end }}
{{- with $vcluster.kubernetesVersions }}{{ $_ := set $helm "kubernetes_versions" . }}{{ end }}
{{- $_ := set $settings "helm" $helm }}
{{- if (.Values.pod).enabled }}
{{- $_ := set $settings "pod" (dict "priority_class_name" "hanse-pod-runtime") }}
{{- range $key, $value := omit .Values.pod "enabled" }}
{{- with $value }}{{ $_ := set $settings.pod (snakecase $key) . }}{{ end }}
{{- end }}
{{- end }}
{{- $hasPolicy := ne (toString .Values.admissionPolicy) "false" }}
{{- $limits := set (deepCopy (.Values.limits | default dict)) "admission_policy" $hasPolicy }}
{{- $_ := set $settings "kubernetes" (dict "store_service" (print .name "-store") "limits" $limits) }}
{{- end }}
{{- if .Values.metrics.enabled }}
{{- $_ := set $settings "metrics" (include "hanse.metricsConfig" (list . 8448) | fromYaml) }}
{{- end }}
{{- set $files "settings.json" (mergeOverwrite $settings (.Values.config | default dict) | toPrettyJson) | toYaml }}
{{- end }}

{{/* The further objects of an agent that runs tenant clusters, spaces and apps. */}}
{{- define "hanse.workloads" -}}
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
  # The requests to a sleeping vCluster or space are sent to the agent.
  - apiGroups: [discovery.k8s.io]
    resources: [endpointslices]
    verbs: [get, list, watch, create, update, patch, delete, deletecollection]
  - apiGroups: [gateway.networking.k8s.io]
    resources: [httproutes]
    verbs: [list, watch]
  # An adoption checks the volumes that the users of a namespace could mount.
  - apiGroups: [""]
    resources: [persistentvolumes]
    verbs: [list]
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
  - {kind: ServiceAccount, name: {{ quote $.name }}, namespace: {{ quote $.Release.Namespace }}}
{{- end }}
---
# For the agent and the servers, on which all control planes depend.
apiVersion: scheduling.k8s.io/v1
kind: PriorityClass
metadata: {name: hanse-system, labels: {{ toJson $selector }}}
value: 2000000
---
# Control planes are scheduled before ordinary pods. They evict none, because any project member can create them.
apiVersion: scheduling.k8s.io/v1
kind: PriorityClass
metadata: {name: hanse-pod-runtime, labels: {{ toJson $selector }}}
value: 1000000
preemptionPolicy: Never
---
# The tenant store and the egress proxy, for control planes. Each needs its own client certificate.
apiVersion: v1
kind: Service
metadata:
  {{- include "hanse.metadata" (list . "agent" (print .name "-store")) | nindent 2 }}
spec:
  selector: {{ toJson $selector }}
  ports:
    - {name: etcd, port: 8443}
{{- if and .Values.admissionPolicy (semverCompare "<1.30.0-0" .Capabilities.KubeVersion.Version) }}
{{- fail "admissionPolicy needs Kubernetes 1.30; upgrade the cluster, or set it to false if you trust all tenants" }}
{{- end }}
{{- end }}

{{/*
The objects of an agent. Takes a dict with name, Release, Chart, Capabilities, and Values as in the chart hanse-agent.
With waitForToken, the pod starts only when the Secret exists. With identifyCluster, it may read the UID of the cluster.
*/}}
{{- define "hanse.agent" -}}
{{- $metadata := include "hanse.metadata" (list . "agent" .name) | nindent 2 }}
{{- $selector := include "hanse.selector" (list . "agent") | fromYaml }}
{{- $podName := fromYaml "{name: POD_NAME, valueFrom: {fieldRef: {fieldPath: metadata.name}}}" }}
{{- $podIP := fromYaml "{name: POD_IP, valueFrom: {fieldRef: {fieldPath: status.podIP}}}" }}
{{- $env := concat (.Values.env | default list) (list $podName $podIP) }}
{{- $state := print .name "-state" }}
{{- $labels := merge dict $selector .Values.podLabels }}
{{- $annotations := merge dict .Values.podAnnotations }}
{{- $tokenSecret := .Values.tokenSecret }}
{{- /* `vcluster platform add cluster` waits for the container "manager" of a pod with this label. */}}
{{- if .Values.agentOnly }}
{{- $_ := set $labels "app" "loft" }}
{{- end }}
apiVersion: v1
kind: ServiceAccount
metadata: {{- $metadata }}
{{- include "hanse.podMonitor" (list . "agent" .name) }}
{{- if .Values.token }}
{{- $tokenSecret = print .name "-enrolment" }}
{{- $_ := set $annotations "checksum/token" (sha256sum .Values.token) }}
---
apiVersion: v1
kind: Secret
metadata:
  {{- include "hanse.metadata" (list . "agent" $tokenSecret) | nindent 2 }}
data:
  token: {{ b64enc .Values.token }}
{{- end }}
{{- $files := include "hanse.agentFiles" . }}
{{- $_ := set $annotations "checksum/settings" (sha256sum $files) }}
---
apiVersion: v1
kind: ConfigMap
metadata: {{- $metadata }}
data: {{- $files | nindent 2 }}
{{- $ingress := list }}
{{- $egress := list }}
{{- if and .Values.rbac.clusterAccess .Values.rbac.workloads }}
{{- $kinds := dict "key" "hanse.dev/owner-kind" "operator" "In" "values" (list "tenant" "control-plane") }}
{{- $tenants := list (dict "namespaceSelector" (dict "matchExpressions" (list $kinds))) }}
{{- $ingress = list (dict "from" $tenants "ports" (list (dict "port" 8443))) }}
{{- /* Ingress controllers send the requests for sleeping vClusters and spaces to these ports. */}}
{{- $noTenant := "namespaceSelector: {matchExpressions: [{key: hanse.dev/owner-kind, operator: DoesNotExist}]}" }}
{{- $proxies := (.Values.networkPolicy).httpFrom | default (list (fromYaml $noTenant)) }}
{{- $ingress = append $ingress (dict "from" $proxies "ports" (list (dict "port" 16000 "endPort" 18999))) }}
{{- /* All ports: the agent checks that a control plane's own policy blocks one of them. */}}
{{- $egress = list (dict "to" $tenants) }}
---
{{- include "hanse.workloads" . }}
{{- end }}
{{- include "hanse.networkPolicy" (list . "agent" .name $ingress $egress) }}
{{- if .Values.rbac.clusterAccess }}
{{- $clusterName := printf "hanse-agent:%s:%s" .Release.Namespace .name }}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRole
metadata:
  name: {{ $clusterName }}
  labels: {{ toJson $selector }}
rules:
  # Requests are forwarded as the user who made them.
  - apiGroups: [""]
    resources: [users, groups, serviceaccounts]
    verbs: [impersonate]
  - apiGroups: [authentication.k8s.io]
    resources: [uids, userextras/original-user.hanse.dev]
    verbs: [impersonate]
  # The roles that ClusterAccess objects refer to.
  - apiGroups: [rbac.authorization.k8s.io]
    resources: [clusterroles]
    verbs: [get, list, create, update, patch, delete, bind, escalate]
  - apiGroups: [rbac.authorization.k8s.io]
    resources: [clusterrolebindings]
    verbs: [get, list, create, update, patch, delete]
  {{- if .identifyCluster }}
  # The UID of this namespace identifies the cluster.
  - apiGroups: [""]
    resources: [namespaces]
    resourceNames: [kube-system]
    verbs: [get]
  {{- end }}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRoleBinding
metadata:
  name: {{ $clusterName }}
  labels: {{ toJson $selector }}
roleRef: {apiGroup: rbac.authorization.k8s.io, kind: ClusterRole, name: {{ quote $clusterName }}}
subjects:
  - {kind: ServiceAccount, name: {{ quote .name }}, namespace: {{ quote .Release.Namespace }}}
{{- end }}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: Role
metadata: {{- $metadata }}
rules:
  # It may not create Secrets, because it could then get the token of another service account, such as the servers'.
  - {apiGroups: [""], resources: [secrets], resourceNames: [{{ quote $state }}], verbs: [get, patch]}
  - {apiGroups: [coordination.k8s.io], resources: [leases], verbs: [create]}
  - {apiGroups: [coordination.k8s.io], resources: [leases], resourceNames: [{{ quote .name }}], verbs: [get, patch]}
{{- if and .Values.autoUpgrade (not .Values.image.digest) }}
{{- $env = append $env (dict "name" "HANSE_AGENT_WORKLOAD" "value" (print .Release.Namespace "/deployments/" .name)) }}
  - {apiGroups: [apps], resources: [deployments], resourceNames: [{{ quote .name }}], verbs: [get, patch]}
{{- end }}
---
{{ include "hanse.roleBinding" (list . "agent" .name) }}
---
# The pods store their key and their state here.
apiVersion: v1
kind: Secret
metadata:
  {{- include "hanse.metadata" (list . "agent" $state) | nindent 2 }}
  annotations:
    helm.sh/resource-policy: keep
    argocd.argoproj.io/sync-options: Delete=false,Prune=false
---
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata: {{- $metadata }}
spec:
  maxUnavailable: 1
  # Pods that cannot reach the servers must not block the drain of a node.
  unhealthyPodEvictionPolicy: AlwaysAllow
  selector:
    matchLabels: {{ toJson $selector }}
---
apiVersion: apps/v1
kind: Deployment
metadata: {{- $metadata }}
spec:
  replicas: {{ .Values.replicas | default 2 }}
  strategy: {type: RollingUpdate, rollingUpdate: {maxSurge: 1, maxUnavailable: 0}}
  minReadySeconds: 5
  selector:
    matchLabels: {{ toJson $selector }}
  template:
    metadata:
      labels: {{ toJson $labels }}
      annotations: {{ toJson $annotations }}
    spec:
      serviceAccountName: {{ quote .name }}
      {{- include "hanse.pod" . | nindent 6 }}
      {{- if not .Values.affinity }}
      # A spread constraint for zones would disable the one below on nodes that have no zone.
      affinity:
        podAntiAffinity:
          preferredDuringSchedulingIgnoredDuringExecution:
            - weight: 100
              podAffinityTerm:
                topologyKey: topology.kubernetes.io/zone
                labelSelector: {matchLabels: {{ toJson $selector }}}
      {{- end }}
      # Counts only pods of the same revision, so that they are still apart after a rolling update.
      topologySpreadConstraints:
        - topologyKey: kubernetes.io/hostname
          maxSkew: 1
          whenUnsatisfiable: ScheduleAnyway
          labelSelector: {matchLabels: {{ toJson $selector }}}
          matchLabelKeys: [pod-template-hash]
      {{- with .Values.hostAliases }}
      hostAliases: {{ toJson . }}
      {{- end }}
      containers:
        - name: {{ if .Values.agentOnly }}manager{{ else }}agent{{ end }}
          {{- include "hanse.container" . | nindent 10 }}
          args:
            - agent
            - join
            - {{ .Values.url }}
            - --token-file=/etc/hanse/enrolment/token
            - --dir=/var/lib/hanse/agent
            {{- with .Values.region }}
            - --region={{ . }}
            {{- end }}
            - --settings=/etc/hanse/settings/settings.json
            - --in-cluster
            - --start
          env: {{ toJson $env }}
          # There is no liveness probe, because the agent exits if one of its tasks fails.
          readinessProbe: {tcpSocket: {port: 8449}, periodSeconds: 1, timeoutSeconds: 3, failureThreshold: 2}
          {{- if .Values.metrics.enabled }}
          ports:
            - {name: metrics, containerPort: 8448}
          {{- end }}
          volumeMounts:
            - {name: data, mountPath: /var/lib/hanse}
            - {name: token, mountPath: /etc/hanse/enrolment, readOnly: true}
            - {name: settings, mountPath: /etc/hanse/settings, readOnly: true}
            - {name: tmp, mountPath: /tmp}
            {{- if and .Values.metrics.enabled .Values.metrics.tokenSecret }}
            - {name: metrics, mountPath: /etc/hanse/metrics, readOnly: true}
            {{- end }}
            {{- range .Values.volumeMounts }}
            - {{ toJson . }}
            {{- end }}
      volumes:
        - name: data
          emptyDir: {}
        - name: token
          secret: {secretName: {{ quote $tokenSecret }}, defaultMode: 0440, optional: {{ not .waitForToken }}}
        - name: settings
          configMap: {name: {{ quote .name }}}
        - name: tmp
          emptyDir: {sizeLimit: 1Gi}
        {{- if and .Values.metrics.enabled .Values.metrics.tokenSecret }}
        - name: metrics
          secret: {secretName: {{ quote .Values.metrics.tokenSecret }}, defaultMode: 0440}
        {{- end }}
        {{- range .Values.volumes }}
        - {{ toJson . }}
        {{- end }}
{{- end }}

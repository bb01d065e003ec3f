{{- /* The agent adds settings.json to its agent.toml at each start. */}}
{{- $settings := dict }}
{{- $files := dict }}
{{- if and .Values.rbac.clusterAccess .Values.rbac.workloads }}
{{- $vcluster := .Values.vcluster }}
{{- $helm := dict "values_file" "/etc/hanse/settings/vcluster-values.json" }}
{{- $_ := set $files "vcluster-values.json" (toPrettyJson ($vcluster.values | default dict)) }}
{{- with $vcluster.chart.repo }}{{ $_ := set $helm "chart_repository" . }}{{ end }}
{{- with $vcluster.chart.name }}{{ $_ := set $helm "chart_name" . }}{{ end }}
{{- with $vcluster.chart.version }}{{ $_ := set $helm "chart_version" . }}{{ end }}
{{- with $vcluster.kubernetesVersions }}{{ $_ := set $helm "kubernetes_versions" . }}{{ end }}
{{- $_ := set $settings "helm" $helm }}
{{- $limits := set (deepCopy (.Values.limits | default dict)) "admission_policy" .Values.admissionPolicy }}
{{- $_ := set $settings "kubernetes" (dict "store_service" (print .Release.Name "-store") "limits" $limits) }}
{{- end }}
{{- if .Values.metrics.enabled }}
{{- $_ := set $settings "metrics" (include "hanse.metricsConfig" 8448 | fromYaml) }}
{{- end }}
{{- $_ := set $files "settings.json" (mergeOverwrite $settings (.Values.config | default dict) | toPrettyJson) }}
{{- $agent := dict "name" .Release.Name "Release" .Release "Chart" .Chart "Values" .Values "files" $files }}
{{- include "hanse.agent" (set $agent "identifyCluster" true) }}

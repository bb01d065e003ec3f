{{- if .Values.agent.enabled }}
{{- if and .Values.agent.rbac.workloads (not .Values.agent.rbac.clusterAccess) }}
{{- fail "agent.rbac.workloads needs agent.rbac.clusterAccess" }}
{{- end }}
{{- $values := omit .Values "affinity" "config" }}
{{- range $key, $value := .Values.agent }}
{{- $_ := set $values $key $value }}
{{- end }}
{{- $name := print .Release.Name "-local-agent" }}
{{- $_ := set $values "url" (.Values.externalURL | default (printf "https://%s:8443" (first .Values.addresses))) }}
{{- $_ := set $values "tokenSecret" $name }}
{{- $agent := dict "name" $name "Release" .Release "Chart" .Chart "Capabilities" .Capabilities "Values" $values }}
{{- include "hanse.agent" (set $agent "waitForToken" true) }}
{{- end }}

{{- if .Values.agent.enabled }}
{{- $values := omit .Values "affinity" }}
{{- range $key, $value := pick .Values.agent "rbac" "resources" "persistence" }}
{{- $_ := set $values $key $value }}
{{- end }}
{{- $_ := set $values "url" .Values.externalURL }}
{{- $_ := set $values "tokenSecret" (print .Release.Name "-local-agent") }}
{{- $name := print .Release.Name "-local-agent" }}
{{- $agent := dict "name" $name "Release" .Release "Chart" .Chart "Values" $values "waitForToken" true }}
{{- if .Values.metrics.enabled }}
{{- $settings := dict "metrics" (include "hanse.metricsConfig" 8448 | fromYaml) }}
{{- $_ := set $agent "files" (dict "settings.json" (toPrettyJson $settings)) }}
{{- end }}
{{- include "hanse.agent" $agent }}
{{- end }}

{{- if .Values.agent.enabled }}
{{- $values := omit .Values "affinity" }}
{{- range $key, $value := pick .Values.agent "rbac" "resources" "persistence" }}
{{- $_ := set $values $key $value }}
{{- end }}
{{- $_ := set $values "url" .Values.externalURL }}
{{- $_ := set $values "tokenSecret" (print .Release.Name "-local-agent") }}
{{- $name := print .Release.Name "-local-agent" }}
{{- include "hanse.agent" (dict "name" $name "Release" .Release "Chart" .Chart "Values" $values "waitForToken" true) }}
{{- end }}

{{- $release := pick .Values "region" "init" "initialRegion" "initialNamespaceUID" "addresses" "externalURL" "config" }}
{{- $defaults := dict "gateway" (dict "agent_values" (dict "image" (pick .Values.image "repository"))) }}
{{- if .Values.metrics.enabled }}
{{- $_ := set $defaults "metrics" (include "hanse.metricsConfig" (list . 8447) | fromYaml) }}
{{- end }}
{{- $_ := set $release "config" (mergeOverwrite $defaults .Values.config) }}
{{- $_ := set $release "name" .Release.Name }}
{{- $_ := set $release "joinURL" (.Values.join.url | default .Values.externalURL) }}
{{- $_ := set $release "tokenSecret" .Values.join.tokenSecret }}
{{- $_ := set $release "publicCertificate" (not (empty .Values.tls.existingSecret)) }}
{{- with (.Values.kms).socket }}
{{- $_ := set $release "kmsSocket" . }}
{{- end }}
{{- if .Values.agent.enabled }}
{{- $_ := set $release "localCluster" (.Values.agent.cluster | default (print "local-" .Values.region)) }}
{{- end }}
apiVersion: v1
kind: ConfigMap
metadata:
  {{- include "hanse.metadata" (list . "server" .Release.Name) | nindent 2 }}
data:
  release.json: |
    {{- toPrettyJson $release | nindent 4 }}

{{- with .Values.join.token }}
{{- if not (or $.Values.join.url $.Values.externalURL) }}
{{- fail "join.token needs join.url or externalURL" }}
{{- end }}
apiVersion: v1
kind: Secret
metadata:
  {{- include "hanse.metadata" (list $ "server" (print $.Release.Name "-join-token")) | nindent 2 }}
data:
  token: {{ b64enc . }}
{{- end }}

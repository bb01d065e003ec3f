{{- $selector := include "hanse.selector" (list . "server") | nindent 4 }}
{{- if .Values.externalURL }}
apiVersion: v1
kind: Service
metadata:
  {{- include "hanse.metadata" (list . "server" .Release.Name) | nindent 2 }}
  annotations: {{ toJson .Values.service.annotations }}
spec:
  {{- omit .Values.service "annotations" | toYaml | nindent 2 }}
  selector: {{- $selector }}
  ports:
    - name: https
      port: {{ regexFind ":[0-9]+$" .Values.externalURL | trimPrefix ":" | default 443 }}
      targetPort: https
{{- end }}
{{- range $index, $address := .Values.addresses }}
{{- $pod := printf "%s-%d" $.Release.Name $index }}
{{- $annotations := dict }}
{{- range $key, $value := $.Values.serverService.annotations }}
{{- $_ := set $annotations $key (tpl $value (dict "address" $address "index" $index "Template" $.Template)) }}
{{- end }}
---
apiVersion: v1
kind: Service
metadata:
  {{- include "hanse.metadata" (list $ "server" $pod) | nindent 2 }}
  annotations: {{ toJson $annotations }}
spec:
  {{- omit $.Values.serverService "annotations" | toYaml | nindent 2 }}
  # A server becomes ready only after its peers have reached it.
  publishNotReadyAddresses: true
  selector: {{- $selector }}
    statefulset.kubernetes.io/pod-name: {{ $pod }}
  ports:
    - {name: https, port: 8443}
    - {name: raft, port: 8444}
    - {name: tunnel, port: 8445, protocol: UDP}
{{- end }}

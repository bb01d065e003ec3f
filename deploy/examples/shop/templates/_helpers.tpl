{{/* The fields of a container that responds to each request with the script /www/cgi-bin/index.cgi. */}}
{{- define "shop.server" -}}
image: {{ .Values.image | quote }}
command: [sh, -c, "trap 'exit 0' TERM; httpd -f -p 8080 -h /www & wait $!"]
ports:
  - {name: http, containerPort: 8080}
readinessProbe:
  tcpSocket: {port: http}
  periodSeconds: 2
lifecycle:
  preStop:
    sleep: {seconds: 3}
resources:
  requests: {cpu: 100m, memory: 16Mi}
  limits: {memory: 64Mi}
securityContext:
  runAsNonRoot: true
  runAsUser: 65534
  allowPrivilegeEscalation: false
  readOnlyRootFilesystem: true
  capabilities: {drop: [ALL]}
  seccompProfile: {type: RuntimeDefault}
{{- end }}

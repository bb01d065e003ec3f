{{- $name := printf "%s-database" .Release.Name -}}
apiVersion: v1
kind: ConfigMap
metadata:
  name: {{ $name }}
data:
  index.cgi: {{ .Files.Get "files/database.cgi" | quote }}
---
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: {{ $name }}
spec:
  serviceName: {{ $name }}
  selector:
    matchLabels: {app: {{ $name }}}
  template:
    metadata:
      labels: {app: {{ $name }}}
    spec:
      securityContext: {fsGroup: 65534}
      containers:
        - name: database
          {{- include "shop.server" . | nindent 10 }}
          volumeMounts:
            - {name: script, mountPath: /www/cgi-bin}
            - {name: data, mountPath: /data}
      volumes:
        - name: script
          configMap: {name: {{ $name }}, defaultMode: 0555}
  volumeClaimTemplates:
    - metadata:
        name: data
      spec:
        accessModes: [ReadWriteOnce]
        resources:
          requests: {storage: {{ .Values.database.storage }}}
---
apiVersion: v1
kind: Service
metadata:
  name: {{ $name }}
spec:
  selector: {app: {{ $name }}}
  ports:
    - {name: http, port: 8080}
---
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata:
  name: {{ $name }}
spec:
  podSelector:
    matchLabels: {app: {{ $name }}}
  ingress:
    - from:
        - podSelector:
            matchLabels: {app: {{ .Release.Name }}-web}
      ports:
        - port: 8080

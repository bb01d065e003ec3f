{{- $object := list . "server" .Release.Name }}
apiVersion: v1
kind: ServiceAccount
metadata:
  {{- include "hanse.metadata" $object | nindent 2 }}
---
# The first server writes these objects. They are not part of the release, so they outlive it, as the volumes do.
apiVersion: rbac.authorization.k8s.io/v1
kind: Role
metadata:
  {{- include "hanse.metadata" $object | nindent 2 }}
rules:
  - apiGroups: [""]
    resources: [configmaps]
    resourceNames: [hanse-installation]
    verbs: [get, create, patch]
  - apiGroups: [""]
    resources: [secrets]
    resourceNames: [{{ .Release.Name }}-admin, {{ .Release.Name }}-local-agent]
    verbs: [get, create, patch]
  {{- if .Values.initialNamespaceUID }}
  - apiGroups: [""]
    resources: [namespaces]
    resourceNames: [{{ quote .Release.Namespace }}]
    verbs: [get]
  {{- end }}
---
{{ include "hanse.roleBinding" $object }}

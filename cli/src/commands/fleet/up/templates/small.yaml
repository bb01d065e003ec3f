apiVersion: management.loft.sh/v1
kind: VirtualClusterTemplate
metadata:
  name: small
spec:
  displayName: Small
  description: At most 20 pods, and sleep after an hour of inactivity
  parameters:
    - variable: team
      label: Team
      description: Team that uses the tenant cluster, recorded in the ConfigMap default/tenant-info
      type: string
      defaultValue: unassigned
      validation: "^[a-z0-9]([-a-z0-9]{0,61}[a-z0-9])?$"
  template:
    helmRelease:
      values: |
        sleep:
          auto:
            afterInactivity: 1h
        policies:
          networkPolicy:
            enabled: true
          resourceQuota:
            enabled: true
            quota:
              count/pods: "20"
              requests.cpu: "4"
              requests.memory: 8Gi
          limitRange:
            enabled: true
            defaultRequest:
              cpu: 100m
              memory: 128Mi
    objects: |
      apiVersion: v1
      kind: ConfigMap
      metadata:
        name: tenant-info
        namespace: default
      data:
        team: {{ .Values.team | quote }}
        project: {{ .Values.loft.project | quote }}

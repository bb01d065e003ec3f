apiVersion: management.loft.sh/v1
kind: VirtualClusterTemplate
metadata:
  name: standard
spec:
  displayName: Standard
  description: A quota, a pod security standard and automatic sleep, in two versions
  versions:
    - version: 1.0.0
      parameters:
        - variable: pods
          label: Pods
          description: Maximum number of pods
          type: number
          min: 10
          max: 500
          defaultValue: "100"
      template:
        helmRelease:
          values: |
            sleep:
              auto:
                afterInactivity: 8h
            policies:
              networkPolicy:
                enabled: true
              resourceQuota:
                enabled: true
                quota:
                  count/pods: {{ .Values.pods | quote }}
                  requests.cpu: "16"
                  requests.memory: 64Gi
              limitRange:
                enabled: true
                defaultRequest:
                  cpu: 100m
                  memory: 128Mi
    - version: 1.1.0
      parameters:
        - variable: pods
          label: Pods
          description: Maximum number of pods
          type: number
          min: 10
          max: 500
          defaultValue: "100"
        - variable: podSecurity
          label: Pod security standard
          description: Pod security standard that is enforced in the tenant cluster
          options: [baseline, restricted]
          defaultValue: baseline
      template:
        helmRelease:
          values: |
            sleep:
              auto:
                afterInactivity: 8h
            policies:
              networkPolicy:
                enabled: true
              podSecurityStandard: {{ .Values.podSecurity | quote }}
              resourceQuota:
                enabled: true
                quota:
                  count/pods: {{ .Values.pods | quote }}
                  requests.cpu: "16"
                  requests.memory: 64Gi
              limitRange:
                enabled: true
                defaultRequest:
                  cpu: 100m
                  memory: 128Mi

# Replace PROVIDER with a provider of real machines, such as one in deploy/examples/nodes.
apiVersion: management.loft.sh/v1
kind: VirtualClusterTemplate
metadata:
  name: production
spec:
  displayName: Production
  description: A replicated control plane, with machines that are provisioned when pods need them
  parameters:
    - variable: replicas
      label: Replicas
      description: Number of replicas of the control plane
      type: number
      min: 1
      max: 5
      defaultValue: "2"
  template:
    helmRelease:
      values: |
        controlPlane:
          statefulSet:
            highAvailability:
              replicas: {{ .Values.replicas }}
        privateNodes:
          enabled: true
          autoNodes:
            - provider: PROVIDER
              dynamic:
                - name: workers
                  limits: {nodes: 8}

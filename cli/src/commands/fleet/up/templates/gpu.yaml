apiVersion: management.loft.sh/v1
kind: VirtualClusterTemplate
metadata:
  name: gpu
spec:
  displayName: GPU
  description: Simulated CPU and GPU nodes that appear when pods need them, and are released when they are empty
  parameters:
    - variable: gpus
      label: GPUs
      description: Number of GPUs that all nodes together may have
      type: number
      min: 1
      max: 128
      defaultValue: "16"
  template:
    helmRelease:
      # It does not sleep automatically, because that would release the nodes of a service that runs unattended.
      values: |
        privateNodes:
          enabled: true
          autoNodes:
            - provider: simulated
              dynamic:
                - name: workers
                  limits:
                    nodes: 32
                    nvidia.com/gpu: {{ .Values.gpus | quote }}
                  disruption:
                    consolidateAfter: 15s
        policies:
          networkPolicy:
            enabled: true
          resourceQuota:
            enabled: true
            quota:
              count/pods: "200"

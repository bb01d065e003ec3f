apiVersion: management.loft.sh/v1
kind: VirtualClusterTemplate
metadata:
  name: gpu
spec:
  displayName: GPU
  description: Two nodes with eight simulated GPUs each, and sleep after two hours of inactivity
  parameters:
    - variable: gpus
      label: GPUs
      description: Number of GPUs that all pods together may request
      type: number
      min: 1
      max: 16
      defaultValue: "8"
  template:
    instanceTemplate:
      metadata:
        annotations:
          hanse.dev/simulated-nodes: "2"
          hanse.dev/simulated-gpus-per-node: "8"
    helmRelease:
      values: |
        sleep:
          auto:
            afterInactivity: 2h
        policies:
          resourceQuota:
            enabled: true
            quota:
              count/pods: "100"
              requests.nvidia.com/gpu: {{ .Values.gpus | quote }}

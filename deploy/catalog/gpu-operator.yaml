# This app is experimental. See docs/STATUS.md and docs/guides/gpu-training.md.
apiVersion: management.loft.sh/v1
kind: App
metadata:
  name: gpu-operator
spec:
  displayName: NVIDIA GPU Operator
  description: The driver, the container toolkit, the device plugin and the DCGM exporter for NVIDIA GPUs
  recommendedApp: [virtualcluster]
  versions:
    - version: 26.3.3
      defaultNamespace: gpu-operator
      # It does not wait for its objects, because a pool may have no GPU node yet.
      timeout: 10m
      parameters:
        - variable: driver.enabled
          label: Install the driver
          description: Turn this off if the image of the nodes has NVIDIA's driver
          type: boolean
          defaultValue: "true"
        - variable: toolkit.enabled
          label: Install the container toolkit
          description: Turn this off if containerd is already configured for NVIDIA's runtime
          type: boolean
          defaultValue: "true"
      config:
        chart: {name: gpu-operator, version: v26.3.3, repoURL: "https://helm.ngc.nvidia.com/nvidia"}
        values: |
          driver:
            # The operator would delete the pods that use a GPU. New nodes get the new driver.
            upgradePolicy: {autoUpgrade: false}
          dcgmExporter:
            serviceMonitor: {enabled: false}
          # A node needs its GPUs before it can be validated.
          daemonsets:
            tolerations:
              - {key: nvidia.com/gpu, operator: Exists, effect: NoSchedule}
              - {key: hanse.dev/unvalidated, operator: Exists, effect: NoSchedule}
          node-feature-discovery:
            worker:
              tolerations:
                - {key: nvidia.com/gpu, operator: Exists, effect: NoSchedule}
                - {key: hanse.dev/unvalidated, operator: Exists, effect: NoSchedule}

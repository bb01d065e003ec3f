# Sizes and costs resemble those of public clouds. A cost is in thousandths of a US dollar per hour. The types name no
# region, so all regions share their capacity.
apiVersion: management.loft.sh/v1
kind: NodeProvider
metadata:
  name: simulated
spec:
  displayName: Simulated
  simulated:
    provisioningSeconds: 5
    gpuStartupSeconds: 3
    nodeTypes:
      - name: cpu-4
        displayName: 4 CPUs
        cost: 192
        maxCapacity: 100
        resources: {cpu: "4", memory: 16Gi}
        overhead: {kubeReserved: {cpu: 100m, memory: 1Gi}}
        properties:
          topology.kubernetes.io/zone: zone-a
      - name: cpu-16
        displayName: 16 CPUs
        cost: 768
        maxCapacity: 50
        resources: {cpu: "16", memory: 64Gi}
        overhead: {kubeReserved: {cpu: 200m, memory: 2Gi}}
        properties:
          topology.kubernetes.io/zone: zone-a
      - name: cpu-16-spot
        displayName: 16 CPUs, spot
        cost: 290
        maxCapacity: 10
        resources: {cpu: "16", memory: 64Gi}
        overhead: {kubeReserved: {cpu: 200m, memory: 2Gi}}
        properties:
          topology.kubernetes.io/zone: zone-b
          karpenter.sh/capacity-type: spot
      - name: cpu-64
        displayName: 64 CPUs
        cost: 3072
        maxCapacity: 20
        resources: {cpu: "64", memory: 256Gi}
        overhead: {kubeReserved: {cpu: 500m, memory: 8Gi}}
        properties:
          topology.kubernetes.io/zone: zone-b
      - name: l4x1
        displayName: 1 NVIDIA L4
        cost: 978
        maxCapacity: 16
        resources: {cpu: "8", memory: 32Gi, nvidia.com/gpu: "1"}
        overhead: {kubeReserved: {cpu: 100m, memory: 1Gi}}
        properties:
          topology.kubernetes.io/zone: zone-a
          hanse.dev/gpu-model: l4
      - name: l4x1-spot
        displayName: 1 NVIDIA L4, spot
        cost: 390
        maxCapacity: 4
        resources: {cpu: "8", memory: 32Gi, nvidia.com/gpu: "1"}
        overhead: {kubeReserved: {cpu: 100m, memory: 1Gi}}
        properties:
          topology.kubernetes.io/zone: zone-a
          hanse.dev/gpu-model: l4
          karpenter.sh/capacity-type: spot
      - name: l4x4
        displayName: 4 NVIDIA L4
        cost: 4602
        maxCapacity: 4
        resources: {cpu: "48", memory: 192Gi, nvidia.com/gpu: "4"}
        overhead: {kubeReserved: {cpu: 500m, memory: 8Gi}}
        properties:
          topology.kubernetes.io/zone: zone-b
          hanse.dev/gpu-model: l4
      - name: a100x1
        displayName: 1 NVIDIA A100 80 GB
        cost: 2740
        maxCapacity: 8
        resources: {cpu: "12", memory: 170Gi, nvidia.com/gpu: "1"}
        overhead: {kubeReserved: {cpu: 200m, memory: 2Gi}}
        properties:
          topology.kubernetes.io/zone: zone-a
          hanse.dev/gpu-model: a100
      - name: a100x8
        displayName: 8 NVIDIA A100 80 GB
        cost: 21600
        maxCapacity: 4
        resources: {cpu: "96", memory: 1360Gi, nvidia.com/gpu: "8"}
        overhead: {kubeReserved: {cpu: 500m, memory: 8Gi}}
        properties:
          topology.kubernetes.io/zone: zone-a
          hanse.dev/gpu-model: a100
      - name: h100x1
        displayName: 1 NVIDIA H100
        cost: 4290
        maxCapacity: 8
        resources: {cpu: "26", memory: 234Gi, nvidia.com/gpu: "1"}
        overhead: {kubeReserved: {cpu: 200m, memory: 2Gi}}
        properties:
          topology.kubernetes.io/zone: zone-a
          hanse.dev/gpu-model: h100
      - name: h100x8-a
        displayName: 8 NVIDIA H100, zone A
        cost: 31920
        maxCapacity: 4
        resources: {cpu: "208", memory: 1872Gi, nvidia.com/gpu: "8"}
        overhead: {kubeReserved: {cpu: 500m, memory: 8Gi}}
        properties:
          topology.kubernetes.io/zone: zone-a
          hanse.dev/gpu-model: h100
      - name: h100x8-b
        displayName: 8 NVIDIA H100, zone B
        cost: 31920
        maxCapacity: 4
        resources: {cpu: "208", memory: 1872Gi, nvidia.com/gpu: "8"}
        overhead: {kubeReserved: {cpu: 500m, memory: 8Gi}}
        properties:
          topology.kubernetes.io/zone: zone-b
          hanse.dev/gpu-model: h100
      - name: h100x8-spot
        displayName: 8 NVIDIA H100, spot
        cost: 14400
        maxCapacity: 2
        resources: {cpu: "208", memory: 1872Gi, nvidia.com/gpu: "8"}
        overhead: {kubeReserved: {cpu: 500m, memory: 8Gi}}
        properties:
          topology.kubernetes.io/zone: zone-b
          hanse.dev/gpu-model: h100
          karpenter.sh/capacity-type: spot
      - name: gb200x4
        displayName: 4 NVIDIA GB200 in an NVL72 rack
        cost: 42000
        maxCapacity: 18
        resources: {cpu: "140", memory: 884Gi, nvidia.com/gpu: "4"}
        overhead: {kubeReserved: {cpu: 500m, memory: 8Gi}}
        properties:
          topology.kubernetes.io/zone: zone-b
          hanse.dev/gpu-model: gb200
          nvidia.com/gpu.clique: nvl72-1
          kubernetes.io/arch: arm64

# Simulated machines need no account. ../nodes/ has providers for real ones.
apiVersion: management.loft.sh/v1
kind: NodeProvider
metadata:
  name: lab
spec:
  displayName: Lab
  simulated:
    nodeTypes:
      - name: cpu-4
        cost: 200
        maxCapacity: 20
        resources: {cpu: "4", memory: 16Gi}
      - name: l4x1
        cost: 1000
        maxCapacity: 4
        resources: {cpu: "8", memory: 32Gi, nvidia.com/gpu: "1"}
        properties: {hanse.dev/gpu-model: l4}
---
apiVersion: management.loft.sh/v1
kind: NodeProfile
metadata:
  name: shop
spec:
  nodeLabels: {example.com/product: shop}
---
apiVersion: hanse.dev/v1
kind: PlacementPolicy
metadata:
  name: patient
spec:
  failover:
    afterSeconds: 120

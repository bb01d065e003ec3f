# NOT RUN AGAINST AZURE. Replace the repository and the IDs. The costs are examples.
# The SharedSecret azure has the keys ARM_CLIENT_ID, ARM_CLIENT_SECRET, ARM_SUBSCRIPTION_ID and ARM_TENANT_ID.
apiVersion: management.loft.sh/v1
kind: NodeProvider
metadata:
  name: azure
spec:
  # The environment module does that.
  separatesTenants: true
  properties:
    azure.hanse.dev/location: westeurope
    azure.hanse.dev/resource-group: nodes
    azure.hanse.dev/image: /subscriptions/ID/resourceGroups/nodes/providers/Microsoft.Compute/images/hanse-node
    azure.hanse.dev/subnet: /subscriptions/ID/resourceGroups/nodes/providers/Microsoft.Network/virtualNetworks/a/subnets/a
    azure.hanse.dev/ssh-public-key: ssh-ed25519 KEY
  terraform:
    credentialsSecret: azure
    nodeTemplate:
      git:
        repository: https://git.example.com/infrastructure/hanse.git
        branch: main
        subPath: deploy/examples/nodes/azure
      timeout: 20m
    nodeEnvironmentTemplate:
      infrastructure:
        git:
          repository: https://git.example.com/infrastructure/hanse.git
          branch: main
          subPath: deploy/examples/nodes/azure/environment
        timeout: 20m
    nodeTypes:
      - name: a100
        properties:
          hanse.dev/gpu-model: a100
          azure.hanse.dev/size: Standard_NC24ads_A100_v4
        resources: { cpu: "24", memory: 210Gi, nvidia.com/gpu: "1" }
        cost: 4800
      - name: a100-spot
        properties:
          hanse.dev/gpu-model: a100
          karpenter.sh/capacity-type: spot
          azure.hanse.dev/size: Standard_NC24ads_A100_v4
        resources: { cpu: "24", memory: 210Gi, nvidia.com/gpu: "1" }
        cost: 1500

# NOT RUN AGAINST GOOGLE CLOUD. Replace the repository and the IDs. The costs are examples.
# The SharedSecret gcp has the key GOOGLE_CREDENTIALS, with the JSON key of a service account.
apiVersion: management.loft.sh/v1
kind: NodeProvider
metadata:
  name: gcp
spec:
  # The environment module does that.
  separatesTenants: true
  properties:
    gcp.hanse.dev/project: example
    gcp.hanse.dev/image: projects/example/global/images/family/hanse-node
    gcp.hanse.dev/subnetwork: projects/example/regions/europe-west4/subnetworks/nodes
    topology.kubernetes.io/zone: europe-west4-a
  terraform:
    credentialsSecret: gcp
    nodeTemplate:
      git:
        repository: https://git.example.com/infrastructure/hanse.git
        branch: main
        subPath: deploy/examples/nodes/gcp
      timeout: 20m
    nodeEnvironmentTemplate:
      infrastructure:
        git:
          repository: https://git.example.com/infrastructure/hanse.git
          branch: main
          subPath: deploy/examples/nodes/gcp/environment
        timeout: 20m
    nodeTypes:
      - name: l4
        properties:
          hanse.dev/gpu-model: l4
          node.kubernetes.io/instance-type: g2-standard-8
        resources: { cpu: "8", memory: 30Gi, nvidia.com/gpu: "1" }
        cost: 900
      - name: l4-spot
        properties:
          hanse.dev/gpu-model: l4
          karpenter.sh/capacity-type: spot
          node.kubernetes.io/instance-type: g2-standard-8
        resources: { cpu: "8", memory: 30Gi, nvidia.com/gpu: "1" }
        cost: 350

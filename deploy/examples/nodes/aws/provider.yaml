# NOT RUN AGAINST AWS. Replace the repository and the IDs. The costs are examples.
# The SharedSecret aws has the keys AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY.
apiVersion: management.loft.sh/v1
kind: NodeProvider
metadata:
  name: aws
spec:
  # The environment module does that.
  separatesTenants: true
  properties:
    aws.hanse.dev/region: eu-central-1
    aws.hanse.dev/image: ami-0123456789abcdef0
    aws.hanse.dev/subnet: subnet-0123456789abcdef0
    topology.kubernetes.io/zone: eu-central-1a
  terraform:
    credentialsSecret: aws
    nodeTemplate:
      git:
        repository: https://git.example.com/infrastructure/hanse.git
        branch: main
        subPath: deploy/examples/nodes/aws
      timeout: 20m
    nodeEnvironmentTemplate:
      infrastructure:
        git:
          repository: https://git.example.com/infrastructure/hanse.git
          branch: main
          subPath: deploy/examples/nodes/aws/environment
        timeout: 20m
    nodeTypes:
      - name: l4
        properties:
          hanse.dev/gpu-model: l4
          node.kubernetes.io/instance-type: g6.2xlarge
        resources: { cpu: "8", memory: 30Gi, nvidia.com/gpu: "1" }
        cost: 1200
      - name: l4-spot
        properties:
          hanse.dev/gpu-model: l4
          karpenter.sh/capacity-type: spot
          node.kubernetes.io/instance-type: g6.2xlarge
        resources: { cpu: "8", memory: 30Gi, nvidia.com/gpu: "1" }
        cost: 450

# Real nodes on the machine of `hanse up`. Replace /path/to/hanse with a checkout, and /path/to/tools with the directory
# that install.sh has filled. The resources are what the autoscaler plans with; nothing limits a node to them.
# The module needs root, so set `unconfined = true` under [isolation.providers.local] in each server.toml.
apiVersion: management.loft.sh/v1
kind: NodeProvider
metadata:
  name: local
spec:
  properties:
    local.hanse.dev/script: /path/to/hanse/deploy/examples/nodes/local/local-node.sh
    local.hanse.dev/tools: /path/to/tools
  terraform:
    nodeTemplate:
      git:
        repository: https://git.example.com/infrastructure/hanse.git
        branch: main
        subPath: deploy/examples/nodes/local
      timeout: 5m
    nodeTypes:
      - name: small
        resources: { cpu: "1", memory: 1Gi }
        maxCapacity: 2

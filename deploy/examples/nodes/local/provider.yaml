# Real nodes on the machine of `hanse up`. setup.sh fills in the variables.
apiVersion: management.loft.sh/v1
kind: NodeProvider
metadata:
  name: local
spec:
  separatesTenants: true
  properties:
    local.hanse.dev/script: "$NODES/local-node.sh"
    local.hanse.dev/tools: "$NODES/tools"
    local.hanse.dev/state: "$NODES/state"
  terraform:
    nodeTemplate:
      timeout: 5m
      inline: |
        $MODULE
    nodeTypes:
      # The autoscaler plans with these resources, but nothing limits a node to them.
      - name: small
        resources: { cpu: "1", memory: 1Gi }
        maxCapacity: 8

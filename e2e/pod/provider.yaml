# OpenTofu runs in the server's pod, and in its sandbox. `machine_api` in steps.sh stands in for the API of a cloud.
apiVersion: management.loft.sh/v1
kind: NodeProvider
metadata: {name: local}
spec:
  terraform:
    nodeTypes:
      - name: gpu
        maxCapacity: 1
        resources: {cpu: "2", memory: 12Gi, nvidia.com/gpu: "4"}
        properties: {hanse.dev/gpu-model: fake}
    nodeTemplate:
      inline: |
        variable "vcluster" {}

        resource "terraform_data" "machine" {
          input = "http://198.18.0.1:443/cgi-bin/machines/${var.vcluster.nodeClaim.metadata.uid}"

          provisioner "local-exec" {
            command     = "printf %s \"$USER_DATA\" | curl -fsS -H Expect: --data-binary @- ${self.input}?start"
            environment = { USER_DATA = var.vcluster.userData }
          }
          provisioner "local-exec" {
            when    = destroy
            command = "curl -fsS --data '' ${self.input}?stop"
          }
        }

        output "providerID" {
          value = "local://${var.vcluster.nodeClaim.metadata.uid}"
        }

# A machine is a file in var.cloud, to which each creation appends a line. var.script runs afterwards.

variable "cloud" {}

variable "script" {
  default = "true"
}

locals {
  file = "${var.cloud}/${var.vcluster.nodeClaim.metadata.uid}"
}

resource "terraform_data" "cleanup" {
  input = local.file

  provisioner "local-exec" {
    when        = destroy
    command     = "rm -f \"$FILE\""
    environment = { FILE = self.input }
  }
}

resource "terraform_data" "machine" {
  depends_on = [terraform_data.cleanup]

  provisioner "local-exec" {
    command = <<-EOT
      if [ "$TYPE" = scarce ]; then
        echo "NoCapacity: $TYPE is sold out"
        exit 1
      fi
      printf '%s\n' "$NOTE" >> "$FILE"
      ${var.script}
    EOT
    environment = {
      FILE      = local.file
      NOTE      = lookup(var.vcluster.properties, "note", "created")
      TYPE      = var.vcluster.nodeType.spec.properties["node.kubernetes.io/instance-type"]
      USER_DATA = var.vcluster.userData
      NETWORK   = try(var.vcluster.nodeEnvironment.outputs.infrastructure.network, "")
      KEY       = try(var.vcluster.nodeEnvironment.outputs.key, "")
    }
  }
}

output "providerID" {
  value = "file://${var.vcluster.nodeClaim.metadata.uid}"
}

output "addresses" {
  value = ["10.0.0.7"]
}

# Starts a real node in namespaces of the server's own machine. See docs/guides/private-nodes.md.

variable "vcluster" {}

locals {
  settings = var.vcluster.nodeType.spec.properties
  # The script finds the node by the UID of its claim, so a repeated run starts no second one.
  node = {
    LOCAL_NODE_ID      = var.vcluster.nodeClaim.metadata.uid
    LOCAL_NODE_NETWORK = var.vcluster.networkID
    LOCAL_NODE_SCRIPT  = local.settings["local.hanse.dev/script"]
    LOCAL_NODE_TOOLS   = local.settings["local.hanse.dev/tools"]
    LOCAL_NODE_STATE   = lookup(local.settings, "local.hanse.dev/state", "")
  }
}

# A resource of its own, because OpenTofu runs no destroy provisioner for a resource whose creation has failed.
resource "terraform_data" "cleanup" {
  input = local.node

  provisioner "local-exec" {
    when        = destroy
    command     = "\"$LOCAL_NODE_SCRIPT\" stop \"$LOCAL_NODE_ID\""
    environment = self.input
  }
}

resource "terraform_data" "node" {
  depends_on = [terraform_data.cleanup]

  provisioner "local-exec" {
    command     = "printf '%s' \"$USER_DATA\" | \"$LOCAL_NODE_SCRIPT\" start \"$LOCAL_NODE_ID\""
    environment = merge(local.node, { USER_DATA = var.vcluster.userData })
  }
}

# Hanse applies this resource alone to switch the node on or off.
resource "terraform_data" "power" {
  triggers_replace = [terraform_data.node.id, var.vcluster.power]

  provisioner "local-exec" {
    command     = "\"$LOCAL_NODE_SCRIPT\" ${var.vcluster.power == "off" ? "halt" : "boot"} \"$LOCAL_NODE_ID\""
    environment = local.node
  }
}

output "providerID" {
  value = "local://${var.vcluster.nodeClaim.metadata.uid}"
}

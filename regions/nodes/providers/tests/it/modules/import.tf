# Like a cloud, this module creates another machine each time, unless it has imported the claim's machine.

variable "cloud" {}

variable "script" {
  default = "true"
}

locals {
  uid = var.vcluster.nodeClaim.metadata.uid
}

import {
  for_each = fileset(var.cloud, "${local.uid}.*")
  to       = terraform_data.machine
  id       = each.value
}

resource "terraform_data" "machine" {
  input = "${var.cloud}/${local.uid}"

  provisioner "local-exec" {
    command     = "mktemp \"$PREFIX.XXXXXX\"; ${var.script}"
    environment = { PREFIX = self.input }
  }

  provisioner "local-exec" {
    when        = destroy
    command     = "rm -f \"$PREFIX\".*"
    environment = { PREFIX = self.input }
  }
}

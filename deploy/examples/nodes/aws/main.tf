# One EC2 instance per node claim.
#
# NOT RUN AGAINST AWS. Review it, and try it in a test account first. See docs/guides/node-providers.md.

terraform {
  required_version = ">= 1.10"
  required_providers {
    aws = {
      source  = "hashicorp/aws"
      version = "~> 6.0"
    }
  }
}

variable "vcluster" {}

locals {
  claim = var.vcluster.nodeClaim.metadata
  # Only the administrator sets these. Project members can add to var.vcluster.properties.
  settings = var.vcluster.nodeType.spec.properties
  is_spot  = local.settings["karpenter.sh/capacity-type"] == "spot"
}

provider "aws" {
  region = local.settings["aws.hanse.dev/region"]
  # The default retries InsufficientInstanceCapacity for most of an hour, in which Hanse cannot try another type.
  max_retries = 3
}

# Finds an instance that a run created before it was killed.
data "aws_instances" "existing" {
  instance_tags        = { "hanse.dev/node-claim-uid" = local.claim.uid }
  instance_state_names = ["pending", "running", "stopping", "stopped"]
}

import {
  for_each = toset(data.aws_instances.existing.ids)
  to       = aws_instance.node
  id       = each.value
}

resource "aws_instance" "node" {
  ami                    = local.settings["aws.hanse.dev/image"]
  instance_type          = local.settings["node.kubernetes.io/instance-type"]
  subnet_id              = local.settings["aws.hanse.dev/subnet"]
  vpc_security_group_ids = [var.vcluster.nodeEnvironment.outputs.infrastructure.security_group]
  user_data_base64       = sensitive(base64encode(var.vcluster.userData))

  dynamic "instance_market_options" {
    for_each = local.is_spot ? ["spot"] : []
    content {
      market_type = "spot"
    }
  }

  # With one hop, pods outside the host's network cannot read the user data.
  metadata_options {
    http_tokens                 = "required"
    http_put_response_hop_limit = 1
  }

  root_block_device {
    volume_type = "gp3"
    volume_size = 200
    encrypted   = true
  }

  tags = {
    Name                       = local.claim.name
    "hanse.dev/node-claim-uid" = local.claim.uid
    "hanse.dev/project"        = var.vcluster.project
  }

  # An imported instance must not be replaced.
  lifecycle {
    ignore_changes = all
  }
}

# Hanse applies this resource alone to switch the machine on or off. EC2 cannot stop a one-time spot instance.
resource "aws_ec2_instance_state" "power" {
  count       = local.is_spot ? 0 : 1
  instance_id = aws_instance.node.id
  state       = var.vcluster.power == "off" ? "stopped" : "running"
}

output "providerID" {
  value = "aws:///${aws_instance.node.availability_zone}/${aws_instance.node.id}"
}

output "addresses" {
  value = [aws_instance.node.private_ip]
}

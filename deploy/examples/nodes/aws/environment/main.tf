# One security group per tenant cluster. Its machines accept connections only from each other.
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
  # Project members cannot replace the properties that the provider sets, unless it permits that.
  settings = var.vcluster.properties
  name     = "hanse-${var.vcluster.nodeEnvironment.metadata.uid}"
}

provider "aws" {
  region = local.settings["aws.hanse.dev/region"]
}

data "aws_subnet" "nodes" {
  id = local.settings["aws.hanse.dev/subnet"]
}

# Finds a group that a run created before it was killed.
data "aws_security_groups" "existing" {
  filter {
    name   = "group-name"
    values = [local.name]
  }
}

import {
  for_each = toset(data.aws_security_groups.existing.ids)
  to       = aws_security_group.tenant
  id       = each.value
}

resource "aws_security_group" "tenant" {
  name        = local.name
  description = "The machines of one tenant cluster"
  vpc_id      = data.aws_subnet.nodes.vpc_id
  tags        = { "hanse.dev/project" = var.vcluster.project }

  # Add rules for SSH or load balancers here. Their sources must not include the subnet of the machines.
  ingress {
    protocol  = "-1"
    from_port = 0
    to_port   = 0
    self      = true
  }

  egress {
    protocol    = "-1"
    from_port   = 0
    to_port     = 0
    cidr_blocks = ["0.0.0.0/0"]
  }
}

output "security_group" {
  value = aws_security_group.tenant.id
}

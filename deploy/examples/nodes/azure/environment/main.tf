# One pair of security groups per tenant cluster. Its machines accept connections only from each other.
#
# NOT RUN AGAINST AZURE. Review it, and try it in a test subscription first. See docs/guides/node-providers.md.

terraform {
  required_version = ">= 1.10"
  required_providers {
    azurerm = {
      source  = "hashicorp/azurerm"
      version = "~> 4.0"
    }
  }
}

variable "vcluster" {}

locals {
  # Project members cannot replace the properties that the provider sets, unless it permits that.
  settings = var.vcluster.properties
  group    = local.settings["azure.hanse.dev/resource-group"]
  location = local.settings["azure.hanse.dev/location"]
  name     = "hanse-${var.vcluster.nodeEnvironment.metadata.uid}"
  tags     = { hanse-project = var.vcluster.project }
}

provider "azurerm" {
  features {}
  resource_provider_registrations = "none"
}

# Finds what a run created before it was killed.
data "azurerm_resources" "existing" {
  for_each = {
    members = "Microsoft.Network/applicationSecurityGroups"
    rules   = "Microsoft.Network/networkSecurityGroups"
  }
  resource_group_name = local.group
  name                = local.name
  type                = each.value
}

import {
  for_each = toset(data.azurerm_resources.existing["members"].resources[*].id)
  to       = azurerm_application_security_group.tenant
  id       = each.value
}

import {
  for_each = toset(data.azurerm_resources.existing["rules"].resources[*].id)
  to       = azurerm_network_security_group.tenant
  id       = each.value
}

resource "azurerm_application_security_group" "tenant" {
  name                = local.name
  resource_group_name = local.group
  location            = local.location
  tags                = local.tags
}

resource "azurerm_network_security_group" "tenant" {
  name                = local.name
  resource_group_name = local.group
  location            = local.location
  tags                = local.tags

  # Add rules for SSH or load balancers here. Their sources must not include the subnet of the machines.
  security_rule {
    name                                  = "same-tenant"
    priority                              = 100
    direction                             = "Inbound"
    access                                = "Allow"
    protocol                              = "*"
    source_application_security_group_ids = [azurerm_application_security_group.tenant.id]
    source_port_range                     = "*"
    destination_address_prefix            = "*"
    destination_port_range                = "*"
  }

  # Overrides Azure's default rule AllowVNetInBound.
  security_rule {
    name                       = "other-tenants"
    priority                   = 4096
    direction                  = "Inbound"
    access                     = "Deny"
    protocol                   = "*"
    source_address_prefix      = "VirtualNetwork"
    source_port_range          = "*"
    destination_address_prefix = "*"
    destination_port_range     = "*"
  }
}

output "application_security_group" {
  value = azurerm_application_security_group.tenant.id
}

output "network_security_group" {
  value = azurerm_network_security_group.tenant.id
}

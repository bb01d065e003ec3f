# One Azure virtual machine per node claim.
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
  # Only the administrator sets these. Project members can add to var.vcluster.properties.
  settings = var.vcluster.nodeType.spec.properties
  is_spot  = local.settings["karpenter.sh/capacity-type"] == "spot"
  group    = local.settings["azure.hanse.dev/resource-group"]
  location = local.settings["azure.hanse.dev/location"]
  name     = "hanse-${var.vcluster.nodeClaim.metadata.uid}"
  tags     = { hanse-project = var.vcluster.project }
  tenant   = var.vcluster.nodeEnvironment.outputs.infrastructure
}

provider "azurerm" {
  features {}
  resource_provider_registrations = "none"
}

# Finds what a run created before it was killed, and a machine that remains after a failed allocation.
data "azurerm_resources" "existing" {
  for_each = {
    interface = "Microsoft.Network/networkInterfaces"
    machine   = "Microsoft.Compute/virtualMachines"
  }
  resource_group_name = local.group
  name                = local.name
  type                = each.value
}

import {
  for_each = toset(data.azurerm_resources.existing["interface"].resources[*].id)
  to       = azurerm_network_interface.node
  id       = each.value
}

data "azurerm_network_interface" "existing" {
  count               = length(data.azurerm_resources.existing["interface"].resources)
  resource_group_name = local.group
  name                = local.name
}

import {
  for_each = toset([
    for found in data.azurerm_network_interface.existing : found.id
    if try(length(found.network_security_group_id), 0) > 0
  ])
  to = azurerm_network_interface_security_group_association.node
  id = "${each.value}|${local.tenant.network_security_group}"
}

import {
  for_each = toset([
    for found in data.azurerm_network_interface.existing : found.id
    if try(length(found.ip_configuration[0].application_security_group_ids), 0) > 0
  ])
  to = azurerm_network_interface_application_security_group_association.node
  id = "${each.value}|${local.tenant.application_security_group}"
}

import {
  for_each = toset(data.azurerm_resources.existing["machine"].resources[*].id)
  to       = azurerm_linux_virtual_machine.node
  id       = each.value
}

resource "azurerm_network_interface" "node" {
  name                = local.name
  resource_group_name = local.group
  location            = local.location
  tags                = local.tags

  ip_configuration {
    name                          = "primary"
    subnet_id                     = local.settings["azure.hanse.dev/subnet"]
    private_ip_address_allocation = "Dynamic"
  }
}

resource "azurerm_network_interface_security_group_association" "node" {
  network_interface_id      = azurerm_network_interface.node.id
  network_security_group_id = local.tenant.network_security_group
}

resource "azurerm_network_interface_application_security_group_association" "node" {
  network_interface_id          = azurerm_network_interface.node.id
  application_security_group_id = local.tenant.application_security_group
}

resource "azurerm_linux_virtual_machine" "node" {
  # The machine must never run without the rules of its tenant cluster.
  depends_on = [
    azurerm_network_interface_security_group_association.node,
    azurerm_network_interface_application_security_group_association.node,
  ]

  name                  = local.name
  resource_group_name   = local.group
  location              = local.location
  size                  = local.settings["azure.hanse.dev/size"]
  source_image_id       = local.settings["azure.hanse.dev/image"]
  network_interface_ids = [azurerm_network_interface.node.id]
  custom_data           = var.vcluster.userData == "" ? null : base64encode(var.vcluster.userData)
  priority              = local.is_spot ? "Spot" : "Regular"
  eviction_policy       = local.is_spot ? "Delete" : null
  admin_username        = "hanse"
  tags                  = local.tags

  admin_ssh_key {
    username   = "hanse"
    public_key = local.settings["azure.hanse.dev/ssh-public-key"]
  }

  os_disk {
    caching              = "ReadWrite"
    storage_account_type = "Premium_LRS"
    disk_size_gb         = 200
  }

  # An imported machine must not be replaced.
  lifecycle {
    ignore_changes = all
  }
}

output "providerID" {
  value = "azure://${azurerm_linux_virtual_machine.node.id}"
}

output "addresses" {
  value = [azurerm_network_interface.node.private_ip_address]
}

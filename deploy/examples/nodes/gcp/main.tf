# One Compute Engine instance per node claim.
#
# NOT RUN AGAINST GOOGLE CLOUD. Review it, and try it in a test project first. See docs/guides/node-providers.md.

terraform {
  required_version = ">= 1.10"
  required_providers {
    google = {
      source  = "hashicorp/google"
      version = "~> 6.0"
    }
    http = {
      source  = "hashicorp/http"
      version = "~> 3.4"
    }
  }
}

variable "vcluster" {}

locals {
  # Only the administrator sets these. Project members can add to var.vcluster.properties.
  settings = var.vcluster.nodeType.spec.properties
  is_spot  = local.settings["karpenter.sh/capacity-type"] == "spot"
  project  = local.settings["gcp.hanse.dev/project"]
  zone     = local.settings["topology.kubernetes.io/zone"]
  name     = "hanse-${var.vcluster.nodeClaim.metadata.uid}"
  id       = "projects/${local.project}/zones/${local.zone}/instances/${local.name}"
}

provider "google" {
  project = local.project
  zone    = local.zone
}

data "google_client_config" "current" {}

# Finds an instance that a run created before it was killed. The plugin's own data source fails if there is none.
data "http" "existing" {
  url             = "https://compute.googleapis.com/compute/v1/${local.id}?fields=name"
  request_headers = { Authorization = "Bearer ${data.google_client_config.current.access_token}" }

  lifecycle {
    postcondition {
      condition     = contains([200, 404], self.status_code)
      error_message = "Cannot look up the instance. Check that the credentials allow compute.instances.get."
    }
  }
}

import {
  for_each = toset(data.http.existing.status_code == 200 ? [local.id] : [])
  to       = google_compute_instance.node
  id       = each.value
}

# The machine types of the A and G series include their GPUs.
resource "google_compute_instance" "node" {
  name         = local.name
  machine_type = local.settings["node.kubernetes.io/instance-type"]
  metadata     = { user-data = sensitive(var.vcluster.userData) }
  labels       = { hanse-project = var.vcluster.project }
  tags         = [var.vcluster.nodeEnvironment.outputs.infrastructure.network_tag]

  boot_disk {
    initialize_params {
      image = local.settings["gcp.hanse.dev/image"]
      size  = 200
    }
  }

  network_interface {
    subnetwork = local.settings["gcp.hanse.dev/subnetwork"]
  }

  scheduling {
    # Instances with GPUs cannot be migrated.
    on_host_maintenance         = "TERMINATE"
    automatic_restart           = !local.is_spot
    preemptible                 = local.is_spot
    provisioning_model          = local.is_spot ? "SPOT" : "STANDARD"
    instance_termination_action = local.is_spot ? "DELETE" : null
  }

  # An imported instance must not be replaced.
  lifecycle {
    ignore_changes = all
  }
}

output "providerID" {
  value = "gce://${local.project}/${local.zone}/${google_compute_instance.node.name}"
}

output "addresses" {
  value = [google_compute_instance.node.network_interface[0].network_ip]
}

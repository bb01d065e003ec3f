# One network tag per tenant cluster, with firewall rules. Its machines accept connections only from each other.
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
  # Project members cannot replace the properties that the provider sets, unless it permits that.
  settings = var.vcluster.properties
  subnetwork = regex(
    "projects/(?P<project>[^/]+)/regions/(?P<region>[^/]+)/subnetworks/(?P<name>[^/]+)$",
    local.settings["gcp.hanse.dev/subnetwork"],
  )
  tag   = "hanse-${var.vcluster.nodeEnvironment.metadata.uid}"
  names = { allow = "${local.tag}-allow", deny = "${local.tag}-deny" }
  ids   = { for rule, name in local.names : rule => "projects/${local.subnetwork.project}/global/firewalls/${name}" }
}

# In a Shared VPC, the rules belong to the project of the network.
provider "google" {
  project = local.subnetwork.project
}

data "google_client_config" "current" {}

data "google_compute_subnetwork" "nodes" {
  name   = local.subnetwork.name
  region = local.subnetwork.region
}

# Finds the rules that a run created before it was killed.
data "http" "existing" {
  for_each        = local.ids
  url             = "https://compute.googleapis.com/compute/v1/${each.value}?fields=name"
  request_headers = { Authorization = "Bearer ${data.google_client_config.current.access_token}" }

  lifecycle {
    postcondition {
      condition     = contains([200, 404], self.status_code)
      error_message = "Cannot look up a firewall rule. Check that the credentials allow compute.firewalls.get."
    }
  }
}

import {
  for_each = toset(data.http.existing["allow"].status_code == 200 ? [local.ids.allow] : [])
  to       = google_compute_firewall.allow
  id       = each.value
}

import {
  for_each = toset(data.http.existing["deny"].status_code == 200 ? [local.ids.deny] : [])
  to       = google_compute_firewall.deny
  id       = each.value
}

resource "google_compute_firewall" "allow" {
  name        = local.names.allow
  network     = data.google_compute_subnetwork.nodes.network
  priority    = 900
  source_tags = [local.tag]
  target_tags = [local.tag]

  allow {
    protocol = "all"
  }
}

# Overrides the network's rules of the default priority, 1000, which often allow all internal traffic. Give rules for
# SSH or load balancers a priority below 900. Their sources must not include the subnetwork of the machines.
resource "google_compute_firewall" "deny" {
  name          = local.names.deny
  network       = data.google_compute_subnetwork.nodes.network
  priority      = 901
  source_ranges = ["0.0.0.0/0"]
  target_tags   = [local.tag]

  deny {
    protocol = "all"
  }
}

output "network_tag" {
  value = local.tag
}

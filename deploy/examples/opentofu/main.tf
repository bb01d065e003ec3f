# A team, a project and a tenant cluster with OpenTofu or Terraform: see docs/guides/gitops.md.
terraform {
  required_providers {
    kubernetes = {
      source  = "hashicorp/kubernetes"
      version = "~> 3.1"
    }
  }
}

# KUBE_CONFIG_PATH names the kubeconfig file.
provider "kubernetes" {
  config_context = "hanse_management"
}

variable "display_name" {
  default = "Research"
}

variable "sleep_after" {
  default = "2h"
}

resource "kubernetes_manifest" "team" {
  manifest = {
    apiVersion = "management.loft.sh/v1"
    kind       = "Team"
    metadata   = { name = "research" }
    spec = {
      displayName = var.display_name
      groups      = ["corp:research"]
    }
  }
}

resource "kubernetes_manifest" "project" {
  manifest = {
    apiVersion = "management.loft.sh/v1"
    kind       = "Project"
    metadata   = { name = "research" }
    spec = {
      displayName     = var.display_name
      allowedClusters = [{ name = "*" }]
      members = [{
        kind        = "Team"
        name        = kubernetes_manifest.team.manifest.metadata.name
        clusterRole = "loft-management-project-admin"
      }]
    }
  }
}

resource "kubernetes_manifest" "tenant" {
  manifest = {
    apiVersion = "management.loft.sh/v1"
    kind       = "VirtualClusterInstance"
    metadata = {
      name      = "notebooks"
      namespace = "p-${kubernetes_manifest.project.manifest.metadata.name}"
    }
    spec = {
      owner = { team = kubernetes_manifest.team.manifest.metadata.name }
      template = {
        helmRelease = {
          values = yamlencode({ sleep = { auto = { afterInactivity = var.sleep_after } } })
        }
      }
    }
  }

  wait {
    fields = { "status.phase" = "^(Ready|Sleeping)$" }
  }
}

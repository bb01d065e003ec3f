//! What Argo CD and other Kubernetes clients see through the gateway.

mod argocd;
mod gateway_differences;

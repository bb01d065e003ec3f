//! Tests of the life of tenant clusters.

mod config;
pub(crate) mod damage;
mod host_names;
pub(crate) mod isolation;
mod issuer;
pub(crate) mod rollouts;
pub(crate) mod sleep;
pub(crate) mod templates;
pub(crate) mod undelete;
pub(crate) mod upgrades;

use anyhow::{Context as _, Result};
use hanse_e2e::processes::{Process, find_by_cmdline};
use hanse_e2e::{Installation, wait_for_text};
use serde_json::Value;

/// A webhook that fails closed on every creation and update, and whose Service does not exist.
pub const DEAD_WEBHOOK: &str = "
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingWebhookConfiguration
metadata: {name: dead}
webhooks:
- name: all.example.com
  failurePolicy: Fail
  sideEffects: None
  admissionReviewVersions: [v1]
  clientConfig: {service: {namespace: default, name: missing}}
  rules: [{apiGroups: ['*'], apiVersions: ['*'], operations: [CREATE, UPDATE], resources: ['*']}]
";

pub fn status(installation: &Installation, tenant: &str) -> Result<Value> {
    Ok(installation.json(&["get", tenant])?["status"].take())
}

pub fn uid(installation: &Installation, tenant: &str) -> Result<String> {
    let tenant = installation.json(&["get", tenant])?;
    Ok(tenant["metadata"]["uid"].as_str().context("no UID")?.to_owned())
}

/// Returns the processes of the tenant cluster with this UID, including any that its agent has lost track of.
pub fn control_plane(uid: &str) -> Vec<(Process, String)> {
    find_by_cmdline(&format!("agent/tenants/{uid}/"))
}

/// Returns the message of the condition `Unblocked`, which is empty if nothing is blocked.
pub fn obstacle(installation: &Installation, tenant: &str) -> Result<String> {
    let message = "-o=jsonpath={.status.conditions[?(@.type=='Unblocked')].message}";
    installation.management(&["get", "vci", tenant, message])
}

pub fn wait_for_obstacle(installation: &Installation, tenant: &str, expected: &str) -> Result<()> {
    wait_for_text(expected, || obstacle(installation, tenant))
}

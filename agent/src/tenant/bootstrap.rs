//! The objects that the agent keeps in every tenant cluster: the standard roles and their bindings, the default service
//! account and the simulated nodes.

use super::simulated_nodes::{self, DesiredNodes};
use futures::future::{join, join_all};
use hanse_api::access::{CLUSTER_ADMIN, GROUP_TENANT_ADMINS, GROUP_TENANT_ROLE_PREFIX, TENANT_ROLES};
use hanse_applier::rbac::{RBAC_VERSION, binding};
use hanse_applier::{ApplyError, Entry, Goal, Ownership};
use hanse_k8s::ApiClient;
use k8s_openapi::api::rbac::v1::ClusterRoleBinding;
use kube::{Api, Client};
use serde_json::{Value, json};

/// Restores all objects of this module. A new tenant cluster waits for them, so they are written concurrently.
pub(super) async fn repair(api: &ApiClient, nodes: &DesiredNodes) -> Result<(), ApplyError> {
    let entries = entries();
    let objects = join_all(entries.iter().map(|entry| entry.enforce(api)));
    let (objects, nodes) = join(objects, simulated_nodes::reconcile(api, nodes)).await;

    for outcome in objects {
        outcome?;
    }
    nodes
}

/// Returns true if the binding of the administrators exists, which proves that an earlier start has finished.
pub(super) async fn has_admin_binding(client: &Client) -> bool {
    let bindings: Api<ClusterRoleBinding> = Api::all(client.clone());
    bindings.get(GROUP_TENANT_ADMINS).await.is_ok()
}

fn entries() -> Vec<Entry> {
    // The gateway maps its callers to these groups, so the number of bindings does not depend on the number of users.
    let bind = |group: &str, role: &str| Entry::new(binding(group, role), Goal::Exact(Ownership::Name));
    let mut entries = vec![bind(GROUP_TENANT_ADMINS, CLUSTER_ADMIN)];
    for role in TENANT_ROLES {
        entries.push(bind(&format!("{GROUP_TENANT_ROLE_PREFIX}{role}"), role));
    }

    // Kubernetes creates these roles only when the API server starts. The controller manager would create the service
    // account a few seconds later, but pods would be rejected until then.
    let defaults = [
        cluster_admin(),
        aggregated_role("admin", None),
        aggregated_role("edit", Some("admin")),
        aggregated_role("view", Some("edit")),
        default_service_account(),
    ];
    entries.extend(defaults.map(|body| Entry::new(body, Goal::Exists)));
    entries
}

fn cluster_admin() -> Value {
    json!({
        "apiVersion": RBAC_VERSION,
        "kind": "ClusterRole",
        "metadata": { "name": CLUSTER_ADMIN },
        "rules": [
            { "verbs": ["*"], "apiGroups": ["*"], "resources": ["*"] },
            { "verbs": ["*"], "nonResourceURLs": ["*"] },
        ],
    })
}

/// Builds a default role of Kubernetes, whose rules the controller manager collects and passes on to `stronger`.
fn aggregated_role(name: &str, stronger: Option<&str>) -> Value {
    let part_of = |role: &str| json!({ (format!("rbac.authorization.k8s.io/aggregate-to-{role}")): "true" });
    json!({
        "apiVersion": RBAC_VERSION,
        "kind": "ClusterRole",
        "metadata": { "name": name, "labels": stronger.map(part_of) },
        "aggregationRule": { "clusterRoleSelectors": [{ "matchLabels": part_of(name) }] },
    })
}

fn default_service_account() -> Value {
    json!({
        "apiVersion": "v1",
        "kind": "ServiceAccount",
        "metadata": { "name": "default", "namespace": "default" },
    })
}

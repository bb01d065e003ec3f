//! Reconciles the roles that the platform's access rules refer to in an API server.
//!
//! Each role gets one ClusterRoleBinding, regardless of how many users have the role. The ClusterRole is also created
//! if a platform administrator has defined it. A connected cluster also gets the roles that name it, without a binding.
//!
//! Managed objects carry a label. A ClusterRole without the label belongs to the cluster and is only bound. Removing
//! the label from an object stops the agent from modifying it.

use hanse_api::access::{CLUSTER_ADMIN, GROUP_CLUSTER_ROLE_PREFIX, GROUP_TENANT_ROLE_PREFIX, LABEL_CLUSTER_ROLE};
use hanse_api::fleet::intent::TenantRole;
use hanse_applier::rbac::{RBAC_VERSION, binding};
use hanse_applier::{Applier, ApplyError, Entry, Goal, Ownership, Scope};
use hanse_base::backoff::Backoff;
use hanse_base::clock::{SharedClock, timeout};
use hanse_base::rng::SharedRng;
use hanse_k8s::ApiClient;
use kube::Client;
use serde_json::{Value, json};
use std::collections::{BTreeMap, BTreeSet};
use std::convert::Infallible;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::watch;

/// Interval between checks for changes made inside a connected cluster.
const RESYNC_INTERVAL: Duration = Duration::from_secs(60);
/// Backoff after a failure, such as a rejection by a webhook.
const RETRY_BACKOFF: Backoff = Backoff::new(Duration::from_millis(500), RESYNC_INTERVAL);
/// Timeout of one reconciliation.
const RECONCILE_TIMEOUT: Duration = Duration::from_secs(30);

/// Role definitions by name, as provided by platform administrators.
pub type RoleDefinitions = Arc<BTreeMap<String, TenantRole>>;

/// Label and group prefix that identify managed objects. A connected cluster can also be a tenant cluster, and then has
/// both sets.
#[derive(Clone, Copy, Debug)]
pub struct RoleMarkers {
    /// Label of all managed objects.
    pub label: &'static str,
    /// Prefix of the group that is bound to a role. The role's name is appended.
    group_prefix: &'static str,
    /// True if the roles with [`TenantRole::is_synced`] are created too.
    has_synced_roles: bool,
}

/// Markers used in tenant clusters.
pub const TENANT_MARKERS: RoleMarkers = RoleMarkers {
    label: "hanse.dev/tenant-role",
    group_prefix: GROUP_TENANT_ROLE_PREFIX,
    has_synced_roles: false,
};
/// Markers used in connected clusters.
pub const CLUSTER_MARKERS: RoleMarkers = RoleMarkers {
    label: LABEL_CLUSTER_ROLE,
    group_prefix: GROUP_CLUSTER_ROLE_PREFIX,
    has_synced_roles: true,
};

/// Reconciler for the roles of the connected cluster.
pub(crate) struct RoleReconciler {
    /// The roles that ClusterAccess objects refer to.
    pub(crate) role_names: watch::Receiver<BTreeSet<String>>,
    pub(crate) definitions: watch::Receiver<RoleDefinitions>,
    pub(crate) clock: SharedClock,
    pub(crate) rng: SharedRng,
}

impl RoleReconciler {
    /// Runs until the future is dropped. Failures are logged and retried.
    pub(crate) async fn run(mut self, client: Client) -> Infallible {
        let api = ApiClient::new(client, self.clock.clone());
        let mut backoff = RETRY_BACKOFF;
        loop {
            let mut role_names = self.role_names.borrow_and_update().clone();
            role_names.insert(CLUSTER_ADMIN.to_owned());
            let definitions = self.definitions.borrow_and_update().clone();

            let pass = reconcile(&api, CLUSTER_MARKERS, &role_names, &definitions);
            let failure = match timeout(&*self.clock, RECONCILE_TIMEOUT, Box::pin(pass)).await {
                Ok(Ok(())) => None,
                Ok(Err(error)) => Some(error.to_string()),
                Err(elapsed) => Some(elapsed.to_string()),
            };

            let delay = match failure {
                None => {
                    backoff.reset();
                    RESYNC_INTERVAL
                }
                Some(error) => {
                    tracing::warn!(error, "failed to reconcile the roles of the connected cluster");
                    backoff.next(&*self.rng)
                }
            };
            tokio::select! {
                () = self.clock.sleep(delay) => {}
                Ok(()) = self.role_names.changed() => {}
                Ok(()) = self.definitions.changed() => {}
            }
        }
    }
}

/// Makes the managed roles and bindings those of `role_names`.
pub(super) async fn reconcile(
    api: &ApiClient,
    markers: RoleMarkers,
    role_names: &BTreeSet<String>,
    definitions: &BTreeMap<String, TenantRole>,
) -> Result<(), ApplyError> {
    let mut roles = Vec::new();
    for (name, role) in definitions {
        if role_names.contains(name) || (role.is_synced && markers.has_synced_roles) {
            roles.push(managed(markers, cluster_role(name, role)));
        }
    }

    let mut bindings = Vec::new();
    for name in role_names {
        let group = format!("{}{name}", markers.group_prefix);
        bindings.push(managed(markers, binding(&group, name)));
    }

    let selector = format!("{}%3Dtrue", markers.label);
    let mut applier = Applier::new(api);
    let mut outcome = Ok(());
    for (kind, entries) in [("ClusterRole", roles), ("ClusterRoleBinding", bindings)] {
        let scope = Scope {
            api_version: RBAC_VERSION,
            kind,
            namespace: None,
            selector: &selector,
        };
        outcome = outcome.and(applier.keep_only(&scope, &entries).await);
    }
    outcome
}

/// Returns the entry that keeps `body` for as long as its object has the label of `markers`.
fn managed(markers: RoleMarkers, mut body: Value) -> Entry {
    body["metadata"]["labels"][markers.label] = "true".into();
    let ownership = Ownership::Label {
        key: markers.label,
        value: "true",
    };
    Entry::new(body, Goal::Exact(ownership))
}

/// Builds a role in the form that the API server returns, which has no empty lists.
fn cluster_role(name: &str, role: &TenantRole) -> Value {
    json!({
        "apiVersion": RBAC_VERSION,
        "kind": "ClusterRole",
        "metadata": { "name": name, "labels": role.labels },
        "rules": Some(&role.rules).filter(|rules| !rules.is_empty()),
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use hanse_api::access::PolicyRule;

    fn role(verb: &str) -> TenantRole {
        TenantRole {
            labels: BTreeMap::from([("a".to_owned(), "b".to_owned())]),
            rules: vec![PolicyRule::new(&[verb], &[""], &["pods"])],
            is_synced: false,
        }
    }

    #[test]
    fn rules_have_the_form_that_the_api_server_returns() {
        let mut role = role("get");
        let expected = json!([{ "verbs": ["get"], "apiGroups": [""], "resources": ["pods"] }]);
        assert_eq!(cluster_role("a", &role)["rules"], expected);

        role.rules.clear();
        assert!(cluster_role("a", &role)["rules"].is_null());
    }

    #[test]
    fn definition_cannot_override_the_managed_label() {
        let mut hidden = role("get");
        hidden.labels.insert(TENANT_MARKERS.label.into(), "false".into());
        assert_eq!(
            managed(TENANT_MARKERS, cluster_role("a", &hidden)).body["metadata"]["labels"][TENANT_MARKERS.label],
            "true"
        );
    }
}

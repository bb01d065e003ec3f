//! Reconciles the roles that the platform's access rules refer to in an API server.
//!
//! Each role gets one ClusterRoleBinding, regardless of how many users have the role. The ClusterRole is also created
//! if a platform administrator has defined it.
//!
//! Managed objects carry a label. A ClusterRole without the label belongs to the cluster and is only bound. Removing
//! the label from an object stops the agent from modifying it.

use super::managed::{ManagedKind, Ownership, RepairError, ensure, remove};
use hanse_api::access::{
    CLUSTER_ADMIN, GROUP_CLUSTER_ROLE_PREFIX, GROUP_TENANT_ROLE_PREFIX, LABEL_CLUSTER_ROLE, PolicyRule,
};
use hanse_api::fleet::intent::TenantRole;
use hanse_k8s::ApiClient;
use hanse_runtime::backoff::Backoff;
use hanse_runtime::clock::{SharedClock, timeout};
use hanse_runtime::rng::SharedRng;
use k8s_openapi::api::rbac::v1::{self as rbac, ClusterRole, ClusterRoleBinding, RoleRef, Subject};
use kube::api::ObjectMeta;
use kube::{Api, Client, ResourceExt};
use std::collections::{BTreeMap, BTreeSet};
use std::convert::Infallible;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::watch;

/// Interval between checks for changes made inside a connected cluster.
const RESYNC_INTERVAL: Duration = Duration::from_secs(60);
/// Minimum and maximum backoff after a failure, such as a rejection by a webhook.
const RETRY_BACKOFF: (Duration, Duration) = (Duration::from_millis(500), RESYNC_INTERVAL);
/// Timeout of one reconciliation.
const RECONCILE_TIMEOUT: Duration = Duration::from_secs(30);
/// Maximum number of labelled objects of a kind that one reconciliation reads in addition to the desired ones.
const MAX_SURPLUS: usize = 1000;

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
}

/// Markers used in tenant clusters.
pub const TENANT_MARKERS: RoleMarkers = RoleMarkers {
    label: "hanse.dev/tenant-role",
    group_prefix: GROUP_TENANT_ROLE_PREFIX,
};
/// Markers used in connected clusters.
pub const CLUSTER_MARKERS: RoleMarkers = RoleMarkers {
    label: LABEL_CLUSTER_ROLE,
    group_prefix: GROUP_CLUSTER_ROLE_PREFIX,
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
        let mut backoff = Backoff::new(RETRY_BACKOFF.0, RETRY_BACKOFF.1);
        loop {
            let mut role_names = self.role_names.borrow_and_update().clone();
            role_names.insert(CLUSTER_ADMIN.to_owned());
            let definitions = self.definitions.borrow_and_update().clone();

            let pass = reconcile(&client, &self.clock, CLUSTER_MARKERS, &role_names, &definitions);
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
    client: &Client,
    clock: &SharedClock,
    markers: RoleMarkers,
    role_names: &BTreeSet<String>,
    definitions: &BTreeMap<String, TenantRole>,
) -> Result<(), RepairError> {
    let defined = role_names
        .iter()
        .filter_map(|name| Some((name, definitions.get(name)?)));
    let roles = defined.map(|(name, role)| cluster_role(markers, name, role)).collect();
    let bindings = role_names.iter().map(|name| role_binding(markers, name)).collect();
    // Reconcile the bindings even if the roles fail.
    let roles_result = reconcile_kind::<ClusterRole>(client, clock, markers, roles).await;
    roles_result.and(reconcile_kind::<ClusterRoleBinding>(client, clock, markers, bindings).await)
}

fn labels(markers: RoleMarkers, mut others: BTreeMap<String, String>) -> BTreeMap<String, String> {
    others.insert(markers.label.to_owned(), "true".to_owned());
    others
}

/// Builds a binding of `group` to `role`, named after the group.
pub(super) fn binding(group: &str, role: &str) -> ClusterRoleBinding {
    ClusterRoleBinding {
        metadata: ObjectMeta {
            name: Some(group.into()),
            ..ObjectMeta::default()
        },
        role_ref: RoleRef {
            api_group: Some("rbac.authorization.k8s.io".into()),
            kind: "ClusterRole".into(),
            name: role.into(),
        },
        subjects: Some(vec![Subject {
            api_group: Some("rbac.authorization.k8s.io".into()),
            kind: "Group".into(),
            name: group.into(),
            namespace: None,
        }]),
    }
}

fn role_binding(markers: RoleMarkers, role: &str) -> ClusterRoleBinding {
    let mut binding = binding(&format!("{}{role}", markers.group_prefix), role);
    binding.metadata.labels = Some(labels(markers, BTreeMap::new()));
    binding
}

fn cluster_role(markers: RoleMarkers, name: &str, role: &TenantRole) -> ClusterRole {
    let rules: Vec<rbac::PolicyRule> = role.rules.iter().map(rule).collect();
    ClusterRole {
        metadata: ObjectMeta {
            name: Some(name.to_owned()),
            labels: Some(labels(markers, role.labels.clone())),
            ..ObjectMeta::default()
        },
        rules: Some(rules).filter(|rules| !rules.is_empty()),
        aggregation_rule: None,
    }
}

/// Converts a rule to the form that the API server returns, in which empty lists are omitted.
fn rule(rule: &PolicyRule) -> rbac::PolicyRule {
    let non_empty = |list: &Vec<String>| Some(list.clone()).filter(|list| !list.is_empty());
    rbac::PolicyRule {
        verbs: rule.verbs.clone(),
        api_groups: non_empty(&rule.api_groups),
        resources: non_empty(&rule.resources),
        resource_names: non_empty(&rule.resource_names),
        non_resource_urls: non_empty(&rule.non_resource_urls),
    }
}

async fn reconcile_kind<K: ManagedKind>(
    client: &Client,
    clock: &SharedClock,
    markers: RoleMarkers,
    desired: Vec<K>,
) -> Result<(), RepairError> {
    let api: Api<K> = Api::all(client.clone());
    let names: BTreeSet<String> = desired.iter().map(ResourceExt::name_any).collect();
    let mut outcome = Ok(());
    // The cluster's administrator can label any objects, so only the desired ones are read whole, one at a time.
    for object in desired {
        outcome = outcome.and(ensure(&api, Ownership::ByLabel(markers.label), object).await);
    }

    let failure = |error: kube::Error| RepairError::new(format!("the {} objects", K::kind(&())), &error);
    let labelled = format!("{}?labelSelector={}%3Dtrue", api.resource_url(), markers.label);
    let lister = ApiClient::new(client.clone(), clock.clone());
    let listed = lister.list(&labelled, names.len() + MAX_SURPLUS).await;
    for object in listed.map_err(|error| failure(error.into()))? {
        if !names.contains(&object.name) {
            outcome = outcome.and(remove(&api, &object.name).await.map_err(failure));
        }
    }
    outcome
}

#[cfg(test)]
mod tests {
    use super::*;

    fn role(verb: &str) -> TenantRole {
        TenantRole {
            labels: BTreeMap::from([("a".to_owned(), "b".to_owned())]),
            rules: vec![PolicyRule::new(&[verb], &[""], &["pods"])],
        }
    }

    #[test]
    fn role_with_other_rules_differs() {
        let with = |verb| cluster_role(TENANT_MARKERS, "deployer", &role(verb));
        assert!(with("get").is_equivalent(&with("get")));
        assert!(!with("get").is_equivalent(&with("list")));
    }

    #[test]
    fn definition_cannot_override_the_managed_label() {
        let mut hidden = role("get");
        hidden.labels.insert(TENANT_MARKERS.label.into(), "false".into());
        assert_eq!(
            cluster_role(TENANT_MARKERS, "a", &hidden).labels()[TENANT_MARKERS.label],
            "true"
        );
    }
}

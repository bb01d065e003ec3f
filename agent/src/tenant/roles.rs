//! Reconciles the roles that the platform's access rules refer to in an API server.
//!
//! Each role gets one ClusterRoleBinding, regardless of how many users have the role. The ClusterRole is also created
//! if a platform administrator has defined it.
//!
//! Managed objects carry a label. A ClusterRole without the label belongs to the cluster and is only bound. Removing
//! the label from an object stops the agent from modifying it.

use super::bootstrap::{binding, create_if_absent};
use super::health::Health;
use crate::error::AgentError;
use hanse_api::access::{GROUP_CLUSTER_ROLE_PREFIX, GROUP_TENANT_ROLE_PREFIX, LABEL_CLUSTER_ROLE, PolicyRule};
use hanse_api::fleet::intent::TenantRole;
use hanse_k8s::ApiClient;
use hanse_runtime::backoff::Backoff;
use hanse_runtime::clock::{SharedClock, timeout};
use hanse_runtime::rng::SharedRng;
use hanse_runtime::supervisor::error_chain;
use k8s_openapi::api::rbac::v1::{self as rbac, ClusterRole, ClusterRoleBinding};
use kube::api::{DeleteParams, GetParams, ObjectMeta, PostParams};
use kube::{Api, Client, Resource, ResourceExt};
use serde::Serialize;
use serde::de::DeserializeOwned;
use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Debug;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::watch;

/// Interval between checks for changes made inside the cluster.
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

/// Reconciler for the roles of one API server.
pub struct RoleReconciler<D> {
    /// Display name of the cluster, for logs.
    pub display_name: String,
    /// Markers of the objects that it manages.
    pub markers: RoleMarkers,
    /// Desired state from which the role names are extracted.
    pub desired: watch::Receiver<D>,
    /// Extracts the role names. Returns `None` while the cluster is being removed.
    pub role_names: fn(&D) -> Option<BTreeSet<String>>,
    /// Definitions of the roles.
    pub definitions: watch::Receiver<RoleDefinitions>,
    /// Health of the API server. One that has just started has not created its default roles yet.
    pub health: watch::Receiver<Health>,
    /// Time source.
    pub clock: SharedClock,
    /// Random number generator.
    pub rng: SharedRng,
}

impl<D> Debug for RoleReconciler<D> {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("RoleReconciler")
            .field("display_name", &self.display_name)
            .finish_non_exhaustive()
    }
}

impl<D> RoleReconciler<D> {
    /// Runs until the future is dropped or the tenant is no longer managed.
    ///
    /// # Errors
    ///
    /// Currently never fails. Reconciliation errors are logged and retried.
    pub async fn run(mut self, client: Client) -> Result<(), AgentError> {
        let mut backoff = Backoff::new(RETRY_BACKOFF.0, RETRY_BACKOFF.1);
        while self.health.wait_for(|health| health.ready).await.is_ok() {
            let role_names = (self.role_names)(&self.desired.borrow_and_update());
            let Some(role_names) = role_names else {
                // The tenant is being removed, along with its roles. It may be assigned here again before that
                // completes.
                if self.desired.changed().await.is_err() {
                    return Ok(());
                }
                continue;
            };
            let definitions = self.definitions.borrow_and_update().clone();
            let failure = match timeout(
                &*self.clock,
                RECONCILE_TIMEOUT,
                reconcile(&client, &self.clock, self.markers, &role_names, &definitions),
            )
            .await
            {
                Ok(Ok(())) => None,
                Ok(Err(error)) => Some(error_chain(&error)),
                Err(elapsed) => Some(elapsed.to_string()),
            };
            let delay = match failure {
                None => {
                    backoff.reset();
                    RESYNC_INTERVAL
                }
                Some(error) => {
                    tracing::warn!(
                        api_server = self.display_name,
                        error,
                        "failed to reconcile the roles that access rules refer to"
                    );
                    backoff.next(&*self.rng)
                }
            };
            tokio::select! {
                () = self.clock.sleep(delay) => {}
                Ok(()) = self.desired.changed() => {}
                Ok(()) = self.definitions.changed() => {}
            }
        }
        Ok(())
    }
}

async fn reconcile(
    client: &Client,
    clock: &SharedClock,
    markers: RoleMarkers,
    role_names: &BTreeSet<String>,
    definitions: &BTreeMap<String, TenantRole>,
) -> Result<(), kube::Error> {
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

/// A resource type that the reconciler manages.
trait ManagedResource: Resource<DynamicType = ()> + Clone + Debug + Serialize + DeserializeOwned {
    /// True if an object must be deleted and recreated instead of updated.
    const RECREATE_ON_UPDATE: bool;
    /// Returns true if the managed fields of both objects are equal.
    fn is_equivalent(&self, other: &Self) -> bool;
}

impl ManagedResource for ClusterRole {
    const RECREATE_ON_UPDATE: bool = false;

    fn is_equivalent(&self, other: &Self) -> bool {
        self.labels() == other.labels() && self.rules == other.rules && self.aggregation_rule == other.aggregation_rule
    }
}

impl ManagedResource for ClusterRoleBinding {
    /// The `roleRef` of a binding is immutable.
    const RECREATE_ON_UPDATE: bool = true;

    fn is_equivalent(&self, other: &Self) -> bool {
        self.role_ref == other.role_ref && self.subjects == other.subjects
    }
}

#[derive(Debug)]
enum Change<K> {
    Create(K),
    Update(K),
}

/// Returns the change that turns `present` into `desired`. An object without the label is left alone.
fn change<K: ManagedResource>(markers: RoleMarkers, mut desired: K, present: Option<K>) -> Option<Change<K>> {
    let Some(old) = present else {
        return Some(Change::Create(desired));
    };
    let is_managed = old.labels().get(markers.label).is_some_and(|value| value == "true");
    desired.meta_mut().resource_version = old.resource_version();
    (is_managed && !old.is_equivalent(&desired)).then_some(Change::Update(desired))
}

async fn reconcile_kind<K: ManagedResource>(
    client: &Client,
    clock: &SharedClock,
    markers: RoleMarkers,
    desired: Vec<K>,
) -> Result<(), kube::Error> {
    let api: Api<K> = Api::all(client.clone());
    let names: BTreeSet<String> = desired.iter().map(ResourceExt::name_any).collect();
    let mut outcome = Ok(());
    // The cluster's administrator can label any objects, so only the desired ones are read whole, one at a time.
    for object in desired {
        outcome = outcome.and(ensure(&api, markers, object).await);
    }
    let labelled = format!("{}?labelSelector={}%3Dtrue", api.resource_url(), markers.label);
    let lister = ApiClient::new(client.clone(), clock.clone());
    for object in lister.list(&labelled, names.len() + MAX_SURPLUS).await? {
        if !names.contains(&object.name) {
            outcome = outcome.and(remove(&api, &object.name).await);
        }
    }
    outcome
}

async fn ensure<K: ManagedResource>(api: &Api<K>, markers: RoleMarkers, desired: K) -> Result<(), kube::Error> {
    // Served from the API server's watch cache, so it puts no load on the store.
    let present = match api.get_with(&desired.name_any(), &GetParams::any()).await {
        Err(kube::Error::Api(status)) if status.code == 404 => None,
        found => Some(found?),
    };
    match change(markers, desired, present) {
        Some(change) => Box::pin(apply(api, change)).await,
        None => Ok(()),
    }
}

async fn apply<K: ManagedResource>(api: &Api<K>, change: Change<K>) -> Result<(), kube::Error> {
    match change {
        Change::Create(object) => create_if_absent(api, &object).await,
        Change::Update(mut object) if K::RECREATE_ON_UPDATE => {
            object.meta_mut().resource_version = None;
            remove(api, &object.name_any()).await?;
            create_if_absent(api, &object).await
        }
        Change::Update(object) => {
            let updated = api.replace(&object.name_any(), &PostParams::default(), &object).await;
            updated.map(|_object| ())
        }
    }
}

async fn remove<K: ManagedResource>(api: &Api<K>, name: &str) -> Result<(), kube::Error> {
    match api.delete(name, &DeleteParams::default()).await {
        Err(kube::Error::Api(status)) if status.code == 404 => Ok(()),
        deleted => deleted.map(|_object| ()),
    }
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
    fn only_differences_are_changed() {
        let existing_role = |verb| {
            let mut role = cluster_role(TENANT_MARKERS, "deployer", &role(verb));
            role.metadata.resource_version = Some("7".into());
            role.metadata.uid = Some("u".into());
            role
        };
        let plan = |present| {
            change(
                TENANT_MARKERS,
                cluster_role(TENANT_MARKERS, "deployer", &role("get")),
                present,
            )
        };
        assert!(matches!(plan(None), Some(Change::Create(_))));
        assert!(plan(Some(existing_role("get"))).is_none());
        let mut other = existing_role("list");
        assert!(
            matches!(plan(Some(other.clone())), Some(Change::Update(new)) if new.resource_version().unwrap() == "7")
        );
        other.metadata.labels = None;
        assert!(plan(Some(other)).is_none());

        let binding = || role_binding(TENANT_MARKERS, "deployer");
        assert!(change(TENANT_MARKERS, binding(), Some(binding())).is_none());
        let mut tampered = binding();
        tampered.subjects = None;
        assert!(matches!(
            change(TENANT_MARKERS, binding(), Some(tampered)),
            Some(Change::Update(_))
        ));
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

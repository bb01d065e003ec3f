//! The objects that the agent keeps in every tenant cluster: the standard roles and their bindings, the default service
//! account and the simulated nodes.

use super::managed::{Ownership, RepairError, ensure, ensure_exists};
use super::roles::binding;
use super::simulated_nodes::{self, DesiredNodes};
use futures::future::{join_all, join4};
use hanse_api::access::{CLUSTER_ADMIN, GROUP_TENANT_ADMINS, GROUP_TENANT_ROLE_PREFIX, TENANT_ROLES};
use hanse_runtime::clock::SharedClock;
use k8s_openapi::api::core::v1::ServiceAccount;
use k8s_openapi::api::rbac::v1::{AggregationRule, ClusterRole, ClusterRoleBinding, PolicyRule};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::LabelSelector;
use kube::api::ObjectMeta;
use kube::{Api, Client};
use std::collections::BTreeMap;

/// Restores all objects of this module. One that fails does not hold up the others.
pub(super) async fn repair(client: &Client, clock: &SharedClock, nodes: &DesiredNodes) -> Result<(), RepairError> {
    let (bindings, roles, account, nodes) = join4(
        repair_bindings(client),
        repair_roles(client),
        repair_default_service_account(client),
        simulated_nodes::reconcile(client, clock, nodes),
    )
    .await;

    let nodes = nodes.map_err(|error| RepairError::new("the simulated nodes", &error));
    bindings.and(roles).and(account).and(nodes)
}

/// Returns true if the binding of the administrators exists, which proves that an earlier start has finished.
pub(super) async fn has_admin_binding(client: &Client) -> bool {
    let bindings: Api<ClusterRoleBinding> = Api::all(client.clone());
    bindings.get(GROUP_TENANT_ADMINS).await.is_ok()
}

/// Binds the built-in groups to which the gateway maps its callers. The number of bindings does not depend on the
/// number of users.
async fn repair_bindings(client: &Client) -> Result<(), RepairError> {
    let api = Api::all(client.clone());
    let mut repairs = vec![ensure(
        &api,
        Ownership::ByName,
        binding(GROUP_TENANT_ADMINS, CLUSTER_ADMIN),
    )];
    for role in TENANT_ROLES {
        let group = format!("{GROUP_TENANT_ROLE_PREFIX}{role}");
        repairs.push(ensure(&api, Ownership::ByName, binding(&group, role)));
    }
    join_all(repairs).await.into_iter().collect()
}

/// Creates the roles of those bindings if they were deleted. Kubernetes does so only when the API server starts.
async fn repair_roles(client: &Client) -> Result<(), RepairError> {
    let roles = [
        cluster_admin(),
        aggregated_role("admin", None),
        aggregated_role("edit", Some("admin")),
        aggregated_role("view", Some("edit")),
    ];
    let api = Api::all(client.clone());
    let repairs = roles.map(|role| ensure_exists(&api, role));
    join_all(repairs).await.into_iter().collect()
}

fn named(name: &str) -> ObjectMeta {
    ObjectMeta {
        name: Some(name.to_owned()),
        ..ObjectMeta::default()
    }
}

fn cluster_admin() -> ClusterRole {
    let all = || vec!["*".to_owned()];
    let resources = PolicyRule {
        verbs: all(),
        api_groups: Some(all()),
        resources: Some(all()),
        ..PolicyRule::default()
    };
    let paths = PolicyRule {
        verbs: all(),
        non_resource_urls: Some(all()),
        ..PolicyRule::default()
    };
    ClusterRole {
        metadata: named(CLUSTER_ADMIN),
        rules: Some(vec![resources, paths]),
        aggregation_rule: None,
    }
}

/// Builds a default role of Kubernetes, whose rules the controller manager collects and passes on to `stronger`.
fn aggregated_role(name: &str, stronger: Option<&str>) -> ClusterRole {
    let part_of = |role: &str| {
        let label = format!("rbac.authorization.k8s.io/aggregate-to-{role}");
        BTreeMap::from([(label, "true".to_owned())])
    };
    let parts = LabelSelector {
        match_labels: Some(part_of(name)),
        match_expressions: None,
    };
    ClusterRole {
        metadata: ObjectMeta {
            labels: stronger.map(part_of),
            ..named(name)
        },
        rules: None,
        aggregation_rule: Some(AggregationRule {
            cluster_role_selectors: Some(vec![parts]),
        }),
    }
}

/// Creates the default service account. The controller manager would do so a few seconds later, but pods would be
/// rejected until then.
async fn repair_default_service_account(client: &Client) -> Result<(), RepairError> {
    let account = ServiceAccount {
        metadata: named("default"),
        ..ServiceAccount::default()
    };
    ensure_exists(&Api::namespaced(client.clone(), "default"), account).await
}

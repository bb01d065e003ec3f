//! ClusterRoleTemplate: roles that administrators define.

use crate::admission::{AuthzContext, Change, TypedKind};
use crate::columns::{Column, cell, cell_if_set, column, wide_column};
use async_trait::async_trait;
use hanse_api::access::{ClusterRoleTemplate, PolicyRule, user};
use hanse_api::kinds::{CLUSTER_ROLE_TEMPLATES, CLUSTERS, VIRTUAL_CLUSTER_INSTANCES};
use hanse_api::status::{ApiResult, Cause, Reason, Status};
use hanse_apiserver::kind::{KindInfo, Listing};
use serde_json::json;
use std::collections::BTreeSet;

/// Maximum number of permissions in a role that the escalation check compares with those of the caller.
const MAX_CHECKED_PERMISSIONS: usize = 10_000;

pub(crate) struct ClusterRoleTemplates;

#[async_trait]
impl TypedKind for ClusterRoleTemplates {
    type Object = ClusterRoleTemplate;

    const INFO: KindInfo = KindInfo {
        description: "A role with Kubernetes RBAC rules, which can be granted to users and teams or, with the label \
            `loft.sh/project-role=true`, to project members. Without `management`, it is a ClusterRole in the tenant \
            clusters whose access rules name it, and in the connected clusters that it names. Users cannot define a \
            role with more permissions than they have.",
        example: || {
            json!({
                "metadata": { "name": "reader" },
                "spec": {
                    "management": true,
                    "clusterRoleTemplate": {
                        "rules": [
                            { "apiGroups": ["management.loft.sh"], "resources": ["clusters"], "verbs": ["get", "list"] },
                        ],
                    },
                },
            })
        },
        listing: Listing::Copied,
        ..KindInfo::of::<Self::Object>(&CLUSTER_ROLE_TEMPLATES)
    };
    const COLUMNS: &[Column<Self::Object>] = &[
        column("Management", "Whether it is a role of the management API", |role| {
            cell_if_set(role.spec.management)
        }),
        wide_column("Clusters", "Connected clusters in which it is created", |role| {
            role.spec.synced_clusters().join(",")
        }),
        wide_column("Display Name", "Human-readable name", |role| {
            cell(&role.spec.display_name)
        }),
    ];

    fn validate(_old: Option<&ClusterRoleTemplate>, new: &ClusterRoleTemplate) -> Vec<Cause> {
        user::validate_role(new)
    }

    /// Prevents escalation: without the `escalate` permission, a role may contain only permissions that the caller has.
    async fn admit_change(authz: AuthzContext<'_>, change: Change<'_, Self::Object>) -> ApiResult<()> {
        let name = change.new.name();
        let spec = &change.new.spec;

        // A ClusterRole can grant rights without a binding of its own: through its labels, or an existing binding.
        for cluster in reached_clusters(authz, change.new).await? {
            let cluster = Some(cluster.as_str()).filter(|cluster| *cluster != "*");
            authz.require("bind", &CLUSTERS, None, "", cluster).await?;
        }

        let escalates = authz.require("escalate", &CLUSTER_ROLE_TEMPLATES, None, "", Some(name));
        if authz.is_admin() || escalates.await.is_ok() {
            return Ok(());
        }

        if !spec.management {
            return admit_tenant_role(authz).await;
        }

        if spec.cluster_role_template.aggregation_rule.is_some() {
            // The rules of an aggregated role depend on other roles' labels, so they cannot be checked here.
            let message = format!(
                "User {:?} cannot define an aggregated role: that requires the escalate permission",
                authz.principal.user
            );
            return Err(Box::new(Status::new(Reason::Forbidden, message)));
        }

        let rules = &spec.cluster_role_template.rules;
        if rules.iter().map(permission_count).fold(0, usize::saturating_add) > MAX_CHECKED_PERMISSIONS {
            let message = format!(
                "User {:?} cannot define a role with more than {MAX_CHECKED_PERMISSIONS} combinations of verb, resource \
                 and name: that requires the escalate permission",
                authz.principal.user
            );
            return Err(Box::new(Status::new(Reason::Forbidden, message)));
        }

        for rule in rules {
            if !authz.covers_rule(rule).await {
                let message = format!(
                    "User {:?} cannot define a role with permissions that the user does not have: {}",
                    authz.principal.user,
                    serde_json::to_string(rule).unwrap_or_default()
                );
                return Err(Box::new(Status::new(Reason::Forbidden, message)));
            }
        }
        Ok(())
    }
}

/// Returns the entries of `clusters` of `role`, and of the aggregated roles that take its rules.
async fn reached_clusters(authz: AuthzContext<'_>, role: &ClusterRoleTemplate) -> ApiResult<BTreeSet<String>> {
    let mut clusters = BTreeSet::new();
    if role.spec.management {
        return Ok(clusters);
    }
    clusters.extend(role.spec.synced_clusters().iter().cloned());

    let takes_rules = |other: &ClusterRoleTemplate| other.spec.aggregates(role);
    let roles = authz.backend.objects.api::<ClusterRoleTemplate>();
    for aggregated in roles.select(takes_rules).await? {
        clusters.extend(aggregated.spec.synced_clusters().iter().cloned());
    }
    Ok(clusters)
}

/// Returns an upper bound on the number of permissions that `rule` grants.
fn permission_count(rule: &PolicyRule) -> usize {
    let targets = rule.resources.len() + rule.non_resource_urls.len();
    let factors = [
        rule.verbs.len(),
        rule.api_groups.len(),
        targets,
        rule.resource_names.len(),
    ];
    factors
        .into_iter()
        .fold(1, |product, factor| factor.max(1).saturating_mul(product))
}

/// Admits a role for tenant clusters. It is created in every tenant cluster whose access rules name it, so the caller
/// must be allowed to use all of them.
async fn admit_tenant_role(authz: AuthzContext<'_>) -> ApiResult<()> {
    let tenants = &VIRTUAL_CLUSTER_INSTANCES;
    if authz
        .covers_rule(&PolicyRule::new(&["use"], &[tenants.group], &[tenants.plural]))
        .await
    {
        return Ok(());
    }
    let message = format!(
        "User {:?} cannot define a role for tenant clusters: that requires permission to use all of them, or to \
         escalate",
        authz.principal.user
    );
    Err(Box::new(Status::new(Reason::Forbidden, message)))
}

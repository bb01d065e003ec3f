//! ClusterRoleTemplate: roles that administrators define.

use crate::admission::{AuthzContext, KindHooks, TypedChange};
use async_trait::async_trait;
use hanse_api::access::PolicyRule;
use hanse_api::kinds::{CLUSTER_ROLE_TEMPLATES, KindName, VIRTUAL_CLUSTER_INSTANCES};
use hanse_api::resources::{ClusterRoleTemplate, ClusterRoleTemplateSpec};
use hanse_api::status::{ApiResult, Cause, Reason, Status};
use hanse_apiserver::kind::schema::KindSchemas;
use hanse_apiserver::kind::{Column, Kind, cell, check, column, wide_column};
use hanse_apiserver::object;
use serde_json::{Value, json};

/// Maximum number of permissions in a role that the escalation check compares with those of the caller.
const MAX_CHECKED_PERMISSIONS: usize = 10_000;

pub(super) struct ClusterRoleTemplates;

impl Kind for ClusterRoleTemplates {
    fn names(&self) -> &'static KindName {
        &CLUSTER_ROLE_TEMPLATES
    }

    fn singular(&self) -> &'static str {
        "clusterroletemplate"
    }

    fn description(&self) -> &'static str {
        "A role with Kubernetes RBAC rules, which can be granted to users and teams or, with the label \
         `loft.sh/project-role=true`, to project members. Without `management`, it is a ClusterRole in the tenant \
         clusters whose access rules name it. Users cannot define a role with more permissions than they have."
    }

    fn example(&self) -> Value {
        json!({
            "metadata": { "name": "reader" },
            "spec": {
                "management": true,
                "clusterRoleTemplate": {
                    "rules": [{ "apiGroups": ["management.loft.sh"], "resources": ["clusters"], "verbs": ["get", "list"] }],
                },
            },
        })
    }

    fn has_status(&self) -> bool {
        false
    }

    fn schemas(&self) -> KindSchemas {
        KindSchemas::of::<ClusterRoleTemplateSpec, ()>()
    }

    fn is_served_as_stored(&self, _extended: bool) -> bool {
        true
    }

    fn columns(&self) -> &'static [Column] {
        const COLUMNS: &[Column] = &[
            column("Management", "Whether it is a role of the management API"),
            wide_column("Display Name", "Human-readable name"),
        ];
        COLUMNS
    }

    fn cells(&self, object: &Value) -> Vec<Value> {
        vec![cell(object, "/spec/management"), cell(object, "/spec/displayName")]
    }

    fn validate(&self, object: &Value) -> Vec<Cause> {
        check(object, |_: &ClusterRoleTemplate| Vec::new())
    }
}

#[async_trait]
impl KindHooks for ClusterRoleTemplates {
    /// Prevents escalation: without the `escalate` permission, a role may contain only permissions that the caller has.
    async fn admit_change(&self, authz_context: AuthzContext<'_>, _old: Option<&Value>, new: &Value) -> ApiResult<()> {
        let name = object::name(new);
        let escalates = authz_context.require("escalate", &CLUSTER_ROLE_TEMPLATES, None, ("", Some(name)));
        if authz_context.is_admin() || escalates.await.is_ok() {
            return Ok(());
        }
        let spec = TypedChange::<ClusterRoleTemplate>::decode(None, new)?.new.spec;
        if !spec.management {
            return admit_tenant_role(authz_context).await;
        }
        if spec.cluster_role_template.aggregation_rule.is_some() {
            // The rules of an aggregated role depend on other roles' labels, so they cannot be checked here.
            let message = format!(
                "User {:?} cannot define an aggregated role: that requires the escalate permission",
                authz_context.principal.user
            );
            return Err(Box::new(Status::new(Reason::Forbidden, message)));
        }
        let rules = &spec.cluster_role_template.rules;
        if rules.iter().map(permission_count).fold(0, usize::saturating_add) > MAX_CHECKED_PERMISSIONS {
            let message = format!(
                "User {:?} cannot define a role with more than {MAX_CHECKED_PERMISSIONS} combinations of verb, resource \
                 and name: that requires the escalate permission",
                authz_context.principal.user
            );
            return Err(Box::new(Status::new(Reason::Forbidden, message)));
        }
        for rule in rules {
            if !authz_context.covers_rule(rule).await {
                let message = format!(
                    "User {:?} cannot define a role with permissions that the user does not have: {}",
                    authz_context.principal.user,
                    serde_json::to_string(rule).unwrap_or_default()
                );
                return Err(Box::new(Status::new(Reason::Forbidden, message)));
            }
        }
        Ok(())
    }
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
async fn admit_tenant_role(authz_context: AuthzContext<'_>) -> ApiResult<()> {
    let tenants = &VIRTUAL_CLUSTER_INSTANCES;
    if authz_context
        .covers_rule(&PolicyRule::new(&["use"], &[tenants.group], &[tenants.plural]))
        .await
    {
        return Ok(());
    }
    let message = format!(
        "User {:?} cannot define a role for tenant clusters: that requires permission to use all of them, or to \
         escalate",
        authz_context.principal.user
    );
    Err(Box::new(Status::new(Reason::Forbidden, message)))
}

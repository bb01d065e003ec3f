//! The role bindings through which a pod of a namespace gains rights beyond it. The users of a space could run such a
//! pod.

use super::list;
use hanse_k8s::{ApiClient, ApiError, Resource, Selection, optional};
use k8s_openapi::api::rbac::v1::{ClusterRoleBinding, PolicyRule, RoleBinding, Subject};
use kube::ResourceExt as _;
use serde::Deserialize;

const RBAC: &str = "rbac.authorization.k8s.io/v1";
/// Maximum number of bindings of each kind that are examined. A namespace with more counts as privileged.
const MAX_BINDINGS: usize = 100;

/// A Role or a ClusterRole.
#[derive(Deserialize)]
struct Rules {
    rules: Option<Vec<PolicyRule>>,
}

/// Returns the kinds and names of the bindings that give a service account of `namespace` rights outside it, or on its
/// labels and quotas.
pub(super) async fn privileged(api: &ApiClient, namespace: &str) -> Result<Vec<String>, ApiError> {
    let binds_here = |binding: &ClusterRoleBinding| has_account(binding.subjects.as_deref(), "", namespace);
    let cluster_wide = list(api, Selection::<ClusterRoleBinding>::of(None), MAX_BINDINGS, binds_here).await?;
    let mut found = Vec::new();
    for binding in cluster_wide {
        found.push(format!("ClusterRoleBinding {}", binding.name_any()));
    }

    let binds_here = |binding: &RoleBinding| {
        let home = binding.metadata.namespace.as_deref().unwrap_or_default();
        has_account(binding.subjects.as_deref(), home, namespace)
    };
    let bindings = list(api, Selection::<RoleBinding>::of(None), MAX_BINDINGS, binds_here).await?;
    if bindings.len() == MAX_BINDINGS {
        found.push(format!("one of {MAX_BINDINGS} or more RoleBindings"));
    }

    for binding in bindings {
        let home = binding.namespace().unwrap_or_default();
        if home != namespace || can_lift_limits(api, namespace, &binding).await? {
            found.push(format!("RoleBinding {home}/{}", binding.name_any()));
        }
    }
    Ok(found)
}

/// Returns true if `subjects`, of a binding in the namespace `home`, name a service account of `namespace`.
fn has_account(subjects: Option<&[Subject]>, home: &str, namespace: &str) -> bool {
    let mut subjects = subjects.unwrap_or_default().iter();
    subjects.any(|subject| match subject.kind.as_str() {
        "ServiceAccount" => subject.namespace.as_deref().filter(|it| !it.is_empty()).unwrap_or(home) == namespace,
        "Group" => subject.name == format!("system:serviceaccounts:{namespace}"),
        _ => subject.name.starts_with(&format!("system:serviceaccount:{namespace}:")),
    })
}

/// Returns true if the role of `binding` can change the labels or the quotas of the binding's own namespace.
async fn can_lift_limits(api: &ApiClient, namespace: &str, binding: &RoleBinding) -> Result<bool, ApiError> {
    let name = &binding.role_ref.name;
    let path = match binding.role_ref.kind.as_str() {
        "Role" => Resource::well_known(RBAC, "Role", true).path(namespace, name),
        _ => Resource::well_known(RBAC, "ClusterRole", false).path("", name),
    };
    let role: Option<Rules> = optional(api.get(&path).await)?;

    let has = |list: &[String], any: &[&str]| list.iter().any(|item| item == "*" || any.contains(&item.as_str()));
    let mut rules = role.and_then(|role| role.rules).into_iter().flatten();
    Ok(rules.any(|rule| {
        has(&rule.api_groups.unwrap_or_default(), &[""])
            && has(&rule.resources.unwrap_or_default(), &["namespaces", "resourcequotas"])
            && has(&rule.verbs, &["update", "patch", "delete", "deletecollection"])
    }))
}

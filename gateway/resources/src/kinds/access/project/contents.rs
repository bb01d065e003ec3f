//! The contents of projects, and their effect on project deletion.

use crate::admission::AuthzContext;
use crate::kinds::SERVED_KINDS;
use crate::kinds::deletion_protection::{check_deletion_protection, check_tenant_protection};
use crate::kinds::tenants::adoption;
use hanse_api::access::limits::UNDELETE_SECONDS;
use hanse_api::json;
use hanse_api::kinds::{FINALIZER_CONTENTS, InProject, KindName, PROJECTS};
use hanse_api::name::project_namespace;
use hanse_api::status::ApiResult;
use hanse_api::tenants::{InstanceKind, VirtualClusterInstance};
use hanse_apiserver::backend::Backend;
use hanse_apiserver::hooks::DeletePlan;
use hanse_apiserver::kind::Kind;
use hanse_state::objects::{Op, Page};
use std::sync::LazyLock;
use std::time::Duration;

/// Maximum number of tenant clusters to name in a warning.
const MAX_NAMES_IN_WARNING: usize = 5;

/// Kinds that projects can contain, without aliases.
pub(crate) static PROJECT_KINDS: LazyLock<Vec<&'static dyn Kind>> = LazyLock::new(|| {
    let mut contents: Vec<&'static dyn Kind> = Vec::new();
    for kind in SERVED_KINDS.kinds.iter().copied() {
        let is_duplicate = contents.iter().any(|k| k.stored_as() == kind.stored_as());
        if kind.names().namespaced && kind.info().verbs.contains(&"delete") && !kind.info().is_alias && !is_duplicate {
            contents.push(kind);
        }
    }
    contents
});

/// Plans the deletion of a project with all its contents. Fails if the caller may not delete them or a tenant cluster
/// is protected.
pub(crate) async fn delete_plan(
    backend: &Backend,
    authz: Option<AuthzContext<'_>>,
    project: &str,
    is_configured: bool,
) -> ApiResult<DeletePlan> {
    let namespace = project_namespace(project);
    let mut guards = Vec::with_capacity(PROJECT_KINDS.len());
    for kind in PROJECT_KINDS.iter() {
        if !has_any(backend, kind.stored_as(), &namespace).await? {
            guards.push(Op::none_created_since(kind.stored_as(), &namespace, 0));
        } else if let Some(authz) = authz
            && kind.names().traits.project != InProject::Ephemeral
        {
            authz.require("delete", kind.names(), None, &namespace, None).await?;
        }
    }

    let is_empty = guards.len() == PROJECT_KINDS.len();
    if is_empty && !is_configured {
        return Ok(DeletePlan {
            guards,
            ..DeletePlan::default()
        });
    }

    let tenants = instance_warning(backend, InstanceKind::Tenant, project, &namespace).await?;
    let spaces = instance_warning(backend, InstanceKind::Space, project, &namespace).await?;
    let is_restorable = tenants.is_some() || is_configured;
    let mut warnings = Vec::from_iter(tenants.into_iter().chain(spaces));
    if is_restorable {
        let limits = crate::limits::load(&backend.objects, &PROJECTS, project).await?;
        warnings.push(undelete_warning(backend, project, limits.get(&UNDELETE_SECONDS)));
    }

    Ok(DeletePlan {
        finalizer: Some(FINALIZER_CONTENTS),
        warnings,
        ..DeletePlan::default()
    })
}

/// Returns the warning that says what can be restored, for a project that is kept for `seconds`.
fn undelete_warning(backend: &Backend, project: &str, seconds: u64) -> String {
    if seconds == 0 {
        return "this cannot be undone".to_owned();
    }

    let until = backend.clock.wall().plus(Duration::from_secs(seconds));
    format!(
        "until {until}, `hanse project undelete {project}` restores its members and tenant clusters, but no spaces, \
         machines, GPU reservations or apps on connected clusters"
    )
}

async fn has_any(backend: &Backend, kind: &KindName, namespace: &str) -> ApiResult<bool> {
    let page = Page {
        limit: 1,
        ..Page::default()
    };
    let list = backend.objects.list(kind, Some(namespace), page).await;
    Ok(!list?.items.is_empty())
}

/// Returns the warning about the instances that are deleted with a project. Fails if one of them is protected.
async fn instance_warning(
    backend: &Backend,
    instance_kind: InstanceKind,
    project: &str,
    namespace: &str,
) -> ApiResult<Option<String>> {
    let kind = instance_kind.instances();
    let mut names = Vec::new();
    let mut more = 0_usize;
    let mut pages = backend.objects.pager(kind, Some(namespace));
    while let Some(list) = pages.next().await? {
        for stored in &list.items {
            // An instance that cannot be decoded has no protection, but is named.
            if let Ok(instance) = json::from_slice::<VirtualClusterInstance>(&stored.value)
                && instance.metadata.deletion_timestamp.is_none()
            {
                match instance_kind {
                    InstanceKind::Tenant => check_tenant_protection(&instance)?,
                    InstanceKind::Space => check_deletion_protection(kind, &instance.metadata)?,
                }
                adoption::admit_release(None, &instance).await?;
            }

            if names.len() < MAX_NAMES_IN_WARNING {
                names.push(stored.name.clone());
            } else {
                more += 1;
            }
        }
    }

    Ok((!names.is_empty()).then(|| warning(instance_kind, project, &names, more)))
}

fn warning(kind: InstanceKind, project: &str, names: &[String], more: usize) -> String {
    let more = if more == 0 {
        String::new()
    } else {
        format!(" and {more} more")
    };
    let names = names.join(", ");
    format!("deleting project {project:?} also deletes its {kind}s and all their data: {names}{more}")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn warning_names_the_first_tenants_and_counts_the_rest() {
        let names = ["a".to_owned(), "b".to_owned()];
        assert!(warning(InstanceKind::Tenant, "x", &names, 0).ends_with(": a, b"));
        assert!(warning(InstanceKind::Tenant, "x", &names, 7).ends_with(": a, b and 7 more"));
    }
}

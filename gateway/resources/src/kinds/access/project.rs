//! Projects. As with a Kubernetes namespace, deletion marks the project, which blocks new objects in it, and the
//! garbage collector deletes what runs in it, and replaces it with a `DeletedProject`. An empty project is deleted
//! immediately, in a transaction that requires it to be empty.

pub(crate) mod argocd;
pub(crate) mod contents;
pub(crate) mod invitations;
pub(crate) mod quotas;
pub(crate) mod subresources;
mod vault;

use crate::admission::{AnyObject, AuthzContext, Change, ServedCommand, TypedKind};
use crate::columns::{Column, cell, wide_column};
use crate::context::Context;
use crate::kinds::deletion_protection::check_deletion_protection;
use async_trait::async_trait;
use hanse_api::access::{Owner, Project};
use hanse_api::kinds::{DELETED_PROJECTS, FINALIZER_CONTENTS, KindName, PROJECTS};
use hanse_api::meta::is_default;
use hanse_api::name::{project_namespace, project_of_namespace};
use hanse_api::status::{ApiResult, Cause, Reason, Status};
use hanse_api::tenants::deletion::project::is_configured;
use hanse_api::validation::validate_project;
use hanse_apiserver::backend::Backend;
use hanse_apiserver::hooks::{Caller, DeletePlan};
use hanse_apiserver::kind::{KindInfo, Listing, Subresource};
use hanse_state::objects::{ObjectKey, Op};
use serde_json::{Value, json};

/// Fields that need no permission on a subresource of the project. `limits` has [its own](crate::limits).
const UNRESTRICTED_FIELDS: &[&str] = &[
    "displayName",
    "description",
    "members",
    "invitations",
    "limits",
    "maintenanceWindow",
];
/// Cause by which Kubernetes clients recognize a terminating namespace.
const TERMINATING_CAUSE: &str = "NamespaceTerminating";

pub(crate) struct Projects;

#[async_trait]
impl TypedKind for Projects {
    type Object = Project;

    const INFO: KindInfo = KindInfo {
        description: "A project, which defines who may create tenant clusters in it and on which connected clusters \
            they may run. Its objects are in the namespace `p-NAME` and are deleted with it.",
        example: || {
            json!({
                "metadata": { "name": "shop" },
                "spec": {
                    "displayName": "Shop",
                    "members": [{ "kind": "User", "name": "*", "clusterRole": "loft-management-project-viewer" }],
                    "allowedClusters": [{ "name": "*" }],
                },
            })
        },
        has_status: true,
        subresources: &[
            Subresource {
                name: "clusters",
                kind: "ProjectClusters",
                verbs: &["get"],
                description: "The connected clusters on which the project's tenant clusters may run.",
            },
            Subresource {
                name: "templates",
                kind: "ProjectTemplates",
                verbs: &["get"],
                description: "The templates from which the project's tenant clusters may be created.",
            },
            Subresource {
                name: "importspace",
                kind: "ProjectImportSpace",
                verbs: &["create"],
                description: "Adopts the namespace `sourceSpace.name` of the cluster `sourceSpace.cluster` as the \
                    space `sourceSpace.importName`. `status` has the plan, also in a dry run. It fails if a pod could \
                    not be created again, unless `acceptRejectedPods` is true. It requires `update` on the cluster.",
            },
            Subresource {
                name: "nodetypes",
                kind: "ProjectNodeTypes",
                verbs: &["get"],
                description: "The node types and node profiles that the project may use.",
            },
            Subresource {
                name: "members",
                kind: "ProjectMembers",
                verbs: &["get"],
                description: "The users and teams that the project names as members.",
            },
            Subresource {
                name: "tenants",
                kind: "ProjectTenants",
                verbs: &["get"],
                description: "A summary of each of the project's tenant clusters, in `items`.",
            },
        ],
        listing: Listing::CopiedUnless(|stored| {
            let has_quotas = |text: &str| text.contains("\"quotas\":") || text.contains("\"defaultGpuQuota\":");
            std::str::from_utf8(stored).is_ok_and(has_quotas)
        }),
        ..KindInfo::of::<Self::Object>(&PROJECTS)
    };
    const COMMANDS: &[&dyn ServedCommand] = &[super::grants::TAKE_OVER_GRANTS];
    const COLUMNS: &[Column<Self::Object>] = &[wide_column("Display Name", "Human-readable name", |project| {
        cell(&project.spec.display_name)
    })];

    /// Also forbids removing the contents finalizer from a terminating project, which would orphan its objects.
    fn validate(old: Option<&Project>, new: &Project) -> Vec<Cause> {
        let mut errors = validate_project(new);
        if let Some(patterns) = &new.spec.namespace_pattern {
            errors.extend(hanse_template::namespace::validate(patterns));
        }

        let Some(old) = old else { return errors };
        errors.extend(argocd::validate_status(old, new));
        errors.extend(quotas::validate_status(old, new));

        let has_finalizer = |project: &Project| {
            let finalizers = &project.metadata.finalizers;
            finalizers.iter().any(|name| name == FINALIZER_CONTENTS)
        };
        if old.metadata.deletion_timestamp.is_some() && has_finalizer(old) && !has_finalizer(new) {
            errors.push(Cause::forbidden(
                "metadata.finalizers",
                format!("Forbidden: {FINALIZER_CONTENTS} is removed automatically when the project is empty"),
            ));
        }
        errors
    }

    async fn mutate(authz: AuthzContext<'_>, old: Option<&Project>, new: &mut Project) -> ApiResult<()> {
        crate::kinds::fleet::placement::policy::confirm_project(authz, old, new).await?;
        quotas::set_default(&authz.backend.objects, old, new).await?;
        argocd::admit_project(authz, old, new).await
    }

    /// Project administrators may change the members, invitations, maintenance window, display name and description.
    /// Any other field, such as the allowed clusters, requires `update` on `projects/<field>`.
    async fn admit_change(authz: AuthzContext<'_>, change: Change<'_, Project>) -> ApiResult<()> {
        let Change { old, new, written } = change;
        crate::kinds::fleet::residency::admit_project(authz, &change).await?;
        crate::kinds::fleet::placement::policy::admit_project(authz, &change).await?;
        vault::admit_project(authz, old, new)?;

        if !written.is_update() {
            if !new.spec.access.is_empty() {
                authz.require("create", &PROJECTS, Some("access"), "", None).await?;
            }
            // Otherwise a user who may create projects could allow themselves every machine.
            if new.spec.allowed_node_types.is_some() {
                authz
                    .require("create", &PROJECTS, Some("allowedNodeTypes"), "", None)
                    .await?;
            }
            // The same user could make the servers read from any allowed destination, and see the response.
            if new.spec.vault.enabled {
                authz.require("create", &PROJECTS, Some("vault"), "", None).await?;
            }
            // The same user could choose the names of namespaces in connected clusters.
            if new
                .spec
                .namespace_pattern
                .as_deref()
                .is_some_and(|patterns| !is_default(patterns))
            {
                authz
                    .require("create", &PROJECTS, Some("namespacePattern"), "", None)
                    .await?;
            }
            return Ok(());
        }

        for field in written.changed_fields() {
            if !UNRESTRICTED_FIELDS.contains(&field) {
                authz
                    .require("update", &PROJECTS, Some(field), "", Some(new.name()))
                    .await?;
            }
        }
        crate::kinds::tenants::helm::admit_quotas(authz.backend, old, new).await
    }

    async fn admit_create(backend: &Backend, new: &Project) -> ApiResult<Vec<Op>> {
        require_free_name(backend, new.name()).await
    }

    async fn warnings(backend: &Backend, old: Option<&Project>, new: &Project) -> Vec<String> {
        let members = old.iter().flat_map(|old| &old.spec.members);
        let changed: Vec<_> = members.filter(|member| !new.spec.members.contains(member)).collect();
        let mut warnings = new.spec.quotas.warnings();
        if changed.is_empty() {
            return warnings;
        }

        // Any user may have been a member through a team.
        let is_affected = |_: &str, by: &Owner| {
            changed
                .iter()
                .any(|member| member.kind != "User" || member.name == "*" || member.name == by.user)
        };
        let namespace = project_namespace(new.name());
        if let Some(warning) = super::grants::suspension_warning(backend, &namespace, is_affected).await {
            warnings.push(warning);
        }
        warnings
    }

    async fn admit_delete(
        backend: &Backend,
        authz: Option<AuthzContext<'_>>,
        object: &Project,
    ) -> ApiResult<DeletePlan> {
        check_deletion_protection(&PROJECTS, &object.metadata)?;
        contents::delete_plan(backend, authz, object.name(), is_configured(&json!(object))).await
    }

    async fn decorate(context: &Context, _caller: Caller<'_>, objects: &mut [Value]) {
        for project in objects {
            quotas::add_status(&context.backend.objects, project).await;
        }
    }
}

/// Returns the precondition for creating the project `name`: no deleted project has objects in its namespace.
async fn require_free_name(backend: &Backend, name: &str) -> ApiResult<Vec<Op>> {
    let key = ObjectKey::new(&DELETED_PROJECTS, "", name);
    if backend.objects.get(&key).await?.is_none() {
        return Ok(vec![Op::Require { key, revision: 0 }]);
    }

    let message = format!(
        "the name {name:?} belongs to a deleted project whose data is still kept; choose another name, restore it \
         with `hanse project undelete {name}`, or drop its data with `hanse project delete {name} --purge`"
    );
    Err(Box::new(Status::new(Reason::Conflict, message)))
}

/// Returns the precondition for creating an object in a project's namespace: the project exists and is not being
/// deleted.
pub(crate) async fn require_active_project(
    backend: &Backend,
    kind: &KindName,
    namespace: &str,
    name: &str,
) -> ApiResult<Vec<Op>> {
    let Some(project) = project_of_namespace(namespace) else {
        return Err(Box::new(Status::not_found("", "namespaces", namespace)));
    };
    let project = backend.objects.api_of::<AnyObject>(&PROJECTS).get(project).await?;
    if project.metadata.deletion_timestamp.is_some() {
        return Err(terminating_error(kind, name, namespace));
    }
    Ok(vec![project.require()])
}

/// Returns Kubernetes' 403 error for a terminating namespace, with the cause that clients recognize.
fn terminating_error(kind: &KindName, name: &str, namespace: &str) -> Box<Status> {
    let reason = format!("unable to create new content in namespace {namespace} because it is being terminated");
    let mut status = Status::forbidden(kind.group, kind.plural, name, &reason);
    status.details.get_or_insert_default().causes = vec![Cause {
        reason: TERMINATING_CAUSE.into(),
        message: format!("namespace {namespace} is being terminated"),
        field: "metadata.namespace".into(),
    }];
    Box::new(status)
}

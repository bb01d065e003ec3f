//! Projects. As with a Kubernetes namespace, deletion marks the project, which blocks new objects in it, and the
//! garbage collector deletes what runs in it, and replaces it with a `DeletedProject`. An empty project is deleted
//! immediately, in a transaction that requires it to be empty.

pub(super) mod argocd;
pub(crate) mod contents;
pub(crate) mod invitations;
pub(super) mod quotas;
pub(crate) mod subresources;

use super::deletion_protection::check_deletion_protection;
use crate::admission::{AuthzContext, KindHooks};
use crate::context::Context;
use async_trait::async_trait;
use hanse_api::access::Principal;
use hanse_api::kinds::{FINALIZER_CONTENTS, KindName, PROJECTS};
use hanse_api::name::project_of_namespace;
use hanse_api::resources::project;
use hanse_api::status::{ApiResult, Cause, Status};
use hanse_apiserver::backend::Backend;
use hanse_apiserver::hooks::{Caller, DeletePlan};
use hanse_apiserver::kind::schema::KindSchemas;
use hanse_apiserver::kind::{Column, Kind, Subresource, cell, check, wide_column};
use hanse_apiserver::object;
use hanse_state::objects::{ObjectKey, Op};
use serde_json::{Value, json};

/// Fields that need only the permission to update the project.
const UNRESTRICTED_FIELDS: &[&str] = &["displayName", "description", "members", "invitations"];
/// Cause by which Kubernetes clients recognize a terminating namespace.
const TERMINATING_CAUSE: &str = "NamespaceTerminating";

pub(super) struct Projects;

impl Kind for Projects {
    fn names(&self) -> &'static KindName {
        &PROJECTS
    }

    fn singular(&self) -> &'static str {
        "project"
    }

    fn description(&self) -> &'static str {
        "A project, which defines who may create tenant clusters in it and on which connected clusters they may \
         run. Its objects are in the namespace `p-NAME` and are deleted with it."
    }

    fn example(&self) -> Value {
        json!({
            "metadata": { "name": "shop" },
            "spec": {
                "displayName": "Shop",
                "members": [{ "kind": "User", "name": "*", "clusterRole": "loft-management-project-viewer" }],
                "allowedClusters": [{ "name": "*" }],
            },
        })
    }

    fn subresources(&self) -> &'static [Subresource] {
        &[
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
        ]
    }

    fn project<'a>(&self, _namespace: &'a str, name: &'a str) -> Option<&'a str> {
        Some(name)
    }

    fn schemas(&self) -> KindSchemas {
        KindSchemas::of::<hanse_api::resources::ProjectSpec, hanse_api::resources::ProjectStatus>()
    }

    fn is_served_as_stored(&self, _extended: bool) -> bool {
        true
    }

    fn has_computed_fields(&self, stored: &[u8]) -> bool {
        std::str::from_utf8(stored).is_ok_and(|text| text.contains("\"quotas\":"))
    }

    fn columns(&self) -> &'static [Column] {
        const COLUMNS: &[Column] = &[wide_column("Display Name", "Human-readable name")];
        COLUMNS
    }

    fn cells(&self, object: &Value) -> Vec<Value> {
        vec![cell(object, "/spec/displayName")]
    }

    fn validate(&self, object: &Value) -> Vec<Cause> {
        check(object, project::validate)
    }

    /// Forbids removing the contents finalizer from a terminating project, which would orphan its objects.
    fn validate_update(&self, old: &Value, new: &Value) -> Vec<Cause> {
        let mut errors = self.validate(new);
        // Limits that an earlier version stored unchecked must not block unrelated changes.
        let existing = quotas::of(old).validate();
        errors.retain(|error| !existing.contains(error));
        errors.extend(argocd::validate_status(old, new));
        let has_finalizer = |object: &Value| object::finalizers(object).contains(&FINALIZER_CONTENTS);
        if object::is_terminating(old) && has_finalizer(old) && !has_finalizer(new) {
            errors.push(Cause::forbidden(
                "metadata.finalizers",
                format!("Forbidden: {FINALIZER_CONTENTS} is removed automatically when the project is empty"),
            ));
        }
        errors
    }
}

#[async_trait]
impl KindHooks for Projects {
    async fn mutate(
        &self,
        context: &Context,
        principal: &Principal,
        old: Option<&Value>,
        new: &mut Value,
    ) -> ApiResult<()> {
        argocd::admit_project(AuthzContext::new(context, principal), old, new).await
    }

    /// Project administrators may change the members, invitations, display name and description. Any other field, such
    /// as the allowed clusters, requires `update` on `projects/<field>`.
    async fn admit_change(&self, authz_context: AuthzContext<'_>, old: Option<&Value>, new: &Value) -> ApiResult<()> {
        super::placement::policy::admit_project(authz_context, old, new).await?;
        let Some(old) = old else {
            let grants = new["spec"]["access"]
                .as_array()
                .is_some_and(|access| !access.is_empty());
            if grants {
                authz_context
                    .require("create", &PROJECTS, Some("access"), ("", None))
                    .await?;
            }
            return Ok(());
        };
        let fields = |object: &Value| object["spec"].as_object().cloned().unwrap_or_default();
        let (old_fields, new_fields) = (fields(old), fields(new));
        let changed = old_fields
            .keys()
            .chain(new_fields.keys())
            .filter(|f| old_fields.get(*f) != new_fields.get(*f));
        for field in changed.filter(|f| !UNRESTRICTED_FIELDS.contains(&f.as_str())) {
            authz_context
                .require("update", &PROJECTS, Some(field), ("", Some(object::name(new))))
                .await?;
        }
        super::tenant_helm::admit_quotas(authz_context.backend, old, new).await
    }

    async fn admit_create(&self, backend: &Backend, object: &Value) -> ApiResult<Vec<Op>> {
        super::deleted_project::require_free_name(backend, object::name(object)).await
    }

    async fn decorate(&self, context: &Context, _caller: Caller<'_>, objects: &mut [Value]) {
        for project in objects {
            quotas::add_status(&context.backend.objects, project).await;
        }
    }

    async fn admit_delete(
        &self,
        backend: &Backend,
        authz_context: Option<AuthzContext<'_>>,
        object: &Value,
    ) -> ApiResult<DeletePlan> {
        check_deletion_protection(&PROJECTS, object)?;
        contents::delete_plan(backend, authz_context, object).await
    }
}

/// Returns the precondition for creating an object in a project's namespace: the project exists and is not being
/// deleted.
pub(super) async fn require_active_project(backend: &Backend, kind: &KindName, object: &Value) -> ApiResult<Vec<Op>> {
    let namespace = object::meta_str(object, "namespace");
    let Some(project) = project_of_namespace(namespace) else {
        return Err(Box::new(Status::not_found("", "namespaces", namespace)));
    };
    let key = ObjectKey::new(&PROJECTS, "", project);
    let Some(stored) = backend.objects.get(&key).await? else {
        return Err(Box::new(Status::not_found(PROJECTS.group, PROJECTS.plural, project)));
    };
    if object::is_terminating(&Backend::parse(&stored)?) {
        return Err(terminating_error(kind, object::name(object), namespace));
    }
    let revision = stored.revision;
    Ok(vec![Op::Require { key, revision }])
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

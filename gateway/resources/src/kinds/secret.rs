//! Project secrets and shared secrets: named values that are stored sealed
//! ([`Kind::secret_field`]).

use super::grants::{admit_grants, default_owner, keep_owner};
use super::project::require_active_project;
use crate::admission::{AuthzContext, KindHooks};
use crate::context::Context;
use async_trait::async_trait;
use hanse_api::access::Principal;
use hanse_api::kinds::{KindName, PLATFORM_NAMESPACE, PROJECT_SECRETS, PROJECTS, SHARED_SECRETS};
use hanse_api::name::{check_label, project_of_namespace};
use hanse_api::resources::{ProjectSecret, SecretSpec, secret};
use hanse_api::status::{ApiResult, Cause, Status};
use hanse_apiserver::backend::{Backend, get_typed};
use hanse_apiserver::hooks::DeletePlan;
use hanse_apiserver::kind::schema::KindSchemas;
use hanse_apiserver::kind::{Column, Kind, cell, check, column, wide_column};
use hanse_apiserver::object::meta_str;
use hanse_state::objects::Op;
use serde_json::{Value, json};

/// Field that holds the values.
const DATA_FIELD: &str = "data";

/// Maximum number of projects that a shared secret is granted to.
const MAX_PROJECTS: usize = 1000;

/// A kind of secret, for a project or for the whole installation.
pub(super) struct Secrets {
    names: &'static KindName,
    singular: &'static str,
}

/// Secrets of a project, in its namespace.
pub(super) static PROJECT: Secrets = Secrets {
    names: &PROJECT_SECRETS,
    singular: "projectsecret",
};
/// Secrets of the installation, in the namespace where vCluster Platform clients expect them.
pub(super) static SHARED: Secrets = Secrets {
    names: &SHARED_SECRETS,
    singular: "sharedsecret",
};

const COLUMNS: &[Column] = &[
    column("Keys", "Keys of the secret's values"),
    wide_column("Display Name", "Human-readable name"),
];

impl Kind for Secrets {
    fn names(&self) -> &'static KindName {
        self.names
    }

    fn singular(&self) -> &'static str {
        self.singular
    }

    fn description(&self) -> &'static str {
        match self.singular {
            "projectsecret" => "Named values of a project, stored sealed.",
            _ => "Named values of the installation, stored sealed, in the namespace `vcluster-platform`.",
        }
    }

    fn example(&self) -> Value {
        json!({
            "metadata": {
                "name": "mail",
                "namespace": if self.names == &PROJECT_SECRETS { "p-default" } else { PLATFORM_NAMESPACE },
            },
            "spec": { "displayName": "Mail", "data": { "password": "c2VjcmV0" } },
        })
    }

    fn has_status(&self) -> bool {
        false
    }

    fn secret_field(&self) -> Option<&'static str> {
        Some(DATA_FIELD)
    }

    /// Shared secrets belong to no project.
    fn project<'a>(&self, namespace: &'a str, _name: &'a str) -> Option<&'a str> {
        project_of_namespace(namespace)
    }

    fn schemas(&self) -> KindSchemas {
        KindSchemas::of::<SecretSpec, ()>()
    }

    fn columns(&self) -> &'static [Column] {
        COLUMNS
    }

    /// Shows the keys, never the values.
    fn cells(&self, object: &Value) -> Vec<Value> {
        let names: Vec<&str> = object["spec"][DATA_FIELD]
            .as_object()
            .map(|data| data.keys().map(String::as_str).collect())
            .unwrap_or_default();
        vec![names.join(",").into(), cell(object, "/spec/displayName")]
    }

    fn prepare(&self, object: &mut Value, caller: &Principal) {
        default_owner(object, caller);
    }

    fn prepare_update(&self, old: &Value, new: &mut Value) {
        keep_owner(old, new);
        // Applying a manifest again must not grant the secret to a later project of the same name.
        for entry in unbound_projects(new) {
            let mut existing = old["spec"]["projects"].as_array().into_iter().flatten();
            if let Some(bound) = existing.find(|bound| bound["name"] == entry["name"]) {
                entry.clone_from(bound);
            }
        }
    }

    fn validate(&self, object: &Value) -> Vec<Cause> {
        check(object, |object: &ProjectSecret| {
            let (mut errors, projects) = (secret::validate(&object.spec), &object.spec.projects);
            let max = if self.names == &SHARED_SECRETS { MAX_PROJECTS } else { 0 };
            if projects.len() > max || projects.iter().any(|project| check_label(&project.name).is_err()) {
                errors.push(Cause::invalid(
                    "spec.projects",
                    format!("Invalid value: only a SharedSecret can name projects, at most {MAX_PROJECTS}"),
                ));
            }
            errors
        })
    }
}

/// Returns the entries of `spec.projects` that have no UID yet.
fn unbound_projects(secret: &mut Value) -> Vec<&mut Value> {
    let entries = secret
        .pointer_mut("/spec/projects")
        .and_then(Value::as_array_mut)
        .into_iter()
        .flatten();
    entries
        .take(MAX_PROJECTS)
        .filter(|entry| entry["uid"].as_str().is_none_or(str::is_empty))
        .collect()
}

#[async_trait]
impl KindHooks for Secrets {
    /// Binds new grants to the UIDs of their projects.
    async fn mutate(
        &self,
        context: &Context,
        principal: &Principal,
        _old: Option<&Value>,
        new: &mut Value,
    ) -> ApiResult<()> {
        // The handler validates a create only later.
        if unbound_projects(new).is_empty() || !self.validate(new).is_empty() {
            return Ok(());
        }
        for entry in unbound_projects(new) {
            let name = entry["name"].as_str().unwrap_or_default();
            AuthzContext::new(context, principal)
                .require("get", &PROJECTS, None, ("", Some(name)))
                .await?;
            let project: Value = get_typed(&context.backend, &PROJECTS, name).await?;
            entry["uid"] = meta_str(&project, "uid").into();
        }
        Ok(())
    }

    async fn admit_change(&self, authz_context: AuthzContext<'_>, old: Option<&Value>, new: &Value) -> ApiResult<()> {
        admit_grants(authz_context, self.names, old, new).await
    }

    async fn admit_delete(
        &self,
        backend: &Backend,
        authz_context: Option<AuthzContext<'_>>,
        object: &Value,
    ) -> ApiResult<DeletePlan> {
        super::snapshot::admit_secret_deletion(backend, authz_context.is_some(), object).await
    }

    async fn admit_create(&self, backend: &Backend, object: &Value) -> ApiResult<Vec<Op>> {
        if self.names == &PROJECT_SECRETS {
            return require_active_project(backend, self.names, object).await;
        }
        match meta_str(object, "namespace") {
            PLATFORM_NAMESPACE => Ok(Vec::new()),
            other => Err(Box::new(Status::not_found("", "namespaces", other))),
        }
    }
}

//! Project secrets and shared secrets: named values that are stored sealed
//! (`secret_field`).

use super::grants::{TAKE_OVER_GRANTS, admit_grants, prepare_owner};
use super::project::require_active_project;
use crate::admission::{AnyObject, AuthzContext, Change, ServedCommand, TypedKind};
use crate::columns::{Column, cell, column, wide_column};
use async_trait::async_trait;
use hanse_api::Conditions;
use hanse_api::access::secret_source::{self, CONDITION_SYNCED, Source};
use hanse_api::access::{Principal, ProjectSecret, SecretSpec, secret};
use hanse_api::kinds::{PLATFORM_NAMESPACE, PROJECT_SECRETS, PROJECTS, SHARED_SECRETS};
use hanse_api::meta::Object;
use hanse_api::status::{ApiResult, Cause, Reason, Status};
use hanse_api::validation::{MAX_PROJECTS, validate_project_secret, validate_shared_secret};
use hanse_apiserver::backend::Backend;
use hanse_apiserver::hooks::DeletePlan;
use hanse_apiserver::kind::KindInfo;
use hanse_state::objects::Op;
use serde_json::json;

const KEYS: Column<ProjectSecret> = column("Keys", "Keys of the secret's values", |secret| {
    Vec::from_iter(secret.spec.data.keys().map(String::as_str)).join(",")
});
const DISPLAY_NAME: Column<ProjectSecret> = wide_column("Display Name", "Human-readable name", |secret| {
    cell(&secret.spec.display_name)
});

/// Secrets of a project, in its namespace.
pub(crate) struct ProjectSecrets;

#[async_trait]
impl TypedKind for ProjectSecrets {
    type Object = ProjectSecret;

    const INFO: KindInfo = KindInfo {
        description: "Named values of a project, stored sealed.",
        example: || {
            json!({
                "metadata": { "name": "mail", "namespace": "p-default" },
                "spec": { "displayName": "Mail", "data": { "password": "c2VjcmV0" } },
            })
        },
        secret_field: Some("data"),
        ..KindInfo::of::<Self::Object>(&PROJECT_SECRETS)
    };
    const COMMANDS: &[&dyn ServedCommand] = &[TAKE_OVER_GRANTS];
    const COLUMNS: &[Column<Self::Object>] = &[
        KEYS,
        column("Source", "Where the values come from", |secret| {
            cell(Source::of(&secret.metadata).map(|source| source.to_string()))
        }),
        column("Synced", "Whether the values are those of the source", |secret| {
            cell(
                secret
                    .status
                    .conditions
                    .find(CONDITION_SYNCED)
                    .map(|condition| &condition.status),
            )
        }),
        DISPLAY_NAME,
    ];
    const KEPT_FIELDS: &[&str] = &["owner"];

    fn prepare(old: Option<&ProjectSecret>, new: &mut ProjectSecret, caller: &Principal) {
        prepare_secret(old, new, caller);
        if let Some(old) = old {
            secret_source::keep_values(old, new);
        }
    }

    fn validate(old: Option<&ProjectSecret>, new: &ProjectSecret) -> Vec<Cause> {
        validate_project_secret(old, new)
    }

    /// Removes the condition about a former source. The generation does not show that the source has changed.
    async fn mutate(_authz: AuthzContext<'_>, old: Option<&ProjectSecret>, new: &mut ProjectSecret) -> ApiResult<()> {
        if old.is_some_and(|old| Source::of(&old.metadata) != Source::of(&new.metadata)) {
            new.status.conditions.unset(CONDITION_SYNCED);
        }
        Ok(())
    }

    async fn admit_change(authz: AuthzContext<'_>, change: Change<'_, ProjectSecret>) -> ApiResult<()> {
        admit_source(authz, change.old, change.new).await?;
        admit_grants(authz, &PROJECT_SECRETS, change.written).await
    }

    async fn admit_create(backend: &Backend, new: &ProjectSecret) -> ApiResult<Vec<Op>> {
        require_active_project(backend, &PROJECT_SECRETS, new.namespace(), new.name()).await
    }

    async fn admit_delete(
        backend: &Backend,
        authz: Option<AuthzContext<'_>>,
        object: &ProjectSecret,
    ) -> ApiResult<DeletePlan> {
        crate::kinds::services::snapshot::admit_secret_deletion(backend, authz.is_some(), object).await
    }
}

/// Secrets of the installation, in the namespace where vCluster Platform clients expect them.
pub(crate) struct SharedSecrets;

#[async_trait]
impl TypedKind for SharedSecrets {
    type Object = ProjectSecret;

    const INFO: KindInfo = KindInfo {
        description: "Named values of the installation, stored sealed, in the namespace `vcluster-platform`.",
        example: || {
            json!({
                "metadata": { "name": "mail", "namespace": PLATFORM_NAMESPACE },
                "spec": { "displayName": "Mail", "data": { "password": "c2VjcmV0" } },
            })
        },
        secret_field: Some("data"),
        ..KindInfo::of::<Object<SecretSpec, ()>>(&SHARED_SECRETS)
    };
    const COLUMNS: &[Column<Self::Object>] = &[KEYS, DISPLAY_NAME];
    const KEPT_FIELDS: &[&str] = &["owner"];

    fn prepare(old: Option<&ProjectSecret>, new: &mut ProjectSecret, caller: &Principal) {
        prepare_secret(old, new, caller);
        let Some(old) = old else { return };
        // Applying a manifest again must not grant the secret to a later project of the same name.
        for entry in unbound_projects(new) {
            if let Some(bound) = old.spec.projects.iter().find(|bound| bound.name == entry.name) {
                entry.clone_from(bound);
            }
        }
    }

    fn validate(_old: Option<&ProjectSecret>, new: &ProjectSecret) -> Vec<Cause> {
        validate_shared_secret(new)
    }

    /// Binds new grants to the UIDs of their projects.
    async fn mutate(authz: AuthzContext<'_>, _old: Option<&ProjectSecret>, new: &mut ProjectSecret) -> ApiResult<()> {
        // The handler validates a create only later.
        if !Self::validate(None, new).is_empty() {
            return Ok(());
        }
        for entry in unbound_projects(new) {
            authz.require("get", &PROJECTS, None, "", Some(&entry.name)).await?;
            let projects = authz.backend.objects.api_of::<AnyObject>(&PROJECTS);
            entry.uid = projects.get(&entry.name).await?.object.metadata.uid;
        }
        Ok(())
    }

    async fn admit_change(authz: AuthzContext<'_>, change: Change<'_, ProjectSecret>) -> ApiResult<()> {
        admit_grants(authz, &SHARED_SECRETS, change.written).await
    }

    async fn admit_create(_backend: &Backend, new: &ProjectSecret) -> ApiResult<Vec<Op>> {
        match new.namespace() {
            PLATFORM_NAMESPACE => Ok(Vec::new()),
            other => Err(Box::new(Status::not_found("", "namespaces", other))),
        }
    }
}

fn prepare_secret(old: Option<&ProjectSecret>, new: &mut ProjectSecret, caller: &Principal) {
    prepare_owner(
        old.map(|old| &old.spec.owner),
        &mut new.spec.owner,
        &mut new.spec.access,
        caller,
    );
}

/// Requires the right to use a new source, because the project's users can read its values afterwards.
///
/// The controller checks that a shared secret is granted to the project, so the two can be created in any order.
async fn admit_source(authz: AuthzContext<'_>, old: &ProjectSecret, new: &ProjectSecret) -> ApiResult<()> {
    let before = Source::of(&old.metadata);
    match Source::of(&new.metadata).filter(|source| Some(source) != before.as_ref()) {
        None => Ok(()),
        Some(Source::Shared(name)) => {
            authz
                .require("use", &SHARED_SECRETS, None, PLATFORM_NAMESPACE, Some(&name))
                .await
        }
        Some(Source::Vault(_)) => {
            let allowed = authz
                .require("create", &PROJECT_SECRETS, Some("vault"), new.namespace(), None)
                .await;
            let message = "only a project's administrators may let a secret follow Vault, because it is read with the \
                           project's token";
            allowed.map_err(|_| Box::new(Status::new(Reason::Forbidden, message)))
        }
    }
}

/// Returns the entries of `spec.projects` that have no UID yet.
fn unbound_projects(secret: &mut ProjectSecret) -> Vec<&mut secret::GrantedProject> {
    let entries = secret.spec.projects.iter_mut().take(MAX_PROJECTS);
    entries.filter(|entry| entry.uid.is_empty()).collect()
}

//! AppInstance: one release of an app.

use super::catalog::require_secrets;
use super::{job, project, target};
use crate::admission::{AuthzContext, Change, ServedCommand, TypedKind, add_finalizer, is_stand_in};
use crate::columns::{Column, cell, column, wide_column};
use crate::commands::{Apply, command};
use crate::kinds::access::grants::{TAKE_OVER_GRANTS, admit_grants, prepare_owner};
use crate::kinds::access::project::require_active_project;
use async_trait::async_trait;
use hanse_api::access::{Principal, Target};
use hanse_api::apps::app::{App, AppSpec};
use hanse_api::apps::app_instance::{AppInstance, FINALIZER_APP, is_retained};
use hanse_api::apps::validation::validate_instance;
use hanse_api::commands::Redeploy;
use hanse_api::kinds::{APP_INSTANCES, KindName};
use hanse_api::status::{ApiResult, Cause, Reason, Status};
use hanse_apiserver::backend::Backend;
use hanse_apiserver::errors;
use hanse_apiserver::hooks::DeletePlan;
use hanse_apiserver::kind::{KindInfo, Listing};
use hanse_state::objects::Op;
use serde_json::json;

pub(crate) struct AppInstances;

#[async_trait]
impl TypedKind for AppInstances {
    type Object = AppInstance;

    const INFO: KindInfo = KindInfo {
        description: "A Helm release in a tenant cluster, a space or a connected cluster. It is installed with the \
            permissions of its owner, and uninstalled when the object is deleted.",
        example: || {
            json!({
                "metadata": { "name": "web", "namespace": "p-default" },
                "spec": {
                    "templateRef": { "name": "web" },
                    "parameters": { "replicaCount": 2 },
                    "destination": { "virtualCluster": { "name": "demo", "namespace": "web" } },
                },
            })
        },
        has_status: true,
        listing: Listing::Copied,
        ..KindInfo::of::<Self::Object>(&APP_INSTANCES)
    };
    const COMMANDS: &[&dyn ServedCommand] = &[command::<Redeploy, AppInstance>(), TAKE_OVER_GRANTS];
    const COLUMNS: &[Column<Self::Object>] = &[
        column("App", "Name of the app in the catalog", |app| {
            cell(app.spec.template_ref.as_ref().map(|reference| &reference.name))
        }),
        column("Version", "Version of the app", |app| cell(&app.status.version)),
        column("Destination", "Where it is installed", |app| {
            app.spec.destination.label()
        }),
        column("Phase", "Summary of the state", |app| cell(app.status.phase)),
        wide_column("Message", "Why it is not ready", |app| cell(&app.status.message)),
    ];
    const KEPT_FIELDS: &[&str] = &["owner"];

    fn prepare(old: Option<&AppInstance>, new: &mut AppInstance, caller: &Principal) {
        if old.is_none() {
            add_finalizer(&mut new.metadata, FINALIZER_APP);
        }
        prepare_owner(
            old.map(|old| &old.spec.owner),
            &mut new.spec.owner,
            &mut new.spec.access,
            caller,
        );
    }

    fn validate(old: Option<&AppInstance>, new: &AppInstance) -> Vec<Cause> {
        validate_instance(old, new)
    }

    async fn admit_change(authz: AuthzContext<'_>, change: Change<'_, AppInstance>) -> ApiResult<()> {
        let Change { old, new, written } = change;

        // An owner reference would have the garbage collector delete the instance on the caller's behalf.
        if !is_stand_in(&old.metadata) && old.metadata.owner_references != new.metadata.owner_references {
            Self::admit_delete(authz.backend, Some(authz), old).await?;
        }
        if written.is_update() && old.spec == new.spec {
            return Ok(());
        }
        require_editable(old)?;
        admit_grants(authz, &APP_INSTANCES, written).await?;
        require_owner(authz, new).await?;
        if let Some(target) = target(new) {
            authz.require_reference(project(new), &target).await?;
        }
        if let Some(definition) = &new.spec.template {
            require_secrets(authz, Some(project(new)), &definition.config.chart).await?;
        }
        let app = match &new.spec.template_ref {
            Some(reference) => authz.backend.objects.api::<App>().get_opt(&reference.name).await?,
            None => None,
        };
        errors::require_valid(&APP_INSTANCES, new.name(), check_parameters(new, app.as_deref()))?;

        // What an app installs can obtain credentials, which outlast the app.
        if let Some(Target::Tenant { name, .. }) = target(new) {
            authz.record_contributor(new.namespace(), name).await?;
        }
        Ok(())
    }

    async fn admit_create(backend: &Backend, new: &AppInstance) -> ApiResult<Vec<Op>> {
        require_active_project(backend, &APP_INSTANCES, new.namespace(), new.name()).await
    }

    async fn admit_delete(
        _backend: &Backend,
        authz: Option<AuthzContext<'_>>,
        object: &AppInstance,
    ) -> ApiResult<DeletePlan> {
        if let Some(authz) = authz {
            if !is_retained(object) {
                require_editable(object)?;
            }
            // A project's administrator must not remove releases from a cluster with another user's rights.
            let caller = authz.principal;
            if !(object.spec.owner().is_only(caller) && caller.scope.is_everything()) {
                require_destination(authz, object).await?;
            }
        }
        Ok(DeletePlan::default())
    }
}

#[async_trait]
impl Apply<AppInstance> for Redeploy {
    async fn apply(self, _authz: AuthzContext<'_>, _kind: &KindName, app: &mut AppInstance) -> ApiResult<()> {
        app.status.requested_deployment = app.status.requested_deployment.saturating_add(1);
        Ok(())
    }
}

fn require_editable(instance: &AppInstance) -> ApiResult<()> {
    if !instance.status.from_template {
        return Ok(());
    }
    let name = &instance.metadata.name;
    let destination = instance.spec.destination.label();
    let message = format!("{name} comes from the definition of {destination}; change its charts or apps instead");
    Err(Box::new(Status::new(Reason::Forbidden, message)))
}

/// Requires the caller to be the owner or to be allowed to impersonate the owner, because helm acts as the owner.
async fn require_owner(authz: AuthzContext<'_>, instance: &AppInstance) -> ApiResult<()> {
    let owner = instance.spec.owner();
    if owner.is_only(authz.principal) {
        return Ok(());
    }

    let (kind, name) = owner.kind_and_name();
    let message = format!(
        "an app is installed with the permissions of its owner {name:?}, whom you may not impersonate; make yourself \
         the owner in spec.owner"
    );
    let allowed = authz.require("impersonate", kind, None, "", Some(name)).await;
    allowed.map_err(|_| Box::new(Status::new(Reason::Forbidden, message)))
}

/// Requires the caller's own credential, with its scope, to reach the destination.
async fn require_destination(authz: AuthzContext<'_>, instance: &AppInstance) -> ApiResult<()> {
    match target(instance) {
        Some(target) => authz.require_use(&target).await,
        None => Ok(()),
    }
}

/// Returns the errors of an instance's parameters. An app that does not exist yet is reported in the status instead, so
/// that objects can be applied in any order.
fn check_parameters(instance: &AppInstance, app: Option<&App>) -> Vec<Cause> {
    if let Some(definition) = instance.spec.template.as_deref() {
        let inline = AppSpec {
            definition: definition.clone(),
            ..AppSpec::default()
        };
        let errors = hanse_template::app::validate(&inline, "spec.template");
        if !errors.is_empty() {
            return errors;
        }
    }
    job::render(instance, app)
        .err()
        .map(|error| error.causes)
        .unwrap_or_default()
}

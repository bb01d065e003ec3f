//! AppInstance: one release of an app.

use super::catalog::{reject, require_secrets};
use super::{job, project, read, target};
use crate::admission::{AuthzContext, KindHooks, TypedChange};
use crate::kinds::grants::{admit_grants, default_owner, keep_owner};
use crate::kinds::project::require_active_project;
use async_trait::async_trait;
use hanse_api::access::Principal;
use hanse_api::apps::validation::validate_instance;
use hanse_api::kinds::{APP_INSTANCES, APPS, KindName};
use hanse_api::name::project_of_namespace;
use hanse_api::resources::app::{App, AppSpec};
use hanse_api::resources::app_instance::{
    AppDestination, AppInstance, AppInstanceSpec, AppInstanceStatus, FINALIZER_APP, is_retained,
};
use hanse_api::status::{ApiResult, Cause, Reason, Status};
use hanse_apiserver::backend::Backend;
use hanse_apiserver::hooks::DeletePlan;
use hanse_apiserver::kind::schema::KindSchemas;
use hanse_apiserver::kind::{Column, Kind, cell, check, column, typed, wide_column};
use hanse_apiserver::object;
use hanse_state::objects::Op;
use serde_json::{Value, json};

pub(crate) struct AppInstances;

impl Kind for AppInstances {
    fn names(&self) -> &'static KindName {
        &APP_INSTANCES
    }

    fn singular(&self) -> &'static str {
        "appinstance"
    }

    fn description(&self) -> &'static str {
        "A Helm release in a tenant cluster, a space or a connected cluster. It is installed with the permissions of \
         its owner, and uninstalled when the object is deleted."
    }

    fn example(&self) -> Value {
        json!({
            "metadata": { "name": "web", "namespace": "p-default" },
            "spec": {
                "templateRef": { "name": "web" },
                "parameters": { "replicaCount": 2 },
                "destination": { "virtualCluster": { "name": "demo", "namespace": "web" } },
            },
        })
    }

    fn project<'a>(&self, namespace: &'a str, _name: &'a str) -> Option<&'a str> {
        project_of_namespace(namespace)
    }

    fn schemas(&self) -> KindSchemas {
        KindSchemas::of::<AppInstanceSpec, AppInstanceStatus>()
    }

    fn is_served_as_stored(&self, _extended: bool) -> bool {
        true
    }

    fn columns(&self) -> &'static [Column] {
        const COLUMNS: &[Column] = &[
            column("App", "Name of the app in the catalog"),
            column("Version", "Version of the app"),
            column("Destination", "Where it is installed"),
            column("Phase", "Summary of the state"),
            wide_column("Message", "Why it is not ready"),
        ];
        COLUMNS
    }

    fn cells(&self, object: &Value) -> Vec<Value> {
        let destination: AppDestination = typed(&object["spec"]["destination"]).unwrap_or_default();
        vec![
            cell(object, "/spec/templateRef/name"),
            cell(object, "/status/version"),
            destination.label().into(),
            cell(object, "/status/phase"),
            cell(object, "/status/message"),
        ]
    }

    fn prepare(&self, object: &mut Value, caller: &Principal) {
        object::add_finalizer(object, FINALIZER_APP);
        default_owner(object, caller);
    }

    fn prepare_update(&self, old: &Value, new: &mut Value) {
        keep_owner(old, new);
    }

    fn validate(&self, object: &Value) -> Vec<Cause> {
        check(object, |instance: &AppInstance| validate_instance(None, instance))
    }

    fn validate_update(&self, old: &Value, new: &Value) -> Vec<Cause> {
        let old = typed::<AppInstance>(old).ok();
        check(new, |instance: &AppInstance| validate_instance(old.as_ref(), instance))
    }
}

#[async_trait]
impl KindHooks for AppInstances {
    async fn admit_change(&self, authz_context: AuthzContext<'_>, old: Option<&Value>, new: &Value) -> ApiResult<()> {
        let change = Box::new(TypedChange::<AppInstance>::decode(old, new)?);
        // An owner reference would have the garbage collector delete the instance on the caller's behalf.
        if let Some(old) = old.filter(|old| old["metadata"]["ownerReferences"] != new["metadata"]["ownerReferences"]) {
            self.admit_delete(authz_context.backend, Some(authz_context), old)
                .await?;
        }
        if old.is_some() && change.old.spec == change.new.spec {
            return Ok(());
        }
        require_editable(&change.old)?;
        admit_grants(authz_context, &APP_INSTANCES, old, new).await?;
        require_owner(authz_context, &change.new).await?;
        if let Some(target) = target(&change.new) {
            authz_context.require_reference(project(&change.new), &target).await?;
        }
        if let Some(definition) = &change.new.spec.template {
            require_secrets(authz_context, Some(project(&change.new)), &definition.config.chart).await?;
        }
        let app: Option<App> = match &change.new.spec.template_ref {
            Some(reference) => read(authz_context.backend, &APPS, "", &reference.name).await?,
            None => None,
        };
        let errors = check_parameters(&change.new, app.as_ref());
        reject(&APP_INSTANCES, new, errors)
    }

    async fn admit_create(&self, backend: &Backend, object: &Value) -> ApiResult<Vec<Op>> {
        require_active_project(backend, &APP_INSTANCES, object).await
    }

    async fn admit_delete(
        &self,
        _backend: &Backend,
        authz_context: Option<AuthzContext<'_>>,
        object: &Value,
    ) -> ApiResult<DeletePlan> {
        if let (Some(authz_context), Ok(instance)) = (authz_context, typed::<AppInstance>(object)) {
            if !is_retained(&instance) {
                require_editable(&instance)?;
            }
            // A project's administrator must not remove releases from a cluster with another user's rights.
            let caller = authz_context.principal;
            if !(instance.spec.owner().is_only(caller) && caller.scope.is_everything()) {
                require_destination(authz_context, &instance).await?;
            }
        }
        Ok(DeletePlan::default())
    }
}

fn require_editable(instance: &AppInstance) -> ApiResult<()> {
    if !instance.status.from_template {
        return Ok(());
    }
    let (name, destination) = (&instance.metadata.name, instance.spec.destination.label());
    let message = format!("{name} comes from the definition of {destination}; change its charts or apps instead");
    Err(Box::new(Status::new(Reason::Forbidden, message)))
}

/// Requires the caller to be the owner or to be allowed to impersonate the owner, because helm acts as the owner.
async fn require_owner(authz_context: AuthzContext<'_>, instance: &AppInstance) -> ApiResult<()> {
    let owner = instance.spec.owner();
    if owner.is_only(authz_context.principal) {
        return Ok(());
    }
    let (kind, name) = owner.kind_and_name();
    let message = format!(
        "an app is installed with the permissions of its owner {name:?}, whom you may not impersonate; make yourself \
         the owner in spec.owner"
    );
    let allowed = authz_context.require("impersonate", kind, None, ("", Some(name))).await;
    allowed.map_err(|_| Box::new(Status::new(Reason::Forbidden, message)))
}

/// Requires the caller's own credential, with its scope, to reach the destination.
async fn require_destination(authz_context: AuthzContext<'_>, instance: &AppInstance) -> ApiResult<()> {
    match target(instance) {
        Some(target) => authz_context.require_use(&target).await,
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

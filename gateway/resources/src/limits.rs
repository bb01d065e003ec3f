//! Reading of the configured limits, and the admission of changes to them (docs/reference/limits.md).

use crate::admission::{AuthzContext, Written};
use hanse_api::access::Project;
use hanse_api::access::limits::{
    self, DEFAULTS_NAME, LimitScope, LimitValues, LimitsSpec, PERMISSION_RESOURCE, StringMap, tenant,
};
use hanse_api::kinds::{
    CONFIG_MAPS, FINALIZER_PREFIX, HANSE_GROUP, KindName, LIMITS, PLATFORM_NAMESPACE, PROJECTS,
    VIRTUAL_CLUSTER_INSTANCES,
};
use hanse_api::name::{check_subdomain, project_of_namespace};
use hanse_api::status::{ApiResult, Reason, Status};
use hanse_api::tenants::VirtualClusterInstance;
use hanse_api::tenants::config::TenantConfig;
use hanse_api::tenants::settings::SettingsMap;
use hanse_apiserver::errors;
use hanse_apiserver::object::{self, finalizers, meta_str};
use hanse_state::objects::{Api, ObjectError, Objects};
use serde_json::Value;

fn strings(map: &Value) -> StringMap {
    let entries = map.as_object().into_iter().flatten();
    entries
        .filter_map(|(key, value)| Some((key.clone(), value.as_str()?.to_owned())))
        .collect()
}

/// Returns the `spec.limits` of an object. Undecodable ones, which the API rejects, have no effect.
fn own_limits(object: &Value) -> StringMap {
    let spec: LimitsSpec = hanse_api::json::decode(object::spec(object)).unwrap_or_default();
    spec.limits
}

async fn read_local(api: Api<'_, Value>, name: &str) -> Result<Value, ObjectError> {
    let found = api.local().get_readable(name).await?;
    Ok(found.map(|found| found.object).unwrap_or_default())
}

/// Reads the limits of the user, team or project `name` from the local replica. One that does not exist has the
/// installation's defaults.
///
/// # Errors
///
/// Returns an error if the store fails.
pub async fn load(objects: &Objects, kind: &KindName, name: &str) -> Result<LimitValues, ObjectError> {
    let defaults = read_local(objects.api_of(&CONFIG_MAPS).within(PLATFORM_NAMESPACE), DEFAULTS_NAME).await?;
    let subject = match check_subdomain(name) {
        Ok(()) => read_local(objects.api_of(kind), name).await?,
        Err(_) => Value::Null,
    };
    let resolve = |scope| LimitValues::resolve(scope, &strings(&defaults["data"]), &own_limits(&subject));
    Ok(LimitScope::of(kind).map(resolve).unwrap_or_default())
}

/// Returns the limits of a `project` that is being written, with the latest defaults of the installation.
pub(crate) async fn of_project(objects: &Objects, project: &Project) -> Result<LimitValues, ObjectError> {
    objects.revision().await?;
    let defaults = read_local(objects.api_of(&CONFIG_MAPS).within(PLATFORM_NAMESPACE), DEFAULTS_NAME).await?;
    Ok(LimitValues::resolve(
        LimitScope::Project,
        &strings(&defaults["data"]),
        &project.spec.limits,
    ))
}

async fn load_project_of(objects: &Objects, namespace: &str) -> Result<LimitValues, ObjectError> {
    load(objects, &PROJECTS, project_of_namespace(namespace).unwrap_or_default()).await
}

/// Adds the defaults of its project to a new tenant cluster.
pub(crate) async fn set_defaults(objects: &Objects, new: &mut VirtualClusterInstance) -> ApiResult<()> {
    // The project may just have been changed through another server.
    objects.revision().await?;
    let project = load_project_of(objects, new.namespace()).await?;
    tenant::set_defaults(&project, &mut new.spec.settings);
    let nodes = tenant::default_simulated_nodes(&project);
    if nodes > 0 && TenantConfig::of(new).private_nodes.is_none() {
        new.status.default_simulated_nodes = nodes;
    }
    Ok(())
}

fn is_defaults(kind: &KindName, object: &Value) -> bool {
    *kind == CONFIG_MAPS && meta_str(object, "namespace") == PLATFORM_NAMESPACE && object::name(object) == DEFAULTS_NAME
}

/// Fails with 403 unless the caller may change limits. `action` completes "cannot".
async fn require_permission(authz: AuthzContext<'_>, action: &str) -> ApiResult<()> {
    let result = authz.require("update", &LIMITS, None, "", None).await;
    result.map_err(|status| match status.reason {
        Reason::Forbidden => {
            let message = format!(
                "User {:?} cannot {action}: that needs the verb \"update\" on {PERMISSION_RESOURCE}.{HANSE_GROUP}; \
                 ask an administrator",
                authz.principal.user
            );
            Box::new(Status::new(Reason::Forbidden, message))
        }
        _ => status,
    })
}

/// Admits what a create or update does to limits. `kind` is the stored kind, so that aliases have the same rules.
pub(crate) async fn admit_change(authz: AuthzContext<'_>, kind: &KindName, written: Written<'_>) -> ApiResult<()> {
    let Written { old, new } = written;
    let mut errors = Vec::new();
    if LimitScope::of(kind).is_some() && own_limits(new) != old.map(own_limits).unwrap_or_default() {
        require_permission(authz, "change spec.limits").await?;
        errors.extend(limits::validate(kind, &own_limits(new)));
    }
    if is_defaults(kind, new) {
        require_permission(authz, "change the installation's limits").await?;
        errors.extend(limits::validate_defaults(&strings(&new["data"])));
    }

    // Without its finalizer, an object would stop counting against quotas while it still uses resources.
    let is_removed = |name: &&str| name.starts_with(FINALIZER_PREFIX) && !finalizers(new).contains(name);
    if let Some(finalizer) = old.map(finalizers).unwrap_or_default().into_iter().find(is_removed) {
        require_permission(authz, &format!("remove the finalizer {finalizer}")).await?;
    }

    errors::require_valid(kind, object::name(new), errors)
}

/// Admits the sizes and store limits of a new or updated tenant cluster.
pub(crate) async fn admit_settings(
    authz: AuthzContext<'_>,
    old: Option<&VirtualClusterInstance>,
    new: &VirtualClusterInstance,
) -> ApiResult<()> {
    let project = load_project_of(&authz.backend.objects, new.namespace()).await?;
    match tenant::check(&project, old.map(|old| &*old.spec.settings), &new.spec.settings) {
        Ok(()) => Ok(()),
        Err(tenant::RestrictedAction(action)) => require_permission(authz, &action).await,
    }
}

/// Rejects settings that are out of range. It names the project's ceiling, if that applies to the caller.
pub(crate) async fn admit_sizes(
    authz: AuthzContext<'_>,
    old: Option<&VirtualClusterInstance>,
    new: &VirtualClusterInstance,
) -> ApiResult<()> {
    let errors = new.spec.settings.validate();
    if errors.is_empty() {
        return Ok(());
    }

    let project = load_project_of(&authz.backend.objects, new.namespace()).await?;
    let before = old.map(|old| &*old.spec.settings);
    if let Err(tenant::RestrictedAction(action)) = tenant::check_sizes(&project, before, &new.spec.settings) {
        require_permission(authz, &action).await?;
    }
    errors::require_valid(&VIRTUAL_CLUSTER_INSTANCES, new.name(), errors)
}

/// Admits a change of the settings that a template sets on its tenant clusters. A rollout applies them without
/// asking anyone, so the author must be able to set them on a tenant cluster.
pub(crate) async fn admit_template_settings(authz: AuthzContext<'_>, defined: &SettingsMap) -> ApiResult<()> {
    let defaults = load(&authz.backend.objects, &PROJECTS, "").await;
    match tenant::check_template(&defaults?, defined) {
        Ok(()) => Ok(()),
        Err(tenant::RestrictedAction(action)) => require_permission(authz, &action).await,
    }
}

/// Admits the deletion of an object that holds limits.
pub(crate) async fn admit_delete(authz: Option<AuthzContext<'_>>, kind: &KindName, object: &Value) -> ApiResult<()> {
    match authz.filter(|_| is_defaults(kind, object)) {
        Some(authz) => require_permission(authz, "delete the installation's limits").await,
        None => Ok(()),
    }
}

//! Reading of the configured limits, and the admission of changes to them (docs/guides/limits.md).

use crate::admission::AuthzContext;
use hanse_api::kinds::{
    CONFIG_MAPS, FINALIZER_PREFIX, HANSE_GROUP, KindName, LIMITS, PLATFORM_NAMESPACE, PROJECTS,
    VIRTUAL_CLUSTER_INSTANCES,
};
use hanse_api::limits::{
    self, ANNOTATION_PREFIX, DEFAULTS_NAME, LimitScope, LimitValues, PERMISSION_RESOURCE, StringMap, tenant,
};
use hanse_api::name::{check_subdomain, project_of_namespace};
use hanse_api::status::{ApiResult, Reason, Status};
use hanse_apiserver::object::{self, finalizers, meta_str};
use hanse_state::objects::{ObjectError, ObjectKey, Objects};
use serde_json::Value;

fn strings(map: &Value) -> StringMap {
    let entries = map.as_object().into_iter().flatten();
    entries
        .filter_map(|(key, value)| Some((key.clone(), value.as_str()?.to_owned())))
        .collect()
}

fn annotations(object: &Value) -> StringMap {
    strings(&object["metadata"]["annotations"])
}

async fn read_local(objects: &Objects, key: &ObjectKey) -> Result<Value, ObjectError> {
    let stored = objects.get_local(key).await?;
    Ok(stored
        .and_then(|stored| hanse_api::json::parse_stored(&stored.value).ok())
        .unwrap_or_default())
}

/// Reads the limits of the user, team or project `name` from the local replica. One that does not exist has the
/// installation's defaults.
///
/// # Errors
///
/// Returns an error if the store fails.
pub async fn load(objects: &Objects, kind: &KindName, name: &str) -> Result<LimitValues, ObjectError> {
    let defaults = read_local(
        objects,
        &ObjectKey::new(&CONFIG_MAPS, PLATFORM_NAMESPACE, DEFAULTS_NAME),
    )
    .await?;
    let subject = match check_subdomain(name) {
        Ok(()) => read_local(objects, &ObjectKey::new(kind, "", name)).await?,
        Err(_) => Value::Null,
    };
    let resolve = |scope| LimitValues::resolve(scope, &strings(&defaults["data"]), &annotations(&subject));
    Ok(LimitScope::of(kind).map(resolve).unwrap_or_default())
}

async fn load_project_of(objects: &Objects, object: &Value) -> ApiResult<LimitValues> {
    let project = project_of_namespace(meta_str(object, "namespace")).unwrap_or_default();
    load(objects, &PROJECTS, project).await.map_err(Box::<Status>::from)
}

/// Adds the defaults of its project to a new tenant cluster. `kind` is the stored kind.
pub(crate) async fn set_defaults(objects: &Objects, kind: &KindName, object: &mut Value) -> ApiResult<()> {
    if *kind != VIRTUAL_CLUSTER_INSTANCES {
        return Ok(());
    }
    // The project may just have been changed through another server.
    objects.revision().await?;
    let project = load_project_of(objects, object).await?;
    for (key, text) in tenant::defaults(&project, &annotations(object)) {
        object::member_mut(&mut object["metadata"], "annotations").insert(key.into(), text.into());
    }
    Ok(())
}

fn is_defaults(kind: &KindName, object: &Value) -> bool {
    *kind == CONFIG_MAPS && meta_str(object, "namespace") == PLATFORM_NAMESPACE && object::name(object) == DEFAULTS_NAME
}

/// Fails with 403 unless the caller may change limits. `action` completes "cannot".
async fn require_permission(authz_context: AuthzContext<'_>, action: &str) -> ApiResult<()> {
    let result = authz_context.require("update", &LIMITS, None, ("", None)).await;
    result.map_err(|status| match status.reason {
        Reason::Forbidden => {
            let message = format!(
                "User {:?} cannot {action}: that needs the verb \"update\" on {PERMISSION_RESOURCE}.{HANSE_GROUP}; \
                 ask an administrator",
                authz_context.principal.user
            );
            Box::new(Status::new(Reason::Forbidden, message))
        }
        _ => status,
    })
}

/// Admits what a create or update does to limits. `kind` is the stored kind, so that aliases have the same rules.
pub(crate) async fn admit_change(
    authz_context: AuthzContext<'_>,
    kind: &KindName,
    old: Option<&Value>,
    new: &Value,
) -> ApiResult<()> {
    let (before, after) = (old.map(annotations), annotations(new));
    let mut errors = Vec::new();
    let none = StringMap::new();
    let changed = limits::changed_keys(before.as_ref().unwrap_or(&none), &after)
        .find(|key| key.starts_with(ANNOTATION_PREFIX))
        .map(|key| format!("set or remove the annotation {key}"));
    if let Some(action) = changed {
        require_permission(authz_context, &action).await?;
        errors.extend(limits::validate_annotations(kind, &after));
    }
    if is_defaults(kind, new) {
        require_permission(authz_context, "change the installation's limits").await?;
        errors.extend(limits::validate_defaults(&strings(&new["data"])));
    }
    if *kind == VIRTUAL_CLUSTER_INSTANCES {
        let project = load_project_of(&authz_context.backend.objects, new).await?;
        if let Err(action) = tenant::check(&project, before.as_ref(), &after) {
            require_permission(authz_context, &action).await?;
        }
    }
    // Without its finalizer, an object would stop counting against quotas while it still uses resources.
    let is_removed = |name: &&str| name.starts_with(FINALIZER_PREFIX) && !finalizers(new).contains(name);
    if let Some(finalizer) = old.map(finalizers).unwrap_or_default().into_iter().find(is_removed) {
        require_permission(authz_context, &format!("remove the finalizer {finalizer}")).await?;
    }
    if errors.is_empty() {
        return Ok(());
    }
    Err(Box::new(Status::invalid(
        kind.group,
        kind.kind,
        object::name(new),
        errors,
    )))
}

/// Admits a change of the annotations that a template sets on its tenant clusters. A rollout applies them without
/// asking anyone, so the author must be able to set them on a tenant cluster.
pub(crate) async fn admit_template_annotations(
    authz_context: AuthzContext<'_>,
    annotations: &StringMap,
) -> ApiResult<()> {
    let defaults = load(&authz_context.backend.objects, &PROJECTS, "").await;
    match tenant::check(&defaults?, None, annotations) {
        Ok(()) => Ok(()),
        Err(action) => require_permission(authz_context, &action).await,
    }
}

/// Admits the deletion of an object that holds limits.
pub(crate) async fn admit_delete(
    authz_context: Option<AuthzContext<'_>>,
    kind: &KindName,
    object: &Value,
) -> ApiResult<()> {
    match authz_context.filter(|_| is_defaults(kind, object)) {
        Some(authz_context) => require_permission(authz_context, "delete the installation's limits").await,
        None => Ok(()),
    }
}

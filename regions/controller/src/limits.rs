//! Reads the limits of a project from the local replica.

use hanse_api::kinds::{KindName, PLATFORM_NAMESPACE, PROJECTS};
use hanse_api::limits::{DEFAULTS_NAME, LimitScope, LimitValues, StringMap};
use hanse_api::meta::ObjectMeta;
use hanse_api::name::project_of_namespace;
use hanse_state::objects::ObjectKey;
use serde::Deserialize;

use crate::error::StepError;
use crate::reconciler::StepCtx;

const CONFIG_MAPS: KindName = KindName {
    group: "",
    version: "v1",
    kind: "ConfigMap",
    plural: "configmaps",
    namespaced: true,
};

/// The fields of a project or a ConfigMap that set limits.
#[derive(Default, Deserialize)]
#[serde(default)]
struct LimitSource {
    metadata: ObjectMeta,
    data: StringMap,
}

async fn read_local(ctx: &StepCtx, key: &ObjectKey) -> Result<LimitSource, StepError> {
    let stored = ctx.objects.get_local(key).await.map_err(StepError::Management)?;
    Ok(stored
        .and_then(|stored| serde_json::from_slice(&stored.value).ok())
        .unwrap_or_default())
}

/// Reads the metadata and the limits of the project with this namespace. The metadata is empty if there is none.
///
/// # Errors
///
/// Returns an error if the store fails.
pub async fn project_limits(ctx: &StepCtx, namespace: &str) -> Result<(ObjectMeta, LimitValues), StepError> {
    let defaults = read_local(ctx, &ObjectKey::new(&CONFIG_MAPS, PLATFORM_NAMESPACE, DEFAULTS_NAME)).await?;
    let project = match project_of_namespace(namespace) {
        Some(name) => read_local(ctx, &ObjectKey::new(&PROJECTS, "", name)).await?,
        None => LimitSource::default(),
    };
    let limits = LimitValues::resolve(LimitScope::Project, &defaults.data, &project.metadata.annotations);
    Ok((project.metadata, limits))
}

//! Reads the limits of a project from the local replica.

use hanse_api::kinds::{CONFIG_MAPS, DELETED_PROJECTS, PLATFORM_NAMESPACE, PROJECTS};
use hanse_api::limits::{DEFAULTS_NAME, LimitScope, LimitValues, StringMap};
use hanse_api::meta::ObjectMeta;
use hanse_api::name::project_of_namespace;
use hanse_api::resources::DeletedProject;
use hanse_state::objects::ObjectKey;
use serde::Deserialize;
use serde::de::DeserializeOwned;

use crate::error::StepError;
use crate::reconciler::StepCtx;

/// The fields of a project or a ConfigMap that set limits.
#[derive(Default, Deserialize)]
#[serde(default)]
struct LimitSource {
    metadata: ObjectMeta,
    data: StringMap,
}

async fn read_local<T: DeserializeOwned + Default>(ctx: &StepCtx, key: &ObjectKey) -> Result<T, StepError> {
    let stored = ctx.objects.get_local(key).await.map_err(StepError::Management)?;
    Ok(stored
        .and_then(|stored| serde_json::from_slice(&stored.value).ok())
        .unwrap_or_default())
}

/// Reads the metadata and the limits of the project with this namespace. The metadata is empty if there is none.
/// A deleted project counts as terminating until it is purged.
///
/// # Errors
///
/// Returns an error if the store fails.
pub async fn project_limits(ctx: &StepCtx, namespace: &str) -> Result<(ObjectMeta, LimitValues), StepError> {
    let defaults: LimitSource =
        read_local(ctx, &ObjectKey::new(&CONFIG_MAPS, PLATFORM_NAMESPACE, DEFAULTS_NAME)).await?;
    let mut project = LimitSource::default();
    if let Some(name) = project_of_namespace(namespace) {
        project = read_local(ctx, &ObjectKey::new(&PROJECTS, "", name)).await?;
        if project.metadata.name.is_empty() {
            let deleted: DeletedProject = read_local(ctx, &ObjectKey::new(&DELETED_PROJECTS, "", name)).await?;
            project = LimitSource::deserialize(deleted.spec.project).unwrap_or_default();
        }
    }
    let limits = LimitValues::resolve(LimitScope::Project, &defaults.data, &project.metadata.annotations);
    Ok((project.metadata, limits))
}

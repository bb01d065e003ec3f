//! Reads the limits of a project from the local replica.

use hanse_api::access::limits::{DEFAULTS_NAME, LimitScope, LimitValues, LimitsSpec, StringMap};
use hanse_api::json;
use hanse_api::kinds::{CONFIG_MAPS, PLATFORM_NAMESPACE, PROJECTS};
use hanse_api::meta::ObjectMeta;
use hanse_api::name::project_of_namespace;
use hanse_api::tenants::DeletedProject;
use hanse_state::objects::ObjectError;
use serde::{Deserialize, Serialize};

use crate::error::StepError;
use crate::reconciler::StepCtx;

/// The fields of a project or a ConfigMap that set limits.
#[derive(Default, Serialize, Deserialize)]
#[serde(default)]
struct LimitSource {
    metadata: ObjectMeta,
    spec: LimitsSpec,
    data: StringMap,
}

/// A project and its limits.
pub struct ProjectLimits {
    /// Metadata of the project, empty if there is none. A deleted project counts as terminating until it is purged.
    pub project: ObjectMeta,
    /// The limits in effect.
    pub limits: LimitValues,
}

/// Reads the limits of the project with this namespace. Undecodable limits are not replaced with the built-in ones,
/// which could purge data too early.
///
/// # Errors
///
/// Returns an error if the store fails, or the project or the defaults cannot be decoded.
pub async fn project_limits(ctx: &StepCtx, namespace: &str) -> Result<ProjectLimits, StepError> {
    let sources = |kind| ctx.objects.api_of::<LimitSource>(kind).local();
    let defaults = sources(&CONFIG_MAPS).within(PLATFORM_NAMESPACE);
    let defaults = defaults.get_opt(DEFAULTS_NAME).await?.map(|found| found.object.data);

    let mut project = LimitSource::default();
    if let Some(name) = project_of_namespace(namespace) {
        if let Some(found) = sources(&PROJECTS).get_opt(name).await? {
            project = found.object;
        } else if let Some(deleted) = ctx.objects.api::<DeletedProject>().local().get_opt(name).await? {
            let object = deleted.key.to_string();
            let copy = json::decode::<LimitSource>(&deleted.spec.project);
            project = copy.map_err(|source| ObjectError::Json { object, source })?;
        }
    }

    let limits = LimitValues::resolve(LimitScope::Project, &defaults.unwrap_or_default(), &project.spec.limits);
    Ok(ProjectLimits {
        project: project.metadata,
        limits,
    })
}

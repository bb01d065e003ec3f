//! App and AppInstance.
//!
//! - `catalog`, `instance`: the two kinds and their admission.
//! - `job`: what an agent needs to deploy an instance, with the permissions that its owner has at that time.

pub(super) mod catalog;
pub(super) mod instance;
mod job;

pub use job::build_job;

use hanse_api::access::Target;
use hanse_api::apps::AppInstance;
use hanse_api::apps::app_instance::DestinationKind;
use hanse_api::kinds::{KindName, PROJECT_SECRETS};
use hanse_api::name::project_of_namespace;
use hanse_api::status::ApiResult;
use hanse_apiserver::backend::Backend;
use hanse_state::objects::ObjectKey;
use serde::de::DeserializeOwned;

fn project(instance: &AppInstance) -> &str {
    project_of_namespace(instance.namespace()).unwrap_or_default()
}

/// Returns the destination of `instance` as the target of an access decision.
fn target(instance: &AppInstance) -> Option<Target<'_>> {
    let (kind, destination) = instance.spec.destination.get()?;
    let project = project(instance);
    let name = destination.name.as_str();
    Some(match kind {
        DestinationKind::Tenant => Target::Tenant { project, name },
        DestinationKind::Space => Target::Space { project, name },
        DestinationKind::Cluster => Target::Cluster { name },
    })
}

/// Returns a ProjectSecret as the target of an access decision.
const fn secret_target<'a>(namespace: &'a str, name: &'a str) -> Target<'a> {
    Target::Resource {
        group: PROJECT_SECRETS.group,
        resource: PROJECT_SECRETS.plural,
        subresource: None,
        namespace: Some(namespace),
        name: Some(name),
    }
}

/// Reads an object with its sealed fields. It checks no permissions.
async fn read<T: DeserializeOwned>(
    backend: &Backend,
    kind: &KindName,
    namespace: &str,
    name: &str,
) -> ApiResult<Option<T>> {
    let stored = backend.objects.get(&ObjectKey::new(kind, namespace, name)).await?;
    stored.map(|stored| backend.unseal(kind, &stored)).transpose()
}

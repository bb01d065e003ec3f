//! The kinds of node pools (docs/design/node-pools.md). None has a `/status` subresource: quotas and the release
//! of machines depend on their status, so only controllers write it.
//!
//! - `provider`, `profile`, `reservation`: what administrators write.
//! - `claim`, `token`: the claims that members create, for a provider's machine or for their own.
//! - `derived`: what only controllers create.
//! - `views`: logs, a project's node types, and the GPU capacity report.

pub(super) mod claim;
pub(super) mod derived;
pub(super) mod profile;
pub(super) mod provider;
pub(super) mod reservation;
pub(crate) mod token;
pub(crate) mod views;

use crate::columns::cell;
use hanse_api::nodes::{NodeProvider, NodeType, catalog};
use hanse_api::status::ApiResult;
use hanse_apiserver::backend::Backend;

/// Returns the cell with the phase of an object, which is `Pending` until a controller sets it.
fn phase_cell(phase: &str) -> String {
    cell(if phase.is_empty() { "Pending" } else { phase })
}

/// Returns the node types of all providers. The stored NodeTypes lag behind a provider that was just applied.
pub(super) async fn declared_types(backend: &Backend) -> ApiResult<Vec<NodeType>> {
    let providers = backend.objects.api::<NodeProvider>().select(|_| true).await?;
    Ok(providers
        .iter()
        .flat_map(|provider| catalog::node_types(provider))
        .collect())
}

//! Linearizable reads, for the steps that cannot rely on the cache.

use hanse_api::kinds::{SNAPSHOTS, VIRTUAL_CLUSTER_INSTANCES};
use hanse_api::resources::{Snapshot, VirtualClusterInstance};
use hanse_controller::{StepCtx, StepError};
use hanse_state::objects::{ObjectKey, StoredObject};
use serde::de::DeserializeOwned;

/// Returns the key of a snapshot's object.
pub(crate) fn key_of(snapshot: &Snapshot) -> ObjectKey {
    let meta = &snapshot.metadata;
    ObjectKey::new(&SNAPSHOTS, meta.namespace.as_deref().unwrap_or_default(), &meta.name)
}

fn decode<T: DeserializeOwned>(stored: &StoredObject) -> Result<T, StepError> {
    serde_json::from_slice(&stored.value).map_err(|source| StepError::Json {
        what: format!("{}/{}", stored.namespace, stored.name),
        source,
    })
}

/// Reads an object with its revision.
pub(crate) async fn read<T: DeserializeOwned>(ctx: &StepCtx, key: &ObjectKey) -> Result<Option<(T, i64)>, StepError> {
    let stored = ctx.objects.get(key).await?;
    stored.map(|stored| Ok((decode(&stored)?, stored.revision))).transpose()
}

/// Fails with a conflict if `matches` is true for a tenant cluster in `namespace`, and also if one is undecodable.
pub(crate) async fn require_no_tenant(
    ctx: &StepCtx,
    namespace: &str,
    matches: impl Fn(&VirtualClusterInstance) -> bool,
) -> Result<(), StepError> {
    let mut pages = ctx.objects.pager(&VIRTUAL_CLUSTER_INSTANCES, Some(namespace));
    while let Some(page) = pages.next().await? {
        for stored in &page.items {
            if matches(&decode(stored)?) {
                return Err(StepError::Conflict(format!("tenant cluster {}", stored.name)));
            }
        }
    }
    Ok(())
}

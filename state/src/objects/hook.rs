//! Interception of commits, for rules that must hold whichever code path writes, such as quotas.

use super::{ObjectError, ObjectKey, Objects, Op};
use crate::{keys, pb};
use async_trait::async_trait;
use bytes::Bytes;
use std::sync::Arc;

/// Performs the commits of a handle that was created with [`Objects::with_hook`].
#[async_trait]
pub trait CommitHook: Send + Sync {
    /// Commits `ops` through `objects`, which is the same handle without the hook. It may append operations, but must
    /// not report that their preconditions failed.
    ///
    /// # Errors
    ///
    /// Fails like [`Objects::commit`], or with [`ObjectError::Rejected`].
    async fn commit(&self, objects: Objects, ops: Vec<Op>) -> Result<i64, ObjectError>;
}

impl ObjectKey {
    /// Returns the key in the store, by which another object can refer to an object of any kind.
    pub fn storage_key(&self) -> String {
        keys::object_key(&self.kind, &self.namespace, &self.name)
    }
}

impl Objects {
    /// Returns a handle whose commits go through `hook`.
    #[must_use]
    pub fn with_hook(&self, hook: Arc<dyn CommitHook>) -> Self {
        Self {
            hook: Some(hook),
            ..self.clone()
        }
    }

    pub(super) fn without_hook(&self) -> Self {
        Self {
            hook: None,
            ..self.clone()
        }
    }

    /// Reads the object with this [`ObjectKey::storage_key`] from this member's applied state, which may be stale.
    ///
    /// # Errors
    ///
    /// Returns an error if the read fails.
    pub async fn get_local_value(&self, storage_key: &str) -> Result<Option<Bytes>, ObjectError> {
        let req = pb::RangeRequest {
            key: Bytes::copy_from_slice(storage_key.as_bytes()),
            serializable: true,
            ..Default::default()
        };
        let response = self.store.range(&self.access, req).await?;
        Ok(response.kvs.into_iter().next().map(|kv| kv.value))
    }
}

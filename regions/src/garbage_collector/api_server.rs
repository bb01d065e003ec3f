//! The garbage collector's interface to the API server, which owns the kinds and their admission rules.

use async_trait::async_trait;
use hanse_api::ownership::{Propagation, ServedKind};
use hanse_api::status::ApiResult;
use hanse_state::objects::{ObjectKey, Op};

/// The parts of the API server that the garbage collector needs.
#[async_trait]
pub trait ApiServer: Send + Sync + 'static {
    /// Returns all kinds that the management API serves.
    fn kinds(&self) -> Vec<ServedKind>;

    /// Admits the deletion of a stored object, and returns the operations for the caller to commit.
    ///
    /// The first operation deletes the object, or marks it if it has finalizers. There are none if nothing is left to
    /// commit. If `revision` is set, the object must still have that revision.
    ///
    /// # Errors
    ///
    /// Returns an error if the object does not exist, has another revision, or may not be deleted.
    async fn prepare_delete(&self, key: &ObjectKey, revision: Option<i64>, policy: Propagation) -> ApiResult<Vec<Op>>;
}

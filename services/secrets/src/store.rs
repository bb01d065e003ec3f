//! The controller's access to sealed objects.

use hanse_api::ApiResult;
use hanse_api::kinds::KindName;
use hanse_controller::StepCtx;
use hanse_state::objects::{ObjectKey, Op, StoredObject};
use serde_json::Value;

/// The parts of the API server that the controller needs.
pub trait SecretStore: Send + Sync + 'static {
    /// Returns a stored object of `kind` with its secret field.
    ///
    /// # Errors
    ///
    /// Returns an error if the object cannot be decoded or unsealed.
    fn unseal(&self, kind: &KindName, stored: &StoredObject) -> ApiResult<Value>;

    /// Returns the operation that seals `object`, and replaces the revision `expected` with it.
    ///
    /// # Errors
    ///
    /// Returns an error if the object cannot be sealed.
    fn sealed_update(&self, key: ObjectKey, object: &Value, expected: i64) -> ApiResult<Op>;

    /// Returns the context for one commit of new values of `key`. The commit is audited with `reason`, and is rejected
    /// if it exceeds the limits of the project.
    fn for_new_values(&self, ctx: &StepCtx, key: &ObjectKey, reason: &str) -> StepCtx;
}

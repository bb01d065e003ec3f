//! The steps of a request that differ between kinds and need I/O: admission, custom deletion and computed fields.

use crate::kind::Kind;
use async_trait::async_trait;
use hanse_api::access::Principal;
use hanse_api::status::ApiResult;
use hanse_state::objects::Op;
use serde_json::Value;
use std::collections::BTreeMap;

/// The `status` of cluster-scoped objects, by name.
pub type Statuses = BTreeMap<String, Value>;

/// The caller, as seen by a kind's hooks.
#[derive(Clone, Copy, Debug)]
pub struct Caller<'a> {
    /// The verified identity.
    pub principal: &'a Principal,
    /// True if the client requested computed fields (`?extended=true`).
    pub extended: bool,
    /// True if it also requested those that depend on the live state of servers (`?extended=live`). A watch could not
    /// report their changes, so it never has them.
    pub live: bool,
}

/// Conditions and side effects of deleting an object.
#[derive(Debug, Default)]
pub struct DeletePlan {
    /// Preconditions and writes that are committed with the deletion. If one fails, the plan is computed again.
    pub guards: Vec<Op>,
    /// Finalizer to add, for cleanup that must precede the deletion.
    pub finalizer: Option<&'static str>,
    /// Warnings for the client.
    pub warnings: Vec<String>,
}

/// Callbacks from the handlers to the owner of the kinds, which has the dependencies that they need.
#[async_trait]
pub trait Hooks: Send + Sync {
    /// Completes a create or update from the objects that it refers to, and validates what it adds. For a create, `old`
    /// is `None` and this runs before validation. For an update it runs after validation, and may change `spec` only
    /// if the request does.
    ///
    /// # Errors
    ///
    /// Returns the reason why the change is rejected.
    async fn mutate(
        &self,
        kind: &dyn Kind,
        principal: &Principal,
        old: Option<&Value>,
        new: &mut Value,
    ) -> ApiResult<()>;

    /// Applies the command `name` to the status of `object`. `body` is that of the request.
    ///
    /// # Errors
    ///
    /// Returns the reason why the command is rejected.
    async fn run_command(
        &self,
        kind: &dyn Kind,
        principal: &Principal,
        name: &str,
        body: &Value,
        object: &mut Value,
    ) -> ApiResult<()>;

    /// Admits a create or update that `principal` is authorized to make. `old` is `None` for a create.
    ///
    /// # Errors
    ///
    /// Returns the reason why the change is rejected.
    async fn admit_change(
        &self,
        kind: &dyn Kind,
        principal: &Principal,
        old: Option<&Value>,
        new: &Value,
    ) -> ApiResult<()>;

    /// Returns the preconditions for creating the object. They are committed in the same transaction; if one fails,
    /// this is called again.
    ///
    /// # Errors
    ///
    /// Returns the reason why the object may not be created.
    async fn admit_create(&self, kind: &dyn Kind, object: &Value) -> ApiResult<Vec<Op>>;

    /// Decides how the object is deleted. `principal` is `None` when the system itself deletes.
    ///
    /// # Errors
    ///
    /// Returns the reason why the object may not be deleted.
    async fn admit_delete(
        &self,
        kind: &dyn Kind,
        principal: Option<&Principal>,
        object: &Value,
    ) -> ApiResult<DeletePlan>;

    /// Performs a deletion that involves more than removing the object. Returns true if that also removed the object.
    ///
    /// # Errors
    ///
    /// Returns an error if the deletion fails.
    async fn custom_delete(&self, kind: &dyn Kind, object: &Value) -> ApiResult<bool>;

    /// Returns warnings about a stored change, besides those for the fields that the schema marks as ignored.
    async fn warnings(&self, kind: &dyn Kind, old: Option<&Value>, new: &Value) -> Vec<String>;

    /// Adds computed fields to objects before they are returned.
    async fn decorate(&self, kind: &dyn Kind, caller: Caller<'_>, objects: &mut [Value]);

    /// Returns the current status of the objects of a kind that has a `status_interval`.
    async fn sample_statuses(&self, _kind: &dyn Kind) -> Statuses {
        Statuses::new()
    }
}

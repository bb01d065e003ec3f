//! The questions that the handlers ask about permissions. Another crate answers them.

use crate::kind::Kind;
use crate::list_plan::ListPlan;
use crate::request_info::RequestInfo;
use async_trait::async_trait;
use hanse_api::access::{Principal, Target};
use hanse_api::kinds::KindName;
use hanse_api::status::ApiResult;
use hanse_state::objects::{Page, StoredObject};
use serde_json::Value;

/// Reason why a long-running request must end.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum EndReason {
    /// The caller's credentials are no longer valid, or the server is draining.
    Terminated,
    /// The caller is still authenticated, but has different permissions. A watch that continued would miss events.
    PermissionsChanged,
}

/// Treatment of a request that the caller is not authorized to make for the whole collection.
pub enum Fallback {
    /// Return only the objects that the caller may get.
    Filtered,
    /// Return 404, so that a project member cannot learn whether another member's object has this name.
    NotFound,
    /// Return 403.
    Forbidden,
}

/// Returns the authorization target of a request.
pub fn target(info: &RequestInfo) -> Target<'_> {
    Target::Resource {
        group: &info.group,
        resource: &info.resource,
        subresource: Some(info.subresource.as_str()).filter(|s| !s.is_empty()),
        namespace: Some(info.namespace.as_str()).filter(|s| !s.is_empty()),
        name: Some(info.name.as_str()).filter(|s| !s.is_empty()),
    }
}

/// Decides what a caller may do and see.
#[async_trait]
pub trait AccessControl: Send + Sync {
    /// Checks that `principal` is allowed every verb in `verbs` on `target`.
    ///
    /// # Errors
    ///
    /// Returns 403 if a verb is denied.
    async fn authorize(&self, principal: &Principal, verbs: &[&str], target: &Target<'_>) -> ApiResult<()>;

    /// Returns the treatment of a request that [`AccessControl::authorize`] has denied.
    async fn fallback(&self, principal: &Principal, kind: &dyn Kind, info: &RequestInfo) -> Fallback;

    /// Returns a filter for one list or one watch event. It may cache the principal's permissions.
    fn object_filter<'a>(&'a self, principal: &'a Principal) -> Box<dyn ObjectFilter + 'a>;

    /// Returns another kind whose objects grant access to those of `kind`. A filtered watch follows it too.
    fn granting_kind(&self, kind: &dyn Kind) -> Option<&'static KindName>;

    /// Returns true if two versions of an object of the granting kind give `principal` the same permissions.
    async fn grants_same_permissions(&self, principal: &Principal, old: &StoredObject, new: &StoredObject) -> bool;
}

/// Selects the objects that one caller may get, for a list or watch that is filtered by permission.
#[async_trait]
pub trait ObjectFilter: Send {
    /// Returns true if the caller may get `object`, by the same decision as for a `get` request.
    async fn may_get(&mut self, kind: &dyn Kind, object: &Value) -> bool;

    /// Returns true if the caller may see this version of an object, which need not be the current one.
    async fn may_see_version(&mut self, kind: &dyn Kind, stored: &StoredObject, object: &Value) -> bool;

    /// Plans a list that reads only candidates. `page` gives the revision and the starting point. Returns `None` if a
    /// full scan is needed.
    ///
    /// # Errors
    ///
    /// Returns an error if the store fails.
    async fn plan_list(&mut self, kind: &dyn Kind, namespace: Option<&str>, page: &Page)
    -> ApiResult<Option<ListPlan>>;
}

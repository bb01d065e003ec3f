//! Carries out the commands that a create or update gives in annotations, in the same write.

use super::ResourceRequest;
use crate::kind::WriteInfo;
use crate::object;
use hanse_api::Timestamp;
use hanse_api::status::{ApiResult, Status};
use http::header::USER_AGENT;
use serde_json::Value;

/// Calls [`crate::kind::Kind::apply_commands`], and fails with 422 if it returns errors. `old` is null for a create.
pub(super) fn apply(call: &ResourceRequest<'_>, old: &Value, new: &mut Value, now: Timestamp) -> ApiResult<()> {
    if call.is_status() {
        return Ok(());
    }
    let user_agent = call.headers.get(USER_AGENT).and_then(|value| value.to_str().ok());
    let write = WriteInfo {
        user: &call.principal.user,
        user_agent: user_agent.unwrap_or_default(),
        now,
    };
    let errors = call.kind.apply_commands(old, new, write);
    if errors.is_empty() {
        return Ok(());
    }
    let names = call.kind.names();
    let status = Status::invalid(names.group, names.kind, object::name(new), errors);
    Err(Box::new(status))
}

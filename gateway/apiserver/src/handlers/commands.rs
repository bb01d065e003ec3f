//! Carries out the commands that a create or update gives in annotations, in the same write.

use super::ResourceRequest;
use crate::kind::WriteInfo;
use hanse_api::Timestamp;
use hanse_api::status::ApiResult;
use http::header::USER_AGENT;
use serde_json::Value;

/// Calls [`crate::kind::Kind::apply_commands`], unless the request is for the status.
pub(super) fn apply(call: &ResourceRequest<'_>, old: Option<&Value>, new: &mut Value, now: Timestamp) -> ApiResult<()> {
    if call.is_status() {
        return Ok(());
    }
    let user_agent = call.headers.get(USER_AGENT).and_then(|value| value.to_str().ok());
    let write = WriteInfo {
        user: &call.principal.user,
        user_agent: user_agent.unwrap_or_default(),
        now,
    };
    call.kind.apply_commands(old, new, write)
}

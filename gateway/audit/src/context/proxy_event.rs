//! Builds the event for the response to a proxied request.

use super::AuditContext;
use super::event::{self, EventDetails, ObjectReference};
use crate::policy::{AuditLevel, AuditPolicy, AuditStage};
use hanse_api::Timestamp;
use serde_json::Value;
use std::sync::atomic::Ordering;

impl AuditContext {
    /// Returns true unless a rule omits the request's event at `stage`.
    pub(crate) fn may_record(&self, policy: &AuditPolicy, stage: AuditStage) -> bool {
        policy.is_empty()
            || self
                .match_rule(policy, &self.parse_request())
                .is_none_or(|rule_match| rule_match.records_stage(stage))
    }

    /// Notes that the proxy records the response, so that no rule records it again.
    pub(crate) fn set_has_proxy_event(&self) {
        self.has_proxy_event.store(true, Ordering::Relaxed);
    }

    /// Returns the event for a response with `code`, or for a request whose client left before the response.
    pub(crate) fn proxy_event(
        &self,
        stage: AuditStage,
        code: Option<u16>,
        created_name: Option<String>,
        now: Timestamp,
    ) -> Value {
        let parsed = self.parse_request();
        let mut reference = parsed.info.as_ref().and_then(ObjectReference::from_request);
        if let (Some(reference), Some(name)) = (&mut reference, created_name) {
            reference.name = name;
        }
        let details = EventDetails {
            target: &parsed.target,
            verb: &parsed.verb,
            reference,
            stage,
            level: AuditLevel::Metadata,
            code,
            denial_reason: matches!(code, Some(401 | 403)).then_some("the cluster refused the request"),
            user: None,
        };
        let mut event = event::build(self, &details, now);
        if code.is_none() {
            event["annotations"]["hanse.dev/outcome"] = "unknown: the client disconnected before the response".into();
        }
        event
    }
}

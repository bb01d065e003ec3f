//! Builds the event for the response to a proxied request.

use super::{AuditContext, event};
use crate::policy::{AuditPolicy, AuditStage};
use hanse_api::Timestamp;
use hanse_api::audit_event::AuditEvent;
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
    ) -> AuditEvent {
        let mut event = event::build(self, &self.parse_request(), now);
        if let (Some(object), Some(name)) = (&mut event.object_ref, created_name) {
            object.name = event::bounded(&name);
        }
        match code {
            Some(code @ (401 | 403)) => event = event::denied(event, code, "the cluster refused the request"),
            Some(code) => event = event.completed(code),
            None => {
                event.annotate(
                    "hanse.dev/outcome",
                    "unknown: the client disconnected before the response",
                );
            }
        }
        AuditEvent { stage, ..event }
    }
}

//! The connection between a request's events and the [`EventBudget`] that pays for them.

use super::{AuditContext, Denial, DenialKey, Destination, is_sensitive};
use crate::budget::{EventBudget, Priority};
use crate::event_class::{EventClass, classify};
use crate::policy::{AuditLevel, AuditPolicy, AuditStage};
use http::Method;
use std::net::Ipv4Addr;
use std::sync::Arc;

/// The budget that pays for a request's events.
#[derive(Debug)]
pub(super) struct Payer {
    budget: Arc<EventBudget>,
    /// True if the budget was used up when the request was admitted.
    is_exhausted: bool,
}

impl AuditContext {
    /// Makes `budget` pay for the events of this request. Only the first call has an effect.
    pub fn set_budget(&self, budget: &Arc<EventBudget>, is_exhausted: bool) {
        self.payer.get_or_init(|| Payer {
            budget: Arc::clone(budget),
            is_exhausted,
        });
    }

    /// Returns true if the request has no authenticated caller.
    pub fn is_anonymous(&self) -> bool {
        self.user_info().is_none()
    }

    /// Returns the priority with which the request draws on its budget, or `None` if it causes no event when it is
    /// allowed.
    pub fn priority(&self, policy: &AuditPolicy) -> Option<Priority> {
        let parsed = self.parse_request();
        let is_management = matches!(self.destination, Destination::Management { .. });
        let is_change = is_management && !matches!(self.method, Method::GET | Method::HEAD);

        let stages = [AuditStage::ResponseStarted, AuditStage::ResponseComplete];
        let rule = self.match_rule(policy, &parsed);
        let has_rule = rule.is_some_and(|rule| stages.into_iter().any(|stage| rule.records_stage(stage)));

        // Ordinary writes inside clusters are never rejected. They are summarized instead.
        let is_protected = !is_management && parsed.info.as_ref().and_then(classify) == Some(EventClass::Protected);
        let needs_event = (is_protected || parsed.info.as_ref().is_some_and(is_sensitive))
            && rule.is_none_or(|rule| rule.level > AuditLevel::None);
        if !is_change && !has_rule && !needs_event {
            return None;
        }

        // These writes are normally not audited, and clients fail without them.
        let resource = parsed.info.as_ref().map_or("", |info| info.resource.as_str());
        let is_routine = matches!(resource, "leases" | "events" | "selves") || resource.ends_with("reviews");
        if self.method == Method::DELETE || is_routine {
            Some(Priority::High)
        } else {
            Some(Priority::Normal)
        }
    }

    /// Pays for one event.
    pub(crate) fn spend(&self) {
        if let Some(payer) = self.payer.get() {
            payer.budget.spend();
        }
    }

    /// Pays for `bytes` of written objects.
    pub(super) fn spend_bytes(&self, bytes: usize) {
        if let Some(payer) = self.payer.get() {
            payer.budget.spend_bytes(bytes);
        }
    }

    fn is_exhausted(&self) -> bool {
        self.payer.get().is_some_and(|payer| payer.is_exhausted)
    }

    /// Returns true if a response gets no event of its own, because the request was throttled or cannot be.
    pub(super) fn omits_response(&self, code: u16) -> bool {
        self.is_exhausted() && (code == 429 || self.is_anonymous())
    }

    /// Pays for a denial. If the budget is exhausted, it is instead merged with the caller's other denials.
    pub(super) fn pay_for_denial(&self, mut denial: Denial) -> Denial {
        if !self.is_exhausted() {
            self.spend();
            return denial;
        }
        denial.event.annotate(
            "hanse.dev/aggregated",
            "the caller exceeded its rate of audit events; the count may include other requests",
        );
        denial.key = DenialKey {
            source: Ipv4Addr::UNSPECIFIED.into(),
            verb: String::new(),
            target: String::new(),
            ..denial.key
        };
        denial
    }
}

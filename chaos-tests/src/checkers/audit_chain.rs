//! Checks the hash chain of the audit log, and that each acknowledged management write has an event in its revision.

use super::Findings;
use crate::history::{History, MANAGEMENT};
use hanse_api::audit::Verifier;
use hanse_crypto::pki::sha256_hex;
use std::collections::BTreeSet;

pub(super) fn check(history: &History) -> Findings {
    let Some(log) = &history.audit_log else {
        return Findings::default();
    };

    let mut verifier = Verifier::new(Some(log.anchor.clone()), sha256_hex);
    let mut events = log.events.iter();
    let verified = events.try_for_each(|(link, event)| verifier.verify_event(link, event));
    let mut violations = Vec::new();
    if let Err(error) = verified.and_then(|()| verifier.finish(&log.head)) {
        violations.push(format!("the hash chain is broken: {error}"));
    }

    let audited = BTreeSet::from_iter(log.events.iter().map(|(link, _)| link.revision));
    // Once the start of the log has been trimmed, writes before its oldest event need no event.
    let retained_from = match log.anchor.sequence {
        0 => 0,
        _ => audited.first().copied().unwrap_or(i64::MAX),
    };
    for (name, revision) in history.acknowledged(MANAGEMENT) {
        if revision >= retained_from && !audited.contains(&revision) {
            violations.push(format!("the write of {name} at revision {revision} has no audit event"));
        }
    }

    Findings {
        checked: log.events.len(),
        violations,
    }
}

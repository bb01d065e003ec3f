//! The rate at which an object that controllers write too may be changed.
//!
//! Each change fails a controller's concurrent commit. Continuous changes could therefore prevent a failover, the end
//! of a store move or the release of a machine. The rate belongs to the object, so more identities do not raise it.

use super::limiter::Limiter;
use hanse_api::kinds::Control;
use hanse_api::status::{Reason, Status};
use hanse_audit::budget::{EventBudget, Priority};
use hanse_state::objects::{ObjectError, Op};
use std::sync::Arc;

/// Changes of one object per minute and server. Like every rate, it allows a burst of five minutes' worth.
const EDITS_PER_MINUTE: u64 = 12;

/// Returns the budgets that `ops` spend once they are committed, or fails with 429 if one is empty.
///
/// Concurrent requests cannot overdraw a budget, because only one of them can change the revision that they read.
pub(super) fn admit(limiter: &Limiter, ops: &[Op]) -> Result<Vec<Arc<EventBudget>>, ObjectError> {
    let mut budgets = Vec::new();
    for op in ops {
        let key = op.key();
        if !matches!(op, Op::Update { .. }) || key.kind.traits.control == Control::None {
            continue;
        }

        let budget = Arc::clone(&limiter.usage(&format!("edits/{key}")).events);
        if let Some(seconds) = budget.delay(EDITS_PER_MINUTE, Priority::Normal, limiter.clock.mono()) {
            limiter.count_rejection("edits-per-minute");
            let message = format!(
                "{} {:?} has reached the limit of {EDITS_PER_MINUTE} changes per minute on this server; try \
                 again later",
                key.kind.kind, key.name
            );
            return Err(Status::new(Reason::TooManyRequests, message)
                .retry_after(seconds)
                .into());
        }
        budgets.push(budget);
    }
    Ok(budgets)
}

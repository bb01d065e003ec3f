//! Retry policy for proxied requests.
//!
//! client-go retries *any* verb when a 429 or 5xx response has `Retry-After`. The gateway therefore sends that header
//! only if the request certainly did not reach the API server.

use std::time::Duration;

/// Maximum number of attempts for a request that was certainly not delivered.
const MAX_ATTEMPTS: u32 = 3;
/// Time after which an undelivered request is no longer retried.
const MAX_ELAPSED: Duration = Duration::from_secs(2);
/// Time for which a request is retried while the two hosts of a tenant cluster reject it. This server may not have
/// applied the promotion that they already act on.
const MAX_HANDOVER: Duration = Duration::from_secs(5);

/// Failure of an attempt before a response arrived.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Failure {
    /// The agent never accepted the request.
    NotSent,
    /// The agent rejected the request, and the tenant cluster has a second host that may be about to take over.
    HandingOver,
    /// The request may have been applied.
    MaybeSent,
}

/// Action to take after a failed attempt.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum RetryDecision {
    /// Send the request again.
    Retry,
    /// Respond with 503 and `Retry-After`. The request had no effect.
    Unavailable,
    /// Respond with 504 and no `Retry-After`. The outcome is unknown.
    OutcomeUnknown,
}

/// Returns true if a request may be sent to another host after `failure`. The arguments are those of [`decide`].
pub(crate) fn may_repeat(failure: Failure, safe: bool, intact: bool) -> bool {
    intact && (safe || failure != Failure::MaybeSent)
}

/// Decides what to do after a failed attempt. `safe` means that the request is read-only, and `intact` that its body
/// can be sent again.
pub(crate) fn decide(failure: Failure, safe: bool, intact: bool, attempts: u32, elapsed: Duration) -> RetryDecision {
    let within_budget = attempts < MAX_ATTEMPTS && elapsed < MAX_ELAPSED;
    // A host whose API server hangs may take all of that time to reject the request, and the other one must be tried.
    let within_handover = attempts == 1 || elapsed < MAX_HANDOVER;
    match failure {
        Failure::NotSent if within_budget && intact => RetryDecision::Retry,
        Failure::HandingOver if within_handover && intact => RetryDecision::Retry,
        Failure::NotSent | Failure::HandingOver => RetryDecision::Unavailable,
        Failure::MaybeSent if safe && intact && attempts < 2 => RetryDecision::Retry,
        Failure::MaybeSent => RetryDecision::OutcomeUnknown,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn write_that_may_have_arrived_is_never_repeated() {
        for (failure, safe, intact, expected) in [
            (Failure::MaybeSent, false, true, false),
            (Failure::MaybeSent, false, false, false),
            (Failure::MaybeSent, true, true, true),
            (Failure::MaybeSent, true, false, false),
            (Failure::NotSent, false, true, true),
            (Failure::NotSent, false, false, false),
            (Failure::NotSent, true, true, true),
            (Failure::HandingOver, false, true, true),
        ] {
            assert_eq!(
                may_repeat(failure, safe, intact),
                expected,
                "{failure:?} {safe} {intact}"
            );
        }
    }

    #[test]
    fn retries_only_when_safe_and_within_budget() {
        let soon = Duration::from_millis(10);
        let late = Duration::from_secs(3);
        let table = [
            (Failure::NotSent, false, true, 1, soon, RetryDecision::Retry),
            (Failure::NotSent, false, true, 3, soon, RetryDecision::Unavailable),
            (Failure::NotSent, false, true, 1, late, RetryDecision::Unavailable),
            (Failure::NotSent, true, false, 1, soon, RetryDecision::Unavailable),
            (Failure::HandingOver, false, true, 9, late, RetryDecision::Retry),
            (Failure::HandingOver, false, true, 1, MAX_HANDOVER, RetryDecision::Retry),
            (Failure::HandingOver, false, false, 1, soon, RetryDecision::Unavailable),
            (
                Failure::HandingOver,
                true,
                true,
                9,
                MAX_HANDOVER,
                RetryDecision::Unavailable,
            ),
            (Failure::MaybeSent, true, true, 1, soon, RetryDecision::Retry),
            (Failure::MaybeSent, true, true, 2, soon, RetryDecision::OutcomeUnknown),
            (Failure::MaybeSent, true, false, 1, soon, RetryDecision::OutcomeUnknown),
            (Failure::MaybeSent, false, true, 1, soon, RetryDecision::OutcomeUnknown),
        ];
        for (failure, safe, intact, attempts, elapsed, want) in table {
            assert_eq!(
                decide(failure, safe, intact, attempts, elapsed),
                want,
                "{failure:?} {safe} {intact} {attempts}"
            );
        }
    }
}

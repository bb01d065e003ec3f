//! Behaviour of a server that has no contact with a quorum (docs/guides/partitions.md).
//!
//! [`hanse_auth::freshness`] measures the age of the replica, and ends all service when it is too old. Until then,
//! responses state that age, and writes are rejected before they wait for the store. Neither applies to the tenant
//! clusters in this server's regional registries.

use crate::route::Route;
use crate::state::GatewayState;
use hanse_api::status::{ApiResult, Reason, Status};
use hanse_audit::context::AuditContext;
use http::HeaderMap;
use http::header::{HeaderName, HeaderValue, WARNING};
use std::time::Duration;

/// Response header with the age of the replica in seconds, rounded up. It is present only without a quorum.
const STALE_SECONDS: HeaderName = HeaderName::from_static("hanse-stale-seconds");
/// Age from which writes are rejected even though the server hears from a leader, as in a one-way partition.
const UNREACHABLE_LEADER_AGE: Duration = Duration::from_secs(5);
/// Interval at which a write checks whether an election has ended.
const ELECTION_POLL_INTERVAL: Duration = Duration::from_millis(100);
/// Path below the management API at which kubectl's credential plugin renews its token.
const TOKENS_PATH: &str = "/apis/hanse.dev/v1/scopedtokens";

/// Returns true if a write is rejected without an attempt. A server that has just found a leader makes the attempt.
fn rejects_writes(stale_age: Duration, has_leader: bool) -> bool {
    !has_leader || stale_age >= UNREACHABLE_LEADER_AGE
}

/// Waits out an election, and then fails with 503 and `Retry-After` if this server has no contact with the quorum. Call
/// it before a write has any effect, because clients repeat the request.
pub(crate) async fn check_writable(state: &GatewayState) -> ApiResult<()> {
    // The time grows until the quorum returns, so the loop ends.
    while time_without_quorum(state).is_some_and(|time| time < state.deps.limits.election) {
        state.deps.clock.sleep(ELECTION_POLL_INTERVAL).await;
    }

    check_quorum(state, "writes")
}

/// Like [`check_writable`] without the wait, for a login, which stores a key.
pub(crate) fn check_login(state: &GatewayState) -> ApiResult<()> {
    check_quorum(state, "logins")
}

/// Like [`check_login`], for a request whose caller must first be stored as a holder of a tenant cluster.
pub(crate) fn check_new_holder(state: &GatewayState) -> ApiResult<()> {
    check_quorum(
        state,
        "first request of a user for the Secrets, pods or Services of a tenant cluster",
    )
}

/// Returns true if this server has had no quorum for longer than an election takes.
pub(crate) fn is_cut_off(state: &GatewayState) -> bool {
    time_without_quorum(state).is_some_and(|time| time >= state.deps.limits.election)
}

/// Returns true if [`check_new_holder`] would fail.
pub(crate) fn lacks_quorum(state: &GatewayState) -> bool {
    time_without_quorum(state).is_some()
}

fn time_without_quorum(state: &GatewayState) -> Option<Duration> {
    let stale_age = state.context.authenticator.freshness().stale_age();
    stale_age.filter(|age| rejects_writes(*age, state.deps.objects.store().has_leader()))
}

fn check_quorum(state: &GatewayState, action: &str) -> ApiResult<()> {
    let Some(age) = time_without_quorum(state) else {
        return Ok(());
    };
    state.metrics.writes_without_quorum.inc();
    let message = format!(
        "server {} in region {} has had no contact with a quorum for {} s and accepts no {action}; nothing was \
         changed, so try again, or use a server in another region",
        state.deps.server,
        state.deps.region,
        age.as_secs()
    );
    Err(Box::new(
        Status::new(Reason::ServiceUnavailable, message).retry_after(1),
    ))
}

/// Returns true if the region's bound on credentials applies to a request. Without a quorum, its audit events then go
/// to a regional registry, as those of a delegated tenant cluster always do.
pub(crate) fn admit_regional(state: &GatewayState, route: &Route, audit: &AuditContext) -> bool {
    let renews_token = matches!(route, Route::Management { rest } if rest == TOKENS_PATH);
    if !renews_token && *route != Route::Heartbeat {
        return audit.group.get().is_some();
    }
    let Some((group, _)) = state.deps.registries.all().pop() else {
        return false;
    };
    if state.context.authenticator.freshness().stale_age().is_some() {
        audit.group.get_or_init(|| group);
    }
    true
}

/// States the age of the replica in the headers of a response.
pub(crate) fn mark_stale(headers: &mut HeaderMap, age: Duration) {
    let seconds = age.as_secs().saturating_add(u64::from(age.subsec_nanos() > 0));
    headers.insert(STALE_SECONDS, seconds.into());
    let text = format!("299 - \"this server has no contact with a quorum; its data is {seconds} s old\"");
    if let Ok(value) = HeaderValue::from_str(&text) {
        headers.append(WARNING, value);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn writes_are_attempted_only_while_a_known_leader_may_respond() {
        for (seconds, has_leader, expected) in [(2, false, true), (2, true, false), (5, true, true)] {
            let actual = rejects_writes(Duration::from_secs(seconds), has_leader);
            assert_eq!(actual, expected, "{seconds} {has_leader}");
        }
    }

    #[test]
    fn age_is_never_understated() {
        for (millis, expected) in [(2000, "2"), (2001, "3")] {
            let mut headers = HeaderMap::new();
            mark_stale(&mut headers, Duration::from_millis(millis));
            assert_eq!(headers["hanse-stale-seconds"], expected);
            assert!(
                headers[WARNING]
                    .to_str()
                    .unwrap()
                    .contains(&format!(" {expected} s old"))
            );
        }
    }
}

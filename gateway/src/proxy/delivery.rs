//! Delivers a request or a protocol upgrade: chooses the host for each attempt, and retries where that is safe.
//!
//! If no host can serve meanwhile, a read or an undelivered write is held, and then sent to the current host.

use super::UpstreamRequest;
use super::availability::{choose_host, replaced};
use super::retry::{Failure, RetryDecision, decide, may_repeat};
use super::stream::RetryableBody;
use super::wake::{Hold, hold_for_host};
use crate::state::GatewayState;
use futures::FutureExt as _;
use hanse_api::status::{ApiResult, Reason, Status};
use hanse_tunnel::{RequestHead, TunnelError};
use http::Method;
use std::time::Duration;

/// Maximum delay before a retry.
const MAX_RETRY_DELAY: Duration = Duration::from_millis(200);
/// Time for which the previous host may still respond to a request after the tenant cluster has moved.
const PREVIOUS_HOST_GRACE: Duration = Duration::from_secs(2);
/// Maximum number of times that a request is held after it has been sent.
const MAX_HOLDS: usize = 2;

/// The result of sending a request, unless it has failed for good.
pub(super) enum Outcome<T> {
    Served(T),
    /// The host is lost, and the request has had no effect.
    Interrupted(Box<Hold>),
}

/// Makes attempts until the request is accepted, must be held, or may no longer be retried. `attempt` sends a head to
/// the agent of a connected cluster. Afterwards `outgoing` names the host of the last attempt.
pub(super) async fn send<T, F>(
    state: &GatewayState,
    outgoing: &mut UpstreamRequest,
    body: &RetryableBody,
    attempt: impl Fn(String, RequestHead) -> F,
) -> ApiResult<Outcome<T>>
where
    F: Future<Output = Result<T, TunnelError>>,
{
    let started = state.deps.clock.mono();
    let mut attempts = 0;

    loop {
        let host = choose_host(state, outgoing.tracked.as_ref(), &outgoing.cluster, attempts > 0);
        if host != outgoing.cluster {
            outgoing.direct_to(state, host)?;
        }

        attempts += 1;
        let outgoing = &*outgoing;
        let sending = attempt(outgoing.cluster.clone(), outgoing.head.clone());
        let error = tokio::select! {
            biased;
            sent = sending => match sent {
                Ok(response) => return Ok(Outcome::Served(response)),
                Err(error) => error,
            },
            () = abandoned(state, outgoing) => {
                return leave_previous_host(state, outgoing, body).map(Outcome::Interrupted);
            }
            () = replaced(state, outgoing.tracked.as_ref(), &outgoing.cluster) => TunnelError::Lost {
                peer: format!("host {}", outgoing.cluster),
                reason: "it does not respond".to_owned(),
            },
        };

        tracing::debug!(%error, audit_id = outgoing.head.request_id, attempts, "a proxied request failed");
        let failure = classify(outgoing, &error)?;
        if let Some(hold) = hold_after(state, outgoing, body, failure) {
            return Ok(Outcome::Interrupted(hold));
        }

        let elapsed = state.deps.clock.mono().saturating_sub(started);
        match decide(failure, is_safe(outgoing), body.intact(), attempts, elapsed) {
            RetryDecision::Retry if attempts == 1 && has_other_host(state, outgoing) => {}
            RetryDecision::Retry => {
                let delay = MAX_RETRY_DELAY.mul_f64(state.deps.rng.unit());
                state.deps.clock.sleep(delay).await;
            }
            RetryDecision::Unavailable => return Err(unavailable(outgoing, &error)),
            RetryDecision::OutcomeUnknown => return Err(outcome_unknown(outgoing)),
        }
    }
}

/// Returns true if the next attempt would go to another host than the one that has failed.
fn has_other_host(state: &GatewayState, outgoing: &UpstreamRequest) -> bool {
    choose_host(state, outgoing.tracked.as_ref(), &outgoing.cluster, true) != outgoing.cluster
}

/// Holds an interrupted request until a host can serve it, and directs it to the current host.
pub(super) async fn resume(state: &GatewayState, outgoing: &mut UpstreamRequest, hold: Hold) -> ApiResult<()> {
    if outgoing.holds == MAX_HOLDS {
        let message = format!("{} keeps losing its host; try again", outgoing.upstream_name);
        return Err(Box::new(
            Status::new(Reason::ServiceUnavailable, message).retry_after(1),
        ));
    }
    outgoing.holds += 1;

    let seat = outgoing.permit.take();
    let seat = hold.wait(state, &outgoing.account, seat).boxed().await?;
    outgoing.permit = Some(seat);
    outgoing.reroute(state).boxed().await?;
    state.sleep.metrics.repeated.inc();
    Ok(())
}

/// Returns a hold if no host can serve the request now, and it may be repeated after `failure`.
fn hold_after(
    state: &GatewayState,
    outgoing: &UpstreamRequest,
    body: &RetryableBody,
    failure: Failure,
) -> Option<Box<Hold>> {
    if !may_repeat(failure, is_safe(outgoing), body.intact()) {
        return None;
    }
    hold_for_host(state, outgoing.tracked.as_ref()?, &outgoing.cluster).map(Box::new)
}

/// Returns the hold for a request that the previous host did not serve, or the error if it may not be repeated.
pub(super) fn leave_previous_host(
    state: &GatewayState,
    outgoing: &UpstreamRequest,
    body: &RetryableBody,
) -> ApiResult<Box<Hold>> {
    hold_after(state, outgoing, body, Failure::MaybeSent).ok_or_else(|| host_changed(outgoing))
}

/// Returns true if the request is read-only, so that it may be repeated. An upgrade may have started a shell, whatever
/// its method.
pub(super) fn is_safe(outgoing: &UpstreamRequest) -> bool {
    matches!(outgoing.head.method, Method::GET | Method::HEAD) && !outgoing.head.upgrade
}

/// Completes when no response is expected any more, because the request went to a tenant cluster's previous host.
async fn abandoned(state: &GatewayState, outgoing: &UpstreamRequest) {
    match &outgoing.tracked {
        Some(tracked) => tracked.moved_from(&outgoing.cluster).await,
        None => std::future::pending().await,
    }
    state.deps.clock.sleep(PREVIOUS_HOST_GRACE).await;
}

/// Classifies a tunnel error for the retry policy. Errors that are final are returned as a `Status`.
fn classify(outgoing: &UpstreamRequest, error: &TunnelError) -> ApiResult<Failure> {
    match error {
        TunnelError::PolicyDenied { .. } => Err(Box::new(Status::new(
            Reason::Forbidden,
            format!("the agent refused the request: {error}"),
        ))),
        // The caller's own request body failed, most likely because it disconnected.
        TunnelError::Body(_) => Err(Box::new(Status::new(
            Reason::BadRequest,
            "the body of the request could not be read to its end",
        ))),
        TunnelError::NotDialed { .. } if waits_for_second_host(outgoing) => Ok(Failure::HandingOver),
        error if error.certainly_not_delivered() => Ok(Failure::NotSent),
        _ => Ok(Failure::MaybeSent),
    }
}

fn waits_for_second_host(outgoing: &UpstreamRequest) -> bool {
    let tracked = outgoing.tracked.as_ref();
    tracked.is_some_and(|tracked| !tracked.is_probe && tracked.tenant.state().routes.second.is_some())
}

/// Returns the error for a request that the previous host did not serve. Only a read is marked as safe to retry.
fn host_changed(outgoing: &UpstreamRequest) -> Box<Status> {
    if !is_safe(outgoing) {
        return outcome_unknown(outgoing);
    }
    let message = format!("{} has moved to another host; try again", outgoing.upstream_name);
    Box::new(Status::new(Reason::ServiceUnavailable, message).retry_after(1))
}

/// Returns 503 with `Retry-After`, for a request that was certainly not delivered.
fn unavailable(outgoing: &UpstreamRequest, error: &TunnelError) -> Box<Status> {
    let message = format!(
        "{} cannot be reached through this server now: {error}",
        outgoing.upstream_name
    );
    Box::new(Status::new(Reason::ServiceUnavailable, message).retry_after(1))
}

/// Returns 504 without `Retry-After`, for a request whose outcome is unknown.
fn outcome_unknown(outgoing: &UpstreamRequest) -> Box<Status> {
    let message = format!(
        "the connection to {} was lost before the response arrived; the request may have been applied, so check \
         before retrying",
        outgoing.upstream_name
    );
    Box::new(Status::new(Reason::Timeout, message))
}

pub(super) fn timed_out(outgoing: &UpstreamRequest, limit: Duration) -> Box<Status> {
    let message = format!(
        "{} did not respond within {} s",
        outgoing.upstream_name,
        limit.as_secs()
    );
    Box::new(Status::new(Reason::Timeout, message))
}

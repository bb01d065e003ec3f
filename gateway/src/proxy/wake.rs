//! Decides what a tenant cluster's sleep, silent host or change of host means for an authorized request: it is
//! forwarded, held or rejected. A held request has had no effect, so it is safe to send it to the new host.

use super::Upstream;
use super::availability::{Availability, Verdict};
use crate::limits::Account;
use crate::sleep::{SleepState, StreamKind, TrackedRequest, TrackedTenant, WakeRequest};
use crate::state::{GatewayState, Seat};
use futures::FutureExt as _;
use hanse_api::access::Principal;
use hanse_api::status::{ApiResult, Reason, Status};
use hanse_api::tenants::InstanceKind;
use hanse_api::tenants::sleep::{self, Client, NO_ACTIVITY_HEADER, client_digest};
use hanse_apiserver::request_info::RequestInfo;
use hanse_auth::authn::Identity;
use hanse_base::clock::timeout;
use hanse_telemetry::metrics::GaugeGuard;
use http::HeaderMap;
use http::header::{UPGRADE, USER_AGENT};
use std::sync::Arc;
use std::time::Duration;

/// `Retry-After` for Argo CD's cache, which otherwise repeats a list or a watch of every kind once per second.
const ARGOCD_RETRY_SECONDS: u32 = 180;
/// Time after the start of a sleep during which Argo CD's lists fail at once. It may be filling its cache, and holds a
/// lock for that, on which the workers of all its clusters can end up waiting.
const ARGOCD_LIST_GRACE: Duration = Duration::from_secs(10);
/// Interval at which one of a tenant cluster's held requests checks whether its silent host is back or was replaced.
const SILENCE_POLL_INTERVAL: Duration = Duration::from_millis(100);

/// A request that must wait until its tenant cluster is ready.
pub(super) struct Hold {
    tenant: Arc<TrackedTenant>,
    /// The host that was found for the request.
    host: String,
    /// `None` if the request may wait for a wake, but not cause one.
    waker: Option<WakeRequest>,
}

fn attributes<'a>(principal: &'a Principal, info: &'a RequestInfo, headers: &'a HeaderMap) -> sleep::Request<'a> {
    let user_agent = headers.get(USER_AGENT).and_then(|value| value.to_str().ok());
    sleep::Request {
        client: Client {
            user: &principal.user,
            user_agent: user_agent.unwrap_or_default(),
        },
        groups: &principal.groups,
        verb: &info.verb,
        path: &info.path,
        api_group: &info.group,
        resource: &info.resource,
        subresource: &info.subresource,
        name: &info.name,
    }
}

/// Classifies a request. `key` is the name of the access key, if there is one.
fn track(tenant: Arc<TrackedTenant>, request: &sleep::Request<'_>, key: &str, headers: &HeaderMap) -> TrackedRequest {
    let is_marked = headers.get(NO_ACTIVITY_HEADER).is_some_and(|value| value == "true");
    let counts = !is_marked && tenant.state().filter.counts(request);
    let stream = match request.verb {
        "watch" => StreamKind::Watch(client_digest(key, request.client)),
        _ if request.is_session() && headers.contains_key(UPGRADE) => StreamKind::Session,
        _ => StreamKind::Other,
    };
    TrackedRequest {
        tenant,
        activity: counts.then(|| request.info()),
        stream,
        is_probe: request.is_probe(),
    }
}

/// Adds `Retry-After` to the rejection of a list or a watch of Argo CD. Other clients have a backoff of their own, or a
/// user who waits for the error.
fn back_off(status: Box<Status>, request: &sleep::Request<'_>, asleep_for: Duration) -> Box<Status> {
    let is_repeated = request.verb == "watch" || request.verb == "list" && asleep_for >= ARGOCD_LIST_GRACE;
    if is_repeated && request.client.user_agent.starts_with("argocd") {
        Box::new(status.retry_after(ARGOCD_RETRY_SECONDS))
    } else {
        status
    }
}

fn asleep_for(state: &GatewayState, tenant: &TrackedTenant) -> Duration {
    let since = tenant.state().sleep.sleeping_since;
    since.map_or(Duration::ZERO, |since| state.deps.clock.wall().since(since))
}

/// Returns the 503 for a sleeping tenant cluster. It has no `Retry-After`, so that clients show it at once.
fn reject(state: &GatewayState, tenant: &TrackedTenant, reason: &str, message: &str) -> Box<Status> {
    state.sleep.metrics.rejected.with_label_values(&[reason]).inc();
    let message = format!("{} {:?} is asleep: {message}", tenant.kind(), tenant.key.name);
    Box::new(Status::new(Reason::ServiceUnavailable, message))
}

fn reject_passive(state: &GatewayState, tenant: &TrackedTenant, what: &str) -> Box<Status> {
    let message = format!("{}; {what}", tenant.state().message);
    reject(state, tenant, "no-activity", &message)
}

/// Returns 503 if the tenant cluster waits for a restore. It has `Retry-After`, because the status is also set while
/// the restore runs, and for a few seconds afterwards.
fn require_data(tenant: &TrackedTenant) -> ApiResult<()> {
    if !tenant.state().waits_for_restore {
        return Ok(());
    }

    let name = &tenant.key.name;
    let message =
        format!("tenant cluster {name:?} waits for a restore by an administrator, because its data is missing");
    Err(Box::new(
        Status::new(Reason::ServiceUnavailable, message).retry_after(1),
    ))
}

/// Checks a request of a user. Returns how it is tracked, and a hold unless it can be forwarded at once.
pub(super) async fn check(
    state: &GatewayState,
    upstream: &Upstream,
    host: &str,
    identity: &Identity,
    info: &RequestInfo,
    headers: &HeaderMap,
) -> ApiResult<(Option<TrackedRequest>, Option<Hold>)> {
    let (kind, project, name) = match upstream {
        Upstream::Tenant { project, name } | Upstream::Logs { project, name, .. } => {
            (InstanceKind::Tenant, project, name)
        }
        Upstream::Space { project, name } => (InstanceKind::Space, project, name),
        Upstream::Cluster { .. } => return Ok((None, None)),
    };

    let tenant = state.sleep.tenant_on(kind, project, name, host).await?;
    let current = tenant.state();
    if let Upstream::Logs { is_audit, .. } = upstream {
        if *is_audit || !current.sleep.is_stopped() {
            return Ok((None, None));
        }
        let message = &current.message;
        let message = format!("tenant cluster {name:?} is asleep, so it has no processes and no logs: {message}");
        return Err(Box::new(Status::new(Reason::Conflict, message)));
    }

    let request = attributes(&identity.principal, info, headers);
    let mut tracked = track(tenant, &request, &identity.key, headers);
    if identity.ignores_activity {
        tracked.activity = None;
    }
    let hold = hold_or_wake(state, &tracked, host, &request, &identity.key).await?;
    Ok((Some(tracked), hold))
}

/// Checks a request with a client certificate. The gateway has authenticated it, so it counts like that of a user.
pub(super) async fn check_certificate(
    state: &GatewayState,
    project: &str,
    name: &str,
    host: &str,
    principal: &Principal,
    info: &RequestInfo,
    headers: &HeaderMap,
) -> ApiResult<(TrackedRequest, Option<Hold>)> {
    let tenant = state.sleep.tenant_on(InstanceKind::Tenant, project, name, host).await?;
    let request = attributes(principal, info, headers);
    let tracked = track(tenant, &request, "", headers);
    let hold = hold_or_wake(state, &tracked, host, &request, "").await?;
    Ok((tracked, hold))
}

/// Returns a hold for the request of an authenticated caller, unless it can be forwarded at once.
async fn hold_or_wake(
    state: &GatewayState,
    tracked: &TrackedRequest,
    host: &str,
    request: &sleep::Request<'_>,
    key: &str,
) -> ApiResult<Option<Hold>> {
    let tenant = Arc::clone(&tracked.tenant);
    require_data(&tenant)?;

    let can_forward = tracked.is_probe || Availability::of(state, &tenant, host).verdict() == Verdict::Forward;
    if can_forward && !tenant.state().is_asleep() {
        tracked.note_activity(state.deps.clock.wall());
        return Ok(None);
    }

    let waker = tracked.activity.clone().map(|activity| WakeRequest {
        cause: sleep::WakeCause::Request,
        user: request.client.user.to_owned(),
        user_agent: request.client.user_agent.to_owned(),
        client: client_digest(key, request.client),
        activity,
    });
    let hold = Hold {
        tenant,
        host: host.to_owned(),
        waker,
    };
    if hold.denial(state).is_some() && hold.waker.is_some() {
        // The user may just have woken it through another server. Without a quorum, the replica decides.
        if let Err(error) = state.sleep.refresh(&hold.tenant).boxed().await {
            tracing::debug!(%error, "failed to read a sleeping tenant cluster");
        }
    }

    match hold.denial(state) {
        Some((reason, message)) => {
            let status = reject(state, &hold.tenant, reason, &message);
            Err(back_off(status, request, asleep_for(state, &hold.tenant)))
        }
        None => Ok(Some(hold)),
    }
}

/// Checks a request with a service account token. Only the tenant cluster can tell whether the token is still valid,
/// so it never wakes it, and is activity only if the tenant cluster accepts it. It waits for a host like any other.
pub(super) async fn check_token(
    state: &GatewayState,
    project: &str,
    name: &str,
    host: &str,
    principal: &Principal,
    info: &RequestInfo,
    headers: &HeaderMap,
) -> ApiResult<(TrackedRequest, Option<Hold>)> {
    let tenant = state.sleep.tenant_on(InstanceKind::Tenant, project, name, host).await?;
    require_data(&tenant)?;

    let request = attributes(principal, info, headers);
    if tenant.state().is_asleep() {
        let status = reject_passive(state, &tenant, "service account tokens never wake it");
        return Err(back_off(status, &request, asleep_for(state, &tenant)));
    }

    let tracked = track(tenant, &request, "", headers);
    let hold = hold_for_host(state, &tracked, host);
    Ok((tracked, hold))
}

/// Returns a hold if all hosts are silent, if `host` is no longer one of them, or if the tenant cluster is starting
/// after a change of host. The request must have had no effect.
pub(super) fn hold_for_host(state: &GatewayState, tracked: &TrackedRequest, host: &str) -> Option<Hold> {
    let tenant = &tracked.tenant;
    let current = tenant.state();
    if tracked.is_probe || current.is_asleep() {
        return None;
    }

    let must_wait = current.is_moving || current.has_left(host) || Availability::of(state, tenant, host).is_silent;
    must_wait.then(|| Hold {
        tenant: Arc::clone(tenant),
        host: host.to_owned(),
        waker: None,
    })
}

impl Hold {
    /// Returns the reason for the metric and the message, if the tenant cluster sleeps and the request may not wake it.
    fn denial(&self, state: &GatewayState) -> Option<(&'static str, String)> {
        let current = Some(self.tenant.state()).filter(|current| current.is_asleep())?;
        match &self.waker {
            Some(waker) => state.sleep.wake_denial(&self.tenant, &waker.client),
            None => {
                let message = &current.message;
                let message = format!("{message}; watches, probes and ignored requests never wake it");
                Some(("no-activity", message))
            }
        }
    }

    /// Wakes the tenant cluster if necessary, and waits until it is ready. Meanwhile the request counts as a stream
    /// instead of occupying `seat`. Returns a new seat.
    pub(super) async fn wait(self, state: &GatewayState, account: &Account, seat: Option<Seat>) -> ApiResult<Seat> {
        let _stream_permit = state.acquire_stream_permit(account)?;
        drop(seat);

        let clock = &state.deps.clock;
        let metrics = &state.sleep.metrics;
        let started = clock.mono();
        let _gauge_guard = GaugeGuard::new(&metrics.held);
        let result = tokio::select! {
            result = timeout(clock.as_ref(), state.deps.limits.wake, self.wake(state)) => result.ok(),
            () = state.drain() => None,
        };

        let elapsed = clock.mono().saturating_sub(started);
        metrics.hold_duration.observe(elapsed.as_secs_f64());
        result.unwrap_or_else(|| Err(self.not_ready(state)))?;

        let permits = self.tenant.resume_permits(&account.name);
        let permit = timeout(clock.as_ref(), state.deps.limits.request, permits.acquire_owned()).await;
        let permit = permit.map_err(|_| self.not_ready(state))?.ok();
        let in_flight = state.acquire_in_flight_permit(account)?;
        let seat = state.acquire_seat(&state.proxy_flow, &account.name, 1, in_flight);
        Ok(seat.await?.with_resume_permit(permit))
    }

    async fn wake(&self, state: &GatewayState) -> ApiResult<()> {
        if let Some(waker) = &self.waker {
            let woken = state.sleep.wake(&self.tenant, waker).await;
            woken.inspect_err(|status| {
                let reason = if status.code == 403 { "quota" } else { "not-ready" };
                state.sleep.metrics.rejected.with_label_values(&[reason]).inc();
            })?;
        }

        self.wait_for_host(state).await
    }

    /// Waits until the control plane runs on a host that responds. The caller limits the time.
    async fn wait_for_host(&self, state: &GatewayState) -> ApiResult<()> {
        let _turn = self.tenant.hold_lock.lock().await;
        loop {
            let is_settled = |current: &SleepState| !current.is_starting() || current.is_stuck;
            let current = self.tenant.wait_for(is_settled).await;
            if current.is_asleep() {
                // It was put to sleep again. A retry would undo that.
                let (reason, message) = self.denial(state).unwrap_or(("not-ready", current.message.clone()));
                return Err(reject(state, &self.tenant, reason, &message));
            }

            match Availability::of(state, &self.tenant, &self.host).verdict() {
                Verdict::Forward => return Ok(()),
                Verdict::Reject => return Err(self.not_ready(state)),
                Verdict::Wait => state.deps.clock.sleep(SILENCE_POLL_INTERVAL).await,
            }
        }
    }

    /// Returns 503 with `Retry-After`. The request has had no effect.
    fn not_ready(&self, state: &GatewayState) -> Box<Status> {
        let name = &self.tenant.key.name;
        let current = self.tenant.state();
        let is_silent = Availability::of(state, &self.tenant, &self.host).is_silent;
        let (reason, problem) = if current.is_moving {
            ("moving", "is moving to another host".to_owned())
        } else if is_silent && !current.is_starting() {
            let host = current.host_or(&self.host);
            (
                "host-silent",
                format!("cannot be reached, because its host {host:?} does not respond"),
            )
        } else {
            ("not-ready", "is waking".to_owned())
        };
        state.sleep.metrics.rejected.with_label_values(&[reason]).inc();

        let mut message = format!("{} {name:?} {problem}; try again", self.tenant.kind());
        if !current.message.is_empty() {
            message = format!("{message}: {}", current.message);
        }
        Box::new(Status::new(Reason::ServiceUnavailable, message).retry_after(1))
    }
}

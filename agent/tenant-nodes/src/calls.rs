//! The two store calls: one streams the intent from a server, and the other delivers a report.

use crate::observed::Observed;
use crate::report::Reporter;
use crate::session::{self, RETRY_MAX, Session};
use hanse_api::nodes::intent::{NodeIntent, NodesIntent, WATCH_PATH};
use hanse_api::nodes::report::{NodesReport, REPORT_PATH};
use hanse_base::clock::timeout;
use hanse_base::supervisor::error_chain;
use hanse_k8s::{LineError, Lines};
use hanse_tunnel::{Body, StoreHead, TunnelError, full_body};
use http::{HeaderMap, HeaderValue, Response, StatusCode};
use http_body_util::BodyExt;
use std::sync::Arc;
use std::time::Duration;

/// Maximum size of one intent in bytes.
const MAX_INTENT_BYTES: usize = 16 << 20;
/// Time within which a server must respond to a call.
const CALL_TIMEOUT: Duration = Duration::from_secs(15);
/// Number of consecutive failures that are not logged as warnings. A server may be restarting, or briefly lag behind.
const QUIET_FAILURES: u32 = 3;
/// Time between a change and its report, so that the pods of one job are usually planned together.
const DEBOUNCE: Duration = Duration::from_millis(100);
/// Pause after a report, and its increase per KiB. Each report causes a plan.
const REPORT_PAUSE: Duration = Duration::from_millis(150);
const PAUSE_PER_KIB: Duration = Duration::from_millis(4);
/// Interval at which the report is computed during a drain, whose end also depends on the time.
const DRAIN_INTERVAL: Duration = Duration::from_millis(500);

/// A failed call. It never quotes a response, which may contain bootstrap tokens.
#[derive(Debug, thiserror::Error)]
enum CallError {
    #[error("no server accepts the call")]
    Tunnel(#[from] TunnelError),
    #[error("the server responded with status {0}")]
    Rejected(StatusCode),
    #[error("the server did not respond in time")]
    Timeout,
    #[error("the connection to the server ended")]
    Closed,
    #[error("a message is not understood; check that the agent and the servers have the same version")]
    Malformed,
}

async fn call(session: &Session, path: &str, headers: HeaderMap, body: Vec<u8>) -> Result<Response<Body>, CallError> {
    let head = StoreHead {
        tenant: session.tenant.clone(),
        epoch: session.epoch,
        path: path.to_owned(),
        headers,
        needs_leader: false,
    };
    let response = timeout(
        &*session.clock,
        CALL_TIMEOUT,
        session.uplink.store_call(head, full_body(body)),
    )
    .await;
    let response = response.map_err(|_elapsed| CallError::Timeout)??;
    if !response.status().is_success() {
        return Err(CallError::Rejected(response.status()));
    }
    Ok(response)
}

fn log_failure(session: &Session, path: &str, failures: u32, error: &CallError) {
    let tenant = session.tenant.as_str();
    let error = error_chain(error);
    if failures < QUIET_FAILURES {
        tracing::debug!(tenant, path, error, "retrying a call for node pools");
    } else {
        tracing::warn!(tenant, path, error, "a call for node pools keeps failing");
    }
}

/// Publishes the intents of a server until the future is dropped. The latest stays in effect while none is reachable.
pub(crate) async fn watch_intent(session: &Session) {
    let mut backoff = session::backoff();
    loop {
        let started_at = session.clock.mono();
        let Err(error) = receive_intents(session).await;
        if session.clock.mono().saturating_sub(started_at) > 2 * RETRY_MAX {
            backoff.reset();
        }
        log_failure(session, WATCH_PATH, backoff.attempts(), &error);
        session.clock.sleep(backoff.next(&*session.rng)).await;
    }
}

async fn receive_intents(session: &Session) -> Result<std::convert::Infallible, CallError> {
    let response = call(session, WATCH_PATH, HeaderMap::new(), Vec::new()).await?;
    let mut lines = Lines::new(response.into_body(), MAX_INTENT_BYTES);

    let mut is_first = true;
    loop {
        let line = match lines.next().await {
            Ok(Some(line)) if line.trim_ascii().is_empty() => continue,
            Ok(Some(line)) => line,
            Ok(None) | Err(LineError::Connection) => return Err(CallError::Closed),
            Err(LineError::TooLong) => return Err(CallError::Malformed),
        };
        let intent: NodesIntent = serde_json::from_slice(&line).map_err(|_may_quote_secret| CallError::Malformed)?;

        session.intent.send_if_modified(|latest| {
            let is_new = latest.as_deref().is_none_or(|old| supersedes(&intent, old));
            if is_new {
                *latest = Some(Arc::new(intent));
            }
            is_new
        });

        if is_first {
            is_first = false;
            session.connections.send_modify(|count| *count += 1);
        }
    }
}

/// Returns true if `new` replaces `old`. The revisions of different delegations cannot be compared.
fn supersedes(new: &NodesIntent, old: &NodesIntent) -> bool {
    old.delegation != new.delegation || (old.revision <= new.revision && old != new)
}

/// A report that has just been computed.
struct Built {
    report: NodesReport,
    /// True if a node is being drained.
    is_draining: bool,
}

/// Computes the report. Returns `None` while a part of the state is unknown.
fn build(session: &Session, reporter: &mut Reporter) -> Option<Built> {
    let intent = session.intent.borrow().clone()?;

    let pods = session.pods.borrow();
    let nodes = session.nodes.borrow();
    let refusals = session.refusals.borrow();
    let daemon_sets = session.daemon_sets.borrow();
    let budgets = session.budgets.borrow();
    let volumes = session.volumes.borrow();
    let attachments = session.attachments.borrow();
    if !(pods.is_synced && nodes.is_synced && daemon_sets.is_synced && budgets.is_synced && volumes.is_synced) {
        return None;
    }

    let namespaces = session.namespaces.borrow();
    let claims = session.claims.borrow();
    let classes = session.classes.borrow();
    let attach_limits = session.attach_limits.borrow();
    if !(namespaces.is_synced && claims.is_synced && classes.is_synced && attach_limits.is_synced) {
        return None;
    }

    let requests = session.requests.borrow();
    let buffers = session.buffers.borrow();
    let templates = session.templates.borrow();
    let priorities = session.priorities.borrow();
    let is_synced = requests.is_synced && buffers.is_synced && templates.is_synced && priorities.is_synced;
    if !(is_synced && session.devices.is_synced()) {
        return None;
    }

    let observed = Observed {
        intent: &intent,
        pods: &pods,
        nodes: &nodes,
        daemon_sets: &daemon_sets,
        priorities: &priorities,
        budgets: &budgets,
        volumes: &volumes,
        namespaces: &namespaces,
        claims: &claims,
        classes: &classes,
        devices: &session.devices,
        attach_limits: &attach_limits,
        attachments: &attachments,
        requests: &requests,
        buffers: &buffers,
        templates: &templates,
        refusals: &refusals,
        now: session.clock.wall(),
    };
    let mut report = reporter.report(&observed);
    session::publish(&session.request_patches, std::mem::take(&mut reporter.request_patches));
    session::publish(&session.buffer_patches, std::mem::take(&mut reporter.buffer_patches));
    report.intent_revision = *session.applied_revision.borrow();

    let is_draining = intent.nodes.iter().any(NodeIntent::is_cordoned);
    Some(Built { report, is_draining })
}

/// Delivers reports to the coordinator, or to another server if that fails.
#[derive(Default)]
struct Delivery {
    coordinator: Option<HeaderValue>,
    /// The response of a server that has the latest report only in memory.
    open: Option<Body>,
}

impl Delivery {
    /// Sends a report, and returns the pause that must follow it.
    async fn send(&mut self, session: &Session, report: &NodesReport) -> Result<Duration, CallError> {
        let body = serde_json::to_vec(report).map_err(|_unlikely| CallError::Malformed)?;
        let pause = REPORT_PAUSE + PAUSE_PER_KIB * u32::try_from(body.len() >> 10).unwrap_or(u32::MAX);

        // Even an empty name tells the server that this agent repeats a report that was dropped.
        let server = self.coordinator.take().unwrap_or(HeaderValue::from_static(""));
        let mut headers = HeaderMap::new();
        headers.insert(StoreHead::SERVER_HEADER, server.clone());
        let response = call(session, REPORT_PATH, headers, body).await;
        if matches!(response, Err(CallError::Rejected(StatusCode::TOO_MANY_REQUESTS))) {
            self.coordinator = Some(server);
        }

        let (mut head, body) = response?.into_parts();
        self.coordinator = head.headers.remove(StoreHead::SERVER_HEADER);
        self.open = (head.status == StatusCode::ACCEPTED).then_some(body);
        Ok(pause)
    }

    /// Waits until the server has dropped the latest report, or is lost. This method is cancel safe.
    async fn dropped(&mut self) {
        match &mut self.open {
            Some(body) => while let Some(Ok(_)) = body.frame().await {},
            None => std::future::pending::<()>().await,
        }
        self.open = None;
    }
}

/// A report, and the call for intents during which it was computed.
#[derive(PartialEq)]
struct ReportedState {
    connection: u64,
    report: NodesReport,
}

/// Reports each new state until the future is dropped. After a reconnect, the state is reported even if it is the same.
pub(crate) async fn send_reports(session: &Session) {
    let mut pods = session.pods.subscribe();
    let mut nodes = session.nodes.subscribe();
    let mut daemon_sets = session.daemon_sets.subscribe();
    let mut priorities = session.priorities.subscribe();
    let mut budgets = session.budgets.subscribe();
    let mut intent = session.intent.subscribe();
    let mut connections = session.connections.subscribe();
    let mut applied = session.applied_revision.subscribe();
    let mut refusals = session.refusals.subscribe();
    let mut volumes = session.volumes.subscribe();
    let mut namespaces = session.namespaces.subscribe();
    let mut claims = session.claims.subscribe();
    let mut classes = session.classes.subscribe();
    let mut attach_limits = session.attach_limits.subscribe();
    let mut requests = session.requests.subscribe();
    let mut buffers = session.buffers.subscribe();

    let mut reporter = Reporter::default();
    let mut backoff = session::backoff();
    let mut delivery = Delivery::default();
    let mut sent: Option<ReportedState> = None;
    loop {
        pods.mark_unchanged();
        nodes.mark_unchanged();
        daemon_sets.mark_unchanged();
        priorities.mark_unchanged();
        budgets.mark_unchanged();
        volumes.mark_unchanged();
        namespaces.mark_unchanged();
        claims.mark_unchanged();
        classes.mark_unchanged();
        attach_limits.mark_unchanged();
        intent.mark_unchanged();
        applied.mark_unchanged();
        refusals.mark_unchanged();
        let devices_changed = session.devices.changed();
        let connection = *connections.borrow_and_update();

        let (built, mut pause) = session.measure(|| build(session, &mut reporter));
        session::publish(&session.pending_shapes, std::mem::take(&mut reporter.pending_shapes));
        let is_draining = built.as_ref().is_some_and(|built| built.is_draining);

        let current = built.map(|Built { report, .. }| ReportedState { connection, report });
        if let Some(current) = current.filter(|current| sent.as_ref() != Some(current)) {
            match delivery.send(session, &current.report).await {
                Ok(after_report) => {
                    backoff.reset();
                    sent = Some(current);
                    pause = pause.max(after_report);
                }
                Err(error) => {
                    // The server may have stored it, so the previous report no longer counts as sent.
                    sent = None;
                    log_failure(session, REPORT_PATH, backoff.attempts(), &error);
                    session.clock.sleep(pause.max(backoff.next(&*session.rng))).await;
                    continue;
                }
            }
        }

        session.clock.sleep(pause).await;
        tokio::select! {
            () = delivery.dropped() => sent = None,
            _ = pods.changed() => {}
            _ = nodes.changed() => {}
            _ = daemon_sets.changed() => {}
            _ = priorities.changed() => {}
            _ = budgets.changed() => {}
            _ = volumes.changed() => {}
            _ = namespaces.changed() => {}
            _ = claims.changed() => {}
            _ = classes.changed() => {}
            _ = attach_limits.changed() => {}
            _ = requests.changed() => {}
            _ = buffers.changed() => {}
            () = devices_changed => {}
            _ = intent.changed() => {}
            _ = connections.changed() => {}
            _ = applied.changed() => {}
            _ = refusals.changed() => {}
            () = session.clock.sleep(DRAIN_INTERVAL), if is_draining => {}
        }
        session.clock.sleep(DEBOUNCE).await;
    }
}

//! Load balancing over the API servers of one tenant.
//!
//! Each replica is an [`ApiTarget`] with its own connections and its own readiness gate. A request to any of them goes
//! to the best one, so a caller can keep its target while replicas come and go. A request is repeated on another
//! replica only if none of it was sent, or if it is a read without a response.

use super::{ApiTarget, TargetError};
use hanse_base::clock::timeout;
use hanse_tunnel::{Body, empty_body};
use http::{Method, Request, Response, StatusCode, Uri};
use http_body::Body as _;
use http_body_util::{BodyExt, Limited};
use hyper::body::Incoming;
use parking_lot::Mutex;
use std::io;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Weak};
use std::time::Duration;
use tokio::sync::Notify;

/// Name for which a replica's certificate is verified. Its address is not known when the certificate is issued.
pub(super) const SERVER_NAME: &str = "kubernetes";
/// Check that fails as soon as kube-apiserver is told to stop. Unlike `/readyz`, it does not read the store.
const HEARTBEAT_PATH: &str = "/readyz/shutdown";
/// Pause between heartbeats.
const HEARTBEAT_INTERVAL: Duration = Duration::from_millis(400);
/// Time without a response after which a replica is ejected, if another one responds.
const HEARTBEAT_TIMEOUT: Duration = Duration::from_secs(1);
/// Time after which the connections of an ejected replica are aborted, so that watches and nodes reconnect. A replica
/// that was only slow finishes its writes.
const ABORT_DELAY: Duration = Duration::from_secs(4);
/// Maximum size of the response to a heartbeat.
const MAX_HEARTBEAT_BYTES: usize = 4096;

/// The reasons to avoid a replica, most serious first. Requests go to the replicas with the lowest value.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Faults {
    /// It is silent while another replica responds.
    is_ejected: bool,
    is_silent: bool,
    is_stopping: bool,
    /// The agent's probe fails.
    is_unhealthy: bool,
    /// Its pod is not ready, or is being deleted.
    is_unready: bool,
}

/// The API servers of one tenant.
#[derive(Debug, Default)]
pub struct Replicas {
    members: Mutex<Vec<Weak<ApiTarget>>>,
    turn: AtomicUsize,
    /// Notified when the state of a replica has changed.
    pub(crate) changed: Notify,
}

impl Replicas {
    pub(super) fn add(&self, target: &Arc<ApiTarget>) {
        let mut members = self.members.lock();
        members.retain(|member| member.strong_count() > 0);
        members.push(Arc::downgrade(target));
    }

    /// Returns the replicas that have passed their readiness gate.
    pub(super) fn open(&self) -> Vec<Arc<ApiTarget>> {
        let members = self.members.lock();
        let all = members.iter().filter_map(Weak::upgrade);
        all.filter(|target| target.has_passed_gate() && !target.is_closed())
            .collect()
    }

    /// Returns the replicas in the order in which to try them, with the same kind of credentials as `like`.
    fn candidates(&self, like: &ApiTarget) -> Vec<Arc<ApiTarget>> {
        let mut ranked = Vec::from_iter(self.open().into_iter().map(|target| (target.faults(), target)));
        ranked.sort_by_key(|(faults, _)| *faults);
        if let Some(best) = ranked.chunk_by_mut(|(faults, _), (next, _)| faults == next).next() {
            best.rotate_left(self.turn.fetch_add(1, Ordering::Relaxed) % best.len());
        }
        let targets = ranked.into_iter().map(|(_, target)| target);
        match like.anonymous {
            Some(_) => targets.collect(),
            None => targets.filter_map(|target| target.anonymous()).collect(),
        }
    }

    pub(super) async fn send(
        &self,
        like: &ApiTarget,
        mut request: Request<Body>,
    ) -> Result<Response<Incoming>, TargetError> {
        let mut failure = TargetError::Closed;
        let is_read = request.method() == Method::GET && request.body().is_end_stream();
        let mut candidates = self.candidates(like).into_iter().peekable();
        while let Some(target) = candidates.next() {
            let (head, body) = request.into_parts();
            let copy = (is_read && candidates.peek().is_some()).then(|| head.clone());
            let sent = tokio::select! {
                sent = target.send_here(Request::from_parts(head, body)) => sent,
                () = target.ejected(), if copy.is_some() => Err((TargetError::Closed, None)),
            };
            (failure, request) = match (sent, copy) {
                (Ok(response), _) => return Ok(response),
                (Err((error, Some(unsent))), _) => (error, *unsent),
                (Err((error, None)), Some(head)) => (error, Request::from_parts(head, empty_body())),
                (Err((error, None)), None) => return Err(error),
            };
        }
        Err(failure)
    }

    /// Calls `connect` for one replica after another, until it succeeds.
    pub(super) async fn connect<T, F: Future<Output = Result<T, TargetError>>>(
        &self,
        like: &ApiTarget,
        connect: impl Fn(Arc<ApiTarget>) -> F,
    ) -> Result<T, TargetError> {
        let mut failure = TargetError::Closed;
        for target in self.candidates(like) {
            match connect(target).await {
                Ok(connection) => return Ok(connection),
                Err(error) => failure = error,
            }
        }
        Err(failure)
    }

    /// Sends heartbeats to the replica `target` until it is closed. Closes it if it stays ejected.
    pub async fn monitor(self: Arc<Self>, target: Arc<ApiTarget>) {
        let clock = &*target.clock;
        let mut ejected_at = None;
        while !target.is_closed() {
            let before = target.faults();
            let status = timeout(clock, HEARTBEAT_TIMEOUT, Box::pin(target.heartbeat())).await;
            let (is_silent, is_stopping) = match status {
                Ok(Ok(status)) => (false, status.is_server_error()),
                Ok(Err(TargetError::Busy)) => (false, before.is_stopping),
                // It is either finishing its last requests, or it has exited and will start again.
                Ok(Err(TargetError::Connect { source, .. })) if source.kind() == io::ErrorKind::ConnectionRefused => {
                    if target.admitting.swap(false, Ordering::AcqRel) {
                        target.gate_closed.notify_one();
                    }
                    (false, true)
                }
                Ok(Err(_)) | Err(_) => (true, before.is_stopping),
            };
            target.set_faults(|faults| {
                faults.is_silent = is_silent;
                faults.is_stopping = is_stopping;
            });

            let responds = |other: &Arc<ApiTarget>| other.is_usable() && !other.faults().is_silent;
            let is_ejected = is_silent && self.open().iter().any(responds);
            target.set_faults(|faults| faults.is_ejected = is_ejected);

            if !is_ejected {
                ejected_at = None;
            } else if ejected_at.is_none() {
                ejected_at = Some(clock.mono());
            }
            if ejected_at.is_some_and(|since| clock.mono() >= since + ABORT_DELAY) {
                target.close();
            }

            if is_ejected && !before.is_ejected && target.has_passed_gate() {
                let tenant = target.tenant();
                let (address, _port) = &target.address;
                let address = address.as_str();
                tracing::warn!(
                    tenant,
                    address,
                    "an API server does not respond; using the other replicas"
                );
            }

            if target.faults() != before || target.is_closed() {
                self.changed.notify_one();
            }
            clock.sleep(HEARTBEAT_INTERVAL).await;
        }
    }
}

impl ApiTarget {
    /// Records whether this replica passes the agent's probe, and whether its pod is ready.
    pub fn set_readiness(&self, is_healthy: bool, is_ready: bool) {
        self.set_faults(|faults| (faults.is_unhealthy, faults.is_unready) = (!is_healthy, !is_ready));
    }

    /// Returns true if this replica is healthy and is not about to stop.
    pub(crate) fn is_usable(&self) -> bool {
        let faults = self.faults();
        self.has_passed_gate() && !faults.is_stopping && !faults.is_unhealthy
    }

    /// Waits until this replica has to pass its readiness gate again.
    pub(crate) async fn gate_closed(&self) {
        self.gate_closed.notified().await;
    }

    /// Waits until this replica becomes ejected. One that already is must still be able to receive heartbeats.
    pub(super) async fn ejected(&self) {
        let mut faults = self.faults.subscribe();
        for is_ejected in [false, true] {
            let _has_sender = faults.wait_for(|faults| faults.is_ejected == is_ejected).await.is_ok();
        }
    }

    fn faults(&self) -> Faults {
        *self.faults.borrow()
    }

    fn set_faults(&self, change: impl FnOnce(&mut Faults)) {
        self.faults.send_modify(change);
    }

    async fn heartbeat(&self) -> Result<StatusCode, TargetError> {
        let mut request = Request::new(empty_body());
        *request.uri_mut() = Uri::from_static(HEARTBEAT_PATH);
        request.headers_mut().insert(http::header::HOST, self.host.clone());
        let (head, body) = self.send_here(request).await.map_err(|(error, _)| error)?.into_parts();
        let _is_reusable = Limited::new(body, MAX_HEARTBEAT_BYTES).collect().await.is_ok();
        Ok(head.status)
    }
}

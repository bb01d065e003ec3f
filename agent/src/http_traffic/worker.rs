//! The worker of one site: keeps its EndpointSlices current, and tells the servers of its requests.

use super::listener::{self, Answer, Visitors};
use super::routes::Routes;
use super::slices::{Phase, Slices};
use super::{Changes, Shared, Site};
use crate::connected_cluster::host_namespace::Owner;
use futures::future::BoxFuture;
use hanse_api::fleet::intent::{HttpReport, MAX_MESSAGE_BYTES, printable_prefix};
use hanse_api::tenants::http_traffic::{HTTP_CALL_PATH, HttpCall, Source};
use hanse_base::backoff::Backoff;
use hanse_base::clock::timeout;
use hanse_k8s::{ApiError, optional};
use hanse_shares::Holder;
use hanse_tunnel::{StoreHead, full_body};
use http::StatusCode;
use k8s_openapi::api::core::v1::Namespace;
use serde_json::json;
use std::convert::Infallible;
use std::future::pending;
use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;
use tokio::net::TcpListener;
use tokio::sync::{SetOnce, watch};

/// Maximum time after a wake for which visitors are told that the site is starting.
const START_LIMIT: Duration = Duration::from_secs(600);
/// Minimum time before a change in the cluster causes another pass, so that a user cannot keep the agent busy.
const PASS_DELAY: Duration = Duration::from_secs(1);
/// Maximum delay after a pass that has failed, or has not found the namespace.
const RETRY_MAX: Duration = Duration::from_secs(60);
/// Interval at which a site is checked without a reason.
const RESYNC_INTERVAL: Duration = Duration::from_secs(600);
/// Minimum time between two calls for the visitors of one site.
const CALL_INTERVAL: Duration = Duration::from_secs(1);
/// Timeout of a call.
const CALL_TIMEOUT: Duration = Duration::from_secs(10);

#[derive(Debug, thiserror::Error)]
enum PassError {
    #[error(transparent)]
    Api(#[from] ApiError),
    #[error("the agent cannot listen on kubernetes.http_traffic.address: {0}")]
    Listen(io::Error),
}

/// The outcome of the passes so far.
#[derive(Clone, Default, PartialEq, Eq)]
struct Observed {
    /// The routes that were last read.
    routes: Routes,
    /// Why the last pass has failed. Empty if it has not.
    error: String,
}

pub(super) struct Worker<'a> {
    shared: &'a Shared,
    desired: watch::Receiver<Site>,
    changes: Arc<Changes>,
    /// `None` until a pass has found the namespace.
    observed: watch::Sender<Option<Observed>>,
    /// Set at the first sleep. It stays, so that no other site gets a port to which a proxy may still connect.
    listener: SetOnce<TcpListener>,
    visitors: Visitors,
}

impl<'a> Worker<'a> {
    pub(super) fn new(shared: &'a Shared, desired: watch::Receiver<Site>, changes: Arc<Changes>) -> Self {
        let site = desired.borrow().clone();
        let visitors = Visitors::new(
            shared.host.clock.clone(),
            shared.connections.clone(),
            Holder::project(&site.project).member(&site.uid),
            shared.metrics.requests.clone(),
        );
        Self {
            shared,
            desired,
            changes,
            observed: watch::Sender::new(None),
            listener: SetOnce::new(),
            visitors,
        }
    }

    /// Works until the site leaves the intent, and then removes its slices.
    pub(super) fn run(self) -> BoxFuture<'a, ()> {
        Box::pin(async move {
            let serve = async { self.visitors.serve(self.listener.wait().await).await };
            tokio::select! {
                () = Box::pin(self.follow()) => {}
                never = Box::pin(serve) => match never {},
                never = Box::pin(self.answer_visitors()) => match never {},
                never = Box::pin(self.report()) => match never {},
            }

            let site = self.site();
            let _permit = self.shared.passes.acquire().await;
            if let Err(error) = self.slices(&site).withdraw().await {
                tracing::warn!(namespace = site.namespace, %error, "cannot delete the EndpointSlices of the agent");
            }
        })
    }

    fn site(&self) -> Site {
        self.desired.borrow().clone()
    }

    fn slices<'s>(&'s self, site: &'s Site) -> Slices<'s> {
        Slices {
            api: &self.shared.api,
            namespace: &site.namespace,
            site: &site.uid,
        }
    }

    /// Makes a pass after each change, until the site leaves the intent.
    async fn follow(&self) {
        let host = &self.shared.host;
        let mut desired = self.desired.clone();
        let mut backoff = Backoff::new(PASS_DELAY, RETRY_MAX);
        // The previous leader may have left a site that is starting.
        let mut was_asleep = true;
        let mut starts_until = Duration::ZERO;
        loop {
            let site = desired.borrow_and_update().clone();
            let now = host.clock.mono();
            if std::mem::replace(&mut was_asleep, site.is_asleep) {
                starts_until = now + START_LIMIT;
            }
            let phase = if site.is_asleep {
                Phase::Asleep
            } else if now < starts_until {
                Phase::Starting
            } else {
                Phase::Awake
            };

            let delay = match self.pass(&site, phase).await {
                Ok(true) => {
                    backoff.reset();
                    match phase {
                        Phase::Starting => starts_until.saturating_sub(now),
                        Phase::Asleep | Phase::Awake => RESYNC_INTERVAL,
                    }
                }
                Ok(false) => backoff.next(&*host.rng),
                Err(error) => {
                    self.record_failure(&site, &error);
                    backoff.next(&*host.rng)
                }
            };

            // Only a site that has listened can have slices.
            let follows_endpoints = site.is_asleep || (phase == Phase::Starting && self.listener.initialized());
            tokio::select! {
                changed = desired.changed() => if changed.is_err() {
                    return;
                },
                () = self.wait_for_change(follows_endpoints) => {}
                () = host.clock.sleep(delay) => {}
            }
        }
    }

    async fn wait_for_change(&self, follows_endpoints: bool) {
        self.shared.host.clock.sleep(PASS_DELAY).await;
        tokio::select! {
            () = self.changes.routes.notified() => {}
            () = self.changes.endpoints.notified(), if follows_endpoints => {}
        }
    }

    /// Reads the routes and updates the slices. Returns false, and does nothing, unless the site owns its namespace.
    async fn pass(&self, site: &Site, phase: Phase) -> Result<bool, PassError> {
        let _permit = self.shared.passes.acquire().await;
        let api = &self.shared.api;
        let owner = Owner {
            kind: site.kind,
            uid: &site.uid,
            cluster: &self.shared.cluster,
        };
        let path = format!("/api/v1/namespaces/{}", site.namespace);
        let is_owned = optional(api.get::<Namespace>(&path).await)?.is_some_and(|found| owner.owns(&found));
        if !is_owned {
            return Ok(false);
        }

        let routes = Routes::read(api, &site.namespace).await?;
        let slices = self.slices(site);
        let plan = slices.plan(&routes, phase).await?;
        let address = if plan.targets.is_empty() {
            None
        } else {
            self.listen(site).await.map_err(PassError::Listen)?
        };
        slices.apply(plan, address).await?;

        let error = String::new();
        self.publish(Observed { routes, error });
        Ok(true)
    }

    /// Returns the address at which the site's requests are received, or `None` if the agent has none.
    async fn listen(&self, site: &Site) -> io::Result<Option<SocketAddr>> {
        if let Some(address) = self.shared.config.address.filter(|_| !self.listener.initialized()) {
            let listener = listener::bind(address, &site.uid).await?;
            self.listener
                .set(listener)
                .map_err(|_listening| io::Error::from(io::ErrorKind::AlreadyExists))?;
        }
        self.listener.get().map(TcpListener::local_addr).transpose()
    }

    fn record_failure(&self, site: &Site, error: &PassError) {
        tracing::warn!(namespace = site.namespace, %error, "cannot track the HTTP requests of a vCluster or a space");
        let mut observed = self.observed.borrow().clone().unwrap_or_default();
        observed.error = printable_prefix(&error.to_string(), MAX_MESSAGE_BYTES);
        self.publish(observed);
    }

    fn publish(&self, observed: Observed) {
        let new = Some(observed);
        self.observed
            .send_if_modified(|current| std::mem::replace(current, new.clone()) != new);
    }

    /// Asks a server to wake the site whenever it has visitors.
    async fn answer_visitors(&self) -> Infallible {
        loop {
            let user_agents = self.visitors.next().await;
            let source = Source::Received;
            let answer = self.call(&HttpCall { source, user_agents }).await;
            self.visitors.answer(answer);
            self.shared.host.clock.sleep(CALL_INTERVAL).await;
        }
    }

    /// Keeps the site's report current, and passes on the requests that the ingress controllers count.
    async fn report(&self) -> Infallible {
        let mut changes = self.observed.subscribe();
        let mut since = self.shared.host.clock.mono();
        loop {
            let observed = changes.borrow_and_update().clone();
            tokio::select! {
                Ok(()) = changes.changed() => {}
                never = self.follow_counts(observed, &mut since) => match never {},
            }
        }
    }

    /// `since` is the monotonic time up to which the servers know of the requests.
    async fn follow_counts(&self, observed: Option<Observed>, since: &mut Duration) -> Infallible {
        let Some(Observed { routes, error }) = observed else {
            return pending().await;
        };
        let status = &self.shared.host.status_cache;
        let mut report = HttpReport {
            error,
            ..HttpReport::default()
        };
        if routes.backends.is_empty() {
            status.set_http(&self.site().uid, &report);
            return pending().await;
        }

        report.lacks_address = self.shared.config.address.is_none();
        let mut rounds = self.shared.counts.subscribe();
        loop {
            let counts = rounds.borrow_and_update().clone();
            if let Some(counts) = counts {
                let site = self.site();
                let usage = counts.usage(&site.namespace, &routes, *since);
                report.counting = Some(usage.counting);
                status.set_http(&site.uid, &report);

                let call = HttpCall {
                    source: Source::Metrics,
                    user_agents: usage.user_agents,
                };
                let has_news = !site.is_asleep && !call.user_agents.is_empty();
                if !has_news || self.call(&call).await != Answer::Unknown {
                    *since = counts.at.max(*since);
                }
            }

            // The sender outlives this worker.
            let _is_open = rounds.changed().await.is_ok();
        }
    }

    async fn call(&self, call: &HttpCall) -> Answer {
        let host = &self.shared.host;
        let site = self.site();
        let head = StoreHead {
            tenant: site.uid,
            epoch: site.epoch,
            path: HTTP_CALL_PATH.to_owned(),
            headers: http::HeaderMap::new(),
            needs_leader: true,
        };
        let body = full_body(json!(call).to_string());

        let problem = match timeout(&*host.clock, CALL_TIMEOUT, host.uplink.store_call(head, body)).await {
            Ok(Ok(response)) => match response.status() {
                StatusCode::NO_CONTENT => return Answer::Starting,
                StatusCode::CONFLICT => return Answer::Asleep,
                status => format!("the server responded with {status}"),
            },
            Ok(Err(error)) => error.to_string(),
            Err(_elapsed) => "the call timed out".to_owned(),
        };
        // The visitors of a site control how often this happens.
        tracing::debug!(namespace = site.namespace, problem, "cannot pass on HTTP requests");
        Answer::Unknown
    }
}

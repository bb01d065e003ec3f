//! Keeps the platform's objects in a tenant cluster intact, and reports the object of the tenant that gets in the way
//! (docs/design/isolation.md#repair).
//!
//! Any change of a watched kind starts a pass over all objects. A pass that finds nothing to repair only reads.

use super::admission::{WEBHOOK_KINDS, Webhooks};
use super::health::Health;
use super::roles::{self, RoleDefinitions, TENANT_MARKERS};
use super::simulated_nodes::{self, DesiredNodes};
use super::{Host, api_services, bootstrap};
use crate::error::AgentError;
use futures::StreamExt;
use futures::future::{join, join3};
use futures::stream::{self, BoxStream, SelectAll};
use hanse_api::fleet::intent::TenantIntent;
use hanse_applier::ApplyError;
use hanse_base::backoff::Backoff;
use hanse_base::clock::{Clock, timeout};
use hanse_k8s::{ApiClient, ApiError, Selection};
use kube::Client;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::watch;

/// Interval between passes without a reported change.
const RESYNC_INTERVAL: Duration = Duration::from_secs(300);
/// Interval between checks of webhooks that can block pods.
const WEBHOOK_CHECK_INTERVAL: Duration = Duration::from_secs(30);
/// Delays after a failed pass.
const RETRY_BACKOFF: Backoff = Backoff::new(Duration::from_millis(500), Duration::from_secs(30));
/// Time for which changes are collected before a pass. It limits the work that a tenant can cause.
const SETTLE_TIME: Duration = Duration::from_secs(2);
/// Timeout of a request and of a pass. The API server waits at most 30 s for a webhook, and then names it.
const TIMEOUT: Duration = Duration::from_secs(35);
/// Number of characters that are kept of the API server's errors, which must include the name of a webhook.
const MAX_ERROR_CHARS: usize = 512;
/// Paths of the objects that a pass depends on, apart from the nodes and the webhooks.
const WATCHED: [&str; 4] = [
    "/apis/rbac.authorization.k8s.io/v1/clusterrolebindings",
    "/apis/rbac.authorization.k8s.io/v1/clusterroles",
    "/api/v1/namespaces/default/serviceaccounts?fieldSelector=metadata.name%3Ddefault",
    api_services::PATH,
];

enum WatchEvent {
    Changed,
    Ended,
}

/// The watches of all kinds. There are none after one has ended or has failed to start.
#[derive(Default)]
struct Watches(SelectAll<BoxStream<'static, WatchEvent>>);

impl Watches {
    async fn start(api: &ApiClient) -> Result<Self, ApiError> {
        let nodes = simulated_nodes::path();
        let mut paths = WATCHED.to_vec();
        paths.push(&nodes);
        for kind in &WEBHOOK_KINDS {
            paths.push(kind.path);
        }

        let mut watches = SelectAll::new();
        for path in paths {
            let changes = api.changes(&Selection::metadata(path)).await?;
            let events = changes.map(|_change| WatchEvent::Changed);
            watches.push(events.chain(stream::iter([WatchEvent::Ended])).boxed());
        }
        Ok(Self(watches))
    }

    fn are_running(&self) -> bool {
        !self.0.is_empty()
    }

    /// Waits for a change, and then for [`SETTLE_TIME`].
    async fn changed(&mut self, clock: &dyn Clock) {
        self.next().await;

        let deadline = clock.mono() + SETTLE_TIME;
        while clock.mono() < deadline {
            let remaining = deadline.saturating_sub(clock.mono());
            if timeout(clock, remaining, self.next()).await.is_err() {
                return;
            }
        }
    }

    async fn next(&mut self) {
        match self.0.next().await {
            Some(WatchEvent::Changed) => {}
            Some(WatchEvent::Ended) => self.0.clear(),
            None => std::future::pending().await,
        }
    }
}

/// Task that repairs one tenant cluster.
pub(super) struct Repairer {
    host: Arc<Host>,
    tenant: String,
    desired: watch::Receiver<Option<TenantIntent>>,
    definitions: watch::Receiver<RoleDefinitions>,
    health: watch::Receiver<Health>,
    api: ApiClient,
}

impl Repairer {
    pub(super) fn new(
        host: &Arc<Host>,
        tenant: &str,
        desired: &watch::Receiver<Option<TenantIntent>>,
        health: &watch::Receiver<Health>,
        client: &Client,
    ) -> Self {
        let mut api = ApiClient::new(client.clone(), host.clock.clone());
        api.bounds.timeout = TIMEOUT;
        api.bounds.message_chars = MAX_ERROR_CHARS;
        Self {
            host: host.clone(),
            tenant: tenant.to_owned(),
            desired: desired.clone(),
            definitions: host.role_definitions.subscribe(),
            health: health.clone(),
            api,
        }
    }

    /// Runs until the future is dropped or the tenant is no longer managed. Failures are reported and retried.
    pub(super) async fn run(mut self) -> Result<(), AgentError> {
        let clock = self.host.clock.clone();
        let mut watches = Watches::default();
        let mut backoff = RETRY_BACKOFF;

        while self.health.wait_for(|health| health.ready).await.is_ok() {
            let intent = self.desired.borrow_and_update().clone();
            let Some(intent) = intent else {
                // The tenant may be assigned here again before its removal completes.
                if self.desired.changed().await.is_err() {
                    return Ok(());
                }
                continue;
            };
            let definitions = self.definitions.borrow_and_update().clone();

            // A new watch reports every existing object, so a change during this pass is not missed.
            let outcome = Box::pin(self.pass(&intent, &definitions)).await;
            if !watches.are_running() {
                // Without watches, passes are repeated as after a failure.
                watches = Watches::start(&self.api).await.unwrap_or_default();
            }

            let delay = if outcome.is_ok() && watches.are_running() {
                backoff.reset();
                RESYNC_INTERVAL
            } else {
                backoff.next(&*self.host.rng)
            };
            let mut desired = self.desired.clone();
            let mut definitions = self.definitions.clone();
            tokio::select! {
                () = clock.sleep(delay) => {}
                () = watches.changed(&*clock) => {}
                Ok(()) = desired.changed() => {}
                Ok(()) = definitions.changed() => {}
                () = Box::pin(self.report_obstacles(&intent, &outcome)) => {}
            }
        }
        Ok(())
    }

    async fn pass(&self, intent: &TenantIntent, definitions: &RoleDefinitions) -> Result<(), ApplyError> {
        let clock = &self.host.clock;
        let nodes = DesiredNodes::of(intent);
        let apis = async {
            match intent.external {
                // Its own operator decides how it serves its APIs.
                Some(_) => Ok(()),
                None => api_services::repair(&self.api).await,
            }
        };
        let repairs = join3(
            apis,
            bootstrap::repair(&self.api, &nodes),
            roles::reconcile(&self.api, TENANT_MARKERS, &intent.roles, definitions),
        );

        let outcome = match timeout(&**clock, TIMEOUT, repairs).await {
            Ok((apis, standard, roles)) => apis.and(standard).and(roles),
            Err(_elapsed) => Err(ApplyError::named("repair", "the platform's objects", ApiError::Timeout)),
        };
        if let Err(error) = &outcome {
            tracing::warn!(tenant = self.tenant, %error, "failed to repair a tenant cluster");
        }
        outcome
    }

    /// Reports the object that has blocked the last pass, or else keeps checking the webhooks. Never returns.
    async fn report_obstacles(&self, intent: &TenantIntent, outcome: &Result<(), ApplyError>) {
        while intent.external.is_none() {
            let check = self.report_obstacle(outcome);
            let (needs_another, ()) = join(check, self.host.clock.sleep(WEBHOOK_CHECK_INTERVAL)).await;
            if !needs_another {
                break;
            }
        }
        std::future::pending().await
    }

    /// Reports the current obstacle. Returns true if that can change although no watch reports anything.
    async fn report_obstacle(&self, outcome: &Result<(), ApplyError>) -> bool {
        let webhooks = match Webhooks::read(&self.api).await {
            Ok(webhooks) => webhooks,
            Err(error) => {
                tracing::debug!(tenant = self.tenant, %error, "failed to list a tenant's webhooks");
                return true;
            }
        };

        let mut obstacle = outcome.as_ref().err().and_then(|error| webhooks.blame(error));
        if obstacle.is_none() {
            obstacle = webhooks.find_broken(&self.api).await;
        }
        let obstacle = obstacle.unwrap_or_default();
        self.host.status_cache.set_obstacle(&self.tenant, obstacle);
        webhooks.can_block_pods()
    }
}

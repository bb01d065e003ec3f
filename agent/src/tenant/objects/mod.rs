//! Applies the objects of a tenant's definition, and keeps them in sync.
//!
//! The intent has only a digest. The objects come with a store call and stay in memory, because they may be Secrets.
//! Once they are applied, this task sends no request until one of its watches reports a change.
//!
//! - `inventory`: the list of applied objects, and the places in which it is kept.
//! - `runs`: the decisions about objects that run to completion, such as Jobs.
//! - `tracker`: one pass over the objects, and the watches that make the next one necessary.

mod inventory;
mod runs;
mod tracker;

pub(crate) use self::inventory::Storage;

use self::tracker::{DesiredObjects, Tracker};
use super::Host;
use super::health::Health;
use crate::error::AgentError;
use hanse_api::fleet::intent::{ApplyResult, BackingStore, TenantIntent};
use hanse_api::tenants::config::objects::{GET_OBJECTS_PATH, MAX_BUNDLE_BYTES, ObjectBundle};
use hanse_base::backoff::Backoff;
use hanse_base::clock::timeout;
use hanse_k8s::ApiClient;
use hanse_tunnel::{StoreHead, full_body};
use http_body_util::{BodyExt, Limited};
use kube::Client;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::watch;

/// Bounds of the backoff after a failure.
const RETRY_MIN: Duration = Duration::from_millis(250);
const RETRY_MAX: Duration = Duration::from_secs(15);
/// Timeout of the store call.
const FETCH_TIMEOUT: Duration = Duration::from_secs(30);
/// Number of failed store calls after which the failure is reported. A server may briefly lag behind the intent.
const QUIET_FETCH_FAILURES: u32 = 6;
/// Timeout of one pass. The next one continues with the objects that are not applied yet.
const PASS_TIMEOUT: Duration = Duration::from_secs(120);
/// Minimum time between two passes, so that a controller that reverts an object cannot keep the agent busy.
const PASS_INTERVAL: Duration = Duration::from_secs(1);
/// The same time after a pass that changed the result, because the servers store each change.
const REPORT_INTERVAL: Duration = Duration::from_secs(5);
/// Timeout of [`release`].
const RELEASE_TIMEOUT: Duration = Duration::from_secs(30);

/// Removes the agent's finalizers before a space is deleted, because the inventory and the permissions for that are
/// deleted with it. The error describes the first failure.
pub(crate) async fn release(api: ApiClient, storage: Storage) -> Result<(), String> {
    let clock = api.clock.clone();
    let mut tracker = Tracker::new(api, storage);
    let released = timeout(&*clock, RELEASE_TIMEOUT, Box::pin(tracker.release_all())).await;
    released.unwrap_or_else(|_elapsed| Err("the API server is too slow".to_owned()))
}

/// Identifies the objects that a tenant should have.
#[derive(PartialEq, Eq)]
struct Target {
    /// The host epoch.
    epoch: u64,
    /// Digest of the objects. Empty if there are none.
    digest: String,
}

/// The objects of a definition that a syncer applies.
#[derive(Clone, Copy)]
enum Part {
    /// Those inside the tenant cluster or space.
    Inside,
    /// Those in the host namespace of a vCluster.
    HostNamespace,
}

impl Part {
    fn target_of(self, intent: Option<&TenantIntent>) -> Option<Target> {
        let intent = intent?;
        let digest = match self {
            Self::Inside => &intent.objects_digest,
            Self::HostNamespace => &intent.helm.as_ref()?.host_objects_digest,
        };
        Some(Target {
            epoch: intent.epoch,
            digest: digest.clone(),
        })
    }
}

/// Task that keeps the objects of one tenant in sync.
pub(crate) struct ObjectSyncer {
    host: Arc<Host>,
    tenant: String,
    part: Part,
    desired: watch::Receiver<Option<TenantIntent>>,
    health: watch::Receiver<Health>,
}

impl ObjectSyncer {
    pub(crate) fn new(
        host: &Arc<Host>,
        tenant: &str,
        desired: &watch::Receiver<Option<TenantIntent>>,
        health: &watch::Receiver<Health>,
    ) -> Self {
        Self {
            host: host.clone(),
            tenant: tenant.to_owned(),
            part: Part::Inside,
            desired: desired.clone(),
            health: health.clone(),
        }
    }

    /// Returns the syncer of the objects in the host namespace of a vCluster.
    pub(crate) fn in_host_namespace(self) -> Self {
        Self {
            part: Part::HostNamespace,
            ..self
        }
    }

    /// Runs until the future is dropped or the tenant is no longer managed. Failures are reported and retried.
    pub(crate) async fn run(self, client: Client) -> Result<(), AgentError> {
        let api = ApiClient::new(client, self.host.clock.clone());
        let helm = self.desired.borrow().as_ref().and_then(|intent| intent.helm.clone());
        let Some(helm) = helm.filter(|helm| helm.backing_store == BackingStore::Cluster) else {
            let host = self.host.clone();
            let tenant = self.tenant.clone();
            let storage = |epoch| Storage::KeySpace(host.key_space(&tenant, epoch));
            return self.run_with(api, storage).await;
        };

        let cluster = ApiClient::new(self.host.cluster_client().await, self.host.clock.clone());
        let storage = Storage::in_namespace(cluster, &helm.namespace, &self.tenant);
        self.run_with(api, |_epoch| storage.clone()).await
    }

    /// Like [`Self::run`], with a client that may be confined to the namespace of a space. `storage` returns the place
    /// of the inventory at a host epoch.
    pub(crate) async fn run_with(mut self, api: ApiClient, storage: impl Fn(u64) -> Storage) -> Result<(), AgentError> {
        let part = self.part;
        let mut desired = self.desired.clone();
        loop {
            let target = part.target_of(desired.borrow_and_update().as_ref());
            let changed = async {
                desired
                    .wait_for(|intent| part.target_of(intent.as_ref()) != target)
                    .await
                    .is_ok()
            };
            let is_managed = match &target {
                // A pass can be dropped at any point, because it records objects before it applies them.
                Some(target) => tokio::select! {
                    () = self.sync(&api, target, storage(target.epoch)) => false,
                    is_managed = changed => is_managed,
                },
                None => changed.await,
            };
            if !is_managed {
                return Ok(());
            }
        }
    }

    /// Keeps the objects of `target` in sync. Returns when the API server's health is no longer published.
    async fn sync(&mut self, api: &ApiClient, target: &Target, storage: Storage) {
        let mut objects = self.fetch(target).await;
        if let Some(namespace) = api.namespace() {
            objects.confine(namespace);
        }

        let clock = self.host.clock.clone();
        let mut tracker = Tracker::new(api.clone(), storage);
        let mut backoff = Backoff::new(RETRY_MIN, RETRY_MAX);
        let mut last_outcome: Option<(String, String)> = None;
        while self.health.wait_for(|health| health.ready).await.is_ok() {
            let passed = timeout(&*clock, PASS_TIMEOUT, tracker.pass(&objects)).await;
            let result =
                passed.unwrap_or_else(|_elapsed| Err("the API server is too slow to apply all objects".into()));
            let is_settled = result.is_ok() && tracker.is_watching_all();

            let error = result.err().map(|error| error.to_string()).unwrap_or_default();
            let retained = tracker.retained();
            let outcome = (error.clone(), retained.clone());
            let has_changed = last_outcome.as_ref().is_some_and(|last| *last != outcome);
            last_outcome = Some(outcome);
            self.report(target, error, retained);

            let pause = if has_changed { REPORT_INTERVAL } else { PASS_INTERVAL };
            tracker.observe_for(pause).await;
            if is_settled {
                backoff.reset();
                tracker.drifted().await;
            } else {
                tracker.observe_for(backoff.next(&*self.host.rng)).await;
            }
        }
    }

    fn report(&self, target: &Target, error: String, retained: String) {
        let result = ApplyResult {
            digest: target.digest.clone(),
            error,
            retained,
        };
        let result = Some(result).filter(|result| *result != ApplyResult::default());
        match self.part {
            Part::Inside => self.host.status_cache.set_objects(&self.tenant, result),
            Part::HostNamespace => self.host.status_cache.set_host_objects(&self.tenant, result),
        }
    }

    /// Gets the objects from a server, and retries until it succeeds.
    async fn fetch(&self, target: &Target) -> DesiredObjects {
        if target.digest.is_empty() {
            return DesiredObjects::default();
        }
        let mut backoff = Backoff::new(RETRY_MIN, RETRY_MAX);
        loop {
            let fetched = timeout(&*self.host.clock, FETCH_TIMEOUT, self.fetch_once(target)).await;
            match fetched.unwrap_or(Err("the call timed out")) {
                Ok(objects) => return objects,
                Err(reason) if backoff.attempts() >= QUIET_FETCH_FAILURES => {
                    tracing::warn!(tenant = self.tenant, reason, "failed to get a tenant's objects");
                    self.report(
                        target,
                        format!("the agent cannot get the objects from a server: {reason}"),
                        String::new(),
                    );
                }
                Err(_transient) => {}
            }
            self.host.clock.sleep(backoff.next(&*self.host.rng)).await;
        }
    }

    /// Makes the store call. The error never quotes the response, which may contain secrets.
    async fn fetch_once(&self, Target { epoch, digest }: &Target) -> Result<DesiredObjects, &'static str> {
        let head = StoreHead {
            tenant: self.tenant.clone(),
            epoch: *epoch,
            path: GET_OBJECTS_PATH.to_owned(),
            headers: http::HeaderMap::new(),
            needs_leader: false,
        };

        let response = self.host.uplink.store_call(head, full_body(digest.clone())).await;
        let response = response.map_err(|_unreachable| "no server accepts the call")?;
        if !response.status().is_success() {
            return Err("the server is busy, or has another definition");
        }

        let body = Limited::new(response.into_body(), MAX_BUNDLE_BYTES).collect().await;
        let bytes = body.map_err(|_failed| "the response is incomplete")?.to_bytes();
        let bundle = serde_json::from_slice::<ObjectBundle>(&bytes).ok();
        let bundle = bundle.filter(|bundle| bundle.digest() == *digest);
        let objects = hanse_base::cpu_shares::run_unmetered(async move { DesiredObjects::parse(&bundle?) }).await;
        objects.ok_or("the response is not understood; check that the agent and the servers have the same version")
    }
}

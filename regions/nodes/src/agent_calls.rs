//! The two store calls of an agent: it follows a tenant cluster's intent, and reports its nodes and pending pods. Any
//! server answers them.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures::stream::{self, BoxStream, StreamExt};
use hanse_api::kinds::{NODE_OBSERVATIONS, TENANT_STORES};
use hanse_api::nodes::intent::NodesIntent;
use hanse_api::nodes::pool::MAX_NODES;
use hanse_api::nodes::report::{MAX_REPORT_BYTES, MAX_SHAPES, NodeObservation, NodesReport};
use hanse_controller::{COMMIT_TIMEOUT, Changes, ObjectRef, SharedCache, key_of};
use hanse_runtime::clock::{SharedClock, timeout};
use hanse_runtime::seal::Sealer;
use hanse_state::objects::{ObjectError, Objects, Op};
use parking_lot::Mutex;
use serde_json::json;
use tokio_util::sync::CancellationToken;

use crate::cache::{Change, NodesCache};
use crate::intent;
use crate::pacing::ReportRates;

/// Delay after a change, so that a burst of changes results in one intent.
const DEBOUNCE: Duration = Duration::from_millis(50);
/// Interval at which an idle stream checks that this server is still current.
const CHECK_INTERVAL: Duration = Duration::from_secs(2);

/// The tenant cluster that a call is about, as the tunnel has authenticated it.
#[derive(Clone, Debug)]
pub struct Caller {
    /// Namespace of the tenant cluster.
    pub namespace: String,
    /// Its name.
    pub name: String,
    /// ID of its key space.
    pub tenant: String,
    /// The caller's host epoch.
    pub epoch: u64,
}

impl Caller {
    fn key(&self) -> ObjectRef {
        ObjectRef::new(&self.namespace, &self.name)
    }

    /// Returns the revision of the `TenantStore`, if the caller hosts this tenant cluster and it has private nodes.
    fn host_revision(&self, cache: &NodesCache) -> Option<i64> {
        let (tenant, host) = (cache.tenant(&self.key())?, cache.host(&self.key())?);
        let is_host = host.object.spec.tenant == self.tenant && host.object.spec.epoch == self.epoch;
        (is_host && tenant.private_nodes.is_some() && !tenant.is_deleted).then_some(host.revision)
    }
}

/// Reason why an agent's call is rejected.
#[derive(Debug, thiserror::Error)]
pub enum CallError {
    /// The caller is not the current host, or this server does not know that yet.
    #[error("this server does not know the caller as the host of a tenant cluster with private nodes; try again")]
    NotHost,
    /// The report cannot be decoded.
    #[error("the report is not valid JSON of the expected form")]
    Malformed(#[source] serde_json::Error),
    /// The report exceeds a limit.
    #[error("the report has more than {MAX_REPORT_BYTES} bytes, {MAX_SHAPES} shapes or {MAX_NODES} nodes")]
    TooLarge,
    /// The tenant clusters of the project together exceed their rate.
    #[error("the tenant clusters of this project send too many reports; try again")]
    Throttled,
    /// The store did not answer in time.
    #[error("timed out while storing the report; try again")]
    Timeout,
    /// The store failed, or another report was stored at the same time.
    #[error("the report was not stored; try again")]
    Store(#[from] ObjectError),
}

impl CallError {
    /// Returns true if the same call may succeed later, or on another server.
    pub const fn retryable(&self) -> bool {
        match self {
            Self::NotHost | Self::Throttled | Self::Timeout | Self::Store(_) => true,
            Self::Malformed(_) | Self::TooLarge => false,
        }
    }
}

/// Serves the calls of the agents that are connected to this server.
pub struct AgentCalls {
    cache: Arc<SharedCache<NodesCache>>,
    objects: Objects,
    sealer: Sealer,
    clock: SharedClock,
    /// Cancelled when the server drains, so that agents move to another one.
    stop: CancellationToken,
    rates: Mutex<ReportRates>,
}

impl AgentCalls {
    pub(crate) fn new(
        cache: Arc<SharedCache<NodesCache>>,
        objects: Objects,
        sealer: Sealer,
        clock: SharedClock,
        stop: CancellationToken,
    ) -> Self {
        Self {
            cache,
            objects,
            sealer,
            clock,
            stop,
            rates: Mutex::default(),
        }
    }

    /// Stores a report if it differs from the stored one. A tenant that exceeds its rate is made to wait, so the caller
    /// must limit the number of its concurrent calls.
    ///
    /// # Errors
    ///
    /// Returns an error if the caller is not the host, if the report is invalid, if the project exceeds its rate, or
    /// if the store is unavailable.
    pub async fn report(&self, caller: &Caller, body: &[u8]) -> Result<(), CallError> {
        let pause = self.rates.lock().admit(&caller.key(), body.len(), self.clock.mono());
        let pause = pause.ok_or(CallError::Throttled)?;
        if !pause.is_zero() {
            self.clock.sleep(pause).await;
        }
        let host_revision = self.cache.read(|cache| caller.host_revision(cache));
        let host_revision = host_revision.ok_or(CallError::NotHost)?;
        let storing = self.store(caller, host_revision, decode(caller, body)?);
        let stored = timeout(self.clock.as_ref(), COMMIT_TIMEOUT, storing).await;
        stored.map_err(|_| CallError::Timeout)?
    }

    async fn store(&self, caller: &Caller, host_revision: i64, report: NodesReport) -> Result<(), CallError> {
        let ObjectRef { namespace, name } = caller.key();
        let observation = NodeObservation::new(&NODE_OBSERVATIONS, &namespace, name, report);
        // The cache may lack a report that another server has just stored.
        let stored = self.objects.get(&key_of(&observation)).await?;
        let (old, expected) = stored.map(|old| (old.value, old.revision)).unzip();
        let write = Op::put(key_of(&observation), &observation, expected)?;
        if matches!(&write, Op::Update { value, .. } if Some(value) == old.as_ref()) {
            return Ok(());
        }
        let is_still_host = Op::Require {
            key: caller.key().key(TENANT_STORES),
            revision: host_revision,
        };
        self.objects.commit(vec![is_still_host, write]).await?;
        Ok(())
    }

    /// Streams the intent as lines of JSON, at first and after each change. The stream ends if the tenant cluster
    /// moves, or if this server drains or is cut off. The agent then calls again, on any server.
    ///
    /// # Errors
    ///
    /// Returns an error if the caller is not the host.
    pub fn watch(self: &Arc<Self>, caller: Caller) -> Result<BoxStream<'static, Bytes>, CallError> {
        let subscription = Subscription {
            calls: Arc::clone(self),
            // Subscribe before the first read, so that no change is missed.
            changes: self.cache.subscribe(),
            caller,
            sent: None,
        };
        if !subscription.is_current() {
            return Err(CallError::NotHost);
        }
        let lines = stream::unfold(subscription, |mut subscription| async move {
            let stop = subscription.calls.stop.clone();
            let line = stop.run_until_cancelled(subscription.next()).await??;
            Some((line, subscription))
        });
        Ok(lines.boxed())
    }
}

fn decode(caller: &Caller, body: &[u8]) -> Result<NodesReport, CallError> {
    if body.len() > MAX_REPORT_BYTES {
        return Err(CallError::TooLarge);
    }
    let mut report: NodesReport = serde_json::from_slice(body).map_err(CallError::Malformed)?;
    let shapes = report.shapes.len().max(report.pending.len());
    if shapes > MAX_SHAPES || report.nodes.len().max(report.other_nodes.len()) > MAX_NODES {
        return Err(CallError::TooLarge);
    }
    (report.tenant, report.epoch) = (caller.tenant.clone(), caller.epoch);
    // Controllers find a node by binary search.
    report.nodes.sort_by(|a, b| a.name.cmp(&b.name));
    report.nodes.dedup_by(|a, b| a.name == b.name);
    Ok(report)
}

struct Subscription {
    calls: Arc<AgentCalls>,
    changes: Changes<NodesCache>,
    caller: Caller,
    /// The latest intent that was sent, without its revision.
    sent: Option<NodesIntent>,
}

impl Subscription {
    fn is_current(&self) -> bool {
        let AgentCalls { cache, objects, .. } = self.calls.as_ref();
        let is_host = cache.read(|cache| self.caller.host_revision(cache).is_some());
        is_host && cache.is_live() && objects.store().has_leader()
    }

    /// Returns the next line, or `None` if the stream ends.
    async fn next(&mut self) -> Option<Bytes> {
        let (calls, key) = (Arc::clone(&self.calls), self.caller.key());
        loop {
            if self.sent.is_some() {
                self.wait_for_change(&key).await?;
                calls.clock.sleep(DEBOUNCE).await;
                // The intent that is derived next includes all changes so far.
                self.changes = calls.cache.subscribe();
            }
            let mut derived = None;
            let deriving = calls.cache.wait_until(|cache| {
                if cache.is_settled() && self.caller.host_revision(cache).is_some() {
                    derived = intent::derive(cache, &key, &calls.sealer).map(|intent| (intent, cache.revision()));
                }
                cache.is_settled()
            });
            timeout(calls.clock.as_ref(), CHECK_INTERVAL, deriving).await.ok()?;
            let (intent, revision) = derived?;
            if self.sent.as_ref() != Some(&intent) {
                let line = json!(NodesIntent {
                    revision,
                    ..intent.clone()
                });
                self.sent = Some(intent);
                return Some(format!("{line}\n").into());
            }
        }
    }

    /// Waits for a change that may affect the intent. Returns `None` if the stream ends.
    async fn wait_for_change(&mut self, key: &ObjectRef) -> Option<()> {
        let clock = Arc::clone(&self.calls.clock);
        while self.is_current() {
            let changed = async {
                loop {
                    match self.changes.recv().await {
                        Some(Change::Tenant(other) | Change::Pools(other)) if other == *key => return Some(()),
                        Some(Change::All | Change::Provider(_)) | None => return Some(()),
                        Some(_) => {}
                    }
                }
            };
            if let Ok(changed) = timeout(clock.as_ref(), CHECK_INTERVAL, changed).await {
                return changed;
            }
        }
        None
    }
}

//! The two store calls of an agent: it follows a tenant cluster's intent, and reports its nodes and pending pods. Any
//! server answers them.

pub(crate) mod intent;
mod report_rates;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures::stream::{self, BoxStream, StreamExt};
use hanse_api::fleet::{RegionLease, TenantStore};
use hanse_api::kinds::{NODE_OBSERVATIONS, TENANT_STORES};
use hanse_api::nodes::intent::NodesIntent;
use hanse_api::nodes::pool::MAX_NODES;
use hanse_api::nodes::report::{MAX_REPORT_BYTES, MAX_SHAPES, NodeObservation, NodesReport};
use hanse_base::clock::{SharedClock, timeout};
use hanse_controller::{COMMIT_TIMEOUT, CachedObject, Changes, ObjectRef, SharedCache};
use hanse_crypto::seal::Sealer;
use hanse_state::objects::{ObjectError, Objects, Op};
use parking_lot::Mutex;
use serde_json::json;
use tokio::sync::watch;
use tokio_util::sync::CancellationToken;

use self::report_rates::ReportRates;
use crate::cache::reports::{KeptReport, summary};
use crate::cache::{Change, NodesCache};

/// Delay after a change, so that a burst of changes results in one intent.
const DEBOUNCE: Duration = Duration::from_millis(50);
/// Interval at which this server checks that it is still current enough to stream intents.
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

    /// Returns the `TenantStore`, if the tenant cluster has private nodes and the caller is one of its hosts. A standby
    /// needs the intent too, because its API server connects to the nodes.
    fn store<'a>(&self, cache: &'a NodesCache) -> Option<&'a CachedObject<TenantStore>> {
        let tenant = cache.tenant(&self.key())?;
        let store = cache.host(&self.key())?;
        if !cache.reconciles(&self.key()) {
            return None;
        }
        let spec = &store.object.spec;
        let is_host = spec.tenant == self.tenant && spec.hosts().any(|host| host.epoch == self.epoch);
        (is_host && tenant.private_nodes.is_some() && !tenant.is_deleted).then_some(store)
    }

    /// Returns the revision of [`Self::store`], if the caller is the current host. Only that one reports nodes.
    fn host_revision(&self, cache: &NodesCache) -> Option<i64> {
        let store = self.store(cache)?;
        (store.object.spec.epochs.current() == self.epoch).then_some(store.revision)
    }
}

/// The response to a report.
#[derive(Debug)]
pub struct Receipt {
    /// The server that should get the next report. It may be empty.
    pub coordinator: String,
    /// Set if the report is only in memory. The agent must send it again once this is cancelled or the server is lost.
    pub dropped: Option<CancellationToken>,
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
    /// Wakes the streams of each tenant cluster. Dropping a sender ends them.
    streams: Mutex<BTreeMap<ObjectRef, watch::Sender<()>>>,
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
            streams: Mutex::default(),
        }
    }

    /// Passes each change on to the calls that it concerns, until the server drains.
    pub(crate) async fn run(&self, mut changes: Changes<NodesCache>) {
        let mut check = self.clock.sleep(CHECK_INTERVAL);
        loop {
            tokio::select! {
                biased;
                () = self.stop.cancelled() => return,
                () = &mut check => {
                    let is_current = self.is_current();
                    self.streams.lock().retain(|_, streams| is_current && !streams.is_closed());
                    check = self.clock.sleep(CHECK_INTERVAL);
                }
                change = changes.recv() => match change {
                    Some(Change::Tenant(key) | Change::Pools(key)) => self.notify(Some(&key)),
                    Some(Change::All | Change::Provider(_)) | None => self.notify(None),
                    Some(_) => {}
                },
            }
        }
    }

    /// Handles a change of one tenant cluster, or of all.
    fn notify(&self, tenant: Option<&ObjectRef>) {
        if tenant.is_none_or(|key| self.cache.read(|cache| cache.has_obsolete_report(key))) {
            self.cache.update(|cache| {
                cache.prune_reports(tenant);
                Vec::new()
            });
        }
        let streams = self.streams.lock();
        let wake = |sender: &watch::Sender<()>| sender.send_replace(());
        match tenant {
            Some(key) => streams.get(key).into_iter().for_each(wake),
            None => streams.values().for_each(wake),
        }
    }

    fn is_current(&self) -> bool {
        self.cache.is_live() && self.objects.store().has_leader()
    }

    /// Keeps a report in memory if this server is its coordinator and the agent `can_resend` it, and otherwise stores
    /// it. A tenant that exceeds its rate is made to wait, so the caller must limit the number of its concurrent calls.
    ///
    /// # Errors
    ///
    /// Returns an error if the caller is not the host, if the report is invalid, if the project exceeds its rate, or
    /// if the store is unavailable.
    pub async fn report(&self, caller: &Caller, body: &[u8], can_resend: bool) -> Result<Receipt, CallError> {
        let pause = self.rates.lock().admit(&caller.key(), body.len(), self.clock.mono());
        let pause = pause.ok_or(CallError::Throttled)?;
        if !pause.is_zero() {
            self.clock.sleep(pause).await;
        }

        let host_revision = self.cache.read(|cache| caller.host_revision(cache));
        let host_revision = host_revision.ok_or(CallError::NotHost)?;
        let storing = self.store(caller, host_revision, decode(caller, body)?, can_resend);
        let stored = timeout(self.clock.as_ref(), COMMIT_TIMEOUT, storing).await;
        stored.map_err(|_| CallError::Timeout)?
    }

    async fn store(
        &self,
        caller: &Caller,
        host_revision: i64,
        mut report: NodesReport,
        can_resend: bool,
    ) -> Result<Receipt, CallError> {
        let key = caller.key();
        if !self.cache.read(|cache| cache.is_from_host(&key, &report)) {
            return Err(CallError::NotHost);
        }

        // The cache may lack a report that another server has just stored.
        let stored = self.objects.get(&key.key(NODE_OBSERVATIONS)).await?;
        let (old, expected) = stored.map(|old| (old.value, old.revision)).unzip();

        let scope = self.cache.read(|cache| cache.scope_of(&key));
        let leases = self.objects.api::<RegionLease>().local();
        let lease = leases.get_readable(scope.lease_name()).await?;
        let (holder, token) = lease.map(|lease| (lease.object.spec.holder, lease.revision)).unzip();
        let is_coordinator = token == self.cache.read(|cache| cache.lease_token(&scope));

        let mut ops = vec![Op::Require {
            key: key.key(TENANT_STORES),
            revision: host_revision,
        }];
        let mut dropped = None;
        if let Some(token) = token
            && can_resend
            && is_coordinator
            && !self.stop.is_cancelled()
        {
            let summary = summary(&report, token);
            let call = self.stop.child_token();
            dropped = Some(call.clone());
            let kept = KeptReport {
                report: std::mem::replace(&mut report, summary),
                token,
                revision: expected.unwrap_or_default(),
                _call: call.drop_guard(),
            };
            // This precedes the commit, so that no plan sees the summary without its report.
            self.cache.update(|cache| cache.keep_report(&key, kept));
            ops.push(Op::Require {
                key: scope.lease_key(),
                revision: token,
            });
        }

        let observation = NodeObservation::new(&NODE_OBSERVATIONS, &key.namespace, &key.name, report);
        let write = Op::put(key.key(NODE_OBSERVATIONS), &observation, expected)?;
        let is_unchanged = matches!(&write, Op::Update { value, .. } if Some(value) == old.as_ref());
        if !is_unchanged {
            ops.push(write);
            self.objects.commit(ops).await?;
        }

        let coordinator = holder.unwrap_or_default();
        Ok(Receipt { coordinator, dropped })
    }

    /// Streams the intent as lines of JSON, at first and after each change. The stream ends if the caller is no longer
    /// a host, or if this server drains or is cut off. The agent then calls again, on any server.
    ///
    /// # Errors
    ///
    /// Returns an error if the caller is neither the host nor the second host.
    pub fn watch(self: &Arc<Self>, caller: Caller) -> Result<BoxStream<'static, Bytes>, CallError> {
        if !self.is_current() || self.cache.read(|cache| caller.store(cache).is_none()) {
            return Err(CallError::NotHost);
        }
        let subscription = Subscription {
            calls: Arc::clone(self),
            // Subscribe before the first read, so that no change is missed.
            changes: self.streams.lock().entry(caller.key()).or_default().subscribe(),
            caller,
            sent: None,
        };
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

    report.tenant = caller.tenant.clone();
    report.epoch = caller.epoch;
    report.kept_under = None;
    // Controllers find a node by binary search.
    report.nodes.sort_by(|a, b| a.name.cmp(&b.name));
    report.nodes.dedup_by(|a, b| a.name == b.name);
    Ok(report)
}

struct Subscription {
    calls: Arc<AgentCalls>,
    changes: watch::Receiver<()>,
    caller: Caller,
    /// The latest intent that was sent, without its revision.
    sent: Option<NodesIntent>,
}

impl Subscription {
    /// Returns the next line, or `None` if the stream ends.
    async fn next(&mut self) -> Option<Bytes> {
        let calls = Arc::clone(&self.calls);
        let key = self.caller.key();
        // The agent cannot tell that an intent is from before a handover, so the cache must not lag behind one.
        if self.sent.is_none() && calls.cache.read(|cache| cache.handover_guard(&key).is_some()) {
            let catching_up = async {
                let revision = calls.objects.get(&key.key(TENANT_STORES)).await.ok()??.revision;
                calls.cache.wait_until(|cache| cache.revision() >= revision).await;
                Some(())
            };
            timeout(calls.clock.as_ref(), CHECK_INTERVAL, catching_up)
                .await
                .ok()??;
        }

        loop {
            if self.sent.is_some() {
                self.changes.changed().await.ok()?;
                calls.clock.sleep(DEBOUNCE).await;
                // The intent that is derived next includes all changes so far.
                self.changes.mark_unchanged();
            }

            let mut derived = None;
            let deriving = calls.cache.wait_until(|cache| {
                if cache.is_settled() && self.caller.store(cache).is_some() {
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
}

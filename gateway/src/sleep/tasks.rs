//! The tracker's background tasks: one follows the stored tenant clusters, and one records their activity.

use super::SleepTracker;
use super::tenant::TrackedTenant;
use futures::StreamExt as _;
use futures::future::select_all;
use futures::stream::FuturesUnordered;
use hanse_api::Timestamp;
use hanse_api::tenants::home;
use hanse_api::tenants::request::TenantRequest;
use hanse_api::tenants::sleep::{self, ActivityInfo};
use hanse_api::tenants::{InstanceKind, VirtualClusterInstance};
use hanse_base::BoxError;
use hanse_base::backoff::Backoff;
use hanse_base::clock::timeout;
use hanse_state::objects::{ObjectError, ObjectEvent, ObjectKey, ObjectWatch};
use std::sync::Arc;
use std::time::Duration;
use tokio_util::sync::CancellationToken;

/// Interval at which activity is checked for being due.
const TICK: Duration = Duration::from_secs(1);
/// Maximum number of concurrent writes.
const MAX_CONCURRENT_WRITES: usize = 64;
/// Timeout for one round of writes. What remains is written in the next one.
const ROUND_TIMEOUT: Duration = Duration::from_secs(5);
/// Timeout for the writes at shutdown.
const LAST_ROUND_TIMEOUT: Duration = Duration::from_secs(1);
/// Minimum backoff after the watch fails.
const MIN_BACKOFF: Duration = Duration::from_millis(50);
/// Maximum backoff after the watch fails.
const MAX_BACKOFF: Duration = Duration::from_secs(2);

impl SleepTracker {
    /// Keeps the entries current until `stop` is cancelled.
    pub(super) async fn watch_instances(
        self: Arc<Self>,
        kind: InstanceKind,
        stop: CancellationToken,
    ) -> Result<(), BoxError> {
        let mut backoff = Backoff::new(MIN_BACKOFF, MAX_BACKOFF);
        while let Some(result) = stop.run_until_cancelled(self.follow_watch(kind, &mut backoff)).await {
            if let Err(error) = result {
                tracing::debug!(%error, "failed to watch tenant clusters for sleep");
            }
            let delay = self.clock.sleep(backoff.next(self.rng.as_ref()));
            stop.run_until_cancelled(delay).await;
        }
        Ok(())
    }

    /// Follows all registries, until a watch ends or the set of registries changes.
    async fn follow_watch(&self, kind: InstanceKind, backoff: &mut Backoff) -> Result<(), ObjectError> {
        let mut registries = self.delegations.registries().subscribe();
        let mut sources = vec![(None, self.delegations.registry(None))];
        if kind == InstanceKind::Tenant {
            let regional = registries.borrow_and_update().clone();
            sources.extend(regional.into_iter().map(|(group, objects)| (Some(group), objects)));
        }

        let mut watches = Vec::new();
        for (group, objects) in sources {
            let changes = objects.watch(kind.instances(), None, 0).await?;
            watches.push(Box::pin(self.apply(kind, group, changes)));
        }

        // Changes between two watches were missed.
        for tenant in self.entries() {
            self.reload(&tenant).await?;
        }
        backoff.reset();

        tokio::select! {
            (result, ..) = select_all(watches) => result,
            Ok(()) = registries.changed() => Ok(()),
        }
    }

    async fn apply(&self, kind: InstanceKind, group: Option<u32>, mut changes: ObjectWatch) -> Result<(), ObjectError> {
        while let Some(event) = changes.next().await {
            let (object, revision, exists) = match event? {
                ObjectEvent::Put { new, .. } => {
                    let revision = new.revision;
                    (new, revision, true)
                }
                ObjectEvent::Deleted { old, revision } => (old, revision, false),
                ObjectEvent::Progress { .. } => continue,
                ObjectEvent::Expired { .. } => break,
            };
            let key = (kind, object.namespace, object.name);
            let tenant = self.tenants.lock().get(&key).cloned();
            if let Some(tenant) = tenant {
                let value: &[u8] = if exists { &object.value } else { &[] };
                if self.may_be_regional(&tenant) {
                    // The change may be a handover.
                    self.reload(&tenant).await?;
                } else {
                    self.update(&tenant, group, revision, value).await;
                }
            }
        }
        Ok(())
    }

    /// Removes the unused entries, and returns the others.
    fn entries(&self) -> Vec<Arc<TrackedTenant>> {
        let mut tenants = self.tenants.lock();
        let now = self.clock.mono();
        tenants.retain(|_, tenant| !tenant.is_idle(now) || Arc::strong_count(tenant) > 1);
        tenants.values().cloned().collect()
    }

    /// Records activity and watchers until `stop` is cancelled. These writes have no audit events.
    pub(super) async fn record_activity(self: Arc<Self>, stop: CancellationToken) -> Result<(), BoxError> {
        loop {
            let is_last = tokio::select! {
                () = stop.cancelled() => true,
                () = self.urgent.notified() => false,
                () = self.clock.sleep(TICK) => false,
            };
            let limit = if is_last { LAST_ROUND_TIMEOUT } else { ROUND_TIMEOUT };
            let round = timeout(self.clock.as_ref(), limit, self.record_all(is_last)).await;
            if round.is_err() {
                tracing::debug!("timed out while recording the activity of tenant clusters");
            }
            if is_last {
                return Ok(());
            }
        }
    }

    async fn record_all(&self, is_last: bool) {
        let now = self.clock.wall();
        let mut writes = FuturesUnordered::new();
        for tenant in self.entries() {
            let activity = tenant.due_activity(now, is_last);
            let watchers = tenant.unrecorded_watchers();
            let has_leader = || self.delegations.registry(tenant.state().group).store().has_leader();
            if (activity.is_none() && watchers.is_empty()) || !has_leader() {
                continue;
            }
            if writes.len() >= MAX_CONCURRENT_WRITES {
                writes.next().await;
            }
            writes.push(async move {
                let time = activity.as_ref().map(|(time, _)| *time);
                match self.record(&tenant, activity, &watchers).await {
                    Ok(()) => tenant.set_recorded(time.unwrap_or_default()),
                    Err(error) => tracing::debug!(%error, tenant = %tenant.key, "failed to record activity"),
                }
            });
        }
        while writes.next().await.is_some() {}
    }

    async fn record(
        &self,
        tenant: &TrackedTenant,
        activity: Option<(Timestamp, ActivityInfo)>,
        watchers: &[String],
    ) -> Result<(), ObjectError> {
        let ObjectKey { kind, namespace, name } = &tenant.key;
        let group = tenant.state().group;
        let objects = self.delegations.registry(group);
        let instances = objects.api_of::<VirtualClusterInstance>(kind);
        let vci = instances.local().within(namespace).get_readable(name).await?;
        let Some(mut vci) = vci.filter(|vci| vci.metadata.uid == tenant.state().uid) else {
            return Ok(());
        };

        let before = vci.status.sleep.clone();
        if let Some((time, info)) = activity.filter(|(time, _)| before.last_activity <= Some(*time)) {
            let info = Some(Box::new(info));
            home::submit(&mut vci, group, TenantRequest::Activity { time, info });
        }

        sleep::add_watchers(&mut vci.status.sleep, watchers);
        if vci.status.sleep.watchers != before.watchers {
            let all = vci.status.sleep.watchers.clone();
            home::submit(&mut vci, group, TenantRequest::Watchers(all));
        }

        if vci.status.sleep != before {
            objects.commit(vec![vci.update()?]).await?;
            self.metrics.records.inc();
        }
        Ok(())
    }
}

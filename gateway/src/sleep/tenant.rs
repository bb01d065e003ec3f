//! What this server knows about one tenant cluster: its stored sleep state and host, and its use through this server.

use hanse_api::Timestamp;
use hanse_api::fleet::Routes;
use hanse_api::status::Status;
use hanse_api::tenants::adoption::has_own_keys;
use hanse_api::tenants::config::TenantConfig;
use hanse_api::tenants::host_name::HostNameSettings;
use hanse_api::tenants::idle::IdlePolicy;
use hanse_api::tenants::sleep::{self, ActivityFilter, ActivityInfo, MAX_WATCHERS, SleepStatus};
use hanse_api::tenants::{InstanceKind, Phase, VirtualClusterInstance};
use hanse_base::clock::{SharedClock, timeout};
use hanse_state::objects::ObjectKey;
use parking_lot::Mutex;
use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::{Semaphore, watch};

/// Time without requests after which an entry is removed.
const IDLE_TIMEOUT: Duration = Duration::from_secs(300);
/// Maximum time for which a watch stays open after a manual sleep, until its client is recorded in the status.
const WATCHER_RECORD_TIMEOUT: Duration = Duration::from_secs(2);
/// Number of held requests of one identity that are forwarded at once after a wake. All of them together would exceed
/// its share of the flow control.
const MAX_RESUMED_REQUESTS: usize = 32;

/// The parts of a stored tenant cluster that requests depend on.
#[derive(Debug, Default)]
pub(crate) struct SleepState {
    /// Revision of the object, or 0 if it has not been read.
    pub(super) revision: i64,
    /// Store group of the regional registry that the object was read from. Each registry has its own revisions.
    pub(super) group: Option<u32>,
    /// Empty if the tenant cluster does not exist, is being deleted or cannot be decoded. It then counts as awake.
    pub(crate) uid: String,
    /// `None` unless it has a host name.
    pub(crate) host_name: Option<HostNameSettings>,
    pub(crate) sleep: SleepStatus,
    /// Why it is asleep, or else what it is waiting for.
    pub(crate) message: String,
    /// True if waiting for it is pointless, because it has failed or its host is offline.
    pub(crate) is_stuck: bool,
    /// The hosts in `status.placement`. There is no primary if that is not set.
    pub(crate) routes: Routes,
    /// True if its host has changed, and its API server is not online on the new one yet.
    pub(crate) is_moving: bool,
    /// True if its API server is offline, because its data is missing until an administrator restores it.
    pub(crate) waits_for_restore: bool,
    /// What users who look at its workloads must know about its nodes.
    pub(crate) nodes_warning: Option<&'static str>,
    pub(crate) filter: ActivityFilter,
    watchers_ignored_until: Option<Timestamp>,
    recording_interval: Duration,
}

impl SleepState {
    pub(super) fn decode(group: Option<u32>, revision: i64, value: &[u8]) -> Self {
        let vci = hanse_api::json::from_slice::<VirtualClusterInstance>(value).ok();
        let Some(vci) = vci.filter(|vci| vci.metadata.deletion_timestamp.is_none()) else {
            return Self {
                revision,
                group,
                ..Self::default()
            };
        };

        let config = TenantConfig::of(&vci);
        let policy = IdlePolicy::of(&vci, &config);
        let limits = [policy.sleep.after_inactivity, policy.delete_after];
        let message = if vci.status.is_asleep() {
            sleep::describe_sleep(&vci)
        } else {
            vci.status.message.clone()
        };
        Self {
            revision,
            group,
            message,
            host_name: config.host_name.filter(|_| !has_own_keys(&vci)),
            is_stuck: vci.status.phase == Phase::Failed || vci.status.reason == "AgentOffline",
            routes: Routes::of(&vci.status.placement),
            is_moving: is_moving(&vci),
            waits_for_restore: !vci.status.online && !vci.status.store.restore_command.is_empty(),
            nodes_warning: vci.status.nodes.and_then(hanse_api::tenants::NodeKind::warning),
            filter: policy.activity,
            watchers_ignored_until: sleep::watchers_ignored_until(&vci),
            recording_interval: sleep::recording_interval(limits.into_iter().flatten()),
            uid: vci.metadata.uid,
            sleep: vci.status.sleep,
        }
    }

    pub(crate) const fn is_asleep(&self) -> bool {
        self.sleep.sleeping_since.is_some()
    }

    /// Returns true if its control plane is starting after a wake or a change of host.
    pub(crate) fn is_starting(&self) -> bool {
        self.sleep.is_waking() || self.is_moving
    }

    /// Returns its host, or `located` if the status names none.
    pub(crate) fn host_or<'a>(&'a self, located: &'a str) -> &'a str {
        let primary = self.routes.primary.as_str();
        if primary.is_empty() { located } else { primary }
    }

    /// Returns true if it was read from a regional registry, which changes its host without the management group.
    pub(crate) const fn is_regional(&self) -> bool {
        self.group.is_some()
    }

    /// Returns true if its hosts are known, and `cluster` is not one of them.
    pub(crate) fn has_left(&self, cluster: &str) -> bool {
        !self.routes.primary.is_empty() && !self.routes.lists(cluster)
    }
}

fn is_moving(vci: &VirtualClusterInstance) -> bool {
    let last = vci.status.placement.history.last();
    let is_unfinished = last.is_some_and(|change| change.ready_at.is_none() && !change.asleep);
    // An API server that responds is used even if another component keeps the tenant cluster from being ready.
    is_unfinished && !vci.status.online && !vci.status.is_asleep()
}

/// The use of a tenant cluster through this server. The limits on streams bound its collections.
#[derive(Default)]
struct Usage {
    /// Monotonic time of the last request.
    touched: Duration,
    /// The last activity, until it is recorded.
    unrecorded: Option<(Timestamp, ActivityInfo)>,
    /// Number of open sessions.
    sessions: usize,
    /// The request that opened the last session.
    last_session: ActivityInfo,
    /// Number of open watches, by client digest.
    watches: HashMap<String, usize>,
    /// Clients that had a watch open when the current manual sleep began.
    watchers: Vec<String>,
    /// Permits to forward a held request, by account.
    resumed: HashMap<String, Arc<Semaphore>>,
}

/// A tenant cluster or a space that this server has received requests for.
pub(crate) struct TrackedTenant {
    pub(crate) key: ObjectKey,
    state: watch::Sender<Arc<SleepState>>,
    usage: Mutex<Usage>,
    /// Held by the one request that is waking it. The value is the last failure, with its monotonic time.
    pub(super) wake_lock: tokio::sync::Mutex<Option<(Duration, Box<Status>)>>,
    /// Held by the one request that checks whether its host can serve. The other held requests wait behind it.
    pub(crate) hold_lock: tokio::sync::Mutex<()>,
    /// Held while its registry is looked up, so that an older result cannot replace a newer one.
    pub(super) reload_lock: tokio::sync::Mutex<()>,
}

impl TrackedTenant {
    pub(super) fn new(key: ObjectKey) -> Self {
        Self {
            key,
            state: watch::Sender::new(Arc::default()),
            usage: Mutex::default(),
            wake_lock: tokio::sync::Mutex::default(),
            hold_lock: tokio::sync::Mutex::default(),
            reload_lock: tokio::sync::Mutex::default(),
        }
    }

    pub(crate) fn kind(&self) -> InstanceKind {
        InstanceKind::named(self.key.kind.kind)
    }

    pub(crate) fn state(&self) -> Arc<SleepState> {
        Arc::clone(&self.state.borrow())
    }

    /// Replaces the state, unless it is newer or no longer from the registry of the group `expected`.
    pub(super) fn set_state(&self, expected: Option<u32>, new: SleepState) {
        self.state.send_if_modified(|state| {
            if state.group != expected || (new.group == state.group && new.revision <= state.revision) {
                return false;
            }
            let mut usage = self.usage.lock();
            if new.uid != state.uid {
                usage.unrecorded = None;
            }
            if !new.sleep.is_manual() {
                usage.watchers.clear();
            } else if !state.sleep.is_manual() {
                usage.watchers = usage.watches.keys().cloned().collect();
            }
            *state = Arc::new(new);
            true
        });
    }

    /// Returns the first state that satisfies `condition`.
    pub(crate) async fn wait_for(&self, condition: impl Fn(&SleepState) -> bool + Send) -> Arc<SleepState> {
        let mut changes = self.state.subscribe();
        loop {
            let state = Arc::clone(&changes.borrow_and_update());
            if condition(&state) || changes.changed().await.is_err() {
                return state;
            }
        }
    }

    pub(super) fn touch(&self, now: Duration) {
        self.usage.lock().touched = now;
    }

    /// Returns true if nothing would be lost by removing this entry at the monotonic time `now`.
    pub(super) fn is_idle(&self, now: Duration) -> bool {
        let mut usage = self.usage.lock();
        usage.resumed.retain(|_, permits| Arc::strong_count(permits) > 1);
        usage.unrecorded.is_none() && now.saturating_sub(usage.touched) >= IDLE_TIMEOUT
    }

    /// Returns the permits to forward the held requests of `account`.
    pub(crate) fn resume_permits(&self, account: &str) -> Arc<Semaphore> {
        let mut usage = self.usage.lock();
        let permits = usage.resumed.entry(account.to_owned());
        Arc::clone(permits.or_insert_with(|| Arc::new(Semaphore::new(MAX_RESUMED_REQUESTS))))
    }

    /// Returns the time until which `client` may not wake the tenant cluster, because it had a watch open.
    pub(crate) fn ignored_until(&self, client: &String, now: Timestamp) -> Option<Timestamp> {
        let state = self.state();
        let had_watch = state.sleep.watchers.contains(client) || self.usage.lock().watchers.contains(client);
        state.watchers_ignored_until.filter(|end| had_watch && now < *end)
    }

    /// Returns the watchers that the status lacks and has space for.
    pub(super) fn unrecorded_watchers(&self) -> Vec<String> {
        let state = self.state();
        let recorded = &state.sleep.watchers;
        let usage = self.usage.lock();
        let missing = usage.watchers.iter().filter(|client| !recorded.contains(client));
        let missing = missing.take(MAX_WATCHERS.saturating_sub(recorded.len()));
        Vec::from_iter(missing.cloned())
    }

    /// Returns the activity that must be recorded at `now`, or any that is unrecorded if `is_last_chance`. An open
    /// session is activity at `now`.
    pub(super) fn due_activity(&self, now: Timestamp, is_last_chance: bool) -> Option<(Timestamp, ActivityInfo)> {
        let state = self.state();
        let mut usage = self.usage.lock();
        if usage.sessions > 0 && !state.filter.ignores_sessions {
            usage.unrecorded = Some((now, usage.last_session.clone()));
        }

        // The interval runs from the stored time, so the first request after a pause is recorded at once, and all
        // servers together write about once per interval.
        let recorded = state.sleep.last_activity_info.as_ref().and(state.sleep.last_activity);
        let is_due = is_last_chance || recorded.is_none_or(|time| now >= time.plus(state.recording_interval));
        usage.unrecorded.as_ref().filter(|_| is_due).cloned()
    }

    /// Forgets the activity up to `time`.
    pub(super) fn set_recorded(&self, time: Timestamp) {
        self.usage.lock().unrecorded.take_if(|(last, _)| *last <= time);
    }
}

/// What a long-running request means for sleep.
#[derive(Clone, Debug)]
pub(crate) enum StreamKind {
    /// An exec, attach or port-forward session, which keeps the tenant cluster awake.
    Session,
    /// A watch of the client with this digest.
    Watch(String),
    /// Anything else.
    Other,
}

/// A request to a tracked tenant cluster.
#[derive(Clone)]
pub(crate) struct TrackedRequest {
    pub(crate) tenant: Arc<TrackedTenant>,
    /// `None` if the request does not count as activity.
    pub(crate) activity: Option<ActivityInfo>,
    pub(crate) stream: StreamKind,
    /// True for a health check or a request for the version, which must report an outage instead of waiting it out.
    pub(crate) is_probe: bool,
}

impl TrackedRequest {
    /// Notes the request in memory, if it counts as activity.
    pub(crate) fn note_activity(&self, now: Timestamp) {
        if let Some(info) = &self.activity {
            let activity = Some((now, info.clone()));
            self.tenant.usage.lock().unrecorded = activity;
        }
    }

    /// Completes when `cluster` is neither the tenant cluster's host, nor its standby or leaving host.
    pub(crate) async fn moved_from(&self, cluster: &str) {
        self.tenant.wait_for(|state| state.has_left(cluster)).await;
    }

    /// Counts the request's stream as open, until the result is dropped.
    pub(crate) fn open_stream(&self) -> OpenStream {
        let mut usage = self.tenant.usage.lock();
        let kind = match (&self.stream, &self.activity) {
            (StreamKind::Session, Some(info)) => {
                usage.sessions += 1;
                usage.last_session = info.clone();
                StreamKind::Session
            }
            (StreamKind::Watch(client), _) => {
                *usage.watches.entry(client.clone()).or_default() += 1;
                self.stream.clone()
            }
            (StreamKind::Session | StreamKind::Other, _) => StreamKind::Other,
        };
        OpenStream {
            tenant: Arc::clone(&self.tenant),
            kind,
        }
    }
}

/// An open long-running request.
pub(crate) struct OpenStream {
    tenant: Arc<TrackedTenant>,
    kind: StreamKind,
}

impl OpenStream {
    /// Completes when the stream must end because the tenant cluster is asleep. It would delay the API server's exit.
    pub(crate) async fn asleep(&self, clock: &SharedClock) {
        self.tenant.wait_for(SleepState::is_asleep).await;
        if let StreamKind::Watch(client) = &self.kind {
            // The client reconnects at once, possibly to another server, which must know it by then.
            let is_known = |state: &SleepState| !state.sleep.is_manual() || state.sleep.watchers.contains(client);
            let known = timeout(clock.as_ref(), WATCHER_RECORD_TIMEOUT, self.tenant.wait_for(is_known)).await;
            if known.is_err() {
                tracing::debug!(tenant = %self.tenant.key, "ending a watch whose client is not recorded");
            }
        }
    }
}

impl Drop for OpenStream {
    fn drop(&mut self) {
        let mut usage = self.tenant.usage.lock();
        match &self.kind {
            StreamKind::Session => usage.sessions -= 1,
            StreamKind::Watch(client) => match usage.watches.get_mut(client) {
                Some(count) if *count > 1 => *count -= 1,
                _ => {
                    usage.watches.remove(client);
                }
            },
            StreamKind::Other => {}
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use hanse_api::kinds::VIRTUAL_CLUSTER_INSTANCES;
    use serde_json::{Value, json};

    fn at(seconds: i64) -> Timestamp {
        Timestamp::from_millis(seconds * 1000)
    }

    /// Returns a request to a tenant cluster with these annotations, whose last recorded activity is at second 1000.
    fn request(annotations: Value, stream: StreamKind) -> TrackedRequest {
        let tenant = TrackedTenant::new(ObjectKey::new(&VIRTUAL_CLUSTER_INSTANCES, "p-a", "a"));
        let stored = json!({
            "metadata": { "uid": "u", "annotations": annotations }, "spec": {},
            "status": { "sleep": { "lastActivity": at(1000), "lastActivityInfo": {} } },
        });
        tenant.set_state(None, SleepState::decode(None, 1, stored.to_string().as_bytes()));
        TrackedRequest {
            tenant: Arc::new(tenant),
            activity: Some(ActivityInfo::default()),
            stream,
            is_probe: false,
        }
    }

    #[test]
    fn activity_is_recorded_at_a_fraction_of_the_shortest_limit() {
        for (annotations, interval) in [
            (json!({}), 60),
            (json!({ "sleepmode.loft.sh/sleep-after": "86400" }), 60),
            (json!({ "sleepmode.loft.sh/sleep-after": "20" }), 5),
            (json!({ "sleepmode.loft.sh/delete-after": "40" }), 10),
        ] {
            let request = request(annotations, StreamKind::Other);
            let due = |now| request.tenant.due_activity(at(now), false).map(|(time, _)| time);
            assert_eq!(due(2000), None, "an idle tenant causes no write");
            request.note_activity(at(1001));
            assert_eq!((due(999 + interval), due(1000 + interval)), (None, Some(at(1001))));
            request.tenant.set_recorded(at(1001));
            assert_eq!(due(2000), None);
        }
    }

    #[test]
    fn open_session_is_activity_unless_connections_are_ignored() {
        for (ignored, expected) in [("false", Some(at(2000))), ("true", None)] {
            let annotations = json!({ "sleepmode.loft.sh/ignore-active-connections": ignored });
            let request = request(annotations, StreamKind::Session);
            let due = |now| request.tenant.due_activity(at(now), false).map(|(time, _)| time);
            let session = request.open_stream();
            assert_eq!(due(2000), expected);
            request.tenant.set_recorded(at(2000));
            drop(session);
            assert_eq!(due(3000), None);
        }
    }
}

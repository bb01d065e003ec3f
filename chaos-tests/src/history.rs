//! The history of a chaos run: every request of the workloads with its outcome, and the state after healing.

use hanse_api::audit::{Head, Link};
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::ops::{Range, RangeInclusive};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::{Duration, Instant};

/// The target of requests to the management API, and the workload that writes to it.
pub const MANAGEMENT: &str = "management";
/// The workload that writes to the main tenant cluster.
pub const TENANT: &str = "tenant";
/// The workload that reads from the main tenant cluster.
pub const READS: &str = "reads";
/// The workload that waits for the controllers of the main tenant cluster.
pub const CONTROLLERS: &str = "controllers";
/// Number of requests at which the workloads stop. An hour has about 130,000. All other records are in proportion to
/// the requests or to the length of the run.
pub const MAX_REQUESTS: usize = 1_000_000;

/// The timing of one request, for the report.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Sample {
    /// The workload: `management` for management writes, `tenant` for tenant writes, and other names for the rest.
    pub workload: String,
    /// `management`, or the name of the tenant cluster that the request was for.
    pub target: String,
    /// The region of the gateway that the request was sent to. Empty for the work of a controller.
    pub region: String,
    /// Call time, relative to the start of the history.
    pub start: Duration,
    /// Return time, relative to the start of the history.
    pub end: Duration,
    /// True if the request was served. A conflict or a rejection by a quota counts as served.
    pub ok: bool,
}

/// What a request asked for. The names are those of ConfigMaps.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Action {
    /// Creation of an object whose name no other request creates.
    Create(String),
    /// Deletion of such an object, after its creation has returned.
    Delete(String),
    /// Read of a register.
    Read(String),
    /// Write of a register.
    Write {
        /// The register.
        name: String,
        /// A value that no other request writes.
        value: u64,
        /// The revision that the register must have, if any. Zero means that it must not exist.
        expected: Option<i64>,
    },
    /// A request that is recorded only for its timing.
    Other,
}

/// What the client knows about the result of a request.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Outcome {
    /// It succeeded.
    Ok {
        /// The revision of the returned object, or zero if there was none.
        revision: i64,
        /// The value of the returned register, or zero.
        value: u64,
    },
    /// The named object did not exist.
    NotFound,
    /// It had no effect, because of a conflict or a quota.
    Rejected,
    /// A server without a quorum served the read, and marked it as stale.
    Stale,
    /// It was not served, and had no effect.
    Failed,
    /// It may have taken effect, or may do so later.
    Indeterminate,
}

impl Outcome {
    /// Returns true if a write with this outcome took effect or may have.
    pub const fn may_have_effect(self) -> bool {
        matches!(self, Self::Ok { .. } | Self::Indeterminate)
    }
}

/// One request of a workload.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Request {
    /// Its workload, destination and timing.
    pub sample: Sample,
    /// What it asked for.
    pub action: Action,
    /// Its result.
    pub outcome: Outcome,
}

impl Request {
    /// Returns the object and the revision of an acknowledged create or write.
    pub fn acknowledged(&self) -> Option<(&str, i64)> {
        match (&self.action, self.outcome) {
            (Action::Create(name) | Action::Write { name, .. }, Outcome::Ok { revision, .. }) => Some((name, revision)),
            _ => None,
        }
    }
}

/// One event of a watch.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct WatchEvent {
    /// The revision of the change or the bookmark.
    pub revision: i64,
    /// The changed object, or `None` for a bookmark.
    pub name: Option<String>,
}

/// What a watcher received between one list and the next, over any number of connections.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Watch {
    /// The watched API, as in [`Sample::target`].
    pub target: String,
    /// The region of the gateway.
    pub region: String,
    /// The revision of the list.
    pub from: i64,
    /// The events, in the order of arrival.
    pub events: Vec<WatchEvent>,
}

impl Watch {
    /// Returns the revision up to which the watcher believes that it has seen every change.
    pub fn position(&self) -> i64 {
        self.events.last().map_or(self.from, |event| event.revision)
    }
}

/// The objects that used a quota at one revision.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct QuotaUsage {
    /// The revision of the list.
    pub revision: i64,
    /// The quota.
    pub limit: usize,
    /// The names of the objects.
    pub objects: Vec<String>,
}

/// The node claims at one revision. The workload has at most one pod, which fits one node.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Claims {
    /// The revision of the list.
    pub revision: i64,
    /// The UIDs of the claims that are not being released.
    pub active: Vec<String>,
    /// The UIDs of the others.
    pub releasing: Vec<String>,
}

/// A write that a member of a store group applied.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct StoreWrite {
    /// The ID of the tenant.
    pub tenant: String,
    /// The revision of the write.
    pub revision: i64,
    /// The host epoch of the writer.
    pub epoch: u64,
}

/// A write of any host of a tenant cluster, with the fence that the key space had at that time.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct HostWrite {
    /// The write.
    pub write: StoreWrite,
    /// The lowest epoch that the fence admitted.
    pub fence: u64,
    /// The highest epoch of a former standby that the fence excluded.
    pub revoked_through: u64,
}

/// The creation or release of a machine by the simulated provider.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct MachineChange {
    /// The UID of its claim.
    pub claim: String,
    /// The revision at which the provider stored the change. A repeated release has the current revision.
    pub revision: i64,
    /// True for a release.
    pub released: bool,
}

/// The audit log.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct AuditLog {
    /// The position before the first event.
    pub anchor: Head,
    /// The position of the last event.
    pub head: Head,
    /// Each event's link and its canonical JSON.
    pub events: Vec<(Link, String)>,
}

/// The ConfigMaps of one target after healing, as one region serves them.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Listing {
    /// The API, as in [`Sample::target`].
    pub target: String,
    /// The region of the gateway.
    pub region: String,
    /// The revision of each object, by name.
    pub objects: BTreeMap<String, i64>,
}

/// A condition that must hold after healing.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Probe {
    /// The condition.
    pub condition: String,
    /// Why it did not hold at the deadline.
    pub problem: Option<String>,
}

/// Work that must go on while a region is cut off.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Work {
    /// A job in the region gets machines, runs, and releases them.
    RegionalJob,
    /// The same in another region.
    RivalJob,
    /// A tenant cluster in the region has fallen asleep, and a write wakes it.
    Wake,
}

/// What both a region and the management API show about the regional tenant clusters.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum StatusView {
    /// The region is cut off.
    CutOff,
    /// It is connected, and the phases agree.
    Current,
}

/// An item of the cost report.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Bill {
    /// What was used.
    pub item: String,
    /// The billed time.
    pub seconds: u64,
    /// The time that the workload observed, with its uncertainty.
    pub expected: RangeInclusive<u64>,
}

/// What the `autonomy` workload observed. Each list is in the order of time.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct AutonomyHistory {
    /// The target and the region of the requests that no partition may affect.
    pub endpoint: (String, String),
    /// The start of each such request that was not served, and the reason.
    pub failures: Vec<(Duration, String)>,
    /// The number of machines that the quota allows, or zero without a journal.
    pub gpu_quota: usize,
    /// The provider's changes on both sides.
    pub machines: Vec<(Duration, MachineChange)>,
    /// The completed work.
    pub work: Vec<(Work, Range<Duration>)>,
    /// The moments at which both sides showed the same.
    pub views: Vec<(Duration, StatusView)>,
    /// The names of the objects whose creation must be in the audit log.
    pub audited: Vec<(Duration, String)>,
    /// The usage of the tenant clusters after healing.
    pub bills: Vec<Bill>,
    /// The usage of GPUs, or `None` if no journal shows a machine.
    pub gpu_bill: Option<Bill>,
    /// Violations that the workload itself has found.
    pub problems: Vec<String>,
}

impl AutonomyHistory {
    /// Returns true if no partition may affect the request.
    pub fn covers(&self, sample: &Sample) -> bool {
        sample.target == self.endpoint.0 && sample.region == self.endpoint.1
    }
}

/// What Hanse has recorded about the main tenant cluster. Times are relative to the start of the history.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct RecordedAvailability {
    /// Its outages.
    pub outages: Vec<Range<Duration>>,
    /// The periods in which no server observed it.
    pub unobserved: Vec<Range<Duration>>,
    /// The time from which both lists are complete.
    pub listed_since: Duration,
}

/// Everything that the workloads observed.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct History {
    /// The requests, in the order of completion.
    pub requests: Vec<Request>,
    /// The watches, in the order in which they began.
    pub watches: Vec<Watch>,
    /// The usage of the quota after each race.
    pub quota_usage: Vec<QuotaUsage>,
    /// The node claims, each time that they were seen to change.
    pub claims: Vec<Claims>,
    /// The node claims after healing.
    pub final_claims: Option<Claims>,
    /// The ConfigMaps after healing.
    pub listings: Vec<Listing>,
    /// The conditions of convergence.
    pub probes: Vec<Probe>,
    /// The audit log after healing.
    pub audit_log: Option<AuditLog>,
    /// The availability of the main tenant cluster after healing.
    pub availability: Option<RecordedAvailability>,
    /// The writes to tenant stores, from the servers' journal, in any order.
    pub host_writes: Vec<HostWrite>,
    /// The writes of controllers, in any order. Controllers may run only once every older epoch is fenced.
    pub store_writes: Vec<StoreWrite>,
    /// The changes of machines, from the servers' journal, in any order.
    pub machine_changes: Vec<MachineChange>,
    /// The observations of the `autonomy` workload.
    pub autonomy: AutonomyHistory,
}

impl History {
    /// Returns the timing of every request, in the order of completion.
    pub fn samples(&self) -> Vec<Sample> {
        self.requests.iter().map(|request| request.sample.clone()).collect()
    }

    /// Returns the object and the revision of each acknowledged create or write to `target`.
    pub fn acknowledged<'a>(&'a self, target: &'a str) -> impl Iterator<Item = (&'a str, i64)> {
        let requests = self
            .requests
            .iter()
            .filter(move |request| request.sample.target == target);
        requests.filter_map(Request::acknowledged)
    }
}

/// A shared handle that records a history.
#[derive(Clone, Debug)]
pub struct Recorder {
    start: Instant,
    history: Arc<Mutex<History>>,
}

impl Default for Recorder {
    fn default() -> Self {
        Self::new()
    }
}

impl Recorder {
    /// Starts an empty history.
    pub fn new() -> Self {
        Self {
            start: Instant::now(),
            history: Arc::default(),
        }
    }

    /// Returns the time since the start of the history.
    pub fn now(&self) -> Duration {
        self.start.elapsed()
    }

    /// Calls `edit` with the history so far.
    pub(crate) fn with<T>(&self, edit: impl FnOnce(&mut History) -> T) -> T {
        edit(&mut self.history.lock().unwrap_or_else(PoisonError::into_inner))
    }
}

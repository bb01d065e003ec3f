//! The layout of the installation, and what its clients and fakes have seen. The checks use nothing else.

use super::kubernetes::Kubernetes;
use super::timeline::Timeline;
use crate::cluster::Fault;
use crate::world::step_start;
use bytes::Bytes;
use hanse_agent::intent_store::IntentStore;
use hanse_api::Timestamp;
use hanse_api::fleet::HostRole;
use hanse_api::fleet::intent::{TenantIntent, TenantPki};
use hanse_fakes::Cloud;
use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::ops::Range;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;
use tokio::task::AbortHandle;

/// Number of regions. Each has one server, with the name of the region.
pub(super) const REGIONS: usize = 3;
/// The connected clusters.
pub(super) const CLUSTERS: [ConnectedCluster; 4] = [
    ConnectedCluster {
        name: "eu-a",
        region: 0,
    },
    ConnectedCluster {
        name: "eu-b",
        region: 0,
    },
    ConnectedCluster {
        name: "us-a",
        region: 1,
    },
    ConnectedCluster {
        name: "ap-a",
        region: 2,
    },
];
/// The indexes of those that are Kubernetes clusters in a history with adoptions. They are in different regions.
pub(super) const KUBERNETES_CLUSTERS: [usize; 2] = [1, 2];
/// The regional store groups.
pub(super) const REGIONAL_GROUPS: [RegionalGroup; 2] = [
    RegionalGroup {
        name: "eu-local",
        voter: 0,
        learner: 1,
    },
    RegionalGroup {
        name: "us-local",
        voter: 1,
        learner: 2,
    },
];
/// The patch releases of Kubernetes that every agent offers, oldest first. The first is its default, and the last is
/// never withdrawn. The catalog of a new installation has none of them.
pub(super) const RELEASES: [&str; 3] = ["1.36.3", "1.36.4", "1.36.5"];
/// The operator of the installation.
pub(super) const OPERATOR: &str = "admin";
/// The wall clock at the start.
pub(super) const START: Timestamp = Timestamp::from_millis(1_800_000_000_000);

/// The highest quotas that a project ever has. A pod requests one GPU, and a machine has one GPU.
pub(super) const PROJECT_PODS: usize = 3;
pub(super) const OWNER_PODS: usize = 2;
pub(super) const PROJECT_MACHINES: usize = 2;
/// Number of machines that the cloud has for all projects.
pub(super) const CLOUD_MACHINES: usize = 3;

/// A customer.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Project {
    pub(super) name: &'static str,
    /// Its administrator, and another member.
    pub(super) users: [&'static str; 2],
}

pub(super) const PROJECTS: [Project; 2] = [
    Project {
        name: "shop",
        users: ["ann", "bob"],
    },
    Project {
        name: "lab",
        users: ["cy", "dee"],
    },
];

/// The project of all adopted namespaces. It has no quotas, because those would rule out the adoption of a vCluster.
pub(super) const ADOPTING_PROJECT: Project = Project {
    name: "legacy",
    users: ["eve", "fay"],
};

/// A name that one tenant cluster after another can have.
#[derive(Clone, Copy, Debug)]
pub(super) struct Slot {
    pub(super) project: Project,
    pub(super) name: &'static str,
}

impl Slot {
    const fn new(project: usize, name: &'static str) -> Self {
        Self {
            project: PROJECTS[project],
            name,
        }
    }
}

impl fmt::Display for Slot {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}/{}", self.project.name, self.name)
    }
}

pub(super) const SLOTS: [Slot; 5] = [
    Slot::new(0, "a"),
    Slot::new(0, "b"),
    Slot::new(1, "a"),
    Slot::new(0, "c"),
    Slot::new(1, "b"),
];

/// What is certain about the owner of a tenant cluster.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) enum Owner {
    /// The response to its creation has not arrived.
    #[default]
    Unrecorded,
    Known(&'static str),
    /// One request to change it is in flight.
    Changing,
    /// A change may still take effect at any time.
    Unknown,
}

impl Owner {
    /// Records that a request to change the owner is sent, and returns the state before.
    pub(super) const fn begin_change(&mut self) -> Self {
        let changing = match self {
            Self::Known(_) => Self::Changing,
            Self::Unrecorded | Self::Changing | Self::Unknown => Self::Unknown,
        };
        std::mem::replace(self, changing)
    }
}

/// A pod whose creation the store has acknowledged, and that no user has tried to delete.
#[derive(Debug)]
pub(super) struct Pod {
    pub(super) created_at: Duration,
    /// The UID of the claim of its machine.
    pub(super) machine: Option<String>,
}

/// A connected cluster of the installation.
#[derive(Clone, Copy)]
pub(super) struct ConnectedCluster {
    pub(super) name: &'static str,
    /// The index of its region.
    pub(super) region: usize,
}

/// A regional store group of the installation.
#[derive(Clone, Copy)]
pub(super) struct RegionalGroup {
    pub(super) name: &'static str,
    /// The index of the region of its voter.
    pub(super) voter: usize,
    /// The index of the region of its learner.
    pub(super) learner: usize,
}

/// The revisions of the acknowledged writes of one host epoch.
#[derive(Clone, Copy, Debug)]
pub(super) struct Writes {
    pub(super) first: i64,
    pub(super) last: i64,
    /// The first one that was sent while the host ran the controllers.
    pub(super) first_with_controllers: Option<i64>,
}

/// What is known of one tenant cluster, wherever it runs.
#[derive(Debug, Default)]
pub(super) struct Tenant {
    pub(super) project: String,
    pub(super) name: String,
    pub(super) owner: Owner,
    pub(super) pods: BTreeMap<String, Pod>,
    pub(super) timeline: Timeline,
    /// The name of a node that its users have seen last.
    pub(super) last_node: Option<String>,
    /// By host epoch.
    pub(super) writes: BTreeMap<u64, Writes>,
    /// The highest acknowledged revision of each lease, by its name.
    pub(super) leases: BTreeMap<String, i64>,
    /// The latest cut-off time that a revocation has acknowledged, in RFC 3339, which sorts as text.
    pub(super) cut_off: String,
    /// True once a request may have deleted it, after which its pods may not count against quotas.
    pub(super) may_be_deleted: bool,
    /// Time of the first request that may have replaced its objects with older ones.
    pub(super) restore_requested_at: Option<Duration>,
    /// True while a user waits for its restore to a point in time.
    pub(super) awaits_restore: bool,
    /// True once a user has accepted the loss of its running pods.
    pub(super) may_lose_work: bool,
}

impl Tenant {
    /// Records that a request may replace its objects with older ones. Returns the time of the first earlier one.
    pub(super) fn permit_restore(&mut self) -> Option<Duration> {
        let earlier = self.restore_requested_at;
        self.restore_requested_at.get_or_insert(step_start());
        earlier
    }

    /// Returns true once a request may have done so.
    pub(super) const fn may_lose_data(&self) -> bool {
        self.restore_requested_at.is_some()
    }
}

/// A time that the status of a tenant cluster has listed.
#[derive(Clone, Debug)]
pub(super) struct RestorePoint {
    pub(super) tenant: Slot,
    pub(super) uid: String,
    pub(super) time: Timestamp,
}

/// A fake control plane on one host.
pub(super) struct ControlPlane {
    pub(super) intent: TenantIntent,
    /// Time of its latest acknowledged write.
    pub(super) wrote_at: Option<Duration>,
    /// True while its API server fails.
    pub(super) has_crashed: bool,
    /// Each request in flight has a clone.
    pub(super) requests: Arc<()>,
    pub(super) task: AbortHandle,
}

impl ControlPlane {
    /// Returns true if its host is leaving, and has finished its requests.
    pub(super) fn is_drained(&self) -> bool {
        self.intent.role == HostRole::Leaving && Arc::strong_count(&self.requests) == 1
    }

    /// Returns its release of Kubernetes. An upgrade takes no time, and never fails.
    pub(super) fn release(&self) -> &str {
        match self.intent.kubernetes_version.as_str() {
            "" => RELEASES[0],
            requested => requested,
        }
    }
}

/// The connection of an agent to one server.
#[derive(Default)]
pub(super) struct Session {
    /// The latest intent of each registry that has not arrived, with the time at which it was sent.
    pub(super) in_flight: BTreeMap<String, (Duration, Bytes)>,
    pub(super) silent_since: Option<Duration>,
}

/// What the operator has done about the key of an agent.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Enrolment {
    Enrolled,
    /// A request to revoke it is in flight.
    Revoking,
    /// That request has ended. Whatever its outcome, the agent stays away until it has enrolled again.
    Revoked,
}

/// A fake agent.
pub(super) struct Agent {
    /// The real agent's store, which orders and merges intents.
    pub(super) intents: IntentStore,
    /// Counts the intents that it has accepted.
    pub(super) accepted: u64,
    pub(super) control_planes: BTreeMap<String, ControlPlane>,
    pub(super) sessions: [Session; REGIONS],
    pub(super) is_down: bool,
    pub(super) enrolment: Enrolment,
    /// The [`key_ids`] of all tenant clusters that it has ever been given.
    pub(super) received_keys: BTreeSet<String>,
    /// Its cluster, if it runs in one instead of on a machine.
    pub(super) kubernetes: Option<Kubernetes>,
}

impl Agent {
    /// Returns true if it neither talks to a server nor runs a control plane.
    pub(super) fn is_stopped(&self) -> bool {
        self.is_down || self.enrolment == Enrolment::Revoked
    }
}

/// Returns a text that identifies each CA, signing key and encryption key that `pki` trusts.
pub(super) fn key_ids(pki: &TenantPki) -> Vec<String> {
    let public_keys = pki.authorities().flat_map(|it| [it.ca.cert, it.service_account.cert]);
    let encryption_keys = pki.encryption.iter().map(|(name, _key)| name.to_owned());
    public_keys.chain(encryption_keys).collect()
}

/// A maintenance window that a request may have set.
#[derive(Debug)]
pub(super) struct Window {
    /// The name of its project, or the UID of its tenant cluster.
    pub(super) holder: String,
    pub(super) schedule: String,
    /// The only time within a run at which it is open.
    pub(super) period: Range<Timestamp>,
    pub(super) requested_at: Timestamp,
}

/// A patch release that a request may have added to the catalog.
#[derive(Debug)]
pub(super) struct AddedRelease {
    /// The time of the first such request.
    pub(super) added_at: Timestamp,
    /// The time of the first request after which its rollout may not be paused.
    pub(super) unpaused_at: Option<Timestamp>,
}

/// The requests that decide when a tenant cluster may take a patch release.
#[derive(Debug, Default)]
pub(super) struct Maintenance {
    /// True once a release may be withdrawn, after which upgrades need neither a window nor the whole notice.
    pub(super) has_withdrawal: bool,
    /// Oldest first.
    pub(super) windows: Vec<Window>,
    /// By name.
    pub(super) added_releases: BTreeMap<String, AddedRelease>,
    /// The projects in which a tenant cluster may have slept.
    pub(super) projects_with_sleep: BTreeSet<&'static str>,
}

/// What has been requested and seen of adopted namespaces. The sets have the UIDs of instances.
#[derive(Debug, Default)]
pub(super) struct Adoptions {
    /// The index of the connected cluster of each namespace, by its UID.
    pub(super) clusters: BTreeMap<String, usize>,
    /// Those for which an administrator may have chosen `Delete`.
    pub(super) deletable: BTreeSet<String>,
    /// The UID of the namespace of each creation with `Delete` whose outcome is unknown, by a name for the request.
    pub(super) unanswered: BTreeMap<String, String>,
    /// Those that an administrator may have deleted.
    pub(super) deleted_by_administrator: BTreeSet<String>,
    /// Those that the API has shown as ready.
    pub(super) completed: BTreeSet<String>,
}

impl Adoptions {
    /// Returns true if an administrator may have chosen `Delete` for `instance`.
    pub(super) fn may_delete(&self, instance: &str, namespace_uid: &str) -> bool {
        self.deletable.contains(instance) || self.unanswered.values().any(|uid| uid == namespace_uid)
    }
}

/// A change of the machines, which only the scenario's loop can make.
#[derive(Debug)]
pub(super) enum MachineChange {
    Inject { fault: Fault, host: usize, peer: usize },
    Heal,
}

/// Everything outside the servers.
#[derive(Default)]
pub(super) struct Fleet {
    /// True if the servers have longer Raft timeouts than by default. Heartbeats are much of the cost of a run.
    pub(super) has_rare_heartbeats: bool,
    /// True if the history has adoptions. Only then do [`KUBERNETES_CLUSTERS`] and [`ADOPTING_PROJECT`] apply.
    pub(super) has_adoptions: bool,
    pub(super) adoptions: Adoptions,
    /// The access key of each user.
    pub(super) keys: BTreeMap<&'static str, String>,
    /// One for each of [`CLUSTERS`].
    pub(super) agents: Vec<Agent>,
    /// By UID.
    pub(super) tenants: BTreeMap<String, Tenant>,
    pub(super) cloud: Arc<Cloud>,
    /// The time for which the cloud has run machines for each project.
    pub(super) machine_time: BTreeMap<String, Duration>,
    /// Number of commits of each server to its registries, apart from leases.
    pub(super) commits: [Arc<AtomicU64>; REGIONS],
    /// The server that has made the latest commit that a step has waited for.
    pub(super) last_writer: usize,
    /// The region in which each project and name has last had controllers.
    pub(super) homes: BTreeMap<(String, String), usize>,
    /// The time since which no fault has been in effect, apart from `abandoned`.
    pub(super) healed_at: Option<Duration>,
    /// The start and the end of each period without any fault.
    pub(super) calm_periods: BTreeMap<Duration, Duration>,
    /// Number of steps of the history that have started.
    pub(super) started_steps: usize,
    /// The latest listed time whose restore was refused, by the UID of its tenant cluster.
    pub(super) refused_times: BTreeMap<String, RestorePoint>,
    /// A region that must stay stopped for now.
    pub(super) abandoned: Option<usize>,
    /// True once an operator may have given up a region, with its allowances and its latest records.
    pub(super) has_lost_region: bool,
    /// The projects and names of the tenant clusters that may have been in a regional store group.
    pub(super) regional_names: BTreeSet<(&'static str, &'static str)>,
    /// True once a reservation may take machines from other projects.
    pub(super) has_reservation: bool,
    /// The [`key_ids`] that an agent had when its revocation was acknowledged, each with its connected cluster.
    pub(super) leaked_keys: BTreeMap<String, &'static str>,
    /// The IDs of the seal keys whose rotation was acknowledged.
    pub(super) replaced_seal_keys: BTreeSet<String>,
    /// The [`RELEASES`] whose withdrawal was acknowledged.
    pub(super) withdrawn: BTreeSet<&'static str>,
    pub(super) maintenance: Maintenance,
    /// The largest error that the wall clock of any server has had.
    pub(super) max_clock_skew: Duration,
    /// Makes names unique.
    pub(super) last_number: u64,
    pub(super) machine_changes: Vec<MachineChange>,
    /// Numbers of requests, by whether they succeeded.
    pub(super) accepted_requests: u64,
    pub(super) other_requests: u64,
    /// The phases and conditions that the API has shown.
    pub(super) reached: BTreeSet<String>,
    /// The first violation. It begins with the name of the check and a colon.
    pub(super) violation: Option<String>,
}

impl Fleet {
    pub(super) fn tenant(&mut self, uid: &str) -> &mut Tenant {
        self.tenants.entry(uid.to_owned()).or_default()
    }

    /// Returns the number of commits of each server.
    pub(super) fn commit_counts(&self) -> [u64; REGIONS] {
        self.commits.each_ref().map(|count| count.load(Ordering::Relaxed))
    }

    /// Records that no fault is in effect now, if that is so.
    pub(super) fn extend_calm_period(&mut self) {
        if let Some(start) = self.healed_at.filter(|_| self.abandoned.is_none()) {
            self.calm_periods.insert(start, step_start());
        }
    }

    /// Returns true if a restore or the loss of its region may have taken acknowledged writes from a tenant cluster.
    pub(super) fn may_have_lost_data(&self, uid: &str) -> bool {
        self.tenants.get(uid).is_some_and(Tenant::may_lose_data) || self.may_have_lost_region(uid)
    }

    /// Returns true if a tenant cluster may have been run by a region that was given up.
    pub(super) fn may_have_lost_region(&self, uid: &str) -> bool {
        self.tenants.get(uid).is_some_and(|tenant| {
            let mut names = self.regional_names.iter();
            let was_regional = names.any(|(project, name)| *project == tenant.project && *name == tenant.name);
            self.has_lost_region && was_regional
        })
    }

    pub(super) fn violate(&mut self, check: &str, details: impl fmt::Display) {
        self.violation.get_or_insert_with(|| format!("{check}: {details}"));
    }
}

thread_local! {
    static FLEET: RefCell<Fleet> = RefCell::default();
}

/// Calls `edit` with the fleet. Calls must not be nested.
pub(super) fn fleet<T>(edit: impl FnOnce(&mut Fleet) -> T) -> T {
    FLEET.with_borrow_mut(edit)
}

pub(super) fn agent<T>(index: usize, edit: impl FnOnce(&mut Agent) -> T) -> T {
    fleet(|fleet| edit(&mut fleet.agents[index]))
}

/// Returns a name that no earlier call has returned.
pub(super) fn unique_name(prefix: &str) -> String {
    fleet(|fleet| {
        fleet.last_number += 1;
        format!("{prefix}-{}", fleet.last_number)
    })
}

/// Returns the true time.
pub(super) fn wall() -> Timestamp {
    START.plus(step_start())
}

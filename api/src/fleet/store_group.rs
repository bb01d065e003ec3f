//! `hanse.dev/v1` StoreGroup: a Raft group that stores the objects of tenant clusters.

use super::server::{MemberRole, Server};
use super::store_repair::{RepairPhase, RepairPlan, StoreRepair, repair_command};
use crate::meta::{Object, is_default};
use crate::name;
use crate::status::Cause;
use crate::time::Timestamp;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use std::collections::BTreeSet;

/// Name of the built-in group.
pub const BUILT_IN_NAME: &str = "tenants";
/// ID of the built-in group.
pub const BUILT_IN_ID: u32 = 1;
/// Maximum number of store groups, with the built-in one.
pub const MAX_STORE_GROUPS: usize = 20;
/// Maximum number of voters of a regional group.
const MAX_VOTERS: usize = 7;
/// Finalizer that keeps a group until no tenant cluster uses it.
pub const FINALIZER_STORE_GROUP: &str = "hanse.dev/store-group";
/// Name of the only [`StoreGroupIds`].
pub const IDS_NAME: &str = "ids";

/// A store group.
pub type StoreGroup = Object<StoreGroupSpec, StoreGroupStatus>;

/// The servers that have a replica of a store group.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub enum StoreClass {
    /// The named servers of one region, and optionally a learner elsewhere.
    #[default]
    Regional,
    /// Every server, with the role that it has in the management group.
    MultiRegion,
}

impl StoreClass {
    /// Returns the name of the class in commands and messages.
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::Regional => "regional",
            Self::MultiRegion => "multi-region",
        }
    }
}

/// Desired state of a store group.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", default)]
pub struct StoreGroupSpec {
    /// The servers that have a replica. Immutable.
    pub class: StoreClass,
    /// Region of the voters, or of the leader of a multi-region group. Only a repair changes it.
    #[serde(skip_serializing_if = "is_default")]
    pub region: String,
    /// Servers that vote in a regional group. The default is up to three servers of the region.
    #[serde(skip_serializing_if = "is_default")]
    pub voters: Vec<String>,
    /// Server in another region that keeps a copy of a regional group. Writes do not wait for it.
    #[serde(skip_serializing_if = "is_default")]
    pub learner: String,
}

impl StoreGroupSpec {
    /// Returns true if only the named servers have a replica.
    pub fn is_regional(&self) -> bool {
        self.class == StoreClass::Regional
    }

    /// Returns true if the server with this name should have a replica.
    pub fn has_member(&self, server: &str) -> bool {
        !self.is_regional() || self.learner == server || self.voters.iter().any(|name| name == server)
    }
}

/// Observed state of a store group. Its readiness, leader, size and members are computed on each read.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", default)]
pub struct StoreGroupStatus {
    /// ID of the Raft group, or 0 until it has one. It is never reused.
    pub id: u32,
    /// Raft node ID of the server that creates the group.
    #[serde(skip_serializing_if = "is_default")]
    pub founder: u64,
    /// True once its first voters have joined. Until then it takes no tenant clusters.
    pub established: bool,
    /// Generation of the Raft group. Each repair begins a later one.
    #[serde(skip_serializing_if = "is_default")]
    pub generation: u32,
    /// The latest repair.
    #[serde(skip_serializing_if = "is_default")]
    pub repair: Option<Box<StoreRepair>>,
    /// True from the restore of the installation until the repair of this group begins. The servers request that
    /// repair once a server of its region can read a scheduled backup of it.
    #[serde(skip_serializing_if = "is_default")]
    pub awaits_repair: bool,
    /// True if it is established, and has a leader and a quorum.
    pub ready: bool,
    /// Reason why it is not ready, or that it waits for a restore.
    #[serde(skip_serializing_if = "is_default")]
    pub message: String,
    /// True if it has enough voters to keep its quorum without one of them.
    pub redundant: bool,
    /// Time of the last contact between a regional group and the management group, if it is cut off.
    #[serde(skip_serializing_if = "is_default")]
    pub cut_off_since: Option<Timestamp>,
    /// Set while tenant clusters in it wait for a restore: the command that restores all of them, or the first one if
    /// the group also has others.
    #[serde(skip_serializing_if = "is_default")]
    pub restore_command: String,
    /// Server that leads it.
    #[serde(skip_serializing_if = "is_default")]
    pub leader: String,
    /// Number of tenant clusters that it stores.
    pub tenants: u64,
    /// Size of their data.
    pub bytes: u64,
    /// Servers that have a replica, or should have one.
    #[serde(skip_serializing_if = "is_default")]
    pub members: Vec<StoreGroupMember>,
}

impl StoreGroupStatus {
    /// Returns the repair that has not ended, if there is one.
    pub fn active_repair(&self) -> Option<&StoreRepair> {
        self.repair.as_deref().filter(|repair| repair.is_active())
    }

    /// Records the request for `plan` in place of any earlier one. `on` is the server that the request names, if any.
    pub fn request_repair(&mut self, plan: RepairPlan, on: &str, now: Timestamp) {
        let earlier = self.repair.take().unwrap_or_default();
        self.repair = Some(Box::new(StoreRepair {
            requested_at: now,
            on: on.to_owned(),
            plan,
            damaged_backups: earlier.damaged_backups,
            ..StoreRepair::default()
        }));
    }
}

/// One server of a store group.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", default)]
pub struct StoreGroupMember {
    /// Name of the server.
    pub server: String,
    /// Region of the server.
    pub region: String,
    /// Its role in this group.
    pub role: MemberRole,
    /// True if the server responds and runs its replica.
    pub online: bool,
    /// Store revision of its replica.
    pub revision: i64,
    /// Time of the last write that it has applied, if known.
    #[serde(skip_serializing_if = "is_default")]
    pub last_write: Option<Timestamp>,
    /// Number of log entries by which it lags behind the leader, if known.
    #[serde(skip_serializing_if = "is_default")]
    pub lag: Option<u64>,
}

/// The allocation of group IDs. It changes in one commit with the StoreGroup, and is absent until the first group
/// has an ID.
pub type StoreGroupIds = Object<StoreGroupIdsSpec, ()>;

/// The IDs that were given out, and those that are still in use.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct StoreGroupIdsSpec {
    /// Highest ID so far.
    pub last: u32,
    /// IDs of the groups that exist.
    pub live: BTreeSet<u32>,
    /// Copies that groups have yet to erase. They are recorded here, because they can outlive their tenant clusters.
    #[serde(skip_serializing_if = "is_default")]
    pub abandoned: Vec<AbandonedCopy>,
}

/// What the target of an abandoned migration may have of a key space. The group cannot tell that it is not the owner.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct AbandonedCopy {
    /// ID of the group.
    pub group: u32,
    /// ID of the key space.
    pub tenant: String,
    /// Number of the migration.
    pub number: u64,
}

impl StoreGroupIdsSpec {
    /// Returns true if the replicas of a group may be deleted. A stale copy never says so of a group that exists.
    pub fn is_removed(&self, id: u32) -> bool {
        id > BUILT_IN_ID && id <= self.last && !self.live.contains(&id)
    }
}

/// Returns true if `group` takes tenant clusters.
pub const fn is_open(group: &StoreGroup) -> bool {
    group.status.established && group.metadata.deletion_timestamp.is_none()
}

/// Describes a store group or a tenant cluster that waits for the restore with this `command`.
pub fn restore_notice(command: &str) -> String {
    format!("waits for a restore; run `{command}`")
}

/// Gives `group` the generation and the servers of its requested repair. This is the commit point of the repair.
pub fn begin_repair(group: &mut StoreGroup) {
    let Some(repair) = &mut group.status.repair else {
        return;
    };
    repair.enter(RepairPhase::Starting, "");

    let plan = &repair.plan;
    group.status.generation = plan.generation;
    group.status.awaits_repair = false;
    group.spec.region.clone_from(&plan.region);
    group.spec.voters.clone_from(&plan.voters);
    group.spec.learner.clone_from(&plan.learner);
    group.metadata.generation += 1;
}

/// Returns true if a repair of `group` has been requested, and has the `servers` that it needs to finish. Both must
/// have their live status.
pub fn is_repair_underway<'a>(group: &StoreGroup, servers: impl IntoIterator<Item = &'a Server>) -> bool {
    let Some(repair) = group.status.active_repair() else {
        return false;
    };
    if repair.phase == RepairPhase::Restoring {
        return group.status.ready;
    }

    let online = Vec::from_iter(servers.into_iter().filter(|server| server.status.online));
    let plan = &repair.plan;
    let has_server = online.iter().any(|server| server.spec.id == plan.server_id);
    let has_voter = online.iter().any(|server| plan.voters.contains(&server.metadata.name));
    has_server && has_voter
}

/// Describes a group without a quorum, with the remedy.
fn quorum_problem(group: &StoreGroup) -> String {
    let problem = "it has no quorum, or is cut off; start or reconnect its servers";
    let command = repair_command(group.name());
    match group.status.active_repair() {
        Some(repair) => {
            let server = &repair.plan.server;
            format!("it is being repaired on {server}; if that server is lost, run `{command}` again")
        }
        None if group.status.awaits_repair => format!(
            "it is restored once a server of region {} can read a scheduled backup of it; if there is no such backup, \
             run `{command}`",
            group.spec.region
        ),
        None if group.spec.is_regional() => format!("{problem}, or run `{command}` if they are lost for good"),
        None => problem.to_owned(),
    }
}

/// Returns the status of `group`, completed from the live status of all `servers`.
pub fn live_status(group: &StoreGroup, servers: &[Server]) -> StoreGroupStatus {
    let mut status = group.status.clone();
    let id = Some(status.id).filter(|id| *id != 0);
    let progress = |server: &Server| server.status.groups.iter().find(|g| Some(g.group) == id).cloned();

    // The leader, or else the replica that is furthest ahead, has the best view of the group.
    let replicas = servers.iter().filter_map(|server| Some((server, progress(server)?)));
    let best = replicas.max_by_key(|(_, p)| (p.role == "Leader", p.term, p.applied_index));
    let view = best.as_ref().and_then(|(server, _)| server.status.replica(status.id));
    let view = view.cloned().unwrap_or_default();

    let member = |server: &Server| {
        let name = &server.metadata.name;
        let progress = progress(server);
        let role = if view.voters.contains(name) {
            MemberRole::Voter
        } else if view.learners.contains(name) {
            MemberRole::Learner
        } else {
            MemberRole::None
        };
        (role != MemberRole::None || group.spec.has_member(name)).then(|| StoreGroupMember {
            server: name.clone(),
            region: server.spec.region.clone(),
            role,
            online: progress.is_some(),
            revision: progress.as_ref().map_or(0, |p| p.revision),
            last_write: server.status.replica(group.status.id).and_then(|r| r.last_write),
            lag: progress.and_then(|p| p.lag),
        })
    };
    status.members = servers.iter().filter_map(member).collect();

    // A new server under the name of a lost voter runs an empty replica, which does not vote.
    let is_voting = |server: &&Server| {
        view.voters.contains(&server.metadata.name) && progress(server).is_some_and(|p| p.role != "Learner")
    };
    let votes = servers.iter().filter(is_voting).count();
    let has_quorum = 2 * votes > view.voters.len();
    let leader = best.filter(|(_, progress)| has_quorum && progress.role == "Leader");
    status.leader = leader
        .map(|(server, _)| server.metadata.name.clone())
        .unwrap_or_default();

    status.tenants = view.tenants;
    status.bytes = view.bytes;
    status.redundant = view.voters.len() >= 3;

    let no_quorum = quorum_problem(group);
    let problems = [
        (id.is_none(), "waiting for its ID"),
        (!status.established, "waiting for its servers to join"),
        (!has_quorum, no_quorum.as_str()),
        (status.leader.is_empty(), "it is electing a leader"),
    ];
    let problem = problems.into_iter().find(|(applies, _)| *applies);
    status.message = problem.map(|(_, text)| text.to_owned()).unwrap_or_default();
    status.ready = problem.is_none();

    if status.ready && !status.restore_command.is_empty() {
        status.message = format!("it {}", restore_notice(&status.restore_command));
    }
    status
}

/// Validates a store group and returns all errors.
pub fn validate(old: Option<&StoreGroup>, new: &StoreGroup) -> Vec<Cause> {
    let spec = &new.spec;
    let before = old.unwrap_or(new);
    let mut causes = Vec::new();
    let mut reject_if = |fails: bool, field: &str, rule: &str| {
        if fails {
            causes.push(Cause::invalid(field, format!("Invalid value: {rule}")));
        }
    };

    if let Err(reason) = name::check_label(new.name()) {
        reject_if(true, "metadata.name", &format!("{:?}: {reason}", new.name()));
    }
    let is_reserved = old.is_none() && [BUILT_IN_NAME, "management"].contains(&new.name());
    reject_if(is_reserved, "metadata.name", "a built-in group has this name");

    let immutable = "field is immutable; create another group, and move the tenant clusters to it";
    reject_if(old.is_none() && spec.region.is_empty(), "spec.region", "must be set");
    reject_if(before.spec.class != spec.class, "spec.class", immutable);
    reject_if(before.spec.region != spec.region, "spec.region", immutable);

    let repeats = BTreeSet::from_iter(&spec.voters).len() < spec.voters.len();
    let too_many = format!("must name at most {MAX_VOTERS} servers, each once");
    reject_if(repeats || spec.voters.len() > MAX_VOTERS, "spec.voters", &too_many);
    let names_servers = !spec.voters.is_empty() || !spec.learner.is_empty();
    reject_if(
        names_servers && !spec.is_regional(),
        "spec",
        "only a regional group has voters and a learner of its own",
    );

    let changes_servers = (&before.spec.voters, &before.spec.learner) != (&spec.voters, &spec.learner);
    let repair = before.status.active_repair();
    reject_if(
        changes_servers && repair.is_some_and(|repair| repair.phase == RepairPhase::Requested),
        "spec",
        "cannot change while a repair is requested; wait, or run `hanse store-group repair NAME --abort`",
    );
    causes
}

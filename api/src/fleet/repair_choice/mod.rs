//! Chooses the data and the servers with which a regional store group is repaired. No I/O.

#[cfg(test)]
mod tests;

use super::residency::Residency;
use super::store_group::StoreGroup;
use super::store_repair::RepairPlan;
use crate::time::Timestamp;
use serde::{Deserialize, Serialize};
use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::fmt;

/// Maximum number of backups in a [`RepairOffer`], and of damaged ones that a group remembers.
pub const MAX_OFFERED_BACKUPS: usize = 16;
/// Maximum number of names in a [`TenantList`].
const MAX_LISTED_TENANTS: usize = 3;

/// What one running server has of a store group.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct RepairOffer {
    /// Name of the server.
    pub server: String,
    /// Its Raft node ID.
    pub id: u64,
    /// Its region.
    pub region: String,
    /// The latest generation of the group that it has heard of.
    pub generation: u32,
    /// Its replica, even if that is stopped.
    pub replica: Option<OfferedReplica>,
    /// The newest readable backups in the storage of the group's region, as this server reads it, newest first. They
    /// may lack tenant clusters.
    pub backups: Vec<OfferedBackup>,
    /// Reason why it cannot read that storage.
    pub storage_problem: String,
    /// The servers that do not respond, if their part of the built-in storage may have newer backups than those.
    pub silent_holders: Vec<String>,
}

/// A server's replica.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct OfferedReplica {
    /// Generation of its last log entry.
    pub generation: u32,
    /// Term of that entry. A later generation has later terms.
    pub term: u64,
    /// Index of that entry.
    pub index: u64,
    /// Its store revision.
    pub revision: i64,
    /// Time of the last write that it has applied.
    pub last_write: Option<Timestamp>,
    /// IDs of the voters in its log. There are two sets while they change.
    pub voter_sets: Vec<BTreeSet<u64>>,
    /// True if it is in contact with a leader.
    pub has_leader: bool,
}

/// A scheduled backup.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct OfferedBackup {
    /// Its name.
    pub name: String,
    /// Time at which it was taken.
    pub time: Timestamp,
    /// Store revision of the group in it. A later generation has higher revisions.
    pub revision: i64,
    /// The tenant clusters of the group that it lacks, and that an earlier backup has.
    pub from_earlier: TenantList,
    /// Time of the oldest backup that those need.
    pub earliest_time: Option<Timestamp>,
    /// The tenant clusters of the group that neither it nor a usable earlier backup has.
    pub without_data: TenantList,
}

/// A number of tenant clusters, with the first few names.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct TenantList {
    count: usize,
    names: Vec<String>,
}

impl TenantList {
    /// Adds the tenant cluster `project/name`.
    pub fn push(&mut self, name: String) {
        self.count += 1;
        if self.names.len() < MAX_LISTED_TENANTS {
            self.names.push(name);
        }
    }
}

impl fmt::Display for TenantList {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.names.join(", "))?;
        match self.count.saturating_sub(self.names.len()) {
            0 => Ok(()),
            more => write!(f, " and {more} more"),
        }
    }
}

/// The reason why a store group is not repaired, with the remedy.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum RepairRefusal {
    /// It follows the management group.
    #[error("it is on every server, so it has a quorum whenever the installation has one; run `hanse doctor`")]
    NotRegional,
    /// It has no data.
    #[error("it has never started; name running servers with `hanse store-group update`, or delete it")]
    NotEstablished,
    /// It works.
    #[error("it has a quorum; to replace one of its servers without a loss, run `hanse store-group update`")]
    HasQuorum,
    /// The requested server is unknown or down.
    #[error("no server named {0:?} responds; choose one that `hanse server list` shows as online")]
    NoSuchServer(String),
    /// Its region is empty, and there is no replica elsewhere.
    #[error(
        "no replica has survived, and region {0} has no running server; first add one there with `hanse server join`"
    )]
    NoServer(String),
    /// The data would leave the regions of a project.
    #[error(
        "it has data of project {project}, whose residency excludes region {region}; use a server of region {home}, \
         and first add one with `hanse server join` if none is running"
    )]
    Residency {
        /// Name of the project.
        project: String,
        /// The region that the data would go to.
        region: String,
        /// The region of the group.
        home: String,
    },
}

/// A replica or a backup, with the server that has it.
struct Offered<'a, T> {
    by: &'a RepairOffer,
    data: &'a T,
}

/// Plans the repair of `group` from the `offers` of all servers that respond.
///
/// `on` names the only voter, or is empty. `projects` has the residency of each project with data in the group.
///
/// # Errors
///
/// Returns the reason why the group must not be repaired, or not in this way.
pub fn plan(
    group: &StoreGroup,
    offers: &[RepairOffer],
    on: &str,
    projects: &BTreeMap<String, Residency>,
) -> Result<RepairPlan, RepairRefusal> {
    let spec = &group.spec;
    if !spec.is_regional() {
        return Err(RepairRefusal::NotRegional);
    }
    if !group.status.established {
        return Err(RepairRefusal::NotEstablished);
    }

    let replica = newest_replica(group, offers, on);
    if replica.as_ref().is_some_and(|newest| has_quorum(group, offers, newest)) {
        return Err(RepairRefusal::HasQuorum);
    }

    let mut candidates = candidates(group, offers, on, replica.as_ref().map(|replica| replica.by))?;
    let first = candidates[0];
    check_residency(group, &first.region, projects)?;

    // A group has other backups in another region.
    let readers = candidates.iter().copied().filter(|by| by.region == spec.region);
    let backup = newest_backup(group, readers);
    let backup_revision = backup.as_ref().map_or(0, |backup| backup.data.revision);
    let replica = replica.filter(|replica| replica.data.revision >= backup_revision);
    let holders = [replica.as_ref().map(|one| one.by), backup.as_ref().map(|one| one.by)];
    let server = holders.into_iter().flatten().next().unwrap_or(first);

    candidates.sort_by_key(|candidate| candidate.id != server.id);
    let voters = candidates.iter().take(spec.voters.len().max(1));
    let is_learner = |offer: &&RepairOffer| offer.server == spec.learner && offer.region != first.region;
    let learner = offers.iter().find(is_learner);
    let generations = offers.iter().map(|offer| offer.generation);

    let mut plan = RepairPlan {
        generation: generations.fold(group.status.generation, u32::max) + 1,
        server: server.server.clone(),
        server_id: server.id,
        from_replica: replica.is_some(),
        backup: backup.as_ref().map(|one| one.data.name.clone()).unwrap_or_default(),
        region: first.region.clone(),
        voters: voters.map(|voter| voter.server.clone()).collect(),
        learner: learner.map(|offer| offer.server.clone()).unwrap_or_default(),
        ..RepairPlan::default()
    };
    if plan.region != spec.region {
        plan.former_region.clone_from(&spec.region);
    }
    describe_source(&mut plan, replica.as_ref(), backup.as_ref().map(|one| one.data));
    let reader = backup.as_ref().map_or(first, |one| one.by);
    plan.losses.extend(unread_backups(group, reader));
    plan.losses.extend(other_losses(group, offers));
    plan.code = code(group, &plan);
    Ok(plan)
}

/// Returns the `source` and `losses` that a repair of `group` can be expected to have once its region has a
/// server again, or `None` if the `offers` have none of its data.
pub(super) fn preview(group: &StoreGroup, offers: &[RepairOffer]) -> Option<RepairPlan> {
    let backup = newest_backup(group, offers);
    let backup_revision = backup.as_ref().map_or(0, |backup| backup.data.revision);
    let replica = newest_replica(group, offers, "").filter(|replica| replica.data.revision >= backup_revision);
    let holders = [replica.as_ref().map(|one| one.by), backup.as_ref().map(|one| one.by)];
    let holder = holders.into_iter().flatten().next()?;

    let mut plan = RepairPlan {
        server: holder.server.clone(),
        ..RepairPlan::default()
    };
    describe_source(&mut plan, replica.as_ref(), backup.as_ref().map(|one| one.data));
    Some(plan)
}

/// Returns the replica with the most recent log, by the rule of Raft's elections. Of equal ones, it is one that can
/// stay where it is.
fn newest_replica<'a>(group: &StoreGroup, offers: &'a [RepairOffer], on: &str) -> Option<Offered<'a, OfferedReplica>> {
    let replicas = offers.iter().filter_map(|by| {
        let data = by.replica.as_ref()?;
        Some(Offered { by, data })
    });
    replicas.max_by_key(|replica| {
        let is_requested = replica.by.server == on;
        let is_inside = replica.by.region == group.spec.region;
        let position = (replica.data.term, replica.data.index);
        (position, is_requested, is_inside, Reverse(replica.by.id))
    })
}

/// Returns true if the servers that respond can serve the generation that `group` names. Voters count by their IDs,
/// because a new server under the name of a lost one does not have its vote.
fn has_quorum(group: &StoreGroup, offers: &[RepairOffer], newest: &Offered<'_, OfferedReplica>) -> bool {
    let generation = group.status.generation;
    // After a restore, the registry may name voters that a later repair has replaced.
    if newest.data.generation != generation || offers.iter().any(|offer| offer.generation > generation) {
        return false;
    }

    // The server that has begun a repair may only be handing the group over, and calls go only to the named voters.
    let voter_sets = &newest.data.voter_sets;
    let is_only_voter = *voter_sets == [BTreeSet::from([newest.by.id])];
    if is_only_voter && !offers.iter().any(|offer| group.spec.voters.contains(&offer.server)) {
        return false;
    }

    let mut running = BTreeSet::new();
    for offer in offers {
        if let Some(replica) = offer.replica.as_ref().filter(|one| one.generation == generation) {
            if replica.has_leader {
                return true;
            }
            running.insert(offer.id);
        }
    }
    let is_majority = |voters: &BTreeSet<u64>| 2 * voters.intersection(&running).count() > voters.len();
    !voter_sets.is_empty() && voter_sets.iter().all(is_majority)
}

/// Returns the servers that may vote afterwards, the former voters first. There is at least one, and all are in one
/// region. The group leaves its region only on request, or if no server is left there.
fn candidates<'a>(
    group: &StoreGroup,
    offers: &'a [RepairOffer],
    on: &str,
    with_replica: Option<&'a RepairOffer>,
) -> Result<Vec<&'a RepairOffer>, RepairRefusal> {
    let spec = &group.spec;
    if !on.is_empty() {
        let requested = offers.iter().find(|offer| offer.server == on);
        let requested = requested.ok_or_else(|| RepairRefusal::NoSuchServer(on.to_owned()))?;
        return Ok(vec![requested]);
    }

    let in_region = |region: &str| Vec::from_iter(offers.iter().filter(|offer| offer.region == region));
    let mut servers = in_region(&spec.region);
    if servers.is_empty() {
        let elsewhere = with_replica.ok_or_else(|| RepairRefusal::NoServer(spec.region.clone()))?;
        servers = in_region(&elsewhere.region);
    }

    servers.sort_by_key(|offer| (!spec.voters.contains(&offer.server), offer.id));
    Ok(servers)
}

fn check_residency(
    group: &StoreGroup,
    region: &str,
    projects: &BTreeMap<String, Residency>,
) -> Result<(), RepairRefusal> {
    // Data that is in the wrong region already can migrate only once its group works again.
    let is_leaving = region != group.spec.region;
    match projects.iter().find(|(_, residency)| !residency.allows_region(region)) {
        Some((project, _)) if is_leaving => Err(RepairRefusal::Residency {
            project: project.clone(),
            region: region.to_owned(),
            home: group.spec.region.clone(),
        }),
        _ => Ok(()),
    }
}

/// Returns the newest backup that one of the `readers` can read. Those from before the creation of `group` belong to a
/// deleted group of the same name.
fn newest_backup<'a>(
    group: &StoreGroup,
    readers: impl IntoIterator<Item = &'a RepairOffer>,
) -> Option<Offered<'a, OfferedBackup>> {
    let damaged = group.status.repair.as_ref().map(|repair| &repair.damaged_backups);
    // The time of a backup has only whole seconds.
    let created = group.metadata.creation_timestamp.unwrap_or_default().as_millis() / 1000 * 1000;

    let mut backups = Vec::new();
    for by in readers {
        for data in &by.backups {
            if data.time.as_millis() >= created && !damaged.is_some_and(|names| names.contains(&data.name)) {
                backups.push(Offered { by, data });
            }
        }
    }
    backups
        .into_iter()
        .min_by_key(|backup| Reverse((backup.data.revision, backup.data.time)))
}

/// What tenant clusters do that a repair leaves without data.
const AWAIT_RESTORE: &str = "wait for `hanse backup restore`, or for `hanse snapshot restore --skip-safety-snapshot`";

/// Adds the source to `plan`, and the data that it lacks.
fn describe_source(
    plan: &mut RepairPlan,
    replica: Option<&Offered<'_, OfferedReplica>>,
    backup: Option<&OfferedBackup>,
) {
    let server = &plan.server;
    if let Some(replica) = replica {
        let revision = replica.data.revision;
        let time = replica.data.last_write.map(|time| format!(" of {time}"));
        let time = time.unwrap_or_default();
        plan.source = format!("the replica on {server}, at revision {revision}{time}");
        plan.losses = vec![format!("the writes that {server} has not received")];
    } else if let Some(backup) = backup {
        plan.source = format!("the backup {}", backup.name);
        plan.losses = backup_losses(backup);
    } else {
        "no data, because no server that responds has a replica or a usable backup".clone_into(&mut plan.source);
        plan.losses = vec![format!("all data of its tenant clusters, which then {AWAIT_RESTORE}")];
    }
}

/// Returns what is lost if `backup` is the source.
fn backup_losses(backup: &OfferedBackup) -> Vec<String> {
    let mut losses = vec![format!(
        "every write since {}, unless you restore a later snapshot or time afterwards (see `hanse snapshot list`)",
        backup.time
    )];
    if let Some(time) = backup.earliest_time {
        losses.push(format!(
            "earlier writes, back to {time}, of the tenant clusters that come from older backups: {}",
            backup.from_earlier
        ));
    }
    if backup.without_data.count > 0 {
        losses.push(format!(
            "all data of the tenant clusters that no available backup has, which then {AWAIT_RESTORE}: {}",
            backup.without_data
        ));
    }

    losses.push("the data of deleted tenant clusters; after an undelete, they wait for `hanse backup restore`".into());
    losses
}

/// Returns the loss of not knowing all backups, if `voter` cannot read them or some of their servers are silent.
fn unread_backups(group: &StoreGroup, voter: &RepairOffer) -> Option<String> {
    let home = &group.spec.region;
    if voter.region != *home {
        return Some(format!(
            "any newer data in its backups, which only a server of region {home} can use"
        ));
    }

    let server = &voter.server;
    let problem = &voter.storage_problem;
    if !problem.is_empty() {
        return Some(format!(
            "any newer data in its backups, which {server} cannot read: {problem}"
        ));
    }

    if voter.silent_holders.is_empty() {
        return None;
    }
    Some(format!(
        "any newer backup on a server that does not respond ({}); if it can be started, do that before the repair",
        voter.silent_holders.join(", ")
    ))
}

/// Returns what every repair loses.
fn other_losses(group: &StoreGroup, offers: &[RepairOffer]) -> Vec<String> {
    let spec = &group.spec;
    let members = spec.voters.iter().chain([&spec.learner]).map(String::as_str);
    let is_silent = |name: &&str| !name.is_empty() && offers.iter().all(|offer| offer.server != *name);
    let silent = Vec::from_iter(members.filter(is_silent)).join(", ");

    let mut losses = Vec::new();
    if !silent.is_empty() {
        losses.push(format!(
            "the replicas on {silent}, which are erased if they return, even if they are newer"
        ));
    }
    losses.push("changes to the hosts, sleep states and nodes of its tenant clusters since the last contact".into());
    losses.push("their service account tokens and client certificates, which are revoked".into());
    losses
}

/// Returns the text by which a request confirms `plan`. It omits the position of a replica, which can only advance.
fn code(group: &StoreGroup, plan: &RepairPlan) -> String {
    let source = if plan.from_replica {
        "replica"
    } else {
        plan.backup.as_str()
    };
    let id = group.status.id;
    let voters = plan.voters.join(",");
    format!(
        "{id}/{}/{}/{source}/{voters}/{}",
        plan.generation, plan.server_id, plan.learner
    )
}

//! Plans what remains to be done for the lost servers and hosts of a region. No I/O.
//!
//! Nothing records the progress of a replacement. Each step removes its own cause, so the next plan lacks it
//! (`docs/design/servers.md#replacing-a-region`).

#[cfg(test)]
mod tests;

use super::cluster::Cluster;
use super::repair_choice::{self, RepairOffer, RepairRefusal};
use super::residency::Residency;
use super::server::Server;
use super::store_group::{StoreGroup, StoreGroupSpec, is_repair_underway};
use super::store_repair::{RepairPhase, RepairPlan};
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::fmt;

/// Returns the command that replaces the lost machines of `region`, which is empty if it is unknown.
pub fn replace_command(region: &str) -> String {
    let region = if region.is_empty() { "REGION" } else { region };
    format!("hanse region replace {region}")
}

/// The state from which a replacement is planned.
#[derive(Clone, Debug, Default)]
pub struct FleetSurvey {
    /// All servers, with their live status.
    pub servers: Vec<Server>,
    /// All regional store groups.
    pub groups: Vec<GroupSurvey>,
    /// The connected clusters of the region.
    pub hosts: Vec<HostSurvey>,
}

/// A regional store group.
#[derive(Clone, Debug, Default)]
pub struct GroupSurvey {
    /// The group, with its live status.
    pub group: StoreGroup,
    /// What the running servers have of it, if [`may_need_repair`].
    pub offers: Vec<RepairOffer>,
    /// The residency of each project with data in it.
    pub projects: BTreeMap<String, Residency>,
    /// True if it has had no contact since a write-off or a repair.
    pub is_written_off: bool,
}

/// A connected cluster.
#[derive(Clone, Debug, Default)]
pub struct HostSurvey {
    /// The connected cluster.
    pub cluster: Cluster,
    /// True if no agent may connect for it.
    pub is_revoked: bool,
    /// True if tenant clusters, standbys or spaces are placed on it.
    pub is_in_use: bool,
}

/// One request of a replacement.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub enum ReplacementStep {
    /// Requests the repair of a store group.
    Repair {
        /// Name of the group.
        group: String,
        /// The plan of the repair.
        plan: Box<RepairPlan>,
    },
    /// Waits for a repair that is underway.
    FinishRepair {
        /// Name of the group.
        group: String,
    },
    /// Writes off a store group that cannot be repaired yet.
    WriteOff {
        /// Name of the group.
        group: String,
    },
    /// Gives a store group running servers in place of lost ones.
    SetMembers {
        /// Name of the group.
        group: String,
        /// All of its voters.
        voters: Vec<String>,
        /// Its learner, or empty.
        learner: String,
    },
    /// Revokes the agent of a host that is still in use.
    RevokeAgent {
        /// Name of the connected cluster.
        host: String,
    },
    /// Removes a server.
    RemoveServer {
        /// Name of the server.
        server: String,
        /// Its Raft node ID, which a new server of that name does not have.
        id: u64,
    },
    /// Deletes a connected cluster, which also revokes its agent.
    RemoveHost {
        /// Name of the connected cluster.
        host: String,
    },
}

impl ReplacementStep {
    /// Returns true if the confirmation of this step also applies to the `later` one of another plan.
    pub fn covers(&self, later: &Self) -> bool {
        match (self, later) {
            (Self::Repair { plan, .. }, Self::Repair { plan: other, .. }) => plan.code == other.code,
            (Self::Repair { group, .. }, Self::FinishRepair { group: other }) => group == other,
            (Self::RevokeAgent { host }, Self::RemoveHost { host: other }) => host == other,
            _ => self == later,
        }
    }

    /// Returns true if it gives up no machine and no store group, and only puts running servers to use.
    pub fn only_restores(&self) -> bool {
        match self {
            Self::Repair { plan, .. } => plan.from_replica || !plan.backup.is_empty(),
            Self::FinishRepair { .. } | Self::SetMembers { .. } => true,
            Self::WriteOff { .. } | Self::RevokeAgent { .. } | Self::RemoveServer { .. } | Self::RemoveHost { .. } => {
                false
            }
        }
    }
}

impl fmt::Display for ReplacementStep {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Repair { group, plan } => {
                let voters = plan.voters.join(", ");
                write!(f, "repair store group {group} on {voters}, from {}", plan.source)
            }
            Self::FinishRepair { group } => write!(f, "finish the repair of store group {group}"),
            Self::WriteOff { group } => write!(f, "write off store group {group}, to free its part of the quotas"),
            Self::SetMembers { group, voters, learner } => {
                write!(f, "give store group {group} the voters {}", voters.join(", "))?;
                if learner.is_empty() {
                    return Ok(());
                }
                write!(f, ", with a copy on the learner {learner}")
            }
            Self::RevokeAgent { host } => {
                write!(f, "revoke the agent of host {host}, which is removed once it is empty")
            }
            Self::RemoveServer { server, .. } => write!(f, "remove server {server}"),
            Self::RemoveHost { host } => write!(f, "remove host {host}, and revoke its agent"),
        }
    }
}

/// What remains of the replacement of a region. It is the response of the subresource `replaceplan`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct ReplacementPlan {
    /// The steps that can be taken now, in their order.
    pub steps: Vec<ReplacementStep>,
    /// Descriptions of what they lose.
    pub losses: Vec<String>,
    /// Descriptions of what is left to a later run, each with what it waits for.
    pub postponed: Vec<String>,
    /// The lost hosts whose agents are revoked already, so that only their removal is left.
    pub revoked_hosts: Vec<String>,
    /// True if the region has no running server, or too few for a store group.
    pub lacks_server: bool,
    /// True if the region has no host that is online.
    pub lacks_host: bool,
    /// URL of a running server, through which machines can join.
    pub join_url: String,
}

impl ReplacementPlan {
    /// Returns true if the confirmation of this plan also applies to the `later` step of another one.
    pub fn covers(&self, later: &ReplacementStep) -> bool {
        self.is_removal_of_revoked_host(later) || self.steps.iter().any(|step| step.covers(later))
    }

    /// Returns true if `step` removes a host whose agent is revoked already.
    pub fn is_removal_of_revoked_host(&self, step: &ReplacementStep) -> bool {
        matches!(step, ReplacementStep::RemoveHost { host } if self.revoked_hosts.contains(host))
    }

    /// Returns true if all that remains is to remove hosts, whose tenant clusters have another one to go to.
    pub const fn awaits_empty_hosts(&self) -> bool {
        let has_only_hosts = self.steps.is_empty() && self.postponed.len() == self.revoked_hosts.len();
        has_only_hosts && !self.revoked_hosts.is_empty() && !self.lacks_host
    }
}

/// A store group that depends on a lost server, and that no new server would help.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("store group {group} cannot be repaired: {reason}")]
pub struct BlockedGroup {
    /// Name of the group.
    pub group: String,
    /// The reason, with the remedy.
    pub reason: RepairRefusal,
}

/// Returns true if the plan for `region` needs the offers for `group`, which has its live status.
pub fn may_need_repair(region: &str, group: &StoreGroup) -> bool {
    group.spec.region == region && !group.status.ready
}

/// Plans the replacement of the servers and hosts of `region` that do not respond.
///
/// Repairs come first, because one may still find its backup damaged, and must then leave everything as it was. The
/// lost servers go after the changes of the store groups, because they are the only sign that those are due.
///
/// # Errors
///
/// Returns the store group that would keep a lost server from being removed.
pub fn plan(region: &str, fleet: &FleetSurvey) -> Result<ReplacementPlan, BlockedGroup> {
    let mut planner = Planner::new(region, fleet);

    let mut repaired = Vec::new();
    for survey in &fleet.groups {
        repaired.push(planner.plan_repair(survey)?);
    }
    for (survey, outcome) in fleet.groups.iter().zip(repaired) {
        match outcome {
            Outcome::Serves(spec) => planner.plan_members(survey, &spec),
            Outcome::Waits => planner.plan_write_off(survey),
        }
    }

    planner.plan_machines();
    Ok(planner.plan)
}

/// The state of a store group after the repairs.
enum Outcome {
    /// It has these servers.
    Serves(StoreGroupSpec),
    /// It needs a new server in its region.
    Waits,
}

struct Planner<'a> {
    region: &'a str,
    fleet: &'a FleetSurvey,
    /// The servers of the region that do not respond.
    lost: Vec<&'a Server>,
    /// The servers that respond, those of the region first.
    running: Vec<&'a Server>,
    plan: ReplacementPlan,
}

impl<'a> Planner<'a> {
    fn new(region: &'a str, fleet: &'a FleetSurvey) -> Self {
        let (mut running, mut lost): (Vec<&Server>, Vec<&Server>) =
            fleet.servers.iter().partition(|server| server.status.online);
        running.sort_by_key(|server| (server.spec.region != region, server.spec.id));
        lost.retain(|server| server.spec.region == region);

        let plan = ReplacementPlan {
            lacks_server: running.iter().all(|server| server.spec.region != region),
            lacks_host: fleet.hosts.iter().all(|host| !host.cluster.status.online),
            join_url: running
                .first()
                .map(|server| server.spec.gateway.clone())
                .unwrap_or_default(),
            ..ReplacementPlan::default()
        };
        Self {
            region,
            fleet,
            lost,
            running,
            plan,
        }
    }

    fn is_lost(&self, name: &str) -> bool {
        self.lost.iter().any(|server| server.name() == name)
    }

    /// Returns true if the latest repair of `group` takes it out of the region, or has done so.
    fn has_left(&self, group: &StoreGroup) -> bool {
        let repair = group.status.repair.as_deref();
        repair.is_some_and(|repair| repair.plan.former_region == self.region && repair.phase != RepairPhase::Failed)
    }

    fn plan_repair(&mut self, survey: &GroupSurvey) -> Result<Outcome, BlockedGroup> {
        let group = &survey.group;
        let name = group.name().to_owned();

        let is_own = group.spec.region == self.region || self.has_left(group);
        let underway = group
            .status
            .active_repair()
            .filter(|_| is_own && is_repair_underway(group, &self.fleet.servers));
        if let Some(repair) = underway {
            self.plan.steps.push(ReplacementStep::FinishRepair { group: name });
            return Ok(Outcome::Serves(spec_after(group, &repair.plan)));
        }
        if !may_need_repair(self.region, group) {
            return Ok(Outcome::Serves(group.spec.clone()));
        }

        match repair_choice::plan(group, &survey.offers, "", &survey.projects) {
            Ok(plan) => {
                let spec = spec_after(group, &plan);
                self.add_repair(name, plan);
                Ok(Outcome::Serves(spec))
            }
            Err(RepairRefusal::NoServer(_) | RepairRefusal::Residency { .. }) => Ok(Outcome::Waits),
            Err(reason @ RepairRefusal::NotEstablished)
                if group.spec.voters.iter().any(|voter| self.is_lost(voter)) =>
            {
                Err(BlockedGroup { group: name, reason })
            }
            Err(_) => Ok(Outcome::Serves(group.spec.clone())),
        }
    }

    fn add_repair(&mut self, group: String, plan: RepairPlan) {
        let losses = &mut self.plan.losses;
        losses.extend(plan.losses.iter().map(|loss| format!("of store group {group}: {loss}")));
        if plan.region != self.region {
            losses.push(format!(
                "of store group {group}: its place in region {}. It moves to {} with its tenant clusters, unless you \
                 first add a server to its own region",
                self.region, plan.region
            ));
        }

        let plan = Box::new(plan);
        self.plan.steps.push(ReplacementStep::Repair { group, plan });
    }

    fn plan_write_off(&mut self, survey: &GroupSurvey) {
        let group = survey.group.name().to_owned();
        let waits = format!(
            "the repair of store group {group} waits for a server in region {}",
            self.region
        );

        if let Some(repair) = repair_choice::preview(&survey.group, &survey.offers) {
            let describe = |loss: &String| format!("of store group {group}, at its repair: {loss}");
            self.plan.losses.extend(repair.losses.iter().map(describe));
            self.plan
                .postponed
                .push(format!("{waits}. It can then continue with {}", repair.source));
        } else {
            self.plan.losses.push(format!(
                "of store group {group}: all data of its tenant clusters, unless the new server can read a backup. No \
                 running server has found a backup or a replica"
            ));
            self.plan.postponed.push(waits);
        }
        if survey.is_written_off {
            return;
        }

        self.plan.losses.push(format!(
            "of store group {group}: the replicas on the lost servers, the moves to it, changes to the hosts and nodes \
             of its tenant clusters since the last contact, and their service account tokens and client certificates"
        ));
        self.plan.steps.push(ReplacementStep::WriteOff { group });
    }

    /// Replaces the lost servers of a group that has `spec` once it is repaired.
    fn plan_members(&mut self, survey: &GroupSurvey, spec: &StoreGroupSpec) {
        let name = survey.group.name();
        let mut changed = survey.group.clone();
        changed.spec.clone_from(spec);
        if spec.region == self.region {
            self.replace_voters(&mut changed);
        }

        // A group that has moved to its learner has none left.
        let has_moved = spec.region != survey.group.spec.region || self.has_left(&survey.group);
        let lacks_learner = has_moved && spec.learner.is_empty() && !self.lost.is_empty();
        if lacks_learner || self.is_lost(&spec.learner) {
            match self.choose_learner(&changed, &survey.projects) {
                Some(learner) => changed.spec.learner = learner,
                None => self.plan.losses.push(format!(
                    "of store group {name}: its learner, because no running server may have a copy. Name a new one \
                     with `hanse store-group update {name} --learner SERVER`"
                )),
            }
        }

        if changed.spec != *spec {
            self.plan.steps.push(ReplacementStep::SetMembers {
                group: name.to_owned(),
                voters: changed.spec.voters,
                learner: changed.spec.learner,
            });
        }
    }

    /// Puts other servers of the region in place of the voters that are lost or removed. Without one, the name stays,
    /// and so marks the place for a later run.
    fn replace_voters(&mut self, group: &mut StoreGroup) {
        let is_spare = |server: &&&Server| server.spec.region == self.region && !group.spec.has_member(server.name());
        let spares = Vec::from_iter(
            self.running
                .iter()
                .filter(is_spare)
                .map(|server| server.name().to_owned()),
        );
        let mut spares = spares.into_iter();

        for voter in &mut group.spec.voters {
            let is_removed = self.fleet.servers.iter().all(|server| server.name() != voter.as_str());
            if !is_removed && !self.is_lost(voter) {
                continue;
            }

            if let Some(spare) = spares.next() {
                *voter = spare;
            } else {
                self.plan.lacks_server = true;
                self.plan.postponed.push(format!(
                    "store group {} waits for a server in region {} to replace its voter {voter}",
                    group.metadata.name, self.region
                ));
            }
        }
    }

    /// Returns a running server outside the region of `group` that all of its `projects` allow.
    fn choose_learner(&self, group: &StoreGroup, projects: &BTreeMap<String, Residency>) -> Option<String> {
        let region_of = |name: &str| {
            let server = self.fleet.servers.iter().find(|server| server.name() == name)?;
            Some(server.spec.region.as_str())
        };

        let mut proposed = group.clone();
        for server in self
            .running
            .iter()
            .filter(|server| server.spec.region != group.spec.region)
        {
            server.name().clone_into(&mut proposed.spec.learner);
            if projects
                .values()
                .all(|residency| residency.allows_group(&proposed, region_of))
            {
                return Some(proposed.spec.learner);
            }
        }
        None
    }

    /// Revokes the agents first, so that sleeping tenant clusters leave their hosts while the servers are removed.
    fn plan_machines(&mut self) {
        // A connected cluster that no agent has ever used may be meant for a new machine.
        let is_lost = |host: &&HostSurvey| !host.cluster.status.online && !host.cluster.status.phase.is_empty();
        let hosts = self.fleet.hosts.iter().filter(is_lost);
        let hosts = hosts.filter(|host| host.cluster.metadata.deletion_timestamp.is_none());
        let (used, empty): (Vec<&HostSurvey>, Vec<&HostSurvey>) = hosts.partition(|host| host.is_in_use);

        let plan = &mut self.plan;
        let revoked = used.iter().chain(&empty).filter(|survey| survey.is_revoked);
        plan.revoked_hosts = revoked.map(|survey| survey.cluster.name().to_owned()).collect();

        for survey in used {
            let host = survey.cluster.name().to_owned();
            plan.postponed.push(format!(
                "the removal of host {host} waits until its tenant clusters and spaces have left it, or are deleted"
            ));
            if !survey.is_revoked {
                plan.steps.push(ReplacementStep::RevokeAgent { host });
            }
        }
        for server in &self.lost {
            plan.steps.push(ReplacementStep::RemoveServer {
                server: server.name().to_owned(),
                id: server.spec.id,
            });
        }
        for survey in empty {
            let host = survey.cluster.name().to_owned();
            plan.losses
                .push(format!("of host {host}: its labels, limits and access list"));
            plan.steps.push(ReplacementStep::RemoveHost { host });
        }
    }
}

/// Returns the spec that `group` has after the repair with `plan`.
fn spec_after(group: &StoreGroup, plan: &RepairPlan) -> StoreGroupSpec {
    StoreGroupSpec {
        class: group.spec.class,
        region: plan.region.clone(),
        voters: plan.voters.clone(),
        learner: plan.learner.clone(),
    }
}

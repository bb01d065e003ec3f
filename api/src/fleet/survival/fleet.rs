//! The servers and hosts of an installation, reduced to what decides about survival.

use crate::fleet::store_group::{StoreGroup, live_status};
use crate::fleet::{MemberRole, Region, Server};
use std::collections::BTreeMap;
use std::time::Duration;

/// A server that votes in a Raft group.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Voter {
    /// Name of the server.
    pub server: String,
    /// Region of the server.
    pub region: String,
    /// True if its vote can be relied on.
    pub is_up: bool,
}

/// A connected cluster whose agent has connected at some time, and is not revoked.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Host {
    /// Name of the connected cluster.
    pub name: String,
    /// Its region. Empty if that is not known.
    pub region: String,
    /// True if its agent is connected.
    pub is_up: bool,
    /// Slots that its tenant clusters use.
    pub load: usize,
    /// Maximum number of slots.
    pub capacity: usize,
}

/// The voters and hosts of an installation.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Fleet {
    /// Voters of the management group.
    pub management: Vec<Voter>,
    /// Voters of each store group, by its name.
    pub groups: BTreeMap<String, Vec<Voter>>,
    /// All hosts.
    pub hosts: Vec<Host>,
    /// Time for which each region accepts credentials without the management group.
    pub autonomy: BTreeMap<String, Duration>,
}

impl Fleet {
    /// Describes an installation. The `servers` must have their live status.
    pub fn new(servers: &[Server], groups: &[StoreGroup], regions: &[Region], hosts: Vec<Host>) -> Self {
        let management = Vec::from_iter(servers.iter().filter_map(management_voter));
        let of_group = |group: &StoreGroup| (group.name().to_owned(), voters_of(group, servers, &management));
        let of_region = |region: &Region| {
            let time = Duration::from_secs(region.spec.autonomy_seconds.into());
            (region.name().to_owned(), time)
        };

        Self {
            groups: groups.iter().map(of_group).collect(),
            autonomy: regions.iter().map(of_region).collect(),
            management,
            hosts,
        }
    }

    /// Returns the same fleet with every server and host up.
    #[must_use]
    pub fn repaired(&self) -> Self {
        let mut fleet = self.clone();
        for voter in fleet.groups.values_mut().flatten().chain(&mut fleet.management) {
            voter.is_up = true;
        }
        for host in &mut fleet.hosts {
            host.is_up = true;
        }
        fleet
    }

    /// Takes away all votes of the server `name`.
    pub fn remove_server(&mut self, name: &str) {
        for voters in self.groups.values_mut().chain([&mut self.management]) {
            voters.retain(|voter| voter.server != name);
        }
    }

    /// Takes the host `name` away.
    pub fn remove_host(&mut self, name: &str) {
        self.hosts.retain(|host| host.name != name);
    }

    /// Gives a regional `group` the voters in its spec.
    pub fn set_voters(&mut self, group: &StoreGroup, servers: &[Server]) {
        let is_online = |name: &str| servers.iter().any(|it| it.name() == name && it.status.online);
        let voters = group.spec.voters.iter().map(|name| Voter {
            server: name.clone(),
            region: group.spec.region.clone(),
            is_up: is_online(name),
        });
        self.groups.insert(group.name().to_owned(), voters.collect());
    }
}

/// Returns the vote of `server` in the management group. One that is being promoted may raise the quorum already.
fn management_voter(server: &Server) -> Option<Voter> {
    let role = server.status.role;
    matches!(role, MemberRole::Voter | MemberRole::Promoting).then(|| Voter {
        server: server.name().to_owned(),
        region: server.spec.region.clone(),
        is_up: server.status.online && role == MemberRole::Voter,
    })
}

/// Returns the voters that the replicas of `group` report, or else those that it should have.
fn voters_of(group: &StoreGroup, servers: &[Server], management: &[Voter]) -> Vec<Voter> {
    let is_in_contact = group.status.cut_off_since.is_none();
    let members = live_status(group, servers).members.into_iter();
    let reported = members.filter(|member| member.role == MemberRole::Voter);
    let mut voters = Vec::from_iter(reported.map(|member| Voter {
        server: member.server,
        region: member.region,
        is_up: member.online && is_in_contact,
    }));

    if !group.spec.is_regional() && voters.is_empty() {
        let down = |voter: &Voter| Voter {
            is_up: false,
            ..voter.clone()
        };
        return management.iter().map(down).collect();
    }

    // A voter keeps its place in the group even if its Server object is gone.
    let has_report = !voters.is_empty();
    let is_unreported = |name: &&String| !has_report || servers.iter().all(|server| server.name() != name.as_str());
    voters.extend(group.spec.voters.iter().filter(is_unreported).map(|name| Voter {
        server: name.clone(),
        region: group.spec.region.clone(),
        is_up: false,
    }));
    voters
}

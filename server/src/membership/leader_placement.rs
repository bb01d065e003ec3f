//! Leader placement: moves each Raft group's leader to a preferred region, if a server there can lead. That is the
//! `spec.region` of a StoreGroup, or for the built-in groups a Region with `spec.leaderPreference`. It also moves
//! leaders out of drained regions, whose preferences do not count.
//!
//! A write travels to the leader and from there to a majority, so the leader's location determines each region's write
//! latency.

use crate::changes::Changes;
use crate::status::pinged_servers;
use hanse_api::fleet::store_group::StoreGroup;
use hanse_api::fleet::{MemberRole, RaftGroupName, Region, Server};
use hanse_api::kinds::{REGIONS, STORE_GROUPS};
use hanse_base::clock::SharedClock;
use hanse_base::supervisor::error_chain;
use hanse_consensus::{GroupId, Node, NodeId};
use hanse_state::objects::{ObjectError, Objects};
use std::collections::BTreeMap;
use std::time::Duration;

/// Interval between placement checks.
const CHECK_INTERVAL: Duration = Duration::from_secs(1);
/// Number of consecutive checks that must select the same target. This keeps a flapping server from attracting
/// leadership each time.
const REQUIRED_CHECKS: u32 = 3;
/// Maximum lag of the target in entries. The old leader sends the missing ones before it steps down.
const MAX_LAG: u64 = 1000;

/// The server that the latest checks have selected as the next leader of a group.
struct Candidate {
    id: NodeId,
    /// Number of consecutive checks that selected it.
    checks: u32,
}

/// The regions from which a group should and should not be led.
struct Rule {
    preferred: Vec<String>,
    drained: Vec<String>,
}

impl Rule {
    /// Returns the rule of `group`, whose StoreGroup has the region `home`.
    fn new(group: GroupId, home: Option<&str>, regions: &[Region]) -> Self {
        let prefers = |region: &Region| match group {
            GroupId::MANAGEMENT => region.spec.leader_preference.contains(&RaftGroupName::Management),
            GroupId::TENANTS => region.spec.leader_preference.contains(&RaftGroupName::Tenants),
            _ => home == Some(region.name()),
        };
        let name = |region: &Region| region.metadata.name.clone();
        Self {
            preferred: regions
                .iter()
                .filter(|r| !r.spec.drain && prefers(r))
                .map(name)
                .collect(),
            drained: regions.iter().filter(|r| r.spec.drain).map(name).collect(),
        }
    }

    fn accepts(&self, region: &str) -> bool {
        let is_in = |names: &[String]| names.iter().any(|name| name == region);
        !is_in(&self.drained) && (self.preferred.is_empty() || is_in(&self.preferred))
    }
}

/// Returns the server to which the leader `me` should transfer `group`, or `None` if it should stay leader.
fn transfer_target(me: NodeId, group: GroupId, rule: &Rule, servers: &[Server]) -> Option<NodeId> {
    let is_drained = |server: &Server| rule.drained.contains(&server.spec.region);
    let is_preferred = |server: &Server| rule.preferred.contains(&server.spec.region);
    let own = servers.iter().find(|server| server.spec.id == me);
    if own.is_some_and(is_preferred) {
        return None;
    }

    let lag = |server: &Server| {
        let progress = server.status.groups.iter().find(|progress| progress.group == group.0);
        let progress = progress.filter(|progress| progress.role != "Learner");
        progress.and_then(|progress| progress.lag).filter(|lag| *lag <= MAX_LAG)
    };
    let can_lead =
        |server: &&Server| server.status.online && server.status.role == MemberRole::Voter && !is_drained(server);
    let eligible = servers.iter().filter(can_lead);

    if own.is_some_and(is_drained) {
        // Lags change between checks. A choice by lag might never be the same often enough.
        let current = eligible.filter(|server| lag(server).is_some());
        let best = current.min_by_key(|server| (!is_preferred(server), server.spec.id));
        return best.map(|server| server.spec.id);
    }

    let eligible = eligible.filter(|server| is_preferred(server));
    let least_lag = eligible.filter_map(|server| Some((lag(server)?, server.spec.id))).min();
    least_lag.map(|(_, id)| id)
}

/// Returns the groups that this server leads.
fn led_groups(node: &Node) -> Vec<GroupId> {
    let mut led = Vec::from_iter(node.stores().borrow().keys().copied());
    led.retain(|id| node.leadership(*id).is_some_and(|observed| observed.borrow().is_local));
    led
}

/// Returns those of the `led` groups that a server in `region` should not lead.
async fn misplaced(led: &[GroupId], objects: &Objects, region: &str) -> Result<BTreeMap<GroupId, Rule>, ObjectError> {
    let regions = objects.api::<Region>().local().select(|_| true).await?;
    let regions = Vec::from_iter(regions.into_iter().map(|region| region.object));
    let groups = objects.api::<StoreGroup>().local().select(|_| true).await?;

    let mut misplaced = BTreeMap::new();
    for &id in led {
        let spec = groups
            .iter()
            .find(|group| group.status.id == id.0 && id != GroupId::MANAGEMENT)
            .map(|group| &group.spec);
        let rule = Rule::new(id, spec.map(|spec| spec.region.as_str()), &regions);
        // All voters of a regional group are in one region.
        if !rule.accepts(region) && !spec.is_some_and(|spec| spec.is_regional()) {
            misplaced.insert(id, rule);
        }
    }
    Ok(misplaced)
}

/// Moves the leadership of groups away from this server in `region`, until the future is dropped.
pub(crate) async fn run(node: Node, objects: Objects, clock: SharedClock, region: String) {
    let mut targets: BTreeMap<GroupId, Candidate> = BTreeMap::new();
    let mut changes = Changes::new(&objects, &clock, &[REGIONS, STORE_GROUPS]);
    // The groups that this server led at the last check, if that found none of them misplaced.
    let mut settled: Option<Vec<GroupId>> = None;
    loop {
        let must_read = changes.sleep(CHECK_INTERVAL).await;
        let groups = led_groups(&node);
        if !must_read && settled.as_ref() == Some(&groups) {
            continue;
        }

        let found = misplaced(&groups, &objects, &region).await;
        settled = found.as_ref().is_ok_and(BTreeMap::is_empty).then_some(groups);
        let led = found.unwrap_or_else(|error| {
            tracing::debug!(error = error_chain(&error), "cannot list the regions and store groups");
            BTreeMap::new()
        });
        targets.retain(|id, _| led.contains_key(id));
        if led.is_empty() {
            continue;
        }

        let servers = pinged_servers(&node, &objects).await;
        for (group, rule) in led {
            let Some(to) = transfer_target(node.id(), group, &rule, &servers) else {
                targets.remove(&group);
                continue;
            };

            let checks = match targets.get(&group) {
                Some(before) if before.id == to => before.checks + 1,
                Some(_) | None => 1,
            };
            targets.insert(group, Candidate { id: to, checks });
            if checks < REQUIRED_CHECKS {
                continue;
            }

            targets.remove(&group);
            tracing::info!(group = %group, target = to, "transferring leadership to another region");
            if let Err(error) = node.transfer_leadership(group, to).await {
                tracing::warn!(
                    group = %group,
                    target = to,
                    error = error_chain(&error),
                    "cannot transfer leadership"
                );
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use hanse_api::fleet::GroupProgress;

    fn region(name: &str, preference: &[RaftGroupName]) -> Region {
        let mut region = Region::default();
        region.metadata.name = name.into();
        region.spec.leader_preference = preference.to_vec();
        region
    }

    /// ID, region, online, role and lag.
    type Row = (NodeId, &'static str, bool, MemberRole, Option<u64>);

    fn server((id, region, online, role, lag): Row) -> Server {
        let mut server = Server::default();
        (server.spec.id, server.spec.region) = (id, region.into());
        (server.status.online, server.status.role) = (online, role);
        server.status.groups = vec![GroupProgress {
            group: GroupId::TENANTS.0,
            lag,
            ..GroupProgress::default()
        }];
        server
    }

    #[test]
    fn leadership_leaves_a_drained_region_and_does_not_return() {
        let id = GroupId::TENANTS;
        let mut drained = region("us", &[RaftGroupName::Tenants]);
        drained.spec.drain = true;
        let regions = [drained, region("ap", &[RaftGroupName::Tenants])];
        for (case, me, (eu_online, ap_online), expected) in [
            ("a preferred region first", 1, (true, true), Some(4)),
            ("else any other region", 1, (true, false), Some(3)),
            ("no other region can lead", 1, (false, false), None),
            ("not back, although preferred", 3, (true, false), None),
        ] {
            let rows = [
                (1, "us", true),
                (2, "us", true),
                (3, "eu", eu_online),
                (4, "ap", ap_online),
            ];
            let servers = rows.map(|(id, home, online)| server((id, home, online, MemberRole::Voter, Some(0))));
            assert_eq!(
                transfer_target(me, id, &Rule::new(id, None, &regions), &servers),
                expected,
                "{case}"
            );
        }
    }

    #[test]
    fn leadership_moves_to_an_eligible_server_in_a_preferred_region() {
        let id = GroupId::TENANTS;
        let regions = [
            region("eu", &[RaftGroupName::Tenants]),
            region("us", &[RaftGroupName::Management]),
        ];
        let own_region = Rule::new(GroupId(2), Some("us"), &regions);
        assert!(own_region.accepts("us") && !own_region.accepts("eu"));
        let me: Row = (1, "us", true, MemberRole::Voter, Some(0));
        let cases: [(&str, &[Row], Option<NodeId>); 6] = [
            (
                "least lag wins",
                &[
                    (2, "eu", true, MemberRole::Voter, Some(9)),
                    (3, "eu", true, MemberRole::Voter, Some(2)),
                ],
                Some(3),
            ),
            ("offline", &[(2, "eu", false, MemberRole::Voter, Some(0))], None),
            ("not a voter", &[(2, "eu", true, MemberRole::Promoting, Some(0))], None),
            (
                "too far behind",
                &[(2, "eu", true, MemberRole::Voter, Some(MAX_LAG + 1))],
                None,
            ),
            ("unknown lag", &[(2, "eu", true, MemberRole::Voter, None)], None),
            (
                "in another region",
                &[(2, "ap", true, MemberRole::Voter, Some(0))],
                None,
            ),
        ];
        for (name, others, expected) in cases {
            let servers: Vec<Server> = others.iter().copied().chain([me]).map(server).collect();
            assert_eq!(
                transfer_target(1, id, &Rule::new(id, None, &regions), &servers),
                expected,
                "{name}"
            );
        }
        let servers = [
            (1, "eu", true, MemberRole::Voter, Some(0)),
            (2, "eu", true, MemberRole::Voter, Some(0)),
        ]
        .map(server);
        assert_eq!(
            transfer_target(1, id, &Rule::new(id, None, &regions), &servers),
            None,
            "the leader is already in a preferred region"
        );
    }
}

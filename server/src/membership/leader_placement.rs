//! Leader placement: moves each Raft group's leader to a preferred region (`spec.leaderPreference` of a Region), if a
//! server there can lead. It also moves leaders out of drained regions, whose preferences do not count.
//!
//! A write travels to the leader and from there to a majority, so the leader's location determines each region's write
//! latency.

use crate::status::servers;
use hanse_api::fleet::{MemberRole, RaftGroupName, Region, Server};
use hanse_consensus::{GroupId, Node, NodeId};
use hanse_runtime::BoxError;
use hanse_runtime::clock::SharedClock;
use hanse_runtime::supervisor::error_chain;
use hanse_state::objects::{ObjectError, Objects};
use std::collections::BTreeMap;
use std::time::Duration;
use tokio_util::sync::CancellationToken;

/// Interval between placement checks.
const CHECK_INTERVAL: Duration = Duration::from_secs(1);
/// Number of consecutive checks that must select the same target. This keeps a flapping server from attracting
/// leadership each time.
const REQUIRED_CHECKS: u32 = 3;
/// Maximum lag of the target in entries. The old leader sends the missing ones before it steps down.
const MAX_LAG: u64 = 1000;

const GROUPS: [(GroupId, RaftGroupName); 2] = [
    (GroupId::MANAGEMENT, RaftGroupName::Management),
    (GroupId::TENANTS, RaftGroupName::Tenants),
];

/// Returns the server to which the leader `me` should transfer `group`, or `None` if it should stay leader.
fn transfer_target(
    me: NodeId,
    group: GroupId,
    led: RaftGroupName,
    regions: &[Region],
    servers: &[Server],
) -> Option<NodeId> {
    let spec = |server: &Server| {
        let region = regions.iter().find(|region| region.metadata.name == server.spec.region);
        region.map(|region| &region.spec)
    };
    let is_drained = |server: &Server| spec(server).is_some_and(|spec| spec.drain);
    let is_preferred =
        |server: &Server| spec(server).is_some_and(|spec| !spec.drain && spec.leader_preference.contains(&led));
    let own = servers.iter().find(|server| server.spec.id == me);
    if own.is_some_and(is_preferred) {
        return None;
    }
    let lag = |server: &Server| {
        let progress = server.status.groups.iter().find(|progress| progress.group == group.0);
        progress.and_then(|progress| progress.lag).filter(|lag| *lag <= MAX_LAG)
    };
    let can_lead =
        |server: &&Server| server.status.online && server.status.role == MemberRole::Voter && !is_drained(server);
    let eligible = servers.iter().filter(can_lead);
    if own.is_some_and(is_drained) {
        // Lags change between checks. A choice by lag might never be the same often enough.
        let current = eligible.filter(|server| lag(server).is_some());
        return current
            .map(|server| (!is_preferred(server), server.spec.id))
            .min()
            .map(|(_, id)| id);
    }
    let eligible = eligible.filter(|server| is_preferred(server));
    let least_lag = eligible.filter_map(|server| Some((lag(server)?, server.spec.id))).min();
    least_lag.map(|(_, id)| id)
}

/// Returns the regions that have a leader preference or are drained.
async fn regions_with_rules(objects: &Objects) -> Result<Vec<Region>, ObjectError> {
    let has_rule = |region: &Region| region.spec.drain || !region.spec.leader_preference.is_empty();
    let regions = objects.api().local().select(has_rule).await?;
    Ok(regions.into_iter().map(|region| region.object).collect())
}

/// Applies the leader preferences to the groups that this server leads, until `stop` is cancelled.
pub(crate) async fn run_leader_placement(
    node: Node,
    objects: Objects,
    clock: SharedClock,
    stop: CancellationToken,
) -> Result<(), BoxError> {
    let mut targets: BTreeMap<GroupId, (NodeId, u32)> = BTreeMap::new();
    loop {
        tokio::select! {
            biased;
            () = stop.cancelled() => return Ok(()),
            () = clock.sleep(CHECK_INTERVAL) => {}
        }
        let is_leader = |(id, _): &(GroupId, RaftGroupName)| {
            node.leadership(*id).is_some_and(|observed| observed.borrow().is_local)
        };
        let led: Vec<_> = GROUPS.into_iter().filter(is_leader).collect();
        targets.retain(|id, _| led.iter().any(|(led, _)| led == id));
        if led.is_empty() {
            continue;
        }
        let regions = match regions_with_rules(&objects).await {
            Ok(regions) => regions,
            Err(error) => {
                tracing::debug!(error = error_chain(&error), "cannot list the regions");
                continue;
            }
        };
        // Skip the status requests if no region has a preference or is drained.
        let servers = if regions.is_empty() {
            Vec::new()
        } else {
            servers(&node, &objects).await
        };
        for (group, name) in led {
            let Some(to) = transfer_target(node.id(), group, name, &regions, &servers) else {
                targets.remove(&group);
                continue;
            };
            let checks = targets
                .get(&group)
                .filter(|(before, _)| *before == to)
                .map_or(1, |(_, checks)| checks + 1);
            targets.insert(group, (to, checks));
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
        let (id, led) = (GroupId::TENANTS, RaftGroupName::Tenants);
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
            assert_eq!(transfer_target(me, id, led, &regions, &servers), expected, "{case}");
        }
    }

    #[test]
    fn leadership_moves_to_an_eligible_server_in_a_preferred_region() {
        let (id, led) = (GroupId::TENANTS, RaftGroupName::Tenants);
        let regions = [
            region("eu", &[RaftGroupName::Tenants]),
            region("us", &[RaftGroupName::Management]),
        ];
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
            assert_eq!(transfer_target(1, id, led, &regions, &servers), expected, "{name}");
        }
        let servers = [
            (1, "eu", true, MemberRole::Voter, Some(0)),
            (2, "eu", true, MemberRole::Voter, Some(0)),
        ]
        .map(server);
        assert_eq!(
            transfer_target(1, id, led, &regions, &servers),
            None,
            "the leader is already in a preferred region"
        );
    }
}

//! Turns the servers' responses to probes into facts.

use super::ports;
use crate::membership::shared_settings::{SettingDigests, differing};
use hanse_api::fleet::ReplicaStatus;
use hanse_api::fleet::diagnostics::facts::{GroupFacts, Health, Port, ServerFacts};
use hanse_base::clock::SharedClock;
use hanse_consensus::probe::{ProbeResponse, Probes};
use hanse_consensus::types::group_name;
use hanse_consensus::{ClusterMembership, GroupId, Member, NodeId};
use serde::Deserialize;
use std::collections::BTreeMap;

/// The fields that diagnostics use of what `status::report_extra` adds to a status response.
#[derive(Default, Deserialize)]
#[serde(default)]
struct Reported {
    settings: SettingDigests,
    round_trips: BTreeMap<NodeId, u64>,
    clock_millis: Option<i64>,
    health: Option<Health>,
    replicas: Vec<ReplicaStatus>,
}

/// Decodes a server's report. A server that is starting has none.
fn reported(response: &ProbeResponse) -> Reported {
    serde_json::from_slice(&response.extra).unwrap_or_default()
}

/// Returns the membership of the server that has applied the most.
pub(super) fn latest_membership(probes: &Probes) -> Option<&ClusterMembership> {
    let states = probes
        .values()
        .filter_map(|probe| probe.as_ref().ok()?.groups.get(&GroupId::MANAGEMENT));
    let latest = states
        .filter(|state| state.applied_index > 0)
        .max_by_key(|state| state.applied_index);
    latest.map(|state| &state.membership)
}

/// Returns the part of a clock's offset that the duration of the request cannot explain.
fn clock_offset_ms(response: &ProbeResponse, clock_millis: i64) -> i64 {
    let received_at = response.sent_at.plus(response.round_trip);
    clock_millis.saturating_sub(clock_millis.clamp(response.sent_at.as_millis(), received_at.as_millis()))
}

/// Describes each member, and tests the ports of those that responded.
pub(super) async fn describe(
    members: &BTreeMap<NodeId, Member>,
    probes: &Probes,
    clock: &SharedClock,
) -> Vec<ServerFacts> {
    let mut servers = from_probes(members, probes);
    let tests = servers.iter_mut().map(|server| async move {
        if let Some(Health { gateway, tunnel, .. }) = &server.health {
            let (gateway, tunnel) =
                tokio::join!(ports::tcp(gateway, clock.as_ref()), ports::quic(tunnel, clock.as_ref()));
            (server.gateway, server.tunnel) = (Some(gateway), Some(tunnel));
        }
    });
    futures::future::join_all(tests).await;
    servers
}

fn from_probes(members: &BTreeMap<NodeId, Member>, probes: &Probes) -> Vec<ServerFacts> {
    let settings = probes.values().flatten().map(|response| reported(response).settings);
    let settings: Vec<_> = settings.filter(|settings| !settings.is_empty()).collect();

    let membership = latest_membership(probes);
    let replicas = probes
        .values()
        .flatten()
        .flat_map(|response| reported(response).replicas);
    let names = BTreeMap::from_iter(replicas.map(|replica| (GroupId(replica.group), replica.name)));

    let mut servers = Vec::new();
    for (id, probe) in probes {
        let Some(member) = members.get(id) else { continue };
        let mut server = ServerFacts {
            name: member.name.clone(),
            voter: membership.is_none_or(|membership| membership.voters.contains(id)),
            raft: Port {
                address: member.address.clone(),
                error: probe.as_ref().err().map(ToString::to_string),
            },
            ..ServerFacts::default()
        };

        if let Ok(response) = probe {
            for (group, state) in response.groups.iter().filter(|(_, state)| state.last_index > 0) {
                let facts = GroupFacts {
                    leader: state.is_leader,
                    term: state.term,
                    last_index: state.last_index,
                    applied_index: state.applied_index,
                };
                let name = names.get(group).cloned().unwrap_or_else(|| group_name(*group));
                server.groups.insert(name, facts);
            }

            let report = reported(response);
            let named = |(id, micros): (NodeId, u64)| Some((members.get(&id)?.name.clone(), micros.div_ceil(1000)));
            server.version.clone_from(&response.version);
            server.round_trips_ms = report.round_trips.into_iter().filter_map(named).collect();
            server.clock_offset_ms = report.clock_millis.map(|time| clock_offset_ms(response, time));
            server.health = report.health;
            if !report.settings.is_empty() {
                server.differing_settings = differing(&report.settings, &settings);
            }
        }
        servers.push(server);
    }
    servers
}

#[cfg(test)]
mod tests {
    use super::*;
    use hanse_api::Timestamp;
    use std::time::Duration;

    #[test]
    fn slow_response_is_not_mistaken_for_clock_skew() {
        let response = ProbeResponse {
            sent_at: Timestamp::from_millis(10_000),
            round_trip: Duration::from_secs(1),
            ..ProbeResponse::default()
        };
        let offsets = [7_000, 10_000, 10_900, 13_000].map(|time| clock_offset_ms(&response, time));
        assert_eq!(offsets, [-3_000, 0, 0, 2_000]);
    }
}

//! Metrics of Raft, of the tunnel and of what tenant clusters survive, and the endpoint for all metrics of a server.

use crate::config::ServerConfig;
use crate::error::ServerError;
use hanse_base::clock::SharedClock;
use hanse_base::supervisor::Supervisor;
use hanse_consensus::Node;
use hanse_gateway::Gateway;
use hanse_state::Store;
use hanse_state::engine::SharedEngine;
use hanse_state::store::Role;
use hanse_telemetry::metrics::{self, MetricFamily, Registry, gauge_value, with_label};
use hanse_telemetry::metrics_endpoint;
use hanse_tunnel::{Hub, Transport};
use std::collections::BTreeMap;
use std::time::Duration;

/// Shortest time between two counts of what tenant clusters survive.
const SURVIVAL_INTERVAL: Duration = Duration::from_secs(30);

/// Exports the metrics of the process and of Raft, and opens the endpoint if it is configured.
pub(crate) async fn start(
    config: &ServerConfig,
    node: &Node,
    registry: &Registry,
    clock: &SharedClock,
    supervisor: &Supervisor,
) -> Result<(), ServerError> {
    metrics::export_process(registry, &config.name, clock.wall());

    let node = node.clone();
    metrics::register_callback(registry, "raft", move || {
        let mut families = peer_families(&node);
        let stores = node.stores().borrow().clone();
        for (id, store) in stores {
            families.extend(group_families(&node.group_name(id), &*store));
        }
        let help = "Size of the engine's files and memtables in bytes, including the Raft log.";
        families.push(gauge_value(
            "etcd_mvcc_db_total_size_in_bytes",
            help,
            node.tenants().status().db_size,
        ));
        families
    });

    let Some(endpoint) = &config.metrics else { return Ok(()) };
    let started = metrics_endpoint::start(endpoint, registry, clock, supervisor).await;
    started.map_err(|error| ServerError::component("the metrics endpoint", error))
}

/// Exports the part of the server's memory that the storage engine uses as a cache.
pub(crate) fn export_engine(registry: &Registry, engine: SharedEngine) {
    metrics::register_callback(registry, "engine", move || {
        let help = "Memory in bytes that holds RocksDB's memtables and block cache";
        vec![gauge_value("hanse_engine_cache_bytes", help, engine.cache_size())]
    });
}

/// Exports the number of tenant clusters by what they survive while this server leads the management group, until the
/// future is dropped.
pub(crate) async fn export_survival(registry: Registry, node: Node, gateway: Gateway, clock: SharedClock) {
    let help = "Number of tenant clusters by the largest loss that they survive";
    let gauge = metrics::register(
        &registry,
        metrics::gauge_vec("hanse_tenants_surviving", help, &["level"]),
    );

    let mut interval = SURVIVAL_INTERVAL;
    loop {
        clock.sleep(interval).await;
        if node.management().status().role != Role::Leader {
            gauge.reset();
            continue;
        }

        let began = clock.mono();
        match Box::pin(gateway.count_by_survival()).await {
            Ok(counts) => {
                for (level, count) in counts {
                    gauge.with_label_values(&[level.as_str()]).set(count);
                }
            }
            Err(error) => {
                tracing::warn!(error = error.message, "cannot count what tenant clusters survive");
                gauge.reset();
            }
        }

        // Counting reads every tenant cluster, so it gets a small part of the time.
        interval = SURVIVAL_INTERVAL.max(clock.mono().saturating_sub(began) * 30);
    }
}

/// Exports which transport agents and nodes use, and the shares of the tunnel.
pub(crate) fn export_tunnel(registry: &Registry, hub: Hub) {
    hub.register_shares(registry);
    metrics::register_callback(registry, "tunnel_transports", move || {
        let sessions = metrics::gauge_vec(
            "hanse_tunnel_sessions",
            "Agents and nodes that are connected to this server, by their current transport",
            &["peer", "transport"],
        );
        let over_tcp = metrics::gauge_vec(
            "hanse_tunnel_agent_over_tcp",
            "1 for each agent that is connected to this server over TCP",
            &["cluster"],
        );

        let agents = hub.agent_transports();
        for (cluster, _) in agents.iter().filter(|(_, used)| **used == Transport::Tcp) {
            over_tcp.with_label_values(&[cluster]).set(1);
        }

        for (peer, used) in [
            ("agent", Vec::from_iter(agents.into_values())),
            ("node", hub.node_transports()),
        ] {
            for transport in [Transport::Quic, Transport::Tcp] {
                let count = used.iter().filter(|used| **used == transport).count();
                sessions.with_label_values(&[peer, transport.name()]).set(count as i64);
            }
        }

        metrics::collect(&[&sessions, &over_tcp])
    });
}

/// Returns this server's view of a Raft group.
fn group_families(group: &str, store: &dyn Store) -> [MetricFamily; 4] {
    let status = store.status();
    [
        gauge_value(
            "etcd_server_has_leader",
            "1 if this member is in contact with a leader.",
            store.has_leader(),
        ),
        gauge_value(
            "etcd_server_is_leader",
            "1 if this member is the leader.",
            status.role == Role::Leader,
        ),
        gauge_value(
            "etcd_server_proposals_applied_total",
            "Last Raft index that this member has applied.",
            status.applied_index,
        ),
        gauge_value("hanse_store_raft_term", "Raft term.", status.term),
    ]
    .map(|family| with_label(family, "group", group))
}

/// Returns this server's view of the other members, from the status requests that it sends anyway.
fn peer_families(node: &Node) -> Vec<MetricFamily> {
    let round_trips = node.round_trips().current();
    let mut families = Vec::new();
    let groups = Vec::from_iter(node.stores().borrow().keys().copied());
    for group in groups {
        let Some(membership) = node.group_membership(group) else {
            continue;
        };

        let voters = membership.voters;
        let reachable = voters
            .iter()
            .filter(|id| **id == node.id() || round_trips.contains_key(id));
        let help = "Number of voters that respond to this server, including itself.";
        let gauges = [
            gauge_value("hanse_raft_voters", "Number of voters.", voters.len() as u64),
            gauge_value("hanse_raft_reachable_voters", help, reachable.count() as u64),
        ];
        families.extend(gauges.map(|family| with_label(family, "group", &node.group_name(group))));
    }

    // A server that rejoins may briefly have two IDs.
    let mut peers = BTreeMap::<String, Option<Duration>>::new();
    for (id, member) in node.members().into_iter().filter(|(id, _)| *id != node.id()) {
        let time = peers.entry(member.name).or_default();
        *time = time.or(round_trips.get(&id).copied());
    }

    for (name, time) in peers {
        if let Some(time) = time {
            let help = "Shortest recent round-trip time to a peer.";
            let round_trip = metrics::seconds_value("hanse_raft_peer_round_trip_seconds", help, time);
            families.push(with_label(round_trip, "peer", &name));
        }

        let up = gauge_value(
            "hanse_raft_peer_up",
            "1 if a peer responds to this server.",
            time.is_some(),
        );
        families.push(with_label(up, "peer", &name));
    }
    families
}

//! Metrics that show which transport agents and nodes use.

use hanse_runtime::metrics::{self, Registry};
use hanse_tunnel::{Hub, Transport};

/// Registers the gauges.
pub(crate) fn export(registry: &Registry, hub: Hub) {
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
                let count = used.iter().map(|used| i64::from(*used == transport)).sum();
                sessions.with_label_values(&[peer, transport.name()]).set(count);
            }
        }
        metrics::collect(&[&sessions, &over_tcp])
    });
}

//! In-process setup: servers with real Raft over loopback TLS and RocksDB on disk. Calls enter the store as they would
//! from a tunnel.

use super::Options;
use super::tenant::{Tenant, Transport};
use hanse_api::Timestamp;
use hanse_base::clock::{Clock, SystemClock};
use hanse_base::rng::SystemRng;
use hanse_base::supervisor::Supervisor;
use hanse_consensus::{GroupId, Member, Node, NodeConfig, NodeDeps, NodeId, Settings, TlsPem, flow_control};
use hanse_crypto::pki::{Ca, LeafSpec};
use hanse_e2e::latency_proxy::{Links, relay};
use hanse_state::engine::{LogWriter, RocksEngine, RocksOptions, WriterOptions};
use std::collections::BTreeMap;
use std::net::{Ipv4Addr, SocketAddr};
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;
use tokio::net::TcpListener;

const STARTUP_TIMEOUT: Duration = Duration::from_secs(30);

fn certificate(ca: &Ca, name: &str, now: Timestamp) -> TlsPem {
    let spec = LeafSpec {
        common_name: name.to_owned(),
        uris: vec![format!("hanse://server/{name}")],
        ips: vec![Ipv4Addr::LOCALHOST.into()],
        client: true,
        server: true,
        days: 1,
        ..Default::default()
    };
    let pair = ca.issue(&spec, now).unwrap();
    TlsPem {
        ca: ca.cert_pem().to_owned(),
        cert: pair.cert,
        key: pair.key,
    }
}

/// Returns the address to advertise for `listener`, behind a relay if `rtt_ms` is not zero.
async fn advertised_address(listener: &TcpListener, rtt_ms: u64) -> SocketAddr {
    let listen_address = listener.local_addr().unwrap();
    if rtt_ms == 0 {
        return listen_address;
    }

    let free = std::net::TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).unwrap();
    let relay_address = free.local_addr().unwrap();
    drop(free);

    let links = Links::new(Duration::from_millis(rtt_ms) / 2);
    relay(Arc::new(links), 0, relay_address, listen_address).await.unwrap();
    relay_address
}

async fn start_servers(options: &Options, dir: &Path, settings: Settings, supervisor: &Supervisor) -> Vec<Node> {
    let now = SystemClock::new().wall();
    let ca = Ca::generate("noisy-neighbour", 1, now).unwrap();

    let mut listeners = Vec::new();
    let mut members: BTreeMap<NodeId, Member> = BTreeMap::new();
    for id in 1..=options.servers {
        let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).await.unwrap();
        let address = advertised_address(&listener, options.rtt_ms).await.to_string();
        let name = format!("s{id}");
        members.insert(id, Member { name, address });
        listeners.push(listener);
    }

    let mut nodes = Vec::new();
    for ((id, member), listener) in members.clone().into_iter().zip(listeners) {
        let data_dir = dir.join(&member.name);
        std::fs::create_dir(&data_dir).unwrap();
        let engine = RocksEngine::open(&data_dir.join("db"), &RocksOptions::default()).unwrap();

        let config = NodeConfig {
            id,
            tls: certificate(&ca, &member.name, now),
            name: member.name,
            listen: member.address,
            data_dir,
            members: members.clone(),
            addresses: BTreeMap::new(),
            settings: settings.clone(),
            version: "measured".to_owned(),
        };
        let deps = NodeDeps {
            writer: LogWriter::start(Arc::new(engine), WriterOptions::default()).unwrap(),
            supervisor: supervisor.clone(),
            clock: SystemClock::shared(),
            rng: SystemRng::shared(),
            listener: Some(listener),
        };
        nodes.push(Node::start(config, deps).await.unwrap());
    }

    for formed in futures::future::join_all(nodes.iter().map(|node| node.initialize(STARTUP_TIMEOUT))).await {
        formed.unwrap();
    }
    for node in &nodes {
        node.wait_for_leaders(STARTUP_TIMEOUT).await.unwrap();
    }
    nodes
}

/// Starts the servers and runs `work` with the quiet tenant and the noisy ones.
pub(crate) async fn run(options: &Options, work: impl AsyncFnOnce(Tenant, Vec<Tenant>)) {
    let defaults = flow_control::Limits::default();
    let limits = flow_control::Limits {
        max_in_flight: options.max_in_flight.unwrap_or(defaults.max_in_flight),
        concurrency_limit: options.concurrency_limit.unwrap_or(defaults.concurrency_limit),
        adaptive: options.concurrency_limit.is_none(),
        min_throttled_rate: options
            .min_kib_per_second
            .map_or(defaults.min_throttled_rate, |kib| kib << 10),
        ..defaults
    };
    let settings = Settings {
        flow_control: limits,
        ..Settings::default()
    };

    let dir = tempfile::tempdir().unwrap();
    let supervisor = Supervisor::default();
    let mut nodes = start_servers(options, dir.path(), settings, &supervisor).await;
    // The leader comes first, and the quiet tenant uses it.
    nodes.sort_by_key(|node| !node.leadership(GroupId::TENANTS).unwrap().borrow().is_local);

    let tenant = |name, index: usize| Tenant {
        name,
        transport: Transport::InProcess(nodes[index].tenants()),
    };
    let noisy = (0..options.noisy).map(|n| tenant(format!("noisy-{n}"), options.server_index(n, nodes.len())));
    work(tenant("quiet".to_owned(), 0), noisy.collect()).await;
    supervisor.shut_down(Duration::from_secs(5)).await;
}

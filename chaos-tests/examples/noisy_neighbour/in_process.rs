//! Servers in this process: real Raft over TLS on loopback and RocksDB on disk, and calls as they come out of a tunnel.

use crate::Options;
use crate::tenant::{Tenant, Way};
use hanse_api::Timestamp;
use hanse_chaos_tests::relay::{Links, relay};
use hanse_consensus::{GroupId, Member, Node, NodeConfig, NodeId, NodeParts, Settings, TlsPem, fair};
use hanse_runtime::clock::{Clock, SystemClock};
use hanse_runtime::lanes::Lanes;
use hanse_runtime::pki::{Ca, LeafSpec};
use hanse_runtime::rng::SystemRng;
use hanse_runtime::supervisor::Supervisor;
use hanse_state::engine::{LogWriter, RocksEngine, RocksOptions, WriterOptions};
use std::collections::BTreeMap;
use std::net::{Ipv4Addr, SocketAddr};
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;
use tokio::net::TcpListener;

const LIMIT: Duration = Duration::from_secs(30);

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

/// Where the others reach who listens here, `apart` milliseconds away and back.
async fn reached_at(listener: &TcpListener, apart: u64) -> SocketAddr {
    let own = listener.local_addr().unwrap();
    if apart == 0 {
        return own;
    }
    let free = std::net::TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).unwrap();
    let at = free.local_addr().unwrap();
    drop(free);
    let links = Links::new(Duration::from_millis(apart) / 2);
    relay(Arc::new(links), 0, at, own).await.unwrap();
    at
}

async fn servers(options: &Options, dir: &Path, settings: Settings, supervisor: &Supervisor) -> Vec<Node> {
    let now = SystemClock::new().wall();
    let ca = Ca::generate("noisy-neighbour", 1, now).unwrap();
    let mut listeners = Vec::new();
    let mut members: BTreeMap<NodeId, Member> = BTreeMap::new();
    for id in 1..=options.servers {
        let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).await.unwrap();
        let address = reached_at(&listener, options.apart).await.to_string();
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
        let parts = NodeParts {
            writer: LogWriter::start(Arc::new(engine), WriterOptions::default()).unwrap(),
            supervisor: supervisor.clone(),
            clock: SystemClock::shared(),
            rng: SystemRng::shared(),
            listener: Some(listener),
        };
        nodes.push(Node::start(config, parts).await.unwrap());
    }
    for formed in futures::future::join_all(nodes.iter().map(|node| node.initialize(LIMIT))).await {
        formed.unwrap();
    }
    for node in &nodes {
        node.wait_for_leaders(LIMIT).await.unwrap();
    }
    nodes
}

/// Starts the servers, and does `work` with the quiet tenant and the loud ones.
pub(crate) async fn with(options: &Options, work: impl AsyncFnOnce(Tenant, Vec<Tenant>)) {
    let usual = fair::Limits::default();
    let turns = fair::Limits {
        window: options.window.unwrap_or(usual.window),
        share: options.share.unwrap_or(usual.share),
        adapts: options.share.is_none(),
        budget: options.budget.map_or(usual.budget, |kib| kib << 10),
        ..usual
    };
    let settings = Settings {
        turns,
        ..Settings::default()
    };
    let (dir, supervisor) = (tempfile::tempdir().unwrap(), Supervisor::default());
    let mut nodes = servers(options, dir.path(), settings, &supervisor).await;
    nodes.sort_by_key(|node| !node.leadership(GroupId::TENANTS).unwrap().borrow().here);
    let lanes = Vec::from_iter(nodes.iter().map(|_| Lanes::start(SystemClock::shared()).unwrap()));
    let tenant = |name, at: usize| Tenant {
        name,
        way: Way::Call(nodes[at].tenants(), lanes[at].clone()),
    };
    let loud = (0..options.loud).map(|n| tenant(format!("loud-{n}"), options.place(n, nodes.len())));
    work(tenant("quiet".to_owned(), 0), loud.collect()).await;
    supervisor.shut_down(Duration::from_secs(5)).await;
}

//! What one tenant's writes cost another: three servers in one process, real Raft over TLS on loopback, RocksDB on disk. A quiet
//! tenant writes now and then, alone and beside one that writes as fast as it is let, in turns, since the machine's speed drifts. Before that the servers write for a while, so that
//! their logs are in files that were written before, as on any day but the first.
//!
//! ```text
//! cargo run --release -p hanse-chaos-tests --example noisy_neighbour -- [--rounds 6] [--seconds 15] [--writers 256] [--loud 1] [--bytes 0] [--servers 3] [--apart 50]
//! ```
//!
//! `--share N` gives the loud one so many writes at a time, whatever it does to others; with `--window N` as large as that, there are no turns.

#![allow(
    missing_docs,
    clippy::unwrap_used,
    clippy::print_stdout,
    clippy::cast_precision_loss,
    reason = "a program that measures"
)]

use bytes::Bytes;
use clap::Parser;
use hanse_api::Timestamp;
use hanse_chaos_tests::bench::pauses::Pauses;
use hanse_chaos_tests::relay::{Links, relay};
use hanse_consensus::{GroupId, Member, Node, NodeConfig, NodeId, NodeParts, ReplicatedStore, Settings, TlsPem, fair};
use hanse_runtime::clock::{Clock, SystemClock};
use hanse_runtime::lanes::{EVENT_INTERVAL, Lanes};
use hanse_runtime::pki::{Ca, LeafSpec};
use hanse_runtime::rng::SystemRng;
use hanse_runtime::supervisor::Supervisor;
use hanse_state::engine::{LogWriter, RocksEngine, RocksOptions, WriterOptions};
use hanse_state::pb::{self, request_op::Request};
use hanse_state::{Access, Store};
use std::collections::BTreeMap;
use std::net::{Ipv4Addr, SocketAddr};
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::{Duration, Instant};
use tokio::net::TcpListener;

/// Between two writes of the quiet tenant.
const PAUSE: Duration = Duration::from_millis(10);
const LIMIT: Duration = Duration::from_secs(30);
/// After the loud tenant's writes, before the quiet one counts as alone. When they begin, it counts at once.
const WARM_UP: Duration = Duration::from_secs(2);
/// For the log writer of each server to have filled its first files.
const FIRST_FILES: Duration = Duration::from_secs(30);

#[derive(Clone, Copy, Parser)]
struct Options {
    /// Times that the quiet tenant writes alone, and then beside the loud one
    #[arg(long, default_value_t = 6)]
    rounds: usize,
    /// Seconds of each
    #[arg(long, default_value_t = 15)]
    seconds: u64,
    /// Writers of each loud tenant
    #[arg(long, default_value_t = 256)]
    writers: usize,
    /// Loud tenants
    #[arg(long, default_value_t = 1)]
    loud: usize,
    /// Size of their values, which cannot be compressed; 0: like the quiet one's
    #[arg(long, default_value_t = 0)]
    bytes: usize,
    /// Servers, all of them in this process
    #[arg(long, default_value_t = 3)]
    servers: u64,
    /// Milliseconds of a round trip between two servers
    #[arg(long, default_value_t = 0)]
    apart: u64,
    /// Writes of all tenants under way
    #[arg(long)]
    window: Option<usize>,
    /// Writes of the loud tenant under way
    #[arg(long)]
    share: Option<usize>,
}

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

async fn servers(options: Options, dir: &Path, settings: Settings, supervisor: &Supervisor) -> Vec<Node> {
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

/// What is written: as large as a Lease of Kubernetes, and as much like the next one, since files are compressed.
fn lease(name: &str, n: u64) -> String {
    // Uids look random: SplitMix64.
    let mixed = |salt: u64| {
        let z = (n + salt).wrapping_mul(0x9e37_79b9_7f4a_7c15);
        let z = (z ^ (z >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
        (z ^ (z >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb)
    };
    let uid = format!("{:016x}{:016x}", mixed(1), mixed(2));
    format!(
        r#"{{"apiVersion":"coordination.k8s.io/v1","kind":"Lease","metadata":{{"name":"{name}","namespace":"kube-node-lease","uid":"{uid}"}},"spec":{{"holderIdentity":"{name}","leaseDurationSeconds":40,"renewTime":"2026-01-02T03:04:05.{n:06}Z"}}}}"#
    )
}

/// A tenant, whose writes come as through a tunnel: each is a task that counts as its own.
#[derive(Clone)]
struct Tenant {
    name: String,
    /// What it writes instead of leases.
    value: Option<Bytes>,
    store: Arc<ReplicatedStore>,
    lanes: Lanes,
}

impl Tenant {
    async fn put(&self, key: String, n: u64) {
        let put = pb::PutRequest {
            value: self.value.clone().unwrap_or_else(|| lease(&key, n).into()),
            key: key.into(),
            ..Default::default()
        };
        let op = pb::RequestOp {
            request: Some(Request::RequestPut(put)),
        };
        let txn = pb::TxnRequest {
            success: vec![op],
            ..Default::default()
        };
        let (call, store, access) = (
            self.lanes.connection(),
            Arc::clone(&self.store),
            Access::tenant(&self.name),
        );
        call.is(&self.name);
        let work = call.keep(async move { store.txn(&access, txn).await });
        tokio::spawn(work).await.unwrap().unwrap();
    }
}

/// Times of the quiet tenant's writes, sorted, without those in which the machine stood still.
async fn quiet(tenant: &Tenant, clock: &dyn Clock, pauses: &Pauses, length: Duration) -> Vec<Duration> {
    let end = clock.mono() + length;
    let mut times = Vec::new();
    while clock.mono() < end {
        let begun = Instant::now();
        let n = times.len() as u64;
        tenant.put(format!("k{}", n % 100), n).await;
        times.push((begun, begun.elapsed()));
        clock.sleep(PAUSE).await;
    }
    let mut times: Vec<_> = times
        .into_iter()
        .map(|(begun, took)| pauses.without(begun, took))
        .collect();
    times.sort();
    times
}

/// The time, in milliseconds, that so many of a hundred were faster than.
fn at(times: &[Duration], percent: usize) -> f64 {
    let index = (times.len() * percent / 100).min(times.len().saturating_sub(1));
    times.get(index).map_or(f64::NAN, |time| time.as_secs_f64() * 1000.0)
}

/// Of one round or more.
#[derive(Default)]
struct Measured {
    /// The quiet tenant's times, sorted.
    alone: Vec<Duration>,
    beside: Vec<Duration>,
    /// The loud one's writes per second, by round.
    rates: Vec<f64>,
    /// For how long the machine stood still beside the loud one.
    still: Duration,
}

impl Measured {
    fn add(&mut self, more: Self) {
        for (times, more) in [(&mut self.alone, more.alone), (&mut self.beside, more.beside)] {
            times.extend(more);
            times.sort();
        }
        self.rates.extend(more.rates);
        self.still += more.still;
    }

    fn show(&self, name: &str) {
        let [p50, p99] = [50, 99].map(|percent| {
            let (alone, beside) = (at(&self.alone, percent), at(&self.beside, percent));
            format!("p{percent} {beside:.2} ms, {:.2} times {alone:.2}", beside / alone)
        });
        let rate = self.rates.iter().sum::<f64>() / self.rates.len() as f64;
        let (count, still) = (self.beside.len(), self.still);
        println!("{name:8} {count:5} writes beside {rate:.0} loud ones/s: {p50}; {p99}; without {still:.1?} of pauses");
    }
}

struct Noise {
    stop: AtomicBool,
    count: AtomicU64,
}

async fn noise(tenants: &[Tenant], noise: &Noise, writers: usize) {
    let writers = tenants
        .iter()
        .flat_map(|tenant| (0..writers).map(move |writer| (tenant, writer)));
    let writers = writers.map(|(tenant, writer)| async move {
        while !noise.stop.load(Ordering::Relaxed) {
            let n = noise.count.fetch_add(1, Ordering::Relaxed);
            tenant.put(format!("k{writer}-{}", n % 1000), n).await;
        }
    });
    futures::future::join_all(writers).await;
}

fn main() {
    let mut runtime = tokio::runtime::Builder::new_multi_thread();
    let runtime = runtime.enable_all().event_interval(EVENT_INTERVAL).build();
    runtime.unwrap().block_on(measure(Options::parse()));
}

/// Runs `meanwhile` beside the loud tenants' writes, and gives these per second.
async fn beside<T>(tenants: &[Tenant], writers: usize, meanwhile: impl Future<Output = T>) -> (T, f64) {
    let loud = Noise {
        stop: AtomicBool::new(false),
        count: AtomicU64::new(0),
    };
    let measured = async {
        let begun = Instant::now();
        let done = meanwhile.await;
        loud.stop.store(true, Ordering::Relaxed);
        (
            done,
            loud.count.load(Ordering::Relaxed) as f64 / begun.elapsed().as_secs_f64(),
        )
    };
    tokio::join!(noise(tenants, &loud, writers), measured).1
}

async fn measure(options: Options) {
    let usual = fair::Limits::default();
    let turns = fair::Limits {
        window: options.window.unwrap_or(usual.window),
        share: options.share.unwrap_or(usual.share),
        adapts: options.share.is_none(),
        ..usual
    };
    let settings = Settings {
        turns,
        ..Settings::default()
    };
    let dir = tempfile::tempdir().unwrap();
    let (supervisor, clock, pauses) = (Supervisor::default(), SystemClock::shared(), Pauses::watch());
    let lanes = Lanes::start(clock.clone()).unwrap();
    let nodes = servers(options, dir.path(), settings, &supervisor).await;
    // Both talk to the leader, where they meet.
    let leads = |node: &&Node| node.leadership(GroupId::TENANTS).is_some_and(|seen| seen.borrow().here);
    let tenant = |name, value| Tenant {
        name,
        value,
        store: nodes.iter().find(leads).unwrap().tenants(),
        lanes: lanes.clone(),
    };
    let mut large = vec![0; options.bytes];
    SystemRng::shared().fill(&mut large);
    let large = Some(Bytes::from(large)).filter(|large| !large.is_empty());
    let loud: Vec<Tenant> = (0..options.loud)
        .map(|n| tenant(format!("noisy-{n}"), large.clone()))
        .collect();
    let other = tenant("quiet".to_owned(), None);
    beside(&loud, options.writers, clock.sleep(FIRST_FILES)).await;
    let length = Duration::from_secs(options.seconds);
    let quiet = async |length| quiet(&other, clock.as_ref(), &pauses, length).await;
    let mut all = Measured::default();
    for round in 1..=options.rounds {
        quiet(WARM_UP).await;
        let alone = quiet(length).await;
        let begun = Instant::now();
        let (beside, rate) = beside(&loud, options.writers, quiet(length)).await;
        let this = Measured {
            alone,
            beside,
            rates: vec![rate],
            still: pauses.lost(begun, Instant::now()),
        };
        this.show(&format!("round {round}"));
        all.add(this);
    }
    all.show("all");
    supervisor.shut_down(Duration::from_secs(5)).await;
}

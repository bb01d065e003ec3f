//! Put benchmarks under degraded conditions: leadership transfers, a stopped or distant follower, and a slow disk.

use super::client::{Client, closed_loop};
use super::faults::WAN_ROUND_TRIP;
use super::slow_disk::SlowDisk;
use super::workloads::Puts;
use crate::measure::{ClientOperation, RunStats, Targets, Window};
use anyhow::{Context as _, Result, ensure};
use hanse_e2e::latency_proxy::SlowLink;
use hanse_e2e::store_cluster::{StoreCluster, StoreKind, StorePrograms};
use hanse_state::pb;
use hanse_state::pb::maintenance_client::MaintenanceClient;
use serde::Serialize;
use std::time::Duration;

/// Number of members per cluster.
const MEMBERS: usize = 3;
/// Interval between leadership transfers.
const TRANSFER_INTERVAL: Duration = Duration::from_millis(500);

/// One-way delay of the slow link.
const SLOW_LINK_DELAY: Duration = Duration::from_millis(40);
/// Factor by which the leader's fdatasync is slowed.
const SLOW_DISK_FACTOR: f64 = 10.0;

/// Timeout after which a put counts as failed. Some puts hang for seconds when the leader changes.
const PUT_TIMEOUT: Duration = Duration::from_secs(1);

/// The injected fault.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Degradation {
    /// The leader repeatedly transfers leadership to another member.
    LeadershipTransfers,
    /// The same, with wide-area latency between members.
    WanLeadershipTransfers,
    /// A follower is stopped. Clients use the other members.
    PausedFollower,
    /// The link between the leader and one follower is slow. Clients use the other two members.
    SlowLink,
    /// Only the leader's disk is slow.
    SlowDisk,
}

impl Degradation {
    fn moves_leader(self) -> bool {
        matches!(self, Self::LeadershipTransfers | Self::WanLeadershipTransfers)
    }
}

/// A fault and the number of clients.
struct Case {
    title: &'static str,
    clients: usize,
    degradation: Degradation,
}

const CASES: [Case; 6] = [
    Case {
        title: "leadership transfer every 500 ms, 1 client",
        clients: 1,
        degradation: Degradation::LeadershipTransfers,
    },
    Case {
        title: "leadership transfer every 500 ms, 64 clients",
        clients: 64,
        degradation: Degradation::LeadershipTransfers,
    },
    Case {
        title: "leadership transfer every 500 ms, members 50 ms apart, 64 clients",
        clients: 64,
        degradation: Degradation::WanLeadershipTransfers,
    },
    Case {
        title: "one follower stopped, 64 clients",
        clients: 64,
        degradation: Degradation::PausedFollower,
    },
    Case {
        title: "one link at 80 ms, 64 clients",
        clients: 64,
        degradation: Degradation::SlowLink,
    },
    Case {
        title: "leader's disk 10x slower, 64 clients",
        clients: 64,
        degradation: Degradation::SlowDisk,
    },
];

/// Results of one case.
#[derive(Debug, Serialize)]
pub(super) struct DegradedResult {
    pub title: &'static str,
    pub etcd: RunStats,
    pub hanse: RunStats,
}

/// Results of all cases, with notes for the report.
#[derive(Debug, Default, Serialize)]
pub(super) struct DegradedReport {
    pub lines: Vec<DegradedResult>,
    pub notes: Vec<String>,
}

impl DegradedReport {
    /// Adds the targets of the leadership transfers to `targets`. The other cases have none.
    pub(super) fn check_targets(&self, targets: &mut Targets) {
        for Case { title, degradation, .. } in CASES {
            if !degradation.moves_leader() {
                continue;
            }

            let line = self.lines.iter().find(|line| line.title == title);
            let errors = line.map(|line| line.hanse.errors as f64);
            let pause = line.map(|line| line.hanse.silence);
            targets.at_most(&format!("{title} (failed writes)"), errors, 0.0);
            targets.at_most(&format!("{title} (longest pause, ms)"), pause, 50.0);
        }
    }
}

/// Runs the cases whose title contains `only` on both stores.
pub(super) async fn run_all(programs: &StorePrograms, window: Window, only: &str) -> Result<DegradedReport> {
    let mut table = DegradedReport::default();
    for case in CASES.into_iter().filter(|case| case.title.contains(only)) {
        let title = case.title;
        println!("{title}");

        let mut disk = None;
        if case.degradation == Degradation::SlowDisk {
            let (calibrated, note) = slow_disk(programs);
            println!("  {note}");
            table.notes.push(note);
            disk = calibrated;
            if disk.is_none() {
                continue;
            }
        }

        let etcd = run(StoreKind::Etcd, programs, &case, disk.as_ref(), window).await?;
        let hanse = run(StoreKind::Hanse, programs, &case, disk.as_ref(), window).await?;
        table.lines.push(DegradedResult { title, etcd, hanse });
    }

    ensure!(
        !table.lines.is_empty() || !table.notes.is_empty(),
        "no degraded case has that title"
    );
    Ok(table)
}

/// Calibrates one throttle for both stores, so that they get the same disk. Also returns a note for the report.
fn slow_disk(programs: &StorePrograms) -> (Option<SlowDisk>, String) {
    match SlowDisk::new(&programs.data, SLOW_DISK_FACTOR) {
        Ok(Some(disk)) => {
            let baseline = disk.baseline_sync.as_secs_f64() * 1000.0;
            let slow = disk.slow_sync.as_secs_f64() * 1000.0;
            let note = format!(
                "The slow disk: an fdatasync of the leader takes {slow:.2} ms, of the others {baseline:.2} ms, on average."
            );
            (Some(disk), note)
        }
        Ok(None) => {
            let reason = "the throttle of block devices (blkio, cgroup v1) cannot be set on this machine";
            (None, format!("The slow disk case was skipped: {reason}."))
        }
        Err(error) => (None, format!("The slow disk case was skipped: {error:#}.")),
    }
}

async fn run(
    store: StoreKind,
    programs: &StorePrograms,
    case: &Case,
    disk: Option<&SlowDisk>,
    window: Window,
) -> Result<RunStats> {
    let mut cluster = match case.degradation {
        Degradation::SlowLink => StoreCluster::start_with_links(store, programs, MEMBERS, Duration::ZERO).await?,
        Degradation::WanLeadershipTransfers => {
            StoreCluster::start_with_links(store, programs, MEMBERS, WAN_ROUND_TRIP / 2).await?
        }
        _ => StoreCluster::start(store, programs, MEMBERS).await?,
    };

    let leader = cluster.leader().await?;
    let follower = (leader + 1) % MEMBERS;
    match case.degradation {
        Degradation::LeadershipTransfers | Degradation::WanLeadershipTransfers => {}
        Degradation::PausedFollower => cluster.pause(follower)?,
        Degradation::SlowLink => {
            let ends = [leader, follower];
            let one_way = SLOW_LINK_DELAY;
            let connections = cluster.set_slow_link(SlowLink { members: ends, one_way })?;
            ensure!(
                connections > 0,
                "no connection between the leader and a follower was found"
            );
            cluster.exclude(follower);
        }
        Degradation::SlowDisk => {
            let disk = disk.context("there is no slow disk")?;
            disk.add_process(cluster.pid(leader)?)?;
        }
    }

    let puts = closed_loop(&cluster, case.clients, window, PutsWithTimeout);
    let stats = if case.degradation.moves_leader() {
        tokio::select! {
            stats = puts => stats?,
            never = transfer_leadership_forever(&cluster) => match never? {},
        }
    } else {
        puts.await?
    };

    println!(
        "  {:<12} {:>9.0}/s  p99 {:>7.2} ms  longest {:>7.2} ms  pause {:>7.2} ms  {} failed",
        store.name(),
        stats.per_second,
        stats.p99,
        stats.max,
        stats.silence,
        stats.errors
    );
    if !case.degradation.moves_leader() && cluster.leader().await? != leader {
        println!("    the leader has changed");
    }
    Ok(stats)
}

struct PutsWithTimeout;

impl ClientOperation<Client> for PutsWithTimeout {
    type Error = tonic::Status;

    async fn execute(&self, client: &mut Client) -> Result<(), tonic::Status> {
        let result = tokio::time::timeout(PUT_TIMEOUT, Puts.execute(client)).await;
        result.unwrap_or_else(|_| Err(tonic::Status::deadline_exceeded("no response within a second")))
    }
}

async fn transfer_leadership_forever(cluster: &StoreCluster) -> Result<std::convert::Infallible> {
    loop {
        tokio::time::sleep(TRANSFER_INTERVAL).await;
        let leader = cluster.leader().await?;
        let target = cluster.id((leader + 1) % MEMBERS).await?;
        let request = pb::MoveLeaderRequest { target_id: target };
        let mut client = MaintenanceClient::new(cluster.channel(leader)?);
        client.move_leader(request).await.context("transfer leadership")?;
    }
}

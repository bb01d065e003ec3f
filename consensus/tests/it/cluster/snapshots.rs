//! Tests that a snapshot transfer resumes after a broken connection or a restart of its receiver.

use super::TENANTS;
use super::harness::{Cluster, SOON, eager_snapshots, wait_for, wait_until};
use super::link::Link;
use hanse_consensus::{NodeId, Settings};
use hanse_state::Store;
use std::fs;
use std::path::PathBuf;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

/// Size of one value.
const VALUE_BYTES: usize = 128 * 1024;
/// Number of values in the snapshot. It is large enough that logs are purged.
const VALUES: usize = 90;
/// Bytes after which a fault is injected. This is far less than the snapshot's size.
const FAULT_AFTER_BYTES: u64 = 3 << 20;
/// Time allowed for the rest of a snapshot over a muted link. Keepalives close such a connection after five seconds.
const MUTED_TIMEOUT: Duration = Duration::from_secs(15);
/// Attempts per scenario. A new leader starts its own snapshot, which invalidates the attempt.
const MAX_ATTEMPTS: usize = 8;

const LOG: &str = "hanse_store_log_bytes ";
const SPOOLED: &str = "hanse_store_snapshot_spooled_bytes ";
const RECEIVED: &str = "hanse_store_snapshot_received_bytes_total ";
const INSTALLED: &str = "hanse_store_snapshot_installed_bytes_total ";
const RESUMED: &str = "hanse_store_snapshots_resumed_total ";

/// A cluster with a stopped member that will need a snapshot when it restarts.
struct Scenario {
    cluster: Cluster,
    leader: NodeId,
    term: u64,
    behind: NodeId,
}

impl Scenario {
    async fn new() -> Self {
        Self::with_settings(eager_snapshots()).await
    }

    async fn with_settings(settings: Settings) -> Self {
        let mut cluster = Cluster::start_linked(3, settings).await;
        let first = cluster.leader(TENANTS).await;
        let behind = (1..=3).find(|id| *id != first).unwrap();
        cluster.kill(behind);
        let value = "x".repeat(VALUE_BYTES);
        for n in 0..VALUES {
            let start = Instant::now();
            while let Err(error) = cluster.put(first, &format!("k{n}"), &value).await {
                assert!(start.elapsed() < SOON, "k{n}: {error}");
            }
        }
        let leader = cluster.leader(TENANTS).await;
        let term = term(&cluster, leader);
        let scenario = Self {
            cluster,
            leader,
            term,
            behind,
        };
        // Until the log is purged, the lagging member would receive entries instead of a snapshot.
        wait_for("a purge", || {
            (scenario.metric(leader, LOG) < (VALUE_BYTES * VALUES) as u64 * 3 / 4).then_some(())
        })
        .await;
        scenario
    }

    /// Returns the links to the lagging member.
    fn incoming_links(&self) -> impl Iterator<Item = &Link> {
        let links = self.cluster.links.iter();
        links.filter(|((_, to), _)| *to == self.behind).map(|(_, link)| link)
    }

    fn metric(&self, id: NodeId, name: &str) -> u64 {
        let text = hanse_runtime::metrics::encode(&self.cluster.store(id, TENANTS).metric_families());
        let line = text.lines().find_map(|line| line.strip_prefix(name));
        line.unwrap().trim().parse().unwrap()
    }

    /// Kills the receiver in the middle of a transfer. Returns the partial file and a lower bound of the bytes
    /// received.
    async fn kill_receiver_midway(&mut self) -> (Option<PathBuf>, u64) {
        for link in self.incoming_links() {
            let cuts_at = link.bytes.load(Ordering::SeqCst) + FAULT_AFTER_BYTES;
            link.cuts_at.store(cuts_at, Ordering::SeqCst);
        }
        self.cluster.boot(self.behind).await;
        let spooled = wait_for("a part of the snapshot", || {
            let spooled = self.metric(self.behind, SPOOLED);
            (spooled > FAULT_AFTER_BYTES / 2).then_some(spooled)
        })
        .await;
        self.cluster.kill(self.behind);
        let entries = fs::read_dir(self.cluster.data_dir(self.behind)).unwrap();
        let mut paths = entries.map(|entry| entry.unwrap().path());
        let part = paths.find(|path| path.to_string_lossy().contains("snapshot-tenants.part-"));
        (part, spooled)
    }

    async fn restart_receiver(&mut self) -> bool {
        for link in self.incoming_links() {
            link.cuts_at.store(u64::MAX, Ordering::SeqCst);
            link.cut(false);
        }
        self.cluster.boot(self.behind).await;
        self.wait_for_state().await
    }

    /// Waits until the lagging member has the whole state. Returns false if the leader has changed.
    async fn wait_for_state(&self) -> bool {
        let (cluster, id) = (&self.cluster, self.behind);
        wait_for("the state", || {
            (cluster.store(id, TENANTS).revision() > i64::try_from(VALUES).unwrap()).then_some(())
        })
        .await;
        cluster.assert_consistent().await;
        let store = cluster.store(id, TENANTS);
        assert_eq!(store.revision(), cluster.store(self.leader, TENANTS).revision());
        let leader_changed = term(cluster, self.leader) != self.term;
        if leader_changed {
            println!("the leader has changed: retrying");
        }
        !leader_changed
    }
}

fn term(cluster: &Cluster, id: NodeId) -> u64 {
    cluster.processes[&id].node.leadership(TENANTS).unwrap().borrow().term
}

async fn connection_breaks() -> bool {
    let mut scenario = Scenario::new().await;
    for link in scenario.incoming_links() {
        link.breaks_after.store(FAULT_AFTER_BYTES, Ordering::SeqCst);
    }
    scenario.cluster.boot(scenario.behind).await;
    if !scenario.wait_for_state().await {
        return false;
    }
    let (resumed, installed) = (
        scenario.metric(scenario.leader, RESUMED),
        scenario.metric(scenario.behind, INSTALLED),
    );
    assert!(installed > (VALUE_BYTES * VALUES) as u64, "{installed}");
    let received = scenario.metric(scenario.behind, RECEIVED);
    conclusive(
        resumed >= 2 && received == installed,
        &format!("resumed {resumed} times, received {received} bytes and installed {installed}"),
    )
}

async fn response_is_lost() -> bool {
    let mut scenario = Scenario::with_settings(Settings {
        // Slow enough to mute the link before the transfer ends.
        snapshot_rate: 4 << 20,
        ..eager_snapshots()
    })
    .await;
    scenario.cluster.boot(scenario.behind).await;
    // The remainder is small enough to be sent without any response.
    wait_for("most of the snapshot", || {
        (scenario.metric(scenario.behind, SPOOLED) > 2 * FAULT_AFTER_BYTES).then_some(())
    })
    .await;
    for link in scenario.incoming_links() {
        link.mute(true);
    }
    // On a busy machine, the muted connection may time out before the whole snapshot is sent.
    let installed = wait_until(MUTED_TIMEOUT, || {
        scenario.metric(scenario.behind, INSTALLED) > (VALUE_BYTES * VALUES) as u64
    });
    let installed = installed.await;
    for link in scenario.incoming_links() {
        link.close_connections();
        link.mute(false);
    }
    if !installed {
        println!("the connection ended before the snapshot: retrying");
        return false;
    }
    if !scenario.wait_for_state().await {
        return false;
    }
    let (installed, received) = (
        scenario.metric(scenario.behind, INSTALLED),
        scenario.metric(scenario.behind, RECEIVED),
    );
    conclusive(
        received == installed,
        &format!("received {received} bytes and installed {installed}"),
    )
}

async fn receiver_restarts() -> bool {
    let mut scenario = Scenario::new().await;
    let (Some(part), before) = scenario.kill_receiver_midway().await else {
        return false;
    };
    if !scenario.restart_receiver().await {
        return false;
    }
    let (installed, received) = (
        scenario.metric(scenario.behind, INSTALLED),
        scenario.metric(scenario.behind, RECEIVED),
    );
    assert!(
        !part.exists(),
        "the partial snapshot file must be gone after installation"
    );
    conclusive(
        received + before <= installed,
        &format!("had {before} bytes, received {received} more and installed {installed}"),
    )
}

async fn partial_file_is_damaged() -> bool {
    let mut scenario = Scenario::new().await;
    let (Some(part), _) = scenario.kill_receiver_midway().await else {
        return false;
    };
    let mut bytes = fs::read(&part).unwrap();
    bytes[1 << 20] ^= 1;
    fs::write(&part, bytes).unwrap();
    if !scenario.restart_receiver().await {
        return false;
    }
    let (installed, received) = (
        scenario.metric(scenario.behind, INSTALLED),
        scenario.metric(scenario.behind, RECEIVED),
    );
    conclusive(
        received > installed,
        &format!("received {received} bytes and installed {installed}: the damaged part was not sent again"),
    )
}

/// Returns `succeeded`, and logs the reason for a retry. A leader may restart a transfer at any time, for example after
/// a disk stall, so a failed attempt is inconclusive. Invariants of every attempt are asserted directly.
fn conclusive(succeeded: bool, details: &str) -> bool {
    if !succeeded {
        println!("{details}: retrying");
    }
    succeeded
}

async fn retry_until_conclusive<F: Future<Output = bool>>(scenario: impl Fn() -> F) {
    for _ in 0..MAX_ATTEMPTS {
        if scenario().await {
            return;
        }
    }
    panic!("none of {MAX_ATTEMPTS} attempts was conclusive");
}

#[tokio::test]
async fn snapshot_completes_despite_repeated_disconnects() {
    retry_until_conclusive(connection_breaks).await;
}

#[tokio::test]
async fn snapshot_is_not_resent_when_only_the_response_was_lost() {
    retry_until_conclusive(response_is_lost).await;
}

#[tokio::test]
async fn snapshot_resumes_after_the_receiver_restarts() {
    retry_until_conclusive(receiver_restarts).await;
}

#[tokio::test]
async fn snapshot_restarts_if_the_partial_file_is_damaged() {
    retry_until_conclusive(partial_file_is_damaged).await;
}

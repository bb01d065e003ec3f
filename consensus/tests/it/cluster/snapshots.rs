//! Tests that a snapshot transfer resumes after a broken connection or a restart of its receiver.

use super::TENANTS;
use super::harness::{Cluster, eager_snapshots};
use super::link::Link;
use hanse_consensus::{FailPoint, NodeId};
use hanse_state::Store;
use hanse_testkit::eventually;
use std::fs;
use std::path::PathBuf;
use std::sync::atomic::Ordering;

/// Size of one value.
const VALUE_BYTES: usize = 128 * 1024;
/// Number of values in the snapshot. It is large enough that logs are purged.
const VALUES: usize = 90;
/// Bytes after which a fault is injected. This is far less than the snapshot's size.
const FAULT_AFTER_BYTES: u64 = 3 << 20;

const LOG: &str = "hanse_store_log_bytes ";
const SPOOLED: &str = "hanse_store_snapshot_spooled_bytes ";
const RECEIVED: &str = "hanse_store_snapshot_received_bytes_total ";
const INSTALLED: &str = "hanse_store_snapshot_installed_bytes_total ";
const RESUMED: &str = "hanse_store_snapshots_resumed_total ";

/// A cluster with a stopped member that will need a snapshot when it restarts.
struct Scenario {
    cluster: Cluster,
    leader: NodeId,
    behind: NodeId,
}

impl Scenario {
    async fn new() -> Self {
        let mut cluster = Cluster::start_linked(3, eager_snapshots()).await;
        let leader = cluster.leader(TENANTS).await;
        let behind = (1..=3).find(|id| *id != leader).unwrap();
        cluster.kill(behind);
        let value = "x".repeat(VALUE_BYTES);
        for n in 0..VALUES {
            cluster.put(leader, &format!("k{n}"), &value).await.unwrap();
        }
        let scenario = Self {
            cluster,
            leader,
            behind,
        };
        // Until the log is purged, the lagging member would receive entries instead of a snapshot.
        eventually("a purge", async || {
            scenario.metric(leader, LOG) < (VALUE_BYTES * VALUES) as u64 * 3 / 4
        })
        .await
        .unwrap();
        scenario
    }

    /// Returns the link that carries the snapshot.
    fn link(&self) -> &Link {
        &self.cluster.links[&(self.leader, self.behind)]
    }

    fn metric(&self, id: NodeId, name: &str) -> u64 {
        let text = hanse_telemetry::metrics::encode(&self.cluster.store(id, TENANTS).metric_families());
        let line = text.lines().find_map(|line| line.strip_prefix(name));
        line.unwrap().trim().parse().unwrap()
    }

    /// Kills the receiver in the middle of a transfer. Returns the partial file and a lower bound of the bytes
    /// received.
    async fn kill_receiver_midway(&mut self) -> (PathBuf, u64) {
        let cuts_at = self.link().bytes.load(Ordering::SeqCst) + FAULT_AFTER_BYTES;
        self.link().cuts_at.store(cuts_at, Ordering::SeqCst);
        self.cluster.boot(self.behind).await;
        let spooled = eventually("a part of the snapshot", async || {
            let spooled = self.metric(self.behind, SPOOLED);
            (spooled > FAULT_AFTER_BYTES / 2).then_some(spooled)
        })
        .await
        .unwrap();
        self.cluster.kill(self.behind);
        let entries = fs::read_dir(self.cluster.data_dir(self.behind)).unwrap();
        let mut paths = entries.map(|entry| entry.unwrap().path());
        let part = paths.find(|path| path.to_string_lossy().contains("snapshot-tenants.part-"));
        (part.unwrap(), spooled)
    }

    async fn restart_receiver(&mut self) {
        self.link().cuts_at.store(u64::MAX, Ordering::SeqCst);
        self.link().cut(false);
        self.cluster.boot(self.behind).await;
    }

    /// Waits until the lagging member has the whole state. Returns the bytes that it has received and installed.
    async fn finish(&self) -> [u64; 2] {
        // The leader replicates this entry only when it has finished with the snapshot.
        let revision = self.cluster.put(self.leader, "last", "v").await.unwrap();
        self.cluster.assert_consistent().await;
        assert_eq!(self.cluster.store(self.behind, TENANTS).revision(), revision);
        [RECEIVED, INSTALLED].map(|name| self.metric(self.behind, name))
    }
}

#[tokio::test]
async fn snapshot_completes_despite_repeated_disconnects() {
    let mut scenario = Scenario::new().await;
    scenario.link().breaks_after.store(FAULT_AFTER_BYTES, Ordering::SeqCst);
    scenario.cluster.boot(scenario.behind).await;
    let [received, installed] = scenario.finish().await;
    assert!(installed > (VALUE_BYTES * VALUES) as u64, "{installed}");
    assert_eq!(received, installed);
    assert!(scenario.metric(scenario.leader, RESUMED) >= 2);
}

#[tokio::test]
async fn snapshot_is_not_resent_when_only_the_response_was_lost() {
    let mut scenario = Scenario::new().await;
    scenario.cluster.settings.fail_point = Some(FailPoint::SnapshotResponse);
    scenario.cluster.boot(scenario.behind).await;
    let [received, installed] = scenario.finish().await;
    assert!(installed > (VALUE_BYTES * VALUES) as u64, "{installed}");
    assert_eq!(received, installed);
    assert!(scenario.metric(scenario.leader, RESUMED) > 0, "no response was lost");
}

#[tokio::test]
async fn snapshot_resumes_after_the_receiver_restarts() {
    let mut scenario = Scenario::new().await;
    let (part, before) = scenario.kill_receiver_midway().await;
    scenario.restart_receiver().await;
    let [received, installed] = scenario.finish().await;
    assert!(!part.exists(), "the partial file must be gone after installation");
    assert!(before + received <= installed, "{before} + {received} > {installed}");
}

#[tokio::test]
async fn snapshot_restarts_if_the_partial_file_is_damaged() {
    let mut scenario = Scenario::new().await;
    let (part, _) = scenario.kill_receiver_midway().await;
    let mut bytes = fs::read(&part).unwrap();
    bytes[1 << 20] ^= 1;
    fs::write(&part, bytes).unwrap();
    scenario.restart_receiver().await;
    let [received, installed] = scenario.finish().await;
    assert!(received > installed, "the damaged part was not sent again");
}

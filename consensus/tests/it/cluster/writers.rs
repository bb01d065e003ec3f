//! Background write load that records the outcome of every write.

use super::TENANTS;
use super::harness::{Cluster, access, put};
use hanse_consensus::NodeId;
use hanse_state::Store as _;
use hanse_testkit::eventually;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};

/// Tasks that write new keys sequentially on the given members until they are stopped.
pub struct Writers {
    stop: Arc<AtomicBool>,
    acknowledged: Arc<Mutex<BTreeMap<String, i64>>>,
    unknown: Arc<Mutex<BTreeSet<String>>>,
    tasks: Vec<tokio::task::JoinHandle<()>>,
}

impl Writers {
    /// Starts four writers on each of `members`.
    pub fn start(cluster: &Cluster, members: &[NodeId]) -> Self {
        let stop = Arc::<AtomicBool>::default();
        let acknowledged = Arc::default();
        let unknown = Arc::default();
        let mut this = Self {
            stop,
            acknowledged,
            unknown,
            tasks: Vec::new(),
        };
        for id in members {
            for writer in 0..4 {
                let store = cluster.store(*id, TENANTS);
                let stop = Arc::clone(&this.stop);
                let id = *id;
                let acknowledged = Arc::clone(&this.acknowledged);
                let unknown = Arc::clone(&this.unknown);
                this.tasks.push(cluster.processes[&id].spawn(async move {
                    for n in 0.. {
                        if stop.load(Ordering::Relaxed) {
                            return;
                        }
                        let key = format!("w{id}-{writer}-{n:06}");
                        match store.txn(&access(), put(&key, "v")).await {
                            Ok(response) => {
                                acknowledged
                                    .lock()
                                    .unwrap()
                                    .insert(key, response.header.unwrap().revision);
                            }
                            Err(error) if error.outcome_unknown() => {
                                unknown.lock().unwrap().insert(key);
                            }
                            Err(error) => assert!(error.retryable(), "{error}"),
                        }
                    }
                }));
            }
        }
        this
    }

    /// Returns the number of acknowledged writes.
    pub fn count(&self) -> usize {
        self.acknowledged.lock().unwrap().len()
    }

    /// Waits until more than `count` writes have been acknowledged.
    pub async fn wait_for_more_than(&self, count: usize) {
        eventually("acknowledged writes", async || self.count() > count)
            .await
            .unwrap();
    }

    /// Stops the writers. Returns the acknowledged keys with their revisions, and the keys whose outcome is unknown.
    pub async fn finish(self) -> (BTreeMap<String, i64>, BTreeSet<String>) {
        self.stop.store(true, Ordering::Relaxed);
        for task in self.tasks {
            if let Err(error) = task.await {
                assert!(error.is_cancelled(), "a writer failed: {error}");
            }
        }
        let acknowledged = self.acknowledged.lock().unwrap().clone();
        let unknown = self.unknown.lock().unwrap().clone();
        (acknowledged, unknown)
    }
}

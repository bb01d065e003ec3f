//! A client that lists a collection once and then watches it, as controllers do. After a disconnect it resumes from the
//! last resource version. It must see every object exactly once and must never have to relist.

use anyhow::{Result, bail, ensure};
use futures::TryStreamExt as _;
use hanse_testkit::eventually;
use k8s_openapi::api::core::v1::ConfigMap;
use kube::api::{Api, ListParams, WatchEvent, WatchParams};
use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;
use tokio::task::JoinHandle;

/// Delay before the watch is retried.
const RETRY_DELAY: Duration = Duration::from_millis(50);
/// Server-side watch timeout, which bounds how long a hung connection goes unnoticed.
const WATCH_TIMEOUT_SECONDS: u32 = 30;

#[derive(Debug, Default)]
struct WatchHistory {
    /// Number of `ADDED` events per object.
    added: BTreeMap<String, usize>,
    reconnects: usize,
    error: Option<String>,
}

/// A running watcher of ConfigMaps.
#[derive(Debug)]
pub struct Watcher {
    history: Arc<Mutex<WatchHistory>>,
    task: JoinHandle<()>,
}

impl Watcher {
    /// Starts watching the ConfigMaps in the `default` namespace.
    ///
    /// # Errors
    ///
    /// Returns an error if the initial list fails.
    pub async fn start(client: kube::Client) -> Result<Self> {
        let api: Api<ConfigMap> = Api::namespaced(client, "default");
        let list = api.list(&ListParams::default()).await?;
        let mut version = list.metadata.resource_version.unwrap_or_default();

        let history: Arc<Mutex<WatchHistory>> = Arc::default();
        let task_history = history.clone();
        let task = tokio::spawn(async move {
            loop {
                let flow = watch_once(&api, &mut version, &task_history).await;
                if flow.is_break() {
                    return;
                }
                task_history.lock().unwrap_or_else(PoisonError::into_inner).reconnects += 1;
                tokio::time::sleep(RETRY_DELAY).await;
            }
        });
        Ok(Self { history, task })
    }

    /// Waits until each of `names` has been seen exactly once.
    ///
    /// # Errors
    ///
    /// Returns an error if an object does not arrive, was seen twice, or the watch could not be resumed.
    pub async fn check_seen_once(&self, names: &[String]) -> Result<()> {
        let history = || self.history.lock().unwrap_or_else(PoisonError::into_inner);
        eventually("the watch events", async || {
            let history = history();
            let missing = Vec::from_iter(names.iter().filter(|name| !history.added.contains_key(*name)));
            ensure!(
                missing.is_empty() || history.error.is_some(),
                "missing after {} reconnects: {missing:?}",
                history.reconnects
            );
            Ok(())
        })
        .await?;

        let history = history();
        if let Some(error) = &history.error {
            bail!("the watch could not be resumed: {error}");
        }
        let duplicates = Vec::from_iter(history.added.iter().filter(|(_, n)| **n > 1));
        ensure!(
            duplicates.is_empty(),
            "the watch delivered duplicate objects: {duplicates:?}"
        );

        println!(
            "the watch reconnected {} times and delivered all {} objects once",
            history.reconnects,
            names.len()
        );
        Ok(())
    }
}

impl Drop for Watcher {
    fn drop(&mut self) {
        self.task.abort();
    }
}

/// Watches until the stream ends. Returns `Break` if the watch cannot be resumed.
async fn watch_once(
    api: &Api<ConfigMap>,
    version: &mut String,
    history: &Mutex<WatchHistory>,
) -> std::ops::ControlFlow<()> {
    use std::ops::ControlFlow::{Break, Continue};

    let params = WatchParams::default().timeout(WATCH_TIMEOUT_SECONDS);
    let Ok(stream) = api.watch(&params, version).await else {
        return Continue(());
    };

    let mut stream = std::pin::pin!(stream);
    while let Ok(Some(event)) = stream.try_next().await {
        let mut history = history.lock().unwrap_or_else(PoisonError::into_inner);
        match event {
            WatchEvent::Added(object) => {
                *version = object.metadata.resource_version.clone().unwrap_or_default();
                let name = object.metadata.name.unwrap_or_default();
                *history.added.entry(name).or_default() += 1;
            }
            WatchEvent::Modified(object) | WatchEvent::Deleted(object) => {
                *version = object.metadata.resource_version.unwrap_or_default();
            }
            WatchEvent::Bookmark(bookmark) => *version = bookmark.metadata.resource_version,
            WatchEvent::Error(status) if status.code == 410 => {
                history.error = Some(format!("{status:?}"));
                return Break(());
            }
            WatchEvent::Error(_) => return Continue(()),
        }
    }
    Continue(())
}

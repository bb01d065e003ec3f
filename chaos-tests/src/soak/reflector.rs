//! Reflector for one kind. Like a controller, it lists, watches, and resumes from the last revision after each
//! disconnect.

use super::history::{EventType, ObservedEvent, Relist, WatchHistory};
use super::kinds::ResourceKind;
use super::request_stats::{RequestRecorder, transient_cause};
use super::writer::revision;
use anyhow::{Result, bail};
use futures::TryStreamExt as _;
use kube::api::{Api, DynamicObject, ListParams, WatchEvent, WatchParams};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::{Duration, Instant};
use tokio::task::JoinHandle;

/// Delay before a list or watch is retried.
const RETRY_DELAY: Duration = Duration::from_millis(50);
/// Time after which a reflector that cannot list fails.
const LIST_TIMEOUT: Duration = Duration::from_secs(120);

/// Handle of a running reflector.
pub(super) struct Reflector {
    pub(super) kind: ResourceKind,
    log: Arc<Mutex<WatchHistory>>,
    /// The error that stopped it.
    error: Arc<Mutex<Option<String>>>,
    task: JoinHandle<()>,
}

struct ReflectorTask {
    kind: ResourceKind,
    api: Api<DynamicObject>,
    params: WatchParams,
    /// Revision up to which all events have been received.
    last_revision: u64,
    log: Arc<Mutex<WatchHistory>>,
    recorder: Arc<RequestRecorder>,
}

/// Reason why a watch ended.
enum WatchEnd {
    /// The stream ended, and the watch can be resumed.
    Disconnected,
    /// The revision has expired (410 Gone), so a relist is needed.
    Expired,
}

impl Reflector {
    /// Lists and starts watching. The server ends each watch after `seconds`.
    pub(super) async fn start(
        kind: ResourceKind,
        client: &kube::Client,
        seconds: u32,
        recorder: &Arc<RequestRecorder>,
    ) -> Result<Self> {
        let log: Arc<Mutex<WatchHistory>> = Arc::default();
        let mut task = ReflectorTask {
            kind,
            api: kind.api(client),
            params: WatchParams::default().timeout(seconds),
            last_revision: 0,
            log: log.clone(),
            recorder: recorder.clone(),
        };
        task.list().await?;

        let error: Arc<Mutex<Option<String>>> = Arc::default();
        let error_slot = error.clone();
        let task = tokio::spawn(async move {
            if let Err(error) = task.run().await {
                *error_slot.lock().unwrap_or_else(PoisonError::into_inner) = Some(format!("{error:#}"));
            }
        });
        Ok(Self { kind, log, error, task })
    }

    /// Returns the history so far.
    pub(super) fn log(&self) -> WatchHistory {
        self.log.lock().unwrap_or_else(PoisonError::into_inner).clone()
    }

    /// Returns the error that stopped the reflector, if any.
    pub(super) fn error(&self) -> Option<String> {
        self.error.lock().unwrap_or_else(PoisonError::into_inner).clone()
    }
}

impl Drop for Reflector {
    fn drop(&mut self) {
        self.task.abort();
    }
}

impl ReflectorTask {
    fn lock(&self) -> std::sync::MutexGuard<'_, WatchHistory> {
        self.log.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn handle_error(&self, error: &kube::Error) -> Result<()> {
        // A broken stream is not a failed request.
        let Some(reason) = transient_cause(error) else {
            if matches!(error, kube::Error::Api(_)) {
                bail!("watch of {}: {error:?}", self.kind.plural());
            }
            return Ok(());
        };
        self.recorder.record_failure(reason, Instant::now());
        Ok(())
    }

    async fn list(&mut self) -> Result<()> {
        let started = Instant::now();
        let list = loop {
            match self.api.list(&ListParams::default()).await {
                Ok(list) => break list,
                Err(error) if started.elapsed() > LIST_TIMEOUT => bail!("list of {}: {error:?}", self.kind.plural()),
                Err(error) => self.handle_error(&error)?,
            }
            tokio::time::sleep(RETRY_DELAY).await;
        };

        let to: u64 = list.metadata.resource_version.as_deref().unwrap_or_default().parse()?;
        let mut present = std::collections::BTreeMap::new();
        for object in &list.items {
            present.insert(object.metadata.name.clone().unwrap_or_default(), revision(object)?);
        }

        let from = std::mem::replace(&mut self.last_revision, to);
        let mut log = self.lock();
        if from == 0 {
            log.initial_revision = to;
        } else {
            log.relists.push(Relist { from, to, present });
        }
        Ok(())
    }

    async fn run(mut self) -> Result<()> {
        loop {
            let end = self.watch().await?;
            {
                let mut log = self.lock();
                let last = log.events.last().map(|event| event.change);
                log.disconnects.push(last);
            }
            if matches!(end, WatchEnd::Expired) {
                self.list().await?;
            }
            tokio::time::sleep(RETRY_DELAY).await;
        }
    }

    async fn watch(&mut self) -> Result<WatchEnd> {
        let version = self.last_revision.to_string();
        let stream = match self.api.watch(&self.params, &version).await {
            Ok(stream) => stream,
            Err(kube::Error::Api(status)) if status.code == 410 => return Ok(WatchEnd::Expired),
            Err(error) => {
                self.handle_error(&error)?;
                return Ok(WatchEnd::Disconnected);
            }
        };

        let mut stream = std::pin::pin!(stream);
        loop {
            let event = match stream.try_next().await {
                Ok(Some(event)) => event,
                Ok(None) => return Ok(WatchEnd::Disconnected),
                Err(error) => {
                    self.handle_error(&error)?;
                    return Ok(WatchEnd::Disconnected);
                }
            };

            let (change, object) = match event {
                WatchEvent::Added(object) => (EventType::Added, object),
                WatchEvent::Modified(object) => (EventType::Modified, object),
                WatchEvent::Deleted(object) => (EventType::Deleted, object),
                WatchEvent::Bookmark(bookmark) => {
                    let revision = bookmark.metadata.resource_version.parse()?;
                    self.record_event(EventType::Bookmark, String::new(), String::new(), revision);
                    continue;
                }
                WatchEvent::Error(status) if status.code == 410 => return Ok(WatchEnd::Expired),
                WatchEvent::Error(status) => {
                    self.handle_error(&kube::Error::Api(status))?;
                    return Ok(WatchEnd::Disconnected);
                }
            };

            let revision = revision(&object)?;
            let name = object.metadata.name.unwrap_or_default();
            let uid = object.metadata.uid.unwrap_or_default();
            self.record_event(change, name, uid, revision);
        }
    }

    fn record_event(&mut self, change: EventType, name: String, uid: String, revision: u64) {
        self.last_revision = self.last_revision.max(revision);
        let event = ObservedEvent {
            change,
            name,
            uid,
            revision,
            at: Instant::now(),
        };
        self.lock().events.push(event);
    }
}

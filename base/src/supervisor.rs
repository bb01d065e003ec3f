//! Spawns and supervises tasks. A task's kind determines how its failure is handled.

use crate::BoxError;
use crate::shutdown::{Phase, Shutdown};
use futures::FutureExt;
use futures::future::BoxFuture;
use std::collections::BTreeMap;
use std::fmt;
use std::panic::AssertUnwindSafe;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;
use tokio::sync::watch;

/// Role of a task. It determines what happens if the task fails or panics, and in which shutdown phase it must end.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum TaskKind {
    /// Accepts connections.
    Listener,
    /// Part of the consensus core.
    Consensus,
    /// Applies committed commands.
    Apply,
    /// Runs a controller.
    Controller,
    /// Serves one long-lived peer.
    Session,
    /// Serves one request.
    Request,
    /// Does optional background work.
    BestEffort,
}

/// Reaction to the failure of a task.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum OnError {
    /// Stop the process, which would appear healthy but not work without the task.
    StopProcess,
    /// Log the error and continue.
    Log,
}

impl TaskKind {
    /// Returns the reaction to a failure of this kind of task.
    pub const fn on_error(self) -> OnError {
        match self {
            Self::Listener | Self::Consensus | Self::Apply | Self::Controller => OnError::StopProcess,
            Self::Session | Self::Request | Self::BestEffort => OnError::Log,
        }
    }

    /// Returns the shutdown phase in which the task must end.
    pub const fn phase(self) -> Phase {
        match self {
            Self::Listener => Phase::Refuse,
            Self::Request | Self::BestEffort => Phase::Drain,
            Self::Controller => Phase::Controllers,
            Self::Session => Phase::Agents,
            Self::Consensus => Phase::Consensus,
            Self::Apply => Phase::Flush,
        }
    }
}

#[derive(Debug)]
struct RunningTask {
    name: String,
    kind: TaskKind,
}

struct Inner {
    shutdown: Shutdown,
    tasks: Mutex<BTreeMap<u64, RunningTask>>,
    changed: watch::Sender<u64>,
    next: AtomicU64,
    failure: watch::Sender<Option<String>>,
}

/// Spawns and supervises tasks. Cheap to clone.
#[derive(Clone)]
pub struct Supervisor {
    inner: Arc<Inner>,
}

impl fmt::Debug for Supervisor {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Supervisor")
            .field("tasks", &self.running().len())
            .finish()
    }
}

impl Default for Supervisor {
    fn default() -> Self {
        Self::new(Shutdown::new())
    }
}

impl Supervisor {
    /// Creates a supervisor whose tasks are stopped through `shutdown`.
    pub fn new(shutdown: Shutdown) -> Self {
        Self {
            inner: Arc::new(Inner {
                shutdown,
                tasks: Mutex::default(),
                changed: watch::Sender::new(0),
                next: AtomicU64::new(0),
                failure: watch::Sender::new(None),
            }),
        }
    }

    /// Spawns `task`. If a task of a critical kind fails or panics, the process shuts down.
    pub fn spawn<F>(&self, kind: TaskKind, name: impl Into<String>, task: F)
    where
        F: Future<Output = Result<(), BoxError>> + Send + 'static,
    {
        // Boxed, so that tokio's task machinery is compiled once and not for every caller.
        self.spawn_boxed(kind, name.into(), Box::pin(task));
    }

    fn spawn_boxed(&self, kind: TaskKind, name: String, task: BoxFuture<'static, Result<(), BoxError>>) {
        let id = self.inner.next.fetch_add(1, Ordering::Relaxed);
        self.tasks().insert(
            id,
            RunningTask {
                name: name.clone(),
                kind,
            },
        );
        let supervisor = self.clone();
        tokio::spawn(async move {
            let outcome = AssertUnwindSafe(task).catch_unwind().await;
            let error = match outcome {
                Ok(Ok(())) => None,
                Ok(Err(error)) => Some(error_chain(error.as_ref())),
                Err(panic) => Some(format!("panicked: {}", panic_text(panic.as_ref()))),
            };
            if let Some(error) = error {
                supervisor.handle_failure(kind, &name, &error);
            }
            supervisor.tasks().remove(&id);
            supervisor.inner.changed.send_modify(|n| *n += 1);
        });
    }

    fn handle_failure(&self, kind: TaskKind, name: &str, error: &str) {
        match kind.on_error() {
            OnError::StopProcess => {
                tracing::error!(task = name, error = error, "a critical task failed; shutting down");
                self.inner.failure.send_if_modified(|failure| {
                    let first = failure.is_none();
                    failure.get_or_insert_with(|| format!("{name}: {error}"));
                    first
                });
                self.inner.shutdown.begin(Phase::Refuse);
            }
            OnError::Log => tracing::warn!(task = name, error = error, "a task failed"),
        }
    }

    fn tasks(&self) -> std::sync::MutexGuard<'_, BTreeMap<u64, RunningTask>> {
        self.inner.tasks.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Returns the shutdown signal of the process.
    pub fn shutdown_token(&self) -> Shutdown {
        self.inner.shutdown.clone()
    }

    /// Returns the first failure of a critical task, if any.
    pub fn failure(&self) -> Option<String> {
        self.inner.failure.borrow().clone()
    }

    /// Returns the names of the running tasks.
    pub fn running(&self) -> Vec<String> {
        self.tasks().values().map(|t| t.name.clone()).collect()
    }

    /// Runs all shutdown phases, each for at most `limit`. Tasks that exceed it are logged and abandoned.
    pub async fn shut_down(&self, limit: Duration) {
        for phase in Phase::ALL {
            self.inner.shutdown.begin(phase);
            let ended = tokio::time::timeout(limit, self.phase_ended(phase)).await;
            if ended.is_err() {
                tracing::warn!(%phase, running_tasks = ?self.blocking_tasks(phase), "a shutdown phase exceeded its deadline");
            }
        }
    }

    fn blocking_tasks(&self, phase: Phase) -> Vec<String> {
        self.tasks()
            .values()
            .filter(|t| t.kind.phase() <= phase)
            .map(|t| t.name.clone())
            .collect()
    }

    async fn phase_ended(&self, phase: Phase) {
        let mut changed = self.inner.changed.subscribe();
        while !self.blocking_tasks(phase).is_empty() {
            if changed.changed().await.is_err() {
                return;
            }
        }
    }
}

/// Formats `error` and its sources, outermost first.
pub fn error_chain(error: &(dyn std::error::Error + 'static)) -> String {
    let mut text = error.to_string();
    let mut source = error.source();
    while let Some(inner) = source {
        text.push_str(": ");
        text.push_str(&inner.to_string());
        source = inner.source();
    }
    text
}

fn panic_text(panic: &(dyn std::any::Any + Send)) -> String {
    panic
        .downcast_ref::<&str>()
        .map(|s| (*s).to_owned())
        .or_else(|| panic.downcast_ref::<String>().cloned())
        .unwrap_or_else(|| "no message".to_owned())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn panic_in_a_critical_task_stops_the_process() {
        let supervisor = Supervisor::default();
        supervisor.spawn(TaskKind::Request, "one request", async { Err("bad".into()) });
        supervisor.spawn(TaskKind::Apply, "apply", async { panic!("gone") });
        supervisor.shutdown_token().cancelled().await;
        assert_eq!(supervisor.failure().unwrap(), "apply: panicked: gone");
    }

    #[tokio::test]
    async fn phases_wait_for_their_tasks() {
        let supervisor = Supervisor::default();
        let (ended, order) = tokio::sync::mpsc::channel(2);
        let mut order = order;
        for (kind, name) in [(TaskKind::Consensus, "raft"), (TaskKind::Listener, "listener")] {
            let token = supervisor.shutdown_token().phase(kind.phase());
            let ended = ended.clone();
            supervisor.spawn(kind, name, async move {
                token.cancelled().await;
                ended.send(name).await?;
                Ok(())
            });
        }
        supervisor.shut_down(Duration::from_secs(5)).await;
        assert_eq!(order.recv().await, Some("listener"));
        assert_eq!(order.recv().await, Some("raft"));
        assert!(supervisor.running().is_empty());
    }
}

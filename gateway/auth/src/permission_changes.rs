//! Notifies long-running requests when permissions may have changed.

use hanse_api::access::{ObjectAccess, changes_roles};
use hanse_api::kinds::{
    self, ACCESS_KEYS, CLUSTER_ACCESSES, CLUSTER_ROLE_TEMPLATES, IDENTITIES, KindName, LOGIN_SESSIONS, PROJECT_SECRETS,
    PROJECTS, SHARED_SECRETS, SIGN_OUTS, TEAMS, USERS,
};
use hanse_base::backoff::Backoff;
use hanse_base::clock::SharedClock;
use hanse_base::rng::SharedRng;
use hanse_base::shutdown::Phase;
use hanse_base::supervisor::{Supervisor, TaskKind};
use hanse_state::objects::{ObjectEvent, Objects, StoredObject};
use serde_json::Value;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;
use tokio::sync::watch;

/// Signals every change that may affect permissions: to a key, user, team or role, to a project's members, or to a
/// tenant cluster's access settings.
#[derive(Clone, Debug)]
pub struct PermissionChanges(watch::Receiver<u64>);

impl PermissionChanges {
    /// Completes after the next change.
    pub async fn changed(&mut self) {
        if self.0.changed().await.is_err() {
            // The sender is dropped only at shutdown, so no more changes will be signalled.
            std::future::pending::<()>().await;
        }
    }
}

/// Kinds that [`crate::rbac_cache`] caches.
const CACHED_KINDS: [KindName; 3] = [TEAMS, CLUSTER_ROLE_TEMPLATES, CLUSTER_ACCESSES];
/// Kinds without access rules of their own that authentication and authorization read for each request.
const READ_KINDS: [KindName; 5] = [ACCESS_KEYS, SIGN_OUTS, IDENTITIES, LOGIN_SESSIONS, PROJECTS];

/// Change counter for the cached teams and roles.
#[derive(Clone, Debug, Default)]
pub struct Generation {
    changes: Arc<AtomicU64>,
    active_watches: Arc<AtomicU64>,
}

impl Generation {
    /// Returns a number that changes with every update, or `None` while any of the watches is down.
    pub(crate) fn current(&self) -> Option<u64> {
        let all_active = self.active_watches.load(Ordering::SeqCst) == CACHED_KINDS.len() as u64;
        all_active.then(|| self.changes.load(Ordering::SeqCst))
    }
}

/// Spawns the background watches.
pub fn watch_permissions(
    objects: &Objects,
    clock: &SharedClock,
    rng: &SharedRng,
    supervisor: &Supervisor,
) -> (PermissionChanges, Generation) {
    let sender = Arc::new(watch::Sender::new(0));
    let generation = Generation::default();
    let changes = PermissionChanges(sender.subscribe());

    for &kind in kinds::ALL {
        let is_cached = CACHED_KINDS.contains(&kind);
        if !is_cached && !kind.traits.access.has_rules() && !READ_KINDS.contains(&kind) {
            continue;
        }

        let watcher = KindWatcher {
            kind,
            sender: Arc::clone(&sender),
            generation: is_cached.then(|| generation.clone()),
        };
        let task = watcher.run(objects.clone(), clock.clone(), rng.clone());
        let shutdown = supervisor.shutdown_token().phase(Phase::Drain);
        let name = format!("permission watch on {}", kind.plural);
        supervisor.spawn(TaskKind::BestEffort, name, async move {
            tokio::select! {
            () = shutdown.cancelled() => {}
            () = task => {}
            }
            Ok(())
        });
    }
    (changes, generation)
}

struct KindWatcher {
    kind: KindName,
    sender: Arc<watch::Sender<u64>>,
    generation: Option<Generation>,
}

impl KindWatcher {
    async fn run(self, objects: Objects, clock: SharedClock, rng: SharedRng) {
        let mut backoff = Backoff::new(Duration::from_millis(50), Duration::from_secs(5));
        loop {
            match objects.watch(&self.kind, None, 0).await {
                Ok(mut changes) => {
                    // Changes between two watches were missed, so every subscriber must check again.
                    self.bump();
                    if let Some(generation) = &self.generation {
                        generation.active_watches.fetch_add(1, Ordering::SeqCst);
                    }
                    backoff.reset();

                    while let Some(Ok(event)) = changes.next().await {
                        match event {
                            ObjectEvent::Put { new, old } if self.affects_permissions(&new, old.as_ref()) => {
                                self.bump()
                            }
                            ObjectEvent::Deleted { .. } => self.bump(),
                            ObjectEvent::Put { .. } | ObjectEvent::Progress { .. } => {}
                            ObjectEvent::Expired { .. } => break,
                        }
                    }

                    if let Some(generation) = &self.generation {
                        generation.active_watches.fetch_sub(1, Ordering::SeqCst);
                    }
                }
                Err(error) => {
                    tracing::debug!(%error, kind = self.kind.plural, "failed to watch for permission changes")
                }
            }

            clock.sleep(backoff.next(rng.as_ref())).await;
        }
    }

    fn bump(&self) {
        if let Some(generation) = &self.generation {
            generation.changes.fetch_add(1, Ordering::SeqCst);
        }
        self.sender.send_modify(|n| *n += 1);
    }

    /// Returns true if an update can affect permissions.
    ///
    /// Every signal makes all long-running requests reauthorize, so irrelevant updates are filtered out. Clusters
    /// change with every agent report, and projects get new names and descriptions.
    fn affects_permissions(&self, new: &StoredObject, old: Option<&StoredObject>) -> bool {
        let changes: fn(&Value, &Value) -> bool = match self.kind {
            // More than the access rules of these decides about permissions.
            USERS | TEAMS | PROJECT_SECRETS | SHARED_SECRETS => return true,
            kind if kind.traits.access.has_rules() => {
                |old, new| ObjectAccess::from_object(old) != ObjectAccess::from_object(new)
            }
            PROJECTS => |old, new| changes_roles(&old["spec"], &new["spec"]),
            _ => return true,
        };
        let parse = |stored: &StoredObject| hanse_api::json::from_slice::<Value>(&stored.value);
        match (old.map(parse), parse(new)) {
            // A new object cannot revoke a permission.
            (None, _) => false,
            (Some(Ok(old)), Ok(new)) => changes(&old, &new),
            (Some(_), _) => true,
        }
    }
}

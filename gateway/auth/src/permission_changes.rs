//! Notifies long-running requests, and the check of tenant clusters' holders, when permissions may have changed.

use hanse_api::access::{ObjectAccess, User, changes_roles};
use hanse_api::kinds::{
    self, ACCESS_KEYS, CLUSTER_ACCESSES, CLUSTER_ROLE_TEMPLATES, IDENTITIES, KindName, LOGIN_SESSIONS, PROJECT_SECRETS,
    PROJECTS, SHARED_SECRETS, SIGN_OUTS, TEAMS, USERS, VIRTUAL_CLUSTER_INSTANCES,
};
use hanse_api::name::project_namespace;
use hanse_base::backoff::Backoff;
use hanse_base::clock::SharedClock;
use hanse_base::rng::SharedRng;
use hanse_base::shutdown::Phase;
use hanse_base::supervisor::{Supervisor, TaskKind};
use hanse_state::objects::{ObjectEvent, Objects, StoredObject};
use parking_lot::Mutex;
use serde_json::Value;
use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;
use tokio::sync::{Notify, watch};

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

/// A set of tenant clusters.
#[derive(Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Tenants {
    /// All of them.
    All,
    /// Those in a namespace.
    Within(String),
    /// One of them.
    One {
        /// Its namespace.
        namespace: String,
        /// Its name.
        name: String,
    },
}

impl Tenants {
    /// Returns the tenant clusters whose users depend on an object of `kind`, if any can.
    pub fn depending_on(kind: &KindName, namespace: &str, name: &str) -> Option<Self> {
        match *kind {
            USERS | TEAMS | CLUSTER_ROLE_TEMPLATES => Some(Self::All),
            PROJECTS => Some(Self::Within(project_namespace(name))),
            VIRTUAL_CLUSTER_INSTANCES => Some(Self::One {
                namespace: namespace.to_owned(),
                name: name.to_owned(),
            }),
            _ => None,
        }
    }
}

/// Maximum number of entries in [`AffectedTenants`]. Beyond it, all tenant clusters count as affected.
const MAX_AFFECTED: usize = 4096;

/// Queue of the tenant clusters to which a user may have lost access.
#[derive(Debug, Default)]
pub struct AffectedTenants {
    queued: Mutex<BTreeSet<Tenants>>,
    added: Notify,
}

impl AffectedTenants {
    pub(crate) fn add(&self, tenants: Tenants) {
        let mut queued = self.queued.lock();
        if queued.len() < MAX_AFFECTED {
            queued.insert(tenants);
        } else {
            *queued = BTreeSet::from([Tenants::All]);
        }
        drop(queued);
        self.added.notify_one();
    }

    /// Waits for an addition, and empties the queue.
    pub(crate) async fn take(&self) -> BTreeSet<Tenants> {
        self.added.notified().await;
        std::mem::take(&mut *self.queued.lock())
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

    pub(crate) fn advance(&self) {
        self.changes.fetch_add(1, Ordering::SeqCst);
    }
}

/// Spawns the background watches.
pub fn watch_permissions(
    objects: &Objects,
    clock: &SharedClock,
    rng: &SharedRng,
    supervisor: &Supervisor,
) -> (PermissionChanges, Generation, Arc<AffectedTenants>) {
    let sender = Arc::new(watch::Sender::new(0));
    let generation = Generation::default();
    let changes = PermissionChanges(sender.subscribe());
    let affected = Arc::new(AffectedTenants::default());

    for &kind in kinds::ALL {
        if !decides_permissions(&kind) {
            continue;
        }

        let is_cached = CACHED_KINDS.contains(&kind);
        let watcher = KindWatcher {
            kind,
            sender: Arc::clone(&sender),
            generation: is_cached.then(|| generation.clone()),
            affected: Arc::clone(&affected),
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
    (changes, generation, affected)
}

struct KindWatcher {
    kind: KindName,
    sender: Arc<watch::Sender<u64>>,
    generation: Option<Generation>,
    affected: Arc<AffectedTenants>,
}

impl KindWatcher {
    async fn run(self, objects: Objects, clock: SharedClock, rng: SharedRng) {
        let mut backoff = Backoff::new(Duration::from_millis(50), Duration::from_secs(5));
        loop {
            match objects.watch(&self.kind, None, 0).await {
                Ok(mut changes) => {
                    // Changes between two watches were missed, so every subscriber must check again.
                    self.bump();
                    self.affected.add(Tenants::All);
                    if let Some(generation) = &self.generation {
                        generation.active_watches.fetch_add(1, Ordering::SeqCst);
                    }
                    backoff.reset();

                    while let Some(Ok(event)) = changes.next().await {
                        match event {
                            ObjectEvent::Put { new, old } => self.on_put(&new, old.as_ref()),
                            ObjectEvent::Deleted { old, .. } => {
                                self.bump();
                                self.queue_tenants(&old);
                            }
                            ObjectEvent::Progress { .. } => {}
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

    fn on_put(&self, new: &StoredObject, old: Option<&StoredObject>) {
        let affects_permissions = affects_permissions(&self.kind, old.map(|old| &*old.value), &new.value);
        if affects_permissions {
            self.bump();
        }

        let affects_holders = match self.kind {
            USERS => old.is_some_and(|old| changes_rights(&old.value, &new.value)),
            // Its holders may have lost access while it was deleted.
            VIRTUAL_CLUSTER_INSTANCES => affects_permissions || old.is_none(),
            _ => affects_permissions,
        };
        if affects_holders {
            self.queue_tenants(new);
        }
    }

    /// Queues the tenant clusters whose users depend on `object`. The caches must already reflect its change.
    fn queue_tenants(&self, object: &StoredObject) {
        if let Some(tenants) = Tenants::depending_on(&self.kind, &object.namespace, &object.name) {
            self.affected.add(tenants);
        }
    }

    fn bump(&self) {
        if let Some(generation) = &self.generation {
            generation.advance();
        }
        self.sender.send_modify(|n| *n += 1);
    }
}

/// Returns true if authentication or authorization reads the objects of `kind`.
pub fn decides_permissions(kind: &KindName) -> bool {
    kind.traits.access.has_rules() || CACHED_KINDS.contains(kind) || READ_KINDS.contains(kind)
}

/// Returns true if storing `new` in place of `old` can affect permissions, for a kind that [`decides_permissions`].
///
/// Every signal makes all long-running requests reauthorize, so irrelevant updates are filtered out. Clusters
/// change with every agent report, and projects get new names and descriptions.
pub fn affects_permissions(kind: &KindName, old: Option<&[u8]>, new: &[u8]) -> bool {
    let changes: fn(&Value, &Value) -> bool = match *kind {
        // More than the access rules of these decides about permissions.
        USERS | TEAMS | PROJECT_SECRETS | SHARED_SECRETS => return true,
        VIRTUAL_CLUSTER_INSTANCES => |old, new| {
            old["status"]["issuedCredentials"] != new["status"]["issuedCredentials"]
                || ObjectAccess::from_object(old) != ObjectAccess::from_object(new)
        },
        PROJECTS => |old, new| {
            old["spec"]["onLostAccess"] != new["spec"]["onLostAccess"] || changes_roles(&old["spec"], &new["spec"])
        },
        kind if kind.traits.access.has_rules() => {
            |old, new| ObjectAccess::from_object(old) != ObjectAccess::from_object(new)
        }
        _ => return true,
    };
    let parse = |bytes: &[u8]| hanse_api::json::from_slice::<Value>(bytes);
    match (old.map(parse), parse(new)) {
        // A new object cannot revoke a permission.
        (None, _) => false,
        (Some(Ok(old)), Ok(new)) => changes(&old, &new),
        (Some(_), _) => true,
    }
}

/// Returns true if an update of a user may take access to a tenant cluster away.
///
/// More rights can do that too: an access rule that begins to apply replaces the default role, which may be higher.
pub fn changes_rights(old: &[u8], new: &[u8]) -> bool {
    let Ok(old) = hanse_api::json::from_slice::<User>(old) else {
        return true;
    };
    let Ok(new) = hanse_api::json::from_slice::<User>(new) else {
        return true;
    };

    old.is_enabled() != new.is_enabled()
        || old.spec.own_groups() != new.spec.own_groups()
        || old.spec.cluster_roles != new.spec.cluster_roles
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    #[test]
    fn only_the_state_groups_and_roles_of_a_user_change_their_rights() {
        let user = |spec: &Value| json!({ "metadata": { "name": "ann" }, "spec": spec }).to_string();
        let plain = user(&json!({}));

        for (spec, expected) in [
            (json!({ "displayName": "Ann", "email": "ann@example.com" }), false),
            (json!({ "limits": { "accesskeys": "5" } }), false),
            (json!({ "disabled": true }), true),
            (json!({ "suspendedBy": "https://sso.example.com" }), true),
            (json!({ "groups": ["ops"] }), true),
            (json!({ "ssoGroups": ["corp:ops"] }), true),
            (json!({ "clusterRoles": [{ "name": "reader" }] }), true),
            (json!({ "groups": 1 }), true),
        ] {
            let edited = user(&spec);
            assert_eq!(changes_rights(plain.as_bytes(), edited.as_bytes()), expected, "{spec}");
            assert_eq!(changes_rights(edited.as_bytes(), plain.as_bytes()), expected, "{spec}");
        }
    }
}

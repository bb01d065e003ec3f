//! Records in the audit log that an agent receives the keys of tenant clusters, before it receives them.
//!
//! Every intent carries the keys of all its tenants. A delivery is recorded once per session and set of keys, not once
//! per intent. The record of a tenant that is about to start is written while its intent commits.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use hanse_api::audit_event::{AuditEvent, AuditUser, ObjectReference};
use hanse_api::fleet::intent::TenantIntent;
use hanse_api::kinds::CLUSTERS;
use hanse_base::clock::{SharedClock, timeout};
use hanse_base::rng::SharedRng;
use hanse_crypto::pki::sha256_hex;
use hanse_state::mvcc::MAX_EVENTS;
use hanse_state::objects::Objects;
use hanse_tunnel::SessionInfo;
use parking_lot::Mutex;

/// Maximum number of tenant clusters that one event names, so that it fits the store's size limit.
const MAX_TENANTS_PER_EVENT: usize = 64;
/// Maximum number of records per agent that precede their intent. Beyond it, deliveries may be recorded twice.
const MAX_EARLY: usize = 1024;
/// Timeout of one write.
const WRITE_TIMEOUT: Duration = Duration::from_secs(5);
/// Sustained interval between the recorded sessions of one agent, which could otherwise flood the log by reconnecting.
const SESSION_INTERVAL: Duration = Duration::from_secs(10);
/// An agent saves up the sessions of this long.
const SESSION_BURST: Duration = Duration::from_secs(300);

/// The deliveries to the agent of one cluster.
#[derive(Default)]
struct Deliveries {
    /// The sessions that `recorded` is about, one for each replica.
    sessions: Vec<SessionInfo>,
    /// Digests of the sealed keys whose delivery is in the log.
    recorded: BTreeSet<String>,
    /// Digests of the keys that no intent has listed yet.
    early: BTreeSet<String>,
    /// Tenant names, by digest, of the keys that wait for [`KeyAudit::commit`].
    waiting: BTreeMap<String, String>,
    /// Time at which the agent has saved up [`SESSION_BURST`] again.
    full_at: Duration,
}

impl Deliveries {
    /// Starts over if one of the `sessions` is new. Returns false if the agent reconnects too often.
    fn admit(&mut self, sessions: &[SessionInfo], now: Duration) -> bool {
        if !sessions.iter().all(|session| self.sessions.contains(session)) {
            let full_at = self.full_at.max(now) + SESSION_INTERVAL;
            if full_at > now + SESSION_BURST {
                return false;
            }
            *self = Self {
                full_at,
                ..Self::default()
            };
        }
        self.sessions = sessions.to_vec();
        true
    }
}

/// Audit state of the key deliveries of one server.
pub struct KeyAudit {
    server: String,
    objects: Objects,
    clock: SharedClock,
    rng: SharedRng,
    /// Has an entry for each cluster that is connected, or was recently.
    clusters: Mutex<BTreeMap<String, Deliveries>>,
}

impl KeyAudit {
    /// Creates the state of `server`, which has delivered nothing yet.
    pub fn new(server: &str, objects: Objects, clock: SharedClock, rng: SharedRng) -> Self {
        Self {
            server: server.to_owned(),
            objects,
            clock,
            rng,
            clusters: Mutex::default(),
        }
    }

    /// Forgets the sessions that have ended.
    pub(crate) fn retain(&self, is_connected: impl Fn(&str) -> bool) {
        let now = self.clock.mono();
        self.clusters.lock().retain(|cluster, deliveries| {
            if !is_connected(cluster) {
                deliveries.sessions.clear();
            }
            !deliveries.sessions.is_empty() || deliveries.full_at > now
        });
    }

    /// Returns true if the log shows that the `sessions` of one agent receive the sealed `keys` of `tenants`.
    /// Otherwise the next [`Self::commit`] records that, unless the agent reconnects too often.
    pub(crate) fn is_recorded(&self, sessions: &[SessionInfo], tenants: &[TenantIntent], keys: &[String]) -> bool {
        let Some(first) = sessions.first() else { return false };
        if tenants.is_empty() {
            return true;
        }

        let mut clusters = self.clusters.lock();
        let now = self.clock.mono();
        let deliveries = clusters.entry(first.cluster.clone()).or_default();
        if !deliveries.admit(sessions, now) {
            return false;
        }

        let named = |(tenant, keys): (&TenantIntent, &String)| {
            (
                sha256_hex(keys.as_bytes()),
                format!("{}/{}", tenant.project, tenant.name),
            )
        };
        let mut current: BTreeMap<String, String> = tenants
            .iter()
            .zip(keys)
            .filter(|(_, keys)| !keys.is_empty())
            .map(named)
            .collect();

        let Deliveries { recorded, early, .. } = &mut *deliveries;
        early.retain(|digest| !current.contains_key(digest));
        recorded.retain(|digest| current.remove(digest).is_some() || early.contains(digest));
        deliveries.waiting = current;
        deliveries.waiting.is_empty()
    }

    /// Lets the next [`Self::commit`] record that `sessions` receive the sealed `keys` of the tenant cluster `name`,
    /// which their next intent will list. Returns true if that commit is needed.
    pub(crate) fn record_early(&self, sessions: &[SessionInfo], name: String, keys: &str) -> bool {
        let Some(first) = sessions.first() else { return false };
        let mut clusters = self.clusters.lock();
        let digest = sha256_hex(keys.as_bytes());
        let deliveries = clusters.entry(first.cluster.clone()).or_default();
        if !deliveries.admit(sessions, self.clock.mono()) || deliveries.recorded.contains(&digest) {
            return false;
        }

        if deliveries.early.len() >= MAX_EARLY {
            deliveries.early.clear();
        }
        deliveries.early.insert(digest.clone());
        deliveries.waiting.insert(digest, name);
        true
    }

    /// Writes the events of the waiting deliveries. Returns true if there were any and all are now in the log.
    pub(crate) async fn commit(&self) -> bool {
        self.commit_to(&self.objects, |_| true).await
    }

    /// Returns true if the registry that [`Self::commit`] writes to has a leader.
    pub(crate) fn has_leader(&self) -> bool {
        self.objects.store().has_leader()
    }

    /// Is like [`Self::commit`], but writes to `objects`, and only for the clusters that `covers` accepts.
    pub(crate) async fn commit_to(&self, objects: &Objects, covers: impl Fn(&str) -> bool) -> bool {
        let mut events = Vec::new();
        let mut digests = Vec::new();
        for (cluster, deliveries) in &mut *self.clusters.lock() {
            if deliveries.waiting.is_empty() || !covers(cluster) {
                continue;
            }
            let waiting = std::mem::take(&mut deliveries.waiting);
            let mut names = Vec::from_iter(waiting.values().map(String::as_str));
            names.sort_unstable();
            for names in names.chunks(MAX_TENANTS_PER_EVENT) {
                events.push(self.event(cluster, &deliveries.sessions, names));
            }
            digests.push((cluster.clone(), waiting));
        }

        for events in events.chunks(MAX_EVENTS) {
            let write = objects.record_audit_events(events.to_vec());
            let error = match timeout(self.clock.as_ref(), WRITE_TIMEOUT, write).await {
                Ok(Ok(())) => continue,
                Ok(Err(error)) => error.to_string(),
                Err(elapsed) => elapsed.to_string(),
            };
            tracing::warn!(
                error,
                "holding back intents until the audit log records the delivery of their keys"
            );
            return false;
        }

        let mut clusters = self.clusters.lock();
        for (cluster, written) in digests {
            clusters
                .entry(cluster)
                .or_default()
                .recorded
                .extend(written.into_keys());
        }
        !events.is_empty()
    }

    fn event(&self, cluster: &str, sessions: &[SessionInfo], tenants: &[&str]) -> String {
        let mut object = ObjectReference::new(&CLUSTERS, "", cluster);
        object.subresource = "tenantkeys".into();
        let user = AuditUser::agent(cluster);
        let mut event = AuditEvent::new(self.rng.uuid(), user, "deliver", object, self.clock.wall());
        event.source_ips = sessions.iter().map(SessionInfo::source_ip).collect();
        event.annotate("hanse.dev/server", self.server.as_str());
        event.annotate("hanse.dev/tenants", tenants.join(",")).to_string()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::{START, stores};
    use hanse_api::Timestamp;
    use hanse_api::kinds::AUDIT_EVENTS;
    use hanse_base::clock::testing::ManualClock;
    use hanse_base::rng::SystemRng;
    use hanse_fakes::{FaultyStore, LinkState};
    use hanse_state::objects::Page;
    use serde_json::Value;
    use std::sync::Arc;

    fn start() -> (KeyAudit, Arc<FaultyStore>) {
        let clock: SharedClock = Arc::new(ManualClock::new(START));
        let rng = SystemRng::shared();
        let store = FaultyStore::new(stores(&clock, &rng).0, Arc::default());
        let objects = Objects::new(Arc::clone(&store) as Arc<dyn hanse_state::Store>);
        (KeyAudit::new("eu-1", objects, clock, rng), store)
    }

    /// Asks for the delivery of `keys`, each of which belongs to the tenant named by its first letter.
    fn is_recorded(audit: &KeyAudit, sessions: &[i64], keys: &[&str]) -> bool {
        let session = |at: &i64| SessionInfo {
            cluster: "eu".into(),
            connected_at: Timestamp::from_millis(*at),
            remote: "192.0.2.1:1".parse().unwrap(),
            version: String::new(),
            boot_id: String::new(),
        };
        let tenant = |keys: &&str| TenantIntent {
            project: "p".into(),
            name: keys[..1].into(),
            ..TenantIntent::default()
        };
        let tenants = Vec::from_iter(keys.iter().map(tenant));
        audit.is_recorded(
            &Vec::from_iter(sessions.iter().map(session)),
            &tenants,
            &Vec::from_iter(keys.iter().map(ToString::to_string)),
        )
    }

    #[tokio::test]
    async fn keys_are_recorded_once_per_session_and_change() {
        let (audit, _store) = start();
        for (sessions, keys) in [
            (&[1][..], &["a1"][..]),
            (&[1], &["a1", "b1"]),
            (&[1], &["a2", "b1"]),
            (&[2], &["a2", "b1"]),
            (&[2, 3], &["a2", "b1"]),
        ] {
            assert!(!is_recorded(&audit, sessions, keys) && audit.commit().await);
            assert!(is_recorded(&audit, sessions, keys) && !audit.commit().await);
        }
        assert!(is_recorded(&audit, &[2], &["a2", "b1"]), "a replica has only left");
        let events = audit.objects.list(&AUDIT_EVENTS, None, Page::default()).await.unwrap();
        let tenants = events.items.iter().map(|stored| {
            let event = serde_json::from_slice::<Value>(&stored.value).unwrap()["status"].take();
            assert_eq!(event["sourceIPs"][0], "192.0.2.1");
            event["annotations"]["hanse.dev/tenants"].clone()
        });
        assert_eq!(Vec::from_iter(tenants), ["p/a", "p/b", "p/a", "p/a,p/b", "p/a,p/b"]);
    }

    #[tokio::test]
    async fn keys_are_held_back_while_the_log_cannot_be_written() {
        let (audit, store) = start();
        store.set(LinkState::Partitioned);
        assert!(!is_recorded(&audit, &[1], &["a"]) && !audit.commit().await);
        assert!(!is_recorded(&audit, &[1], &["a"]));
        store.set(LinkState::Open);
        assert!(audit.commit().await && is_recorded(&audit, &[1], &["a"]));
    }

    #[tokio::test]
    async fn reconnecting_cannot_flood_the_log() {
        let (audit, _store) = start();
        let mut writes = 0;
        for session in 0..100 {
            audit.retain(|_| false);
            assert!(!is_recorded(&audit, &[session], &["a"]));
            writes += u64::from(audit.commit().await);
        }
        assert_eq!(writes, SESSION_BURST.as_secs() / SESSION_INTERVAL.as_secs());
    }
}

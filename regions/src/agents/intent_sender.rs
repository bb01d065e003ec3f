//! Delivers intents to the agents that have a session with this server, on every change and on connect. It runs on
//! every server.
//!
//! An agent has sessions with several servers and receives the same intent from each. It picks the newest by epoch and
//! revision. Servers therefore need no coordination, and an agent that is cut off from one region is served by the
//! others.
//!
//! A tenant whose keys cannot be unsealed is sent without them. The agent then reports it as failed, and leaves it as
//! it is. The same revision is sent again when the keys can be unsealed.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures::FutureExt;
use hanse_api::fleet::intent::{Intent, TenantIntent};
use hanse_api::fleet::{AgentKeySpec, IntentObject, TenantStoreSpec};
use hanse_api::name::project_of_namespace;
use hanse_base::clock::SharedClock;
use hanse_controller::{CachedObject, ObjectRef, SharedCache, StepError};
use hanse_crypto::seal::Sealer;
use hanse_state::Registries;
use hanse_tunnel::{AgentHub, SessionInfo};
use tokio::task::coop::unconstrained;
use tokio_util::sync::CancellationToken;

use super::intents::should_run;
use super::key_audit::KeyAudit;
use super::liveness::MAX_PROMPT_AGENTS;
use crate::cache::{Change, ManagementCache};
use crate::tenant_pki;

/// Interval between retries of undelivered intents when nothing changes.
const RETRY_INTERVAL: Duration = Duration::from_secs(2);
/// Time for which changes of the sessions of many agents are collected.
const SESSION_BATCH: Duration = Duration::from_millis(250);
/// Maximum number of changes of the cache that one round of deliveries takes in.
const MAX_CHANGES: usize = 4096;

/// An intent and the sealed keys of its tenants.
struct SealedIntent {
    intent: CachedObject<IntentObject>,
    keys: Vec<String>,
}

/// Revision of the last intent sent to a cluster, and the sessions of the replicas that it was sent to.
struct SentIntent {
    revision: i64,
    replicas: Vec<SessionInfo>,
    /// The tenants whose keys could not be unsealed.
    without_keys: Vec<String>,
}

/// The connected agents, and what each has been sent, by cluster.
#[derive(Default)]
struct Recipients {
    /// Value of the hub's counter of changes at which `sessions` was read.
    version: Option<u64>,
    sessions: BTreeMap<String, Vec<SessionInfo>>,
    sent: BTreeMap<String, SentIntent>,
    /// The clusters whose agent may lack its latest intent.
    pending: BTreeSet<String>,
    /// The tenant clusters that have changed since the last round.
    changed: BTreeSet<ObjectRef>,
}

impl Recipients {
    fn note(&mut self, change: Option<Change>) {
        match change {
            Some(Change::Intent(cluster)) => self.pending.extend([cluster]),
            Some(Change::Tenant(key) | Change::Store(key, _)) => self.changed.extend([key]),
            Some(_) => {}
            None => self.pending.extend(self.sessions.keys().cloned()),
        }
    }
}

/// Task that sends intents to agents.
pub struct IntentSender {
    /// Cache of management objects.
    pub cache: Arc<SharedCache<ManagementCache>>,
    /// Tunnel hub with the agents connected to this server.
    pub hub: Arc<dyn AgentHub>,
    /// Unseals the tenants' private keys.
    pub sealer: Sealer,
    /// Records the delivery of those keys.
    pub audit: KeyAudit,
    /// The regional registries that can record it instead.
    pub registries: Registries,
    /// Source of time.
    pub clock: SharedClock,
}

impl IntentSender {
    /// Runs until `cancel` is cancelled.
    pub async fn run(self, cancel: CancellationToken) {
        let mut changes = self.cache.subscribe();
        let mut connected = self.hub.changes();
        let mut recipients = Recipients::default();
        loop {
            // Reading all sessions for each new one would leave no time for handshakes when a fleet reconnects.
            if recipients.sessions.len() > MAX_PROMPT_AGENTS && recipients.version != Some(*connected.borrow()) {
                self.clock.sleep(SESSION_BATCH).await;
            }
            connected.mark_unchanged();

            // One audit commit then covers all intents that have changed meanwhile.
            let queued = std::iter::from_fn(|| unconstrained(changes.recv()).now_or_never());
            for change in queued.take(MAX_CHANGES) {
                recipients.note(change);
            }

            let complete = self.deliver(&mut recipients);
            let needs_audit = self.audit_early(&mut recipients) || !complete;
            if needs_audit && cancel.run_until_cancelled(self.commit_audit()).await == Some(true) {
                continue;
            }

            let retry = async {
                if complete {
                    futures::future::pending::<()>().await;
                }
                self.clock.sleep(RETRY_INTERVAL).await;
            };
            tokio::select! {
                biased;
                () = cancel.cancelled() => return,
                change = changes.recv() => recipients.note(change),
                changed = connected.changed() => if changed.is_err() { return },
                () = retry => {}
            }
        }
    }

    /// Records waiting deliveries, and returns true if there were any. Without a quorum, a region records those that
    /// have only its own keys, because a new pod of an agent cannot start without the management group's intent.
    async fn commit_audit(&self) -> bool {
        for (group, objects) in self.registries.all() {
            let covers = |cluster: &str| self.cache.read(|cache| lists_only_tenants_of(cache, cluster, group));
            let stands_in = !self.audit.has_leader() && objects.store().has_leader();
            if stands_in && self.audit.commit_to(&objects, covers).await {
                return true;
            }
        }
        self.audit.commit().await
    }

    /// Sends all pending intents. Returns true if none remain.
    fn deliver(&self, recipients: &mut Recipients) -> bool {
        self.read_sessions(recipients);
        for cluster in std::mem::take(&mut recipients.pending) {
            if !self.deliver_to(&cluster, recipients) {
                recipients.pending.insert(cluster);
            }
        }
        recipients.pending.is_empty()
    }

    /// Prepares the audit events of the tenants that are about to enter an intent. Returns true if there are any.
    fn audit_early(&self, recipients: &mut Recipients) -> bool {
        let mut has_events = false;
        for key in std::mem::take(&mut recipients.changed) {
            if let Some(store) = self.cache.read(|cache| arriving(cache, &key))
                && let Some(sessions) = recipients.sessions.get(&store.cluster)
                && self.can_unseal(&store.tenant)
            {
                let project = project_of_namespace(&key.namespace).unwrap_or_default();
                let name = format!("{project}/{}", key.name);
                has_events |= self.audit.record_early(sessions, name, &store.sealed_pki);
            }
        }
        has_events
    }

    /// Reads the sessions if they have changed, and marks the clusters that have new ones as pending.
    fn read_sessions(&self, recipients: &mut Recipients) {
        let version = *self.hub.changes().borrow();
        if recipients.version.replace(version) == Some(version) {
            return;
        }

        let mut sessions = BTreeMap::<String, Vec<SessionInfo>>::new();
        for session in self.hub.sessions() {
            let known = recipients.sessions.get(&session.cluster);
            if known.is_none_or(|known| !known.contains(&session)) {
                recipients.pending.insert(session.cluster.clone());
            }
            sessions.entry(session.cluster.clone()).or_default().push(session);
        }

        recipients.sent.retain(|cluster, _| sessions.contains_key(cluster));
        self.audit.retain(|cluster| sessions.contains_key(cluster));
        recipients.sessions = sessions;
    }

    /// Sends the intent of `cluster`, unless its agent has it. Returns false if another attempt must follow.
    fn deliver_to(&self, cluster: &str, recipients: &mut Recipients) -> bool {
        let revision = self
            .cache
            .read(|cache| Some(cache.intents.get_by_name(cluster)?.revision));
        let Some((revision, replicas)) = revision.zip(recipients.sessions.get(cluster).cloned()) else {
            return true;
        };
        if let Some(last) = recipients.sent.get(cluster)
            && last.revision == revision
            && replicas.iter().all(|replica| last.replicas.contains(replica))
            && !last.without_keys.iter().any(|tenant| self.can_unseal(tenant))
        {
            return last.without_keys.is_empty();
        }

        match self.send(cluster, recipients) {
            Ok(Some((revision, without_keys))) => {
                let complete = without_keys.is_empty();
                let sent = SentIntent {
                    revision,
                    replicas,
                    without_keys,
                };
                recipients.sent.insert(cluster.to_owned(), sent);
                complete
            }
            // The session has ended, or the keys are not cached or not audited yet.
            Ok(None) => false,
            Err(error) => {
                // Never send a partial intent: an agent removes any tenant that its intent does not list.
                tracing::error!(cluster, %error, "cannot send the intent");
                false
            }
        }
    }

    fn can_unseal(&self, tenant: &str) -> bool {
        let keys = self
            .cache
            .read(|cache| cache.host_of(tenant).map(|store| store.object.spec.sealed_pki.clone()));
        keys.is_some_and(|keys| tenant_pki::open(&self.sealer, tenant, &keys).is_ok())
    }

    /// Returns the revision that was sent, and the tenants whose keys it lacks.
    fn send(&self, cluster: &str, recipients: &mut Recipients) -> Result<Option<(i64, Vec<String>)>, StepError> {
        let Some(mut sealed) = self.cache.read(|cache| sealed_intent(cache, cluster)) else {
            return Ok(None);
        };
        let revision = sealed.intent.revision;
        let (tenants, without_keys) = unseal_tenants(&self.sealer, &mut sealed);

        self.read_sessions(recipients);
        let sessions = recipients.sessions.get(cluster).map_or(&[][..], Vec::as_slice);
        if !self.audit.is_recorded(sessions, &tenants, &sealed.keys) {
            return Ok(None);
        }

        let spec = &sealed.intent.object.spec;
        let intent = Intent {
            cluster: cluster.to_owned(),
            epoch: spec.epoch,
            revision,
            tenants,
            apps: spec.apps.clone(),
            spaces: spec.spaces.clone(),
            roles: spec.roles.clone(),
            cluster_roles: spec.cluster_roles.clone(),
            catalog: spec.catalog.clone(),
            agent_version: spec.agent_version.clone(),
            registries: spec.registries.iter().copied().collect(),
            regional: spec.regional.clone(),
            merged: BTreeMap::new(),
        };
        let bytes = serde_json::to_vec(&intent).map_err(|source| StepError::Json {
            what: format!("the intent of cluster {cluster}"),
            source,
        })?;

        let accepted = match &intent.regional {
            Some(scope) => self.hub.send_regional_intent(cluster, scope.group, Bytes::from(bytes)),
            None => self.hub.send_intent(cluster, Bytes::from(bytes)),
        };
        tracing::debug!(cluster, revision, accepted, "intent sent");
        Ok(accepted.then_some((revision, without_keys)))
    }
}

/// Returns true if all tenants that have keys in the intent of `cluster` are delegated to the registry of `group`.
fn lists_only_tenants_of(cache: &ManagementCache, cluster: &str, group: u32) -> bool {
    cache.intents.get_by_name(cluster).is_some_and(|intent| {
        let mut stores = intent
            .object
            .spec
            .tenants
            .iter()
            .filter_map(|it| cache.host_of(&it.tenant));
        stores.all(|store| store.object.spec.delegation.is_some_and(|it| it.group == group))
    })
}

/// Returns the host and the keys of a tenant cluster that the next intent of its host should add.
fn arriving(cache: &ManagementCache, key: &ObjectRef) -> Option<TenantStoreSpec> {
    let (tenant, store) = cache.placed(key)?;
    let status = &tenant.object.status;
    let spec = &store.spec;

    let listed = &cache.intents.get_by_name(&spec.cluster)?.object.spec.tenants;
    let is_arriving = !status.online
        && status.placement.epoch == spec.epochs.current()
        && should_run(cache, key, &tenant.object, store)
        && listed.iter().all(|other| other.tenant != spec.tenant)
        && listed.len() < cache.capacity_of(&spec.cluster);
    is_arriving.then(|| spec.clone())
}

/// Returns the intent of `cluster` with its sealed keys, or `None` if any of them is not cached yet or must not be
/// sent.
fn sealed_intent(cache: &ManagementCache, cluster: &str) -> Option<SealedIntent> {
    let intent = cache.intents.get_by_name(cluster)?.clone();
    let keys = intent
        .object
        .spec
        .tenants
        .iter()
        .map(|tenant| {
            cache
                .host_of(&tenant.tenant)
                .map(|store| &store.object.spec)
                // An agent accepts each revision once, so it would keep an old key that is sent with this one.
                .filter(|store| store.keys.generation >= tenant.key_generation)
                .filter(|store| may_receive_keys(cache, cluster, store))
                .map(|store| store.sealed_pki.clone())
                // The release of a deleted tenant is only kept, which needs no keys.
                .or_else(|| tenant.is_sleeping().then(String::new))
        })
        .collect::<Option<Vec<_>>>()?;
    Some(SealedIntent { intent, keys })
}

/// Returns false if the keys in `store` could reach an agent of `cluster` whose revocation would not replace them. Its
/// intent may be older than a move, and its session may not have ended yet after a revocation.
fn may_receive_keys(cache: &ManagementCache, cluster: &str, store: &TenantStoreSpec) -> bool {
    let agent = cache.agent_keys.get_by_name(cluster).map(|key| &key.object.spec);
    let known = agent.map_or(0, |agent| agent.revocations);
    let mut holders = store.key_holders();
    let is_cache_behind = holders.any(|holder| holder.cluster == cluster && holder.revocations > known);

    store.shares_keys_with(cluster) && !is_cache_behind && !agent.is_some_and(AgentKeySpec::is_revoked)
}

/// Returns the tenants with their keys, and the IDs of those whose keys cannot be unsealed. It removes such keys from
/// `sealed`, so that the audit log does not list them as delivered.
fn unseal_tenants(sealer: &Sealer, sealed: &mut SealedIntent) -> (Vec<TenantIntent>, Vec<String>) {
    let mut tenants = sealed.intent.object.spec.tenants.clone();
    let mut without_keys = Vec::new();
    for (tenant, keys) in tenants
        .iter_mut()
        .zip(&mut sealed.keys)
        .filter(|(_, keys)| !keys.is_empty())
    {
        match tenant_pki::open(sealer, &tenant.tenant, keys) {
            Ok(pki) => tenant.pki = Some(pki),
            Err(error) => {
                tracing::error!(tenant = tenant.tenant, %error, "cannot unseal the keys of a tenant");
                without_keys.push(tenant.tenant.clone());
                keys.clear();
            }
        }
    }
    (tenants, without_keys)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::simulation::Agent;
    use crate::testing::{Fixture, START, objects, tenant_ref, vci};
    use hanse_api::kinds::{INTENTS, TENANT_STORES};
    use hanse_base::clock::SystemClock;
    use hanse_base::clock::testing::ManualClock;
    use hanse_base::rng::{SeededRng, SystemRng};
    use hanse_controller::{Cache, Delta};
    use hanse_fakes::{FaultyStore, LinkState};
    use hanse_tunnel::AgentEvents;
    use hanse_tunnel::testing::LoopbackHub;

    #[tokio::test]
    async fn intent_is_sent_once_per_session_and_unreadable_keys_fail_alone() {
        let rng = SeededRng::new(4);
        let sealer = Sealer::from_key(&Sealer::generate(&rng)).unwrap();

        let mut fixture = Fixture::new();
        for name in ["a", "b"] {
            fixture.tenant(&vci(name)).store(name, "eu");
        }

        let mut new = vci("c");
        new.status.placement.epoch = 1;
        fixture.tenant(&new).store("c", "eu").intent("eu", &["a", "b", "c"]);
        let next = serde_json::to_vec(&*fixture.cache.intents.get_by_name("eu").unwrap().object).unwrap();
        let revision = fixture.intent("eu", &["a", "b"]);

        let hub = Arc::new(LoopbackHub::new());
        let agent = Agent::new("eu");
        let connect = || hub.connect("eu", Arc::clone(&agent) as Arc<dyn AgentEvents>);
        connect();

        let sender = IntentSender {
            cache: Arc::new(SharedCache::new(fixture.cache)),
            hub: Arc::clone(&hub) as Arc<dyn AgentHub>,
            sealer: sealer.clone(),
            audit: KeyAudit::new("eu-1", objects(), SystemClock::shared(), SystemRng::shared()),
            registries: Registries::default(),
            clock: Arc::new(ManualClock::new(START)),
        };
        let mut sent = Recipients::default();

        let seal = |name: &str| {
            let pki = tenant_pki::generate(&format!("uid-{name}"), START).unwrap();
            let sealed = tenant_pki::seal(&sealer, &rng, &format!("uid-{name}"), &pki).unwrap();
            let mut store = sender
                .cache
                .read(|cache| cache.stores.get(&tenant_ref(name)).unwrap().object.as_ref().clone());
            store.spec.sealed_pki = sealed;
            let stored = serde_json::to_vec(&store).unwrap();
            let delta = Delta::put(TENANT_STORES, tenant_ref(name), stored, 900);
            sender.cache.update(|cache| cache.apply(&delta));
        };

        seal("a");
        assert!(!sender.deliver(&mut sent) && sender.audit.commit().await);
        assert!(!sender.deliver(&mut sent), "the keys of b cannot be opened");
        let tenants = agent.take_intent().unwrap().tenants;
        assert!(tenants[0].pki.is_some() && tenants[1].pki.is_none());
        assert!(!sender.deliver(&mut sent));
        assert_eq!(agent.last_intent(), None);

        seal("b");
        assert!(!sender.deliver(&mut sent), "the delivery is not audited yet");
        assert_eq!(agent.last_intent(), None);

        assert!(sender.audit.commit().await);
        assert!(sender.deliver(&mut sent));
        let intent = agent.take_intent().unwrap();
        assert_eq!((intent.revision, intent.tenants.len()), (revision, 2));
        assert!(intent.tenants.iter().all(|tenant| tenant.pki.is_some()));
        assert!(sender.deliver(&mut sent));
        assert_eq!(agent.last_intent(), None, "the intent must be sent only once");

        hub.disconnect("eu");
        assert!(sender.deliver(&mut sent));
        connect();
        assert!(!sender.deliver(&mut sent) && sender.audit.commit().await);
        assert!(sender.deliver(&mut sent));
        let resent = agent.last_intent().unwrap().revision;
        assert_eq!(resent, revision, "a new session must receive the intent again");

        seal("c");
        sent.note(Some(Change::Tenant(tenant_ref("c"))));
        assert!(sender.audit_early(&mut sent) && sender.audit.commit().await);
        let delta = Delta::put(INTENTS, ObjectRef::cluster_scoped("eu"), next, 901);
        sender.cache.update(|cache| cache.apply(&delta));
        sent.note(None);
        assert!(sender.deliver(&mut sent), "the audit has overlapped with the intent");
        assert_eq!(agent.last_intent().unwrap().tenants.len(), 3);
    }

    #[tokio::test]
    async fn region_without_the_quorum_audits_only_its_own_keys() {
        let mut fixture = Fixture::new();
        let key = tenant_ref("a");
        let rng = SeededRng::new(4);
        let sealer = Sealer::from_key(&Sealer::generate(&rng)).unwrap();

        fixture.tenant(&vci("a")).store("a", "eu").intent("eu", &["a"]);
        let mut store = fixture.cache.stores.object(&key).unwrap().clone();
        let pki = tenant_pki::generate("uid-a", START).unwrap();
        store.spec.sealed_pki = tenant_pki::seal(&sealer, &rng, "uid-a", &pki).unwrap();
        store.spec.delegation.get_or_insert_default().group = 2;
        fixture.put(TENANT_STORES, &key, &store);

        let hub = Arc::new(LoopbackHub::new());
        let link = FaultyStore::new(Arc::clone(objects().store()), Arc::default());
        let agent = Agent::new("eu");
        hub.connect("eu", Arc::clone(&agent) as Arc<dyn AgentEvents>);
        link.set(LinkState::Partitioned);
        let management = hanse_state::objects::Objects::new(link);

        let sender = IntentSender {
            cache: Arc::new(SharedCache::new(fixture.cache)),
            hub,
            sealer,
            audit: KeyAudit::new("eu-1", management, SystemClock::shared(), SystemRng::shared()),
            registries: Registries::default(),
            clock: SystemClock::shared(),
        };

        let mut sent = Recipients::default();
        for group in [3, 2] {
            sender.registries.insert(group, objects());
            assert!(!sender.deliver(&mut sent));
            assert_eq!(sender.commit_audit().await, group == 2);
        }
        assert!(sender.deliver(&mut sent) && agent.last_intent().is_some());
    }

    #[test]
    fn intent_is_held_back_until_its_replaced_key_is_cached() {
        let mut fixture = Fixture::new();
        fixture.tenant(&vci("a")).store("a", "eu").intent("eu", &["a"]);
        let mut intent = fixture.cache.intents.get_by_name("eu").unwrap().object.as_ref().clone();
        intent.spec.tenants[0].key_generation = 1;
        fixture.put(INTENTS, &ObjectRef::cluster_scoped("eu"), &intent);
        assert!(sealed_intent(&fixture.cache, "eu").is_none());
        let mut store = fixture
            .cache
            .stores
            .get(&tenant_ref("a"))
            .unwrap()
            .object
            .as_ref()
            .clone();
        store.spec.keys.generation = 1;
        fixture.put(TENANT_STORES, &tenant_ref("a"), &store);
        assert!(sealed_intent(&fixture.cache, "eu").is_some());
    }

    #[test]
    fn new_keys_reach_neither_a_former_nor_a_revoked_host() {
        use hanse_api::fleet::agent_key;
        use hanse_api::kinds::AGENT_KEYS;

        let mut fixture = Fixture::new();
        fixture.tenant(&vci("a")).store("a", "eu").intent("eu", &["a"]);
        let mut store = fixture.cache.stores.object(&tenant_ref("a")).unwrap().clone();
        let mut is_sent = |fixture: &mut Fixture, host: &str, first_holder: &str, revocations| {
            store.spec.cluster = host.into();
            store.spec.keys.newest.first_holder.cluster = first_holder.into();
            store.spec.keys.newest.first_holder.revocations = revocations;
            fixture.put(TENANT_STORES, &tenant_ref("a"), &store);
            sealed_intent(&fixture.cache, "eu").is_some()
        };
        assert!(is_sent(&mut fixture, "us", "eu", 0));
        assert!(!is_sent(&mut fixture, "us", "us", 0));
        assert!(
            !is_sent(&mut fixture, "eu", "eu", 1),
            "the revocation is not cached yet"
        );

        let name = ObjectRef::cluster_scoped("eu");
        let enrolled = agent_key(None, 0, "eu", Some("a".into()), START);
        let revoked = agent_key(Some(enrolled), 1, "eu", None, START);
        fixture.put(AGENT_KEYS, &name, &revoked);
        assert!(!is_sent(&mut fixture, "eu", "eu", 1));
        fixture.put(
            AGENT_KEYS,
            &name,
            &agent_key(Some(revoked), 2, "eu", Some("b".into()), START),
        );
        assert!(is_sent(&mut fixture, "eu", "eu", 1));
    }
}

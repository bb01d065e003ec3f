//! Watches the lease of every scope, and runs the controllers of the scopes whose lease this server holds.
//!
//! A server may hold several leases: that of its own region, those of failed regions, and the fleet's. Each tenure has
//! its own controllers and its own fencing token. A regional registry has only the fleet lease.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use futures::future::join_all;
use hanse_base::clock::timeout;
use hanse_base::supervisor::Supervisor;
use hanse_controller::{ControllerStats, Controllers, Fence, Scope, SharedCache, StepCtx, StepError, Tenure};
use hanse_state::KeySpaces;
use hanse_state::objects::Objects;
use parking_lot::Mutex;
use tokio_util::sync::CancellationToken;

use hanse_base::clock::SharedClock;
use hanse_base::rng::SharedRng;
use hanse_crypto::seal::Sealer;

use crate::cache::ManagementCache;
use hanse_controller::lease::{
    HeldLease, LeaseAction, LeasePreference, LeaseWatcher, LeaseWriter, ObservedLease, STEP_DOWN_AFTER, decide,
};

/// Interval between lease checks.
const TICK: Duration = Duration::from_millis(500);
/// Maximum number of scopes that one server coordinates. Further regions are left to other servers.
const MAX_SCOPES: usize = 256;
/// Time that controllers get to stop at shutdown, before their lease is released.
const SHUTDOWN_TIMEOUT: Duration = Duration::from_secs(6);

/// Returns the names of the servers that have stopped responding, if this server leads the management group.
pub type LostServers = Box<dyn Fn() -> BTreeSet<String> + Send + Sync>;

/// Dependencies of [`Coordinators`].
pub struct CoordinatorDeps {
    /// Name of this server.
    pub server: String,
    /// Tells whose leases to take over before they expire.
    pub lost_servers: LostServers,
    /// Object store of the management group.
    pub objects: Objects,
    /// Key spaces of the tenant clusters.
    pub tenants: Arc<dyn KeySpaces>,
    /// Cache of management objects.
    pub cache: Arc<SharedCache<ManagementCache>>,
    /// The controllers to run.
    pub controllers: Controllers,
    /// The object store through which controllers commit.
    pub step_objects: Objects,
    /// Seals the tenants' private keys.
    pub sealer: Sealer,
    /// Source of time.
    pub clock: SharedClock,
    /// Source of randomness.
    pub rng: SharedRng,
    /// Runs the controller tasks.
    pub supervisor: Supervisor,
}

/// Status of one controller under one lease.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ControllerStatus {
    /// Scope of the lease.
    pub scope: Scope,
    /// Fencing token of the lease.
    pub token: i64,
    /// Name of the controller.
    pub controller: &'static str,
    /// Queue and progress counters of the controller.
    pub stats: ControllerStats,
}

/// The tenures of this server, by scope.
pub type SharedTenures = Arc<Mutex<BTreeMap<Scope, Tenure>>>;

/// Acquires and renews leases, and runs the controllers of each held lease.
pub struct Coordinators {
    deps: CoordinatorDeps,
    writer: LeaseWriter,
    watchers: BTreeMap<Scope, LeaseWatcher>,
    held: BTreeMap<Scope, HeldLease>,
    tenures: SharedTenures,
}

impl Coordinators {
    /// Creates the coordinators of a server. They publish their running controllers to `tenures`.
    pub fn new(deps: CoordinatorDeps, tenures: SharedTenures) -> Self {
        let writer = LeaseWriter {
            objects: deps.objects.clone(),
            clock: Arc::clone(&deps.clock),
            rng: Arc::clone(&deps.rng),
            server: deps.server.clone(),
        };
        Self {
            deps,
            writer,
            watchers: BTreeMap::new(),
            held: BTreeMap::new(),
            tenures,
        }
    }

    /// Runs until `cancel` is cancelled, then stops the controllers and releases all leases.
    pub async fn run(mut self, cancel: CancellationToken) {
        loop {
            self.tick().await;
            tokio::select! {
                biased;
                () = cancel.cancelled() => break,
                () = self.deps.clock.sleep(TICK) => {}
            }
        }

        self.release_all().await;
    }

    /// Stops all controllers, and releases each lease once its controllers have stopped.
    async fn release_all(&mut self) {
        let leases = self.held.clone().into_iter();
        let ended = Vec::from_iter(leases.filter_map(|(scope, held)| Some((self.end_tenure(&scope)?, scope, held))));

        let writer = &self.writer;
        let clock = &self.deps.clock;
        let objects = &self.deps.objects;
        join_all(ended.into_iter().map(|(tenure, scope, held)| async move {
            let mut running = tenure.running.subscribe();
            let ended = async { running.wait_for(|running| *running == 0).await.is_ok() };
            if timeout(clock.as_ref(), SHUTDOWN_TIMEOUT, ended).await.is_err() {
                tracing::warn!(%scope, "controllers did not stop in time; fencing rejects their late writes");
            }

            let released = if objects.store().has_leader() {
                writer.release(&scope, held).await
            } else {
                Err(StepError::Timeout("waiting for a leader of the management group"))
            };
            if let Err(error) = released {
                tracing::info!(%scope, %error, "cannot release the lease; another server takes over when it expires");
            }
        }))
        .await;
    }

    /// Checks every lease once: decides for all, writes concurrently, and then starts or stops controllers.
    async fn tick(&mut self) {
        let now = self.deps.clock.mono();
        let lost: Vec<Scope> = self
            .tenures
            .lock()
            .iter()
            .filter(|(_, t)| t.lost.is_cancelled())
            .map(|(s, _)| s.clone())
            .collect();
        for scope in lost {
            tracing::warn!(%scope, "another server took over the lease");
            self.end_tenure(&scope);
        }

        let mut work = Vec::new();
        let lost_servers = (self.deps.lost_servers)();
        for scope in self.scopes() {
            let (observed, lease_preference) = self.observe(&scope, &lost_servers, now);
            let held = observed.held;
            if held.is_none() && !self.deps.cache.is_live() {
                continue;
            }
            match decide(&observed, now, &self.deps.server, lease_preference) {
                LeaseAction::Wait => {}
                LeaseAction::StepDown => {
                    tracing::warn!(%scope, "lease lost or not renewed in time; stopping its controllers");
                    self.end_tenure(&scope);
                }
                LeaseAction::Renew => work.push((scope, observed, held)),
                LeaseAction::Acquire => work.push((scope, observed, None)),
            }
        }

        let writer = &self.writer;
        let written = join_all(work.into_iter().map(|(scope, observed, held)| async move {
            let written = match held {
                Some(held) => writer.renew(&scope, held).await,
                None => writer.acquire(&scope, &observed).await,
            };
            (scope, held, written)
        }))
        .await;

        for (scope, held, written) in written {
            self.handle_lease_write(scope, held, written);
        }
    }

    /// Returns the state of a lease and this server's priority for it, after adopting a write that committed late.
    fn observe(&mut self, scope: &Scope, lost: &BTreeSet<String>, now: Duration) -> (ObservedLease, LeasePreference) {
        let held = self.held.get(scope).copied();
        let watcher = self
            .watchers
            .entry(scope.clone())
            .or_insert_with(|| LeaseWatcher::new(now));
        let (mut observed, lease_preference) = self.deps.cache.read(|cache| {
            let is_local = |server: &str| cache.region_of_server(server) == scope.region();
            (
                watcher.observe(&cache.leases, scope, is_local, held, now),
                preference(cache, scope, &self.deps.server),
            )
        });

        if let Some(adopted) = watcher.adopt(&self.deps.server) {
            observed.held = Some(adopted);
            observed.is_adopted = true;
            self.handle_lease_write(scope.clone(), held, Ok(adopted));
        }
        observed.holder_is_lost = observed.lease.as_ref().is_some_and(|(holder, _)| lost.contains(holder));
        (observed, lease_preference)
    }

    /// Returns the fleet scope, every region, and any scope that this server still holds after its region was deleted.
    fn scopes(&self) -> Vec<Scope> {
        let mut scopes: Vec<Scope> = self.held.keys().cloned().collect();
        scopes.push(Scope::Fleet);
        self.deps.cache.read(|cache| {
            if cache.registry.is_none() {
                scopes.extend(cache.regions.iter().map(|(key, _)| Scope::Region(key.name.clone())));
            }
        });

        scopes.sort();
        scopes.dedup();
        scopes.truncate(MAX_SCOPES);
        scopes
    }

    fn handle_lease_write(&mut self, scope: Scope, before: Option<HeldLease>, written: Result<HeldLease, StepError>) {
        match (before, written) {
            (Some(_), Ok(held)) => {
                if let Some(current) = self.held.get_mut(&scope) {
                    *current = held;
                }
            }
            (None, Ok(held)) => {
                let registry = self
                    .deps
                    .cache
                    .read(|cache| cache.registry.as_ref().map(|(group, _)| *group));
                tracing::info!(%scope, registry, fencing_token = held.token, "lease acquired; starting its controllers");
                self.end_tenure(&scope);
                self.start_tenure(scope, held);
            }
            (Some(_), Err(StepError::Fenced(_))) => {
                tracing::warn!(%scope, "another server took over the lease");
                self.end_tenure(&scope);
            }
            (Some(held), Err(error)) => {
                let since = self.deps.clock.mono().saturating_sub(held.renewed_at);
                tracing::warn!(%scope, %error, since_renewal = ?since, "cannot renew the lease");
                if since >= STEP_DOWN_AFTER {
                    self.end_tenure(&scope);
                }
            }
            (None, Err(error)) => {
                tracing::debug!(%scope, %error, "cannot acquire the lease");
                if !matches!(error, StepError::Fenced(_) | StepError::Conflict(_))
                    && let Some(watcher) = self.watchers.get_mut(&scope)
                {
                    watcher.record_unconfirmed_acquisition();
                }
            }
        }
    }

    fn end_tenure(&mut self, scope: &Scope) -> Option<Tenure> {
        self.held.remove(scope);
        let tenure = self.tenures.lock().remove(scope)?;
        tenure.cancel.cancel();
        Some(tenure)
    }

    fn start_tenure(&mut self, scope: Scope, held: HeldLease) {
        let deps = &self.deps;
        let ctx = StepCtx {
            objects: deps.step_objects.clone(),
            tenants: Arc::clone(&deps.tenants),
            sealer: deps.sealer.clone(),
            fence: Fence {
                scope: scope.clone(),
                token: held.token,
            },
            clock: Arc::clone(&deps.clock),
            rng: Arc::clone(&deps.rng),
        };
        let tenure = deps.controllers.start(ctx, &deps.supervisor);
        self.tenures.lock().insert(scope.clone(), tenure);
        self.held.insert(scope, held);
    }
}

/// Returns the priority of the server `me` for the lease of `scope`. For the fleet lease, servers are ranked by name.
fn preference(cache: &ManagementCache, scope: &Scope, me: &str) -> LeasePreference {
    if cache.registry.is_some() {
        return LeasePreference::Local;
    }
    if is_drained(cache, me) {
        return LeasePreference::LastResort;
    }

    let lease = cache.leases.get_by_name(scope.lease_name());
    if lease.is_some_and(|lease| is_drained(cache, &lease.object.spec.holder)) {
        return LeasePreference::Successor;
    }
    let region = scope.region();
    if region.is_some() && cache.region_of_server(me) == region {
        return LeasePreference::Local;
    }

    let others = cache
        .servers
        .iter()
        .filter(|(_, s)| Some(s.object.spec.region.as_str()) != region);
    let rank = others.take_while(|(a, _)| a.name != me).count();
    if region.is_none() && rank == 0 {
        return LeasePreference::Local;
    }
    LeasePreference::Fallback(u32::try_from(rank).unwrap_or(u32::MAX))
}

/// Returns true if the region of `server` is drained.
fn is_drained(cache: &ManagementCache, server: &str) -> bool {
    let region = cache
        .region_of_server(server)
        .and_then(|name| cache.regions.get_by_name(name));
    region.is_some_and(|region| region.object.spec.drain)
}

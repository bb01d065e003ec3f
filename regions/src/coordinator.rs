//! Watches the lease of every scope, and runs the controllers of the scopes whose lease this server holds.
//!
//! A server may hold several leases: that of its own region, those of failed regions, and the fleet's. Each tenure has
//! its own controllers and its own fencing token.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use futures::future::join_all;
use hanse_controller::{
    Controller, ControllerStats, ExitReason, Fence, NoCache, Reconciler, Scope, SharedCache, SharedStats, StepCtx,
    StepError,
};
use hanse_nodes::{Inspector, Nodes, NodesCache};
use hanse_notifications::{Dispatcher, QuotaAlertCache, QuotaAlerts, with_outbox};
use hanse_runtime::clock::timeout;
use hanse_runtime::supervisor::{Supervisor, TaskKind};
use hanse_snapshots::{Schedules, SnapshotCache, SnapshotRetention, Snapshots, Transfers};
use hanse_state::Store;
use hanse_state::objects::Objects;
use hanse_usage::{UsageController, UsageMetrics};
use parking_lot::Mutex;
use tokio::sync::watch;
use tokio_util::sync::CancellationToken;

use hanse_runtime::clock::SharedClock;
use hanse_runtime::rng::SharedRng;
use hanse_runtime::seal::Sealer;

use crate::cache::ManagementCache;
use crate::controllers::agent_upgrades::AgentUpgrades;
use crate::controllers::apps::Apps;
use crate::controllers::encryption::Encryption;
use crate::controllers::sleep::Sleep;
use crate::controllers::spaces::Spaces;
use crate::controllers::{
    AgentHealth, ApiServer, Expiry, GarbageCollector, IntentCompiler, KeyRotation, Placement, Rollouts, Templates,
    TenantLifecycle,
};
use crate::controllers::{AutoDeletion, DeletionMetrics, Failover, FailoverMetrics, Retention, RetentionCache};
use crate::metrics::LifecycleMetrics;
use hanse_controller::lease::{
    HeldLease, LeaseAction, LeasePreference, LeaseWatcher, LeaseWriter, STEP_DOWN_AFTER, decide,
};

/// Interval between lease checks.
const TICK: Duration = Duration::from_millis(500);
/// Maximum number of scopes that one server coordinates. Further regions are left to other servers.
const MAX_SCOPES: usize = 256;
/// Time that controllers get to stop at shutdown, before their lease is released.
const SHUTDOWN_TIMEOUT: Duration = Duration::from_secs(6);

/// Dependencies of [`Coordinators`].
#[derive(Clone)]
pub struct CoordinatorDeps {
    /// Name of this server.
    pub server: String,
    /// Object store of the management group.
    pub objects: Objects,
    /// Store of the tenant group.
    pub tenants: Arc<dyn Store>,
    /// Cache of management objects.
    pub cache: Arc<SharedCache<ManagementCache>>,
    /// Provides the controllers of node pools.
    pub nodes: Nodes,
    /// Tells what an operation would lose.
    pub inspector: Inspector,
    /// Registers tenant clusters with Argo CD. It needs a gateway, which simulations lack.
    pub argocd: Option<hanse_argocd::ArgoCd>,
    /// Delivers events to webhooks. It also needs a gateway.
    pub webhooks: Option<Dispatcher>,
    /// Dependencies of the controllers of snapshots. Without them, those do not run.
    pub snapshots: Option<Snapshots>,
    /// Admits the deletions of the garbage collector.
    pub api_server: Arc<dyn ApiServer>,
    /// Metrics of the controllers that delete and purge tenant clusters.
    pub deletion_metrics: DeletionMetrics,
    /// Metrics of the controller that moves tenant clusters.
    pub failover_metrics: FailoverMetrics,
    /// Metrics of the controller that records usage.
    pub usage_metrics: UsageMetrics,
    /// Durations of wakes and failovers.
    pub lifecycle_metrics: LifecycleMetrics,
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

/// Fencing token, name and counters of a running controller.
pub type RunningController = (i64, &'static str, SharedStats);

/// The controllers that run on this server, by scope.
pub type SharedTenures = Arc<Mutex<BTreeMap<Scope, Vec<RunningController>>>>;

/// The period for which this server holds one lease and runs its controllers.
struct Tenure {
    held: HeldLease,
    cancel: CancellationToken,
    /// Number of this tenure's controllers that are still running.
    running_controllers: watch::Receiver<usize>,
    /// Cancelled by a controller that finds the lease lost.
    lost: CancellationToken,
}

/// Acquires and renews leases, and runs the controllers of each held lease.
pub struct Coordinators {
    deps: CoordinatorDeps,
    writer: LeaseWriter,
    watchers: BTreeMap<Scope, LeaseWatcher>,
    tenures: BTreeMap<Scope, Tenure>,
    shared: SharedTenures,
}

impl Coordinators {
    /// Creates the coordinators of a server. They publish their running controllers to `shared`.
    pub fn new(deps: CoordinatorDeps, shared: SharedTenures) -> Self {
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
            tenures: BTreeMap::new(),
            shared,
        }
    }

    /// Runs until `cancel` is cancelled, then stops the controllers and releases all leases.
    pub async fn run(mut self, cancel: CancellationToken) {
        loop {
            self.tick(&cancel).await;
            tokio::select! {
                biased;
                () = cancel.cancelled() => break,
                () = self.deps.clock.sleep(TICK) => {}
            }
        }
        let scopes: Vec<Scope> = self.tenures.keys().cloned().collect();
        let ended: Vec<(Scope, Tenure)> = scopes
            .into_iter()
            .filter_map(|s| self.end_tenure(&s).map(|t| (s, t)))
            .collect();
        let (writer, clock, objects) = (&self.writer, &self.deps.clock, &self.deps.objects);
        join_all(ended.into_iter().map(|(scope, mut tenure)| async move {
            let ended = async {
                tenure
                    .running_controllers
                    .wait_for(|running| *running == 0)
                    .await
                    .is_ok()
            };
            if timeout(clock.as_ref(), SHUTDOWN_TIMEOUT, ended).await.is_err() {
                tracing::warn!(%scope, "controllers did not stop in time; fencing rejects their late writes");
            }
            let released = if objects.store().has_leader() {
                writer.release(&scope, tenure.held).await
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
    async fn tick(&mut self, cancel: &CancellationToken) {
        let now = self.deps.clock.mono();
        let lost: Vec<Scope> = self
            .tenures
            .iter()
            .filter(|(_, t)| t.lost.is_cancelled())
            .map(|(s, _)| s.clone())
            .collect();
        for scope in lost {
            tracing::warn!(%scope, "another server took over the lease");
            self.end_tenure(&scope);
        }
        let mut work = Vec::new();
        for scope in self.scopes() {
            let held = self.tenures.get(&scope).map(|t| t.held);
            let watcher = self
                .watchers
                .entry(scope.clone())
                .or_insert_with(|| LeaseWatcher::new(now));
            let (observed, lease_preference) = self.deps.cache.read(|cache| {
                let is_local = |server: &str| cache.region_of_server(server) == scope.region();
                (
                    watcher.observe(&cache.leases, &scope, is_local, held, now),
                    preference(cache, &scope, &self.deps.server),
                )
            });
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
            self.handle_lease_write(scope, held, written, cancel);
        }
    }

    /// Returns the fleet scope, every region, and any scope that this server still holds after its region was deleted.
    fn scopes(&self) -> Vec<Scope> {
        let mut scopes: Vec<Scope> = self.tenures.keys().cloned().collect();
        let regions = self.deps.cache.read(|cache| {
            cache
                .regions
                .iter()
                .map(|(a, _)| Scope::Region(a.name.clone()))
                .collect::<Vec<_>>()
        });
        scopes.push(Scope::Fleet);
        scopes.extend(regions);
        scopes.sort();
        scopes.dedup();
        scopes.truncate(MAX_SCOPES);
        scopes
    }

    fn handle_lease_write(
        &mut self,
        scope: Scope,
        before: Option<HeldLease>,
        written: Result<HeldLease, StepError>,
        cancel: &CancellationToken,
    ) {
        match (before, written) {
            (Some(_), Ok(held)) => {
                if let Some(tenure) = self.tenures.get_mut(&scope) {
                    tenure.held = held;
                }
            }
            (None, Ok(held)) => {
                tracing::info!(%scope, fencing_token = held.token, "lease acquired; starting its controllers");
                self.end_tenure(&scope);
                let tenure = self.start_tenure(&scope, held, cancel);
                self.tenures.insert(scope, tenure);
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
            (None, Err(error)) => tracing::debug!(%scope, %error, "cannot acquire the lease"),
        }
    }

    fn end_tenure(&mut self, scope: &Scope) -> Option<Tenure> {
        let tenure = self.tenures.remove(scope)?;
        tenure.cancel.cancel();
        self.shared.lock().remove(scope);
        Some(tenure)
    }

    fn start_tenure(&self, scope: &Scope, held: HeldLease, cancel: &CancellationToken) -> Tenure {
        let (running, running_controllers) = watch::channel(0);
        let tenure = Tenure {
            held,
            cancel: cancel.child_token(),
            running_controllers,
            lost: CancellationToken::new(),
        };
        let running = Arc::new(running);
        let spawner = ControllerSpawner {
            deps: &self.deps,
            scope,
            tenure: &tenure,
            running: &running,
        };
        let health = AgentHealth {
            scope: scope.clone(),
            server: self.deps.server.clone(),
            token: held.token,
        };
        let mut statuses = vec![
            spawner.spawn(IntentCompiler { scope: scope.clone() }),
            spawner.spawn(TenantLifecycle {
                scope: scope.clone(),
                metrics: self.deps.lifecycle_metrics.clone(),
            }),
            spawner.spawn(Templates {
                inspector: self.deps.inspector.clone(),
                scope: scope.clone(),
                server: self.deps.server.clone(),
            }),
            spawner.spawn(health),
            spawner.spawn(Sleep {
                inspector: self.deps.inspector.clone(),
                scope: scope.clone(),
                server: self.deps.server.clone(),
            }),
        ];
        if *scope == Scope::Fleet {
            statuses.extend(spawner.spawn_fleet());
        }
        statuses.extend(spawner.spawn_deletion());
        statuses.extend(spawner.spawn_nodes());
        statuses.extend(spawner.spawn_notifications());
        statuses.extend(spawner.spawn_snapshots());
        statuses.extend(spawner.spawn_argocd());
        self.shared.lock().insert(scope.clone(), statuses);
        tenure
    }
}

/// Returns the priority of the server `me` for the lease of `scope`. For the fleet lease, servers are ranked by name.
fn preference(cache: &ManagementCache, scope: &Scope, me: &str) -> LeasePreference {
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

/// Starts the controllers of one tenure.
struct ControllerSpawner<'a> {
    deps: &'a CoordinatorDeps,
    scope: &'a Scope,
    tenure: &'a Tenure,
    running: &'a Arc<watch::Sender<usize>>,
}

impl ControllerSpawner<'_> {
    /// Starts a controller that plans from the server's management cache.
    fn spawn<R: Reconciler<Cache = ManagementCache>>(&self, reconciler: R) -> RunningController {
        let cache = Arc::clone(&self.deps.cache);
        self.start(|ctx, stats| Controller::new(reconciler, cache, ctx, stats))
    }

    /// Starts the controllers that run only under the lease of the fleet.
    fn spawn_fleet(&self) -> Vec<RunningController> {
        let collector = GarbageCollector::new(Arc::clone(&self.deps.api_server));
        let graph = collector.new_graph();
        vec![
            self.spawn(Placement),
            self.spawn(Failover {
                inspector: self.deps.inspector.clone(),
                server: self.deps.server.clone(),
                metrics: self.deps.failover_metrics.clone(),
            }),
            self.spawn(Rollouts),
            self.spawn(Apps {
                server: self.deps.server.clone(),
            }),
            self.spawn(Spaces {
                inspector: self.deps.inspector.clone(),
                server: self.deps.server.clone(),
            }),
            self.spawn(AgentUpgrades),
            self.spawn(KeyRotation),
            self.spawn(Encryption),
            self.spawn_quota(),
            self.spawn_with_own_cache(UsageController::new(self.deps.usage_metrics.clone()), NoCache),
            self.spawn_with_own_cache(collector, graph),
            self.spawn_with_own_cache(Expiry, NoCache),
        ]
    }

    /// Starts the controllers that delete inactive tenant clusters and purge deleted ones.
    fn spawn_deletion(&self) -> Vec<RunningController> {
        let (server, metrics) = (self.deps.server.clone(), self.deps.deletion_metrics.clone());
        let mut running = vec![self.spawn(AutoDeletion {
            inspector: self.deps.inspector.clone(),
            scope: self.scope.clone(),
            server: server.clone(),
            deletions: metrics.auto_deletions.clone(),
        })];
        if *self.scope == Scope::Fleet {
            let cache = RetentionCache::new(&metrics);
            running.push(self.spawn_with_own_cache(Retention { server, metrics }, cache));
        }
        running
    }

    /// Starts the controller that counts the usage of compute quotas, and the watches that fill its cache.
    fn spawn_quota(&self) -> RunningController {
        let cache = Arc::new(SharedCache::new(hanse_quota::QuotaCache::default()));
        let (deps, followed, cancel) = (self.deps.clone(), Arc::clone(&cache), self.tenure.cancel.clone());
        self.deps
            .supervisor
            .spawn(TaskKind::Controller, "quota cache", async move {
                let follow =
                    hanse_quota::follow(&followed, &deps.objects, deps.tenants.as_ref(), &deps.clock, &deps.rng);
                cancel.run_until_cancelled(follow).await;
                Ok(())
            });
        self.start(|ctx, stats| Controller::new(hanse_quota::QuotaController, cache, ctx, stats))
    }

    /// Starts the Argo CD controller if this is the fleet lease.
    fn spawn_argocd(&self) -> Option<RunningController> {
        let argocd = self.deps.argocd.clone().filter(|_| *self.scope == Scope::Fleet)?;
        Some(self.spawn_with_own_cache(argocd, hanse_argocd::ArgoCdCache::default()))
    }

    /// Starts the controllers of snapshots, and the reflector of their cache.
    fn spawn_snapshots(&self) -> Vec<RunningController> {
        let (Scope::Fleet, Some(snapshots)) = (self.scope, &self.deps.snapshots) else {
            return Vec::new();
        };
        let cache = Arc::new(SharedCache::new(SnapshotCache::new(&snapshots.metrics)));
        let (ctx, reflected, cancel) = (self.step_context(), Arc::clone(&cache), self.tenure.cancel.clone());
        self.deps
            .supervisor
            .spawn(TaskKind::Controller, "snapshot cache", async move {
                let reflector = hanse_controller::reflector::run(&reflected, &ctx.objects, &ctx.clock, &ctx.rng);
                cancel.run_until_cancelled(reflector).await;
                Ok(())
            });
        let transfers = Transfers::new(snapshots.files.clone(), snapshots.metrics.clone(), Arc::clone(&cache));
        vec![
            self.spawn_with_own_cache(snapshots.restores.clone(), snapshots.restores.cache()),
            self.start(|ctx, stats| Controller::new(transfers, Arc::clone(&cache), ctx, stats)),
            self.start(|ctx, stats| Controller::new(Schedules, Arc::clone(&cache), ctx, stats)),
            self.start(|ctx, stats| Controller::new(SnapshotRetention, Arc::clone(&cache), ctx, stats)),
        ]
    }

    /// Starts the controllers of webhooks if this is the fleet lease.
    fn spawn_notifications(&self) -> Vec<RunningController> {
        match &self.deps.webhooks {
            Some(dispatcher) if *self.scope == Scope::Fleet => vec![
                self.spawn_with_own_cache(dispatcher.clone(), dispatcher.new_cache()),
                self.spawn_with_own_cache(QuotaAlerts, QuotaAlertCache::default()),
            ],
            Some(_) | None => Vec::new(),
        }
    }

    /// Starts the controllers of node pools.
    fn spawn_nodes(&self) -> Vec<RunningController> {
        let (nodes, cancel) = (&self.deps.nodes, self.tenure.cancel.clone());
        let reconcilers = nodes.reconcilers(self.step_context(), cancel, Arc::clone(self.running));
        let mut running = vec![
            self.spawn_with_nodes_cache(reconcilers.pools),
            self.spawn_with_nodes_cache(reconcilers.claims),
            self.spawn_with_nodes_cache(reconcilers.environments),
        ];
        if let Some((catalog, reservations, sweep)) = reconcilers.fleet {
            running.extend([
                self.spawn_with_nodes_cache(catalog),
                self.spawn_with_nodes_cache(reservations),
                self.spawn_with_nodes_cache(sweep),
            ]);
        }
        running
    }

    fn spawn_with_nodes_cache<R: Reconciler<Cache = NodesCache>>(&self, reconciler: R) -> RunningController {
        let cache = Arc::clone(self.deps.nodes.cache());
        self.start(|ctx, stats| Controller::new(reconciler, cache, ctx, stats))
    }

    /// Starts a controller whose cache exists only during this tenure.
    fn spawn_with_own_cache<R: Reconciler>(&self, reconciler: R, cache: R::Cache) -> RunningController {
        self.start(|ctx, stats| Controller::with_own_cache(reconciler, cache, ctx, stats))
    }

    fn step_context(&self) -> StepCtx {
        let deps = self.deps;
        StepCtx {
            objects: with_outbox(&deps.objects, &deps.clock, &deps.rng),
            tenants: Arc::clone(&deps.tenants),
            sealer: deps.sealer.clone(),
            fence: Fence {
                scope: self.scope.clone(),
                token: self.tenure.held.token,
            },
            clock: Arc::clone(&deps.clock),
            rng: Arc::clone(&deps.rng),
        }
    }

    fn start<R: Reconciler>(&self, new: impl FnOnce(StepCtx, SharedStats) -> Controller<R>) -> RunningController {
        let (deps, token, ctx) = (self.deps, self.tenure.held.token, self.step_context());
        let status = SharedStats::default();
        let controller = new(ctx, Arc::clone(&status));
        let (cancel, lost, running) = (
            self.tenure.cancel.clone(),
            self.tenure.lost.clone(),
            Arc::clone(self.running),
        );
        running.send_modify(|n| *n += 1);
        deps.supervisor.spawn(
            TaskKind::Controller,
            format!("{} of {}", R::NAME, self.scope),
            async move {
                if controller.run(cancel).await == ExitReason::Fenced {
                    lost.cancel();
                }
                running.send_modify(|n| *n -= 1);
                Ok(())
            },
        );
        (token, R::NAME, status)
    }
}

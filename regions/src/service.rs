//! Starts and connects all components of this crate on one server.

use std::sync::Arc;

use hanse_controller::{SharedCache, reflector};
use hanse_nodes::{Inspector, Nodes};
use hanse_notifications::Dispatcher;
use hanse_runtime::clock::SharedClock;
use hanse_runtime::metrics::{Registry, register_callback};
use hanse_runtime::rng::SharedRng;
use hanse_runtime::seal::Sealer;
use hanse_runtime::shutdown::Phase;
use hanse_runtime::supervisor::{Supervisor, TaskKind};
use hanse_state::Store;
use hanse_state::objects::Objects;
use hanse_tunnel::AgentHub;
use hanse_usage::UsageMetrics;

use crate::agent_liveness::track_sessions;
use crate::agent_reports::Reports;
use crate::cache::ManagementCache;
use crate::controllers::{self, ApiServer, DeletionMetrics, FailoverMetrics};
use crate::coordinator::{ControllerStatus, CoordinatorDeps, Coordinators, SharedTenures};
use crate::intent_sender::IntentSender;
use crate::key_audit::KeyAudit;
use crate::metrics::{LifecycleMetrics, controller_families, fleet_families};
use crate::tenant_hosts::Hosts;

/// Dependencies of [`Regions`].
pub struct RegionsDeps {
    /// Name of this server, as in its `Server` object.
    pub server: String,
    /// Object store of the management group.
    pub objects: Objects,
    /// Store of the tenant group.
    pub tenants: Arc<dyn Store>,
    /// Tunnel hub with the agents connected to this server.
    pub hub: Arc<dyn AgentHub>,
    /// Provides the controllers of node pools.
    pub nodes: Nodes,
    /// Tells what an operation would lose.
    pub inspector: Inspector,
    /// Registers tenant clusters with Argo CD. It needs a gateway, which simulations lack.
    pub argocd: Option<hanse_argocd::ArgoCd>,
    /// Delivers events to webhooks. It also needs a gateway.
    pub webhooks: Option<Dispatcher>,
    /// Dependencies of the controllers of snapshots. Without them, those do not run.
    pub snapshots: Option<hanse_snapshots::Snapshots>,
    /// Admits the deletions of the garbage collector.
    pub api_server: Arc<dyn ApiServer>,
    /// Seals the tenants' private keys. All servers use the same seal key.
    pub sealer: Sealer,
    /// Source of time.
    pub clock: SharedClock,
    /// Source of randomness.
    pub rng: SharedRng,
    /// Runs the tasks.
    pub supervisor: Supervisor,
}

/// Region coordination on one server.
#[derive(Clone)]
pub struct Regions {
    cache: Arc<SharedCache<ManagementCache>>,
    reports: Arc<Reports>,
    hosts: Hosts,
    nodes: Nodes,
    deletion_metrics: DeletionMetrics,
    failover_metrics: FailoverMetrics,
    usage_metrics: UsageMetrics,
    lifecycle_metrics: LifecycleMetrics,
    tenures: SharedTenures,
}

impl std::fmt::Debug for Regions {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Regions")
            .field("cache", &self.cache)
            .finish_non_exhaustive()
    }
}

impl Regions {
    /// Starts the reflector, the coordinators and the intent sender. They all stop when the supervisor shuts down.
    pub fn start(deps: RegionsDeps) -> Self {
        let RegionsDeps {
            server,
            objects,
            tenants,
            hub,
            nodes,
            inspector,
            argocd,
            webhooks,
            snapshots,
            api_server,
            sealer,
            clock,
            rng,
            supervisor,
        } = deps;
        let cache = Arc::new(SharedCache::new(ManagementCache::new(clock.wall())));
        let reports = Arc::new(Reports::new(
            objects.clone(),
            Arc::clone(&cache),
            Arc::clone(&clock),
            Arc::clone(&rng),
        ));
        let tenures = SharedTenures::default();
        let regions = Self {
            hosts: Hosts::new(Arc::clone(&cache)),
            nodes: nodes.clone(),
            reports,
            deletion_metrics: DeletionMetrics::default(),
            failover_metrics: FailoverMetrics::default(),
            usage_metrics: UsageMetrics::default(),
            lifecycle_metrics: LifecycleMetrics::default(),
            tenures: Arc::clone(&tenures),
            cache: Arc::clone(&cache),
        };
        let intent_sender = IntentSender {
            cache: Arc::clone(&cache),
            hub: Arc::clone(&hub),
            sealer: sealer.clone(),
            audit: KeyAudit::new(&server, objects.clone(), Arc::clone(&clock), Arc::clone(&rng)),
            clock: Arc::clone(&clock),
        };
        let deps = CoordinatorDeps {
            server,
            objects,
            tenants,
            cache,
            nodes,
            inspector,
            argocd,
            webhooks,
            snapshots,
            api_server,
            deletion_metrics: regions.deletion_metrics.clone(),
            failover_metrics: regions.failover_metrics.clone(),
            usage_metrics: regions.usage_metrics.clone(),
            lifecycle_metrics: regions.lifecycle_metrics.clone(),
            sealer,
            clock,
            rng,
            supervisor,
        };
        spawn_reflectors(&deps, hub);
        spawn_coordination(deps, intent_sender, tenures);
        regions
    }

    /// Returns the cache of management objects.
    pub fn cache(&self) -> &Arc<SharedCache<ManagementCache>> {
        &self.cache
    }

    /// Returns the receiver of agents' reports.
    pub fn reports(&self) -> &Arc<Reports> {
        &self.reports
    }

    /// Exports the metrics of the cached objects and of the controllers.
    pub fn export_metrics(&self, registry: &Registry) {
        self.deletion_metrics.register(registry);
        self.usage_metrics.register(registry);
        self.failover_metrics.register(registry, &self.cache);
        controllers::rollouts::export_metrics(registry, &self.cache);
        controllers::spaces::export_metrics(registry, &self.cache);
        controllers::apps::export_metrics(registry, &self.cache);
        controllers::sleep::export_metrics(registry, &self.cache);
        controllers::agent_upgrades::export_metrics(registry, &self.cache);
        crate::upgrades::export_metrics(registry, &self.cache);
        let regions = self.clone();
        register_callback(registry, "regions", move || {
            let mut families = regions.cache.read(fleet_families);
            families.extend(regions.lifecycle_metrics.families());
            for status in regions.status() {
                families.extend(controller_families(&status.scope, status.controller, &status.stats));
            }
            families
        });
    }

    /// Returns the lookup of tenants' hosts.
    pub fn hosts(&self) -> &Hosts {
        &self.hosts
    }

    /// Returns the node pools.
    pub fn nodes(&self) -> &Nodes {
        &self.nodes
    }

    /// Returns the status of the controllers that run on this server.
    pub fn status(&self) -> Vec<ControllerStatus> {
        let tenures = self.tenures.lock();
        tenures
            .iter()
            .flat_map(|(scope, controllers)| {
                controllers.iter().map(|(token, controller, status)| ControllerStatus {
                    scope: scope.clone(),
                    token: *token,
                    controller,
                    stats: status.lock().clone(),
                })
            })
            .collect()
    }
}

/// Spawns the intent sender and the coordinators.
fn spawn_coordination(deps: CoordinatorDeps, intent_sender: IntentSender, tenures: SharedTenures) {
    let (supervisor, shutdown) = (deps.supervisor.clone(), deps.supervisor.shutdown_token());
    let token = shutdown.phase(Phase::Agents);
    supervisor.spawn(TaskKind::Session, "intent sender", async move {
        intent_sender.run(token).await;
        Ok(())
    });
    let token = shutdown.phase(Phase::Controllers);
    let coordinators = Coordinators::new(deps, tenures);
    supervisor.spawn(TaskKind::Controller, "coordinators", async move {
        coordinators.run(token).await;
        Ok(())
    });
}

/// Spawns the tasks that update the cache. They stop one phase after the controllers, whose last steps wait for the
/// cache.
fn spawn_reflectors(deps: &CoordinatorDeps, hub: Arc<dyn AgentHub>) {
    let token = deps.supervisor.shutdown_token().phase(Phase::Agents);
    let (objects_deps, cancel) = (deps.clone(), token.clone());
    deps.supervisor
        .spawn(TaskKind::Apply, "management cache reflector", async move {
            let CoordinatorDeps {
                cache,
                objects,
                clock,
                rng,
                ..
            } = &objects_deps;
            cancel
                .run_until_cancelled(reflector::run(cache, objects, clock, rng))
                .await;
            Ok(())
        });
    let sessions_deps = deps.clone();
    deps.supervisor
        .spawn(TaskKind::Apply, "agent session tracker", async move {
            track_sessions(&sessions_deps.cache, hub.as_ref(), &sessions_deps.clock, token).await;
            Ok(())
        });
}

//! Starts and connects all components of this crate on one server.

use std::sync::Arc;

use hanse_base::clock::SharedClock;
use hanse_base::rng::SharedRng;
use hanse_base::shutdown::Phase;
use hanse_base::supervisor::{Supervisor, TaskKind};
use hanse_controller::{Manager, NoCache, SharedCache};
use hanse_crypto::seal::Sealer;
use hanse_nodes::{Inspector, Nodes};
use hanse_state::KeySpaces;
use hanse_state::objects::Objects;
use hanse_telemetry::metrics::{Registry, register_callback};
use hanse_tunnel::AgentHub;

use crate::agents::intent_sender::IntentSender;
use crate::agents::key_audit::KeyAudit;
use crate::agents::liveness::track_sessions;
use crate::agents::reports::Reports;
use crate::agents::{AgentHealth, AgentUpgrades, IntentCompiler};
use crate::availability::ReadQuorums;
use crate::cache::ManagementCache;
use crate::coordinator::{ControllerStatus, CoordinatorDeps, Coordinators, LostServers, SharedTenures};
use crate::metrics::{LifecycleMetrics, controller_families, fleet_families};
use crate::placement::hosts::Hosts;
use crate::placement::reservations::SharedReservations;
use crate::placement::residency::{Locations, ResidencyStatus};
use crate::placement::{Failover, FailoverMetrics, Placement};
use crate::spaces::SpaceAutoDeletion;
use crate::store_groups::allocation::StoreGroups;
use crate::store_groups::leftovers::Leftovers;
use crate::store_groups::migration::{self, Migrations};
use crate::store_groups::moves::StoreMoves;
use crate::store_groups::probe::{await_ownership, probe_groups};
use crate::tenants::store_usage::StoreUsages;
use crate::tenants::{
    AutoDeletion, DeletionMetrics, KeyRotation, PatchRollouts, Retention, RetentionCache, Rollouts, Sleep, Templates,
    TenantLifecycle,
};
use crate::{ApiServer, Apps, Expiry, GarbageCollector, Spaces};

/// Dependencies of [`Regions`].
pub struct RegionsDeps {
    /// Name of this server, as in its `Server` object.
    pub server: String,
    /// Tells whose leases to take over before they expire.
    pub lost_servers: LostServers,
    /// Tells which groups have no quorum.
    pub quorums: ReadQuorums,
    /// URL at which clients reach the installation.
    pub external_url: String,
    /// Domain of the tenant clusters' host names.
    pub tenant_domain: Option<hanse_api::tenants::host_name::TenantDomain>,
    /// The registry of the management group, or a regional one.
    pub objects: Objects,
    /// The regional registries that this server runs.
    pub registries: hanse_state::Registries,
    /// Key spaces of the tenant clusters.
    pub tenants: Arc<dyn KeySpaces>,
    /// Tunnel hub with the agents connected to this server.
    pub hub: Arc<dyn AgentHub>,
    /// The node pools.
    pub nodes: Nodes,
    /// Tells what an operation would lose.
    pub inspector: Inspector,
    /// The object store through which controllers commit. It may add to their transactions.
    pub step_objects: Objects,
    /// Receives the metrics of the cached objects and of the controllers.
    pub metrics: Registry,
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
    objects: Objects,
    cache: Arc<SharedCache<ManagementCache>>,
    reports: Arc<Reports>,
    hosts: Hosts,
    nodes: Nodes,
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
    /// Adds this crate's controllers to those in `manager`, and starts the reflector, the coordinators and the intent
    /// sender. They all stop when the supervisor shuts down.
    ///
    /// A regional registry gets only the controllers that keep its tenant clusters running.
    pub fn start(deps: RegionsDeps, mut manager: Manager) -> Self {
        let mut cache = ManagementCache::new(deps.clock.wall());
        cache.tenant_domain.clone_from(&deps.tenant_domain);
        cache.registry = manager.registry().map(|it| (it.group, it.region.clone()));
        let cache = manager.cache(cache);

        let durations = LifecycleMetrics::default();
        register_regional_controllers(&deps, &mut manager, &cache, durations.clone());
        let reservations = register_common_fleet_controllers(&deps, &mut manager, &cache, durations);
        if manager.registry().is_none() {
            register_fleet_controllers(&deps, &mut manager, &cache, reservations);
            register_deletion_controllers(&deps, &mut manager, &cache);
            register_store_groups(&deps, &mut manager, &cache);
        }

        let nodes = deps.nodes.clone();
        let has_calls = Arc::new(move |tenant: &hanse_controller::ObjectRef| nodes.has_calls(tenant));
        crate::sync::register(&mut manager, &cache, &deps.metrics, has_calls, deps.inspector.clone());
        spawn_agent_tasks(&deps, &cache);

        let objects = &deps.objects;
        let clock = &deps.clock;
        let rng = &deps.rng;
        let supervisor = &deps.supervisor;
        crate::availability::register(
            &mut manager,
            &cache,
            objects,
            deps.quorums,
            &deps.metrics,
            clock,
            supervisor,
        );

        let reports = Reports::new(objects.clone(), Arc::clone(&cache), Arc::clone(clock), Arc::clone(rng));
        let regions = Self {
            objects: objects.clone(),
            hosts: Hosts::new(Arc::clone(&cache)),
            nodes: deps.nodes,
            reports: Arc::new(reports),
            tenures: SharedTenures::default(),
            cache: Arc::clone(&cache),
        };
        regions.export_metrics(&deps.metrics);

        let coordinator_deps = CoordinatorDeps {
            controllers: manager.start(objects, clock, rng, supervisor),
            cache,
            server: deps.server,
            lost_servers: deps.lost_servers,
            objects: deps.objects,
            step_objects: deps.step_objects,
            tenants: deps.tenants,
            sealer: deps.sealer,
            clock: deps.clock,
            rng: deps.rng,
            supervisor: supervisor.clone(),
        };
        let coordinators = Coordinators::new(coordinator_deps, Arc::clone(&regions.tenures));

        let stop = supervisor.shutdown_token().phase(Phase::Controllers);
        supervisor.spawn(TaskKind::Controller, "coordinators", async move {
            coordinators.run(stop).await;
            Ok(())
        });
        regions
    }

    /// Returns the registry on which the controllers run.
    pub fn objects(&self) -> &Objects {
        &self.objects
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
    fn export_metrics(&self, registry: &Registry) {
        crate::tenants::rollouts::export_metrics(registry, &self.cache);
        crate::spaces::export_metrics(registry, &self.cache);
        crate::apps::export_metrics(registry, &self.cache);
        crate::tenants::sleep::export_metrics(registry, &self.cache);
        crate::tenants::store_usage::export_metrics(registry, &self.cache);
        crate::agents::upgrades::export_metrics(registry, &self.cache);
        crate::tenants::upgrades::export_metrics(registry, &self.cache);
        crate::tenants::versions::export_metrics(registry, &self.cache);

        let regions = self.clone();
        register_callback(registry, "regions", move || {
            let mut families = regions.cache.read(fleet_families);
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
            .flat_map(|(scope, tenure)| {
                tenure.stats.iter().map(|(controller, status)| ControllerStatus {
                    scope: scope.clone(),
                    token: tenure.ctx.fence.token,
                    controller,
                    stats: status.lock().clone(),
                })
            })
            .collect()
    }
}

/// Registers the controllers of the clusters and tenants in the scope of each lease.
fn register_regional_controllers(
    deps: &RegionsDeps,
    manager: &mut Manager,
    cache: &Arc<SharedCache<ManagementCache>>,
    metrics: LifecycleMetrics,
) {
    let exported = metrics.clone();
    register_callback(&deps.metrics, "lifecycle", move || exported.families());

    let cache = Arc::clone(cache);
    let server = deps.server.clone();
    let inspector = deps.inspector.clone();
    let is_management = manager.registry().is_none();
    manager.on_every_lease(move |tenure| {
        tenure.run(&cache, IntentCompiler { scope: tenure.scope() });
        let lifecycle = TenantLifecycle {
            scope: tenure.scope(),
            metrics: metrics.clone(),
        };
        tenure.run(&cache, lifecycle);
        tenure.run(&cache, StoreUsages { scope: tenure.scope() });

        if is_management {
            let templates = Templates {
                inspector: inspector.clone(),
                scope: tenure.scope(),
                server: server.clone(),
            };
            tenure.run(&cache, templates);
        }

        let health = AgentHealth {
            scope: tenure.scope(),
            server: server.clone(),
            token: tenure.ctx.fence.token,
        };
        tenure.run(&cache, health);

        let sleep = Sleep {
            inspector: inspector.clone(),
            scope: tenure.scope(),
            server: server.clone(),
        };
        tenure.run(&cache, sleep);
    });
}

/// Registers the controllers of the fleet lease that every registry has. Returns the assignments in flight.
fn register_common_fleet_controllers(
    deps: &RegionsDeps,
    manager: &mut Manager,
    cache: &Arc<SharedCache<ManagementCache>>,
    durations: LifecycleMetrics,
) -> SharedReservations {
    let metrics = FailoverMetrics::default();
    metrics.register(&deps.metrics, cache);

    let cache = Arc::clone(cache);
    let server = deps.server.clone();
    let inspector = deps.inspector.clone();
    let reservations = SharedReservations::default();
    let shared = Arc::clone(&reservations);
    let no_cache = manager.cache(NoCache);
    manager.on_fleet_lease(move |tenure| {
        let failover = Failover {
            reservations: Arc::clone(&shared),
            inspector: inspector.clone(),
            server: server.clone(),
            metrics: metrics.clone(),
            durations: durations.clone(),
        };
        tenure.run(&cache, failover);
        tenure.run(&cache, KeyRotation);
        tenure.run(&no_cache, Expiry);
    });
    reservations
}

/// Registers the controllers that work for the whole installation.
fn register_fleet_controllers(
    deps: &RegionsDeps,
    manager: &mut Manager,
    cache: &Arc<SharedCache<ManagementCache>>,
    reservations: SharedReservations,
) {
    let cache = Arc::clone(cache);
    let server = deps.server.clone();
    let inspector = deps.inspector.clone();
    let placement = Placement {
        external_url: deps.external_url.clone(),
        reservations,
    };

    let locations = manager.cache(Locations::default());
    manager.on_fleet_lease(move |tenure| {
        tenure.run(&locations, ResidencyStatus);
        tenure.run(&cache, placement.clone());
        tenure.run(&cache, Rollouts);
        tenure.run(&cache, PatchRollouts);
        tenure.run(&cache, Apps { server: server.clone() });
        let spaces = Spaces {
            inspector: inspector.clone(),
            server: server.clone(),
        };
        tenure.run(&cache, spaces);
        tenure.run(&cache, AgentUpgrades);
    });
}

/// Registers the controllers that delete inactive and ownerless objects, and retained data.
fn register_deletion_controllers(deps: &RegionsDeps, manager: &mut Manager, cache: &Arc<SharedCache<ManagementCache>>) {
    let metrics = DeletionMetrics::default();
    metrics.register(&deps.metrics);

    let fleet = Arc::clone(cache);
    let cache = Arc::clone(cache);
    let server = deps.server.clone();
    let inspector = deps.inspector.clone();
    let deletions = metrics.auto_deletions.clone();
    manager.on_every_lease(move |tenure| {
        let auto_deletion = AutoDeletion {
            inspector: inspector.clone(),
            scope: tenure.scope(),
            server: server.clone(),
            deletions: deletions.clone(),
        };
        tenure.run(&cache, auto_deletion);
    });

    let cache = Arc::clone(&fleet);
    let spaces = SpaceAutoDeletion {
        server: deps.server.clone(),
        inspector: deps.inspector.clone(),
        deletions: metrics.space_auto_deletions.clone(),
    };
    manager.on_fleet_lease(move |tenure| tenure.run(&cache, spaces.clone()));

    GarbageCollector::new(Arc::clone(&deps.api_server)).register(manager);

    let retained = manager.cache(RetentionCache::default());
    retained.export_gauges(&deps.metrics, "retention", RetentionCache::gauges);
    let server = deps.server.clone();
    manager.on_fleet_lease(move |tenure| {
        let retention = Retention {
            fleet: Arc::clone(&fleet),
            server: server.clone(),
            metrics: metrics.clone(),
        };
        tenure.run(&retained, retention);
    });
}

/// Registers the controllers of store groups and migrations, and spawns the probe of the groups.
fn register_store_groups(deps: &RegionsDeps, manager: &mut Manager, cache: &Arc<SharedCache<ManagementCache>>) {
    let shared = Arc::clone(cache);
    let ended = migration::register_metrics(&deps.metrics, cache);
    manager.on_every_lease(move |tenure| {
        let scope = tenure.scope();
        let ended = ended.clone();
        if scope == hanse_controller::Scope::Fleet {
            tenure.run(&shared, StoreGroups);
            tenure.run(&shared, StoreMoves::default());
            tenure.run(&shared, Leftovers);
        }
        tenure.run(&shared, Migrations { scope, ended });
    });

    let cache = Arc::clone(cache);
    let clock = Arc::clone(&deps.clock);
    let tenants = Arc::clone(&deps.tenants);
    let stop = deps.supervisor.shutdown_token().phase(Phase::Agents);
    deps.supervisor
        .spawn(TaskKind::Apply, "tenant store probe", async move {
            let ownership = await_ownership(&cache, tenants.as_ref(), &clock);
            let probes = futures::future::join(ownership, probe_groups(&cache, tenants.as_ref(), &clock));
            stop.run_until_cancelled(probes).await;
            Ok(())
        });
}

/// Spawns the intent sender, and the task that records agents' sessions in the cache.
fn spawn_agent_tasks(deps: &RegionsDeps, cache: &Arc<SharedCache<ManagementCache>>) {
    let cache = Arc::clone(cache);
    let hub = Arc::clone(&deps.hub);
    let clock = Arc::clone(&deps.clock);
    let intent_sender = IntentSender {
        cache: Arc::clone(&cache),
        hub: Arc::clone(&hub),
        sealer: deps.sealer.clone(),
        registries: deps.registries.clone(),
        audit: KeyAudit::new(
            &deps.server,
            deps.objects.clone(),
            Arc::clone(&clock),
            Arc::clone(&deps.rng),
        ),
        clock: Arc::clone(&clock),
    };

    let supervisor = &deps.supervisor;
    let stop = supervisor.shutdown_token().phase(Phase::Agents);
    let stop_tracking = stop.clone();
    supervisor.spawn(TaskKind::Apply, "agent session tracker", async move {
        track_sessions(&cache, hub.as_ref(), &clock, stop_tracking).await;
        Ok(())
    });
    supervisor.spawn(TaskKind::Session, "intent sender", async move {
        intent_sender.run(stop).await;
        Ok(())
    });
}

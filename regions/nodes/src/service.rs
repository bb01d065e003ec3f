//! The entry point of this crate on one server.

use std::sync::Arc;

use hanse_base::clock::SharedClock;
use hanse_base::shutdown::Phase;
use hanse_base::supervisor::TaskKind;
use hanse_controller::{Manager, ObjectRef, Scope};
use hanse_state::objects::Objects;
use hanse_telemetry::metrics::{self, Registry};

use crate::agent_calls::AgentCalls;
use crate::cache::NodesCache;
use crate::controllers::catalog::Catalog;
use crate::controllers::claims::Claims;
use crate::controllers::connection_test::Tester;
use crate::controllers::environments::Environments;
use crate::controllers::pools::Pools;
use crate::controllers::reservations::Reservations;
use crate::controllers::sweep::Sweep;
use crate::deps::NodesDeps;
use crate::gpu_activity::{self, LatestSamples};
use crate::limits::allowances::Allowances;
use crate::provider_calls::context::{Shared, Tenure};
use crate::provider_calls::runner::Operations;

/// Node pools on one server.
#[derive(Clone)]
pub struct Nodes {
    shared: Arc<Shared>,
    calls: Arc<AgentCalls>,
}

impl Nodes {
    /// Registers the cache and the controllers of node pools.
    pub fn register(manager: &mut Manager, deps: NodesDeps, objects: Objects, clock: SharedClock) -> Self {
        let cache = NodesCache::of_registry(manager.registry().map(|registry| registry.group));
        let shared = Arc::new(Shared::new(deps, manager.cache(cache)));

        let NodesDeps { supervisor, issuer, .. } = &shared.deps;
        let cache = Arc::clone(&shared.cache);
        let stop = supervisor.shutdown_token().phase(Phase::Drain);
        let calls = Arc::new(AgentCalls::new(cache, objects, issuer.sealer.clone(), clock, stop));

        let dispatcher = Arc::clone(&calls);
        let changes = shared.cache.subscribe();
        supervisor.spawn(TaskKind::Controller, "node calls", async move {
            dispatcher.run(changes).await;
            Ok(())
        });

        let nodes = Self {
            shared: Arc::clone(&shared),
            calls,
        };
        manager.on_every_lease(move |lease| run_controllers(&shared, lease));
        nodes
    }

    /// Returns the handler of agents' calls.
    pub fn calls(&self) -> &Arc<AgentCalls> {
        &self.calls
    }

    /// Returns true while a provider call for a regional tenant cluster runs here. A cancelled one saves its state.
    pub fn has_calls(&self, tenant: &ObjectRef) -> bool {
        self.shared.has_calls(tenant)
    }

    /// Keeps `samples` current until the future is dropped.
    pub async fn poll_gpus(self, samples: LatestSamples, clock: SharedClock) {
        gpu_activity::run(&self.shared.cache, &self.shared.deps.clusters, &clock, &samples).await;
    }

    /// Exports the metrics of claims, of GPUs and of the calls to providers.
    pub fn export_metrics(&self, registry: &Registry, samples: LatestSamples, clock: SharedClock) {
        let shared = Arc::clone(&self.shared);
        metrics::register_callback(registry, "nodes", move || {
            shared
                .cache
                .read(|cache| shared.metrics.families(cache, &samples.get(), clock.wall()))
        });
    }
}

fn run_controllers(shared: &Arc<Shared>, lease: &mut hanse_controller::Tenure) {
    let tenure = Arc::new(Tenure {
        shared: Arc::clone(shared),
        ctx: lease.ctx.clone(),
        cancel: lease.cancel.clone(),
        running: Arc::clone(&lease.running),
    });

    let cache = &shared.cache;
    cache.update(|cache| {
        cache.begin_lease(&tenure.ctx.fence, tenure.ctx.clock.wall());
        Vec::new()
    });
    let ending = Arc::clone(&tenure);
    lease.spawn("node reports", async move {
        ending.cancel.cancelled().await;
        ending.shared.cache.update(|cache| {
            cache.end_lease(&ending.ctx.fence);
            Vec::new()
        });
    });

    lease.run(cache, Pools::new(lease.scope(), Arc::clone(&tenure.ctx.clock)));
    let operations = Operations::new(&tenure);
    lease.run(cache, Claims { operations });
    let operations = Operations::new(&tenure);
    lease.run(cache, Environments { operations });

    if lease.scope() == Scope::Fleet {
        if cache.read(|cache| cache.registry.is_none()) {
            lease.run(cache, Catalog);
            lease.run(cache, Reservations);
            lease.run(cache, Tester(Arc::clone(&tenure)));
        }
        lease.run(cache, Allowances);
        lease.run(cache, crate::limits::pod_quota::Announcements);
        let operations = Operations::new(&tenure);
        lease.run(cache, Sweep { tenure, operations });
    }
}

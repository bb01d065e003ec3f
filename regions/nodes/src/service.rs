//! The entry point of this crate on one server.

use std::sync::Arc;

use hanse_controller::{SharedCache, StepCtx, reflector};
use hanse_runtime::clock::SharedClock;
use hanse_runtime::metrics::{self, Registry};
use hanse_runtime::shutdown::Phase;
use hanse_runtime::supervisor::TaskKind;
use hanse_state::objects::Objects;
use tokio::sync::watch;
use tokio_util::sync::CancellationToken;

use crate::agent_calls::AgentCalls;
use crate::cache::NodesCache;
use crate::catalog::Catalog;
use crate::claims::Claims;
use crate::environments::Environments;
use crate::operations::Operations;
use crate::pools::Pools;
use crate::reservations::Reservations;
use crate::sweep::Sweep;
use crate::tenure::{NodesDeps, Shared, Tenure};

/// Node pools on one server.
#[derive(Clone)]
pub struct Nodes {
    shared: Arc<Shared>,
    calls: Arc<AgentCalls>,
}

/// The reconcilers of one lease. They plan from [`Nodes::cache`].
pub struct Reconcilers {
    /// Plans the pools of tenant clusters.
    pub pools: Pools,
    /// Launches and releases machines.
    pub claims: Claims,
    /// Creates and releases environments.
    pub environments: Environments,
    /// Those that run only under the fleet lease.
    pub fleet: Option<(Catalog, Reservations, Sweep)>,
}

impl Nodes {
    /// Starts the task that keeps the cache current. It stops one phase after the controllers.
    pub fn start(deps: NodesDeps, objects: Objects, clock: SharedClock) -> Self {
        let shared = Arc::new(Shared::new(deps));
        let NodesDeps { supervisor, issuer, .. } = &shared.deps;
        let (cache, shutdown) = (Arc::clone(&shared.cache), supervisor.shutdown_token());
        let calls = Arc::new(AgentCalls::new(
            Arc::clone(&cache),
            objects.clone(),
            issuer.sealer.clone(),
            Arc::clone(&clock),
            shutdown.phase(Phase::Drain),
        ));
        let (stop, rng) = (shutdown.phase(Phase::Agents), Arc::clone(&issuer.rng));
        supervisor.spawn(TaskKind::Apply, "node cache reflector", async move {
            let following = reflector::run(&cache, &objects, &clock, &rng);
            stop.run_until_cancelled(following).await;
            Ok(())
        });
        Self { shared, calls }
    }

    /// Returns the cache.
    pub fn cache(&self) -> &Arc<SharedCache<NodesCache>> {
        &self.shared.cache
    }

    /// Returns the handler of agents' calls.
    pub fn calls(&self) -> &Arc<AgentCalls> {
        &self.calls
    }

    /// Returns the reconcilers for the lease in `ctx`. Their calls to providers end when `cancel` is cancelled, and
    /// count in `running` until they have.
    pub fn reconcilers(
        &self,
        ctx: StepCtx,
        cancel: CancellationToken,
        running: Arc<watch::Sender<usize>>,
    ) -> Reconcilers {
        let scope = ctx.fence.scope.clone();
        let tenure = Arc::new(Tenure {
            shared: Arc::clone(&self.shared),
            ctx,
            cancel,
            running,
        });
        let operations = || Operations::new(&tenure);
        let sweep = || Sweep {
            tenure: Arc::clone(&tenure),
            operations: operations(),
        };
        Reconcilers {
            fleet: scope.region().is_none().then(|| (Catalog, Reservations, sweep())),
            pools: Pools::new(scope, Arc::clone(&tenure.ctx.clock)),
            claims: Claims {
                operations: operations(),
            },
            environments: Environments {
                operations: operations(),
            },
        }
    }

    /// Exports the metrics of claims and of the calls to providers.
    pub fn export_metrics(&self, registry: &Registry, clock: SharedClock) {
        let shared = Arc::clone(&self.shared);
        metrics::register_callback(registry, "nodes", move || {
            shared.cache.read(|cache| shared.metrics.families(cache, clock.wall()))
        });
    }
}

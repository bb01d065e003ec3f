//! The [`Manager`], with which features register their caches and controllers, as in controller-runtime.

use std::sync::Arc;

use futures::future::BoxFuture;
use hanse_base::clock::SharedClock;
use hanse_base::rng::SharedRng;
use hanse_base::shutdown::Phase;
use hanse_base::supervisor::{Supervisor, TaskKind};
use hanse_state::objects::Objects;
use tokio::sync::watch;
use tokio_util::sync::CancellationToken;

use crate::cache::{Cache, SharedCache};
use crate::controller::{Controller, ExitReason, SharedStats};
use crate::reconciler::{Reconciler, StepCtx};
use crate::reflector::Caches;
use crate::scope::Scope;

/// Collects the caches and the controllers of one server.
#[derive(Default)]
pub struct Manager {
    caches: Caches,
    controllers: Controllers,
    registry: Option<Regional>,
}

/// The regional registry that the controllers of a [`Manager`] run against.
#[derive(Clone, Debug)]
pub struct Regional {
    /// ID of the store group.
    pub group: u32,
    /// Region of its voters.
    pub region: String,
    /// Object store of the management group, which may have no quorum.
    pub management: Objects,
}

impl Manager {
    /// Creates the manager of a regional registry.
    pub fn regional(registry: Regional) -> Self {
        Self {
            registry: Some(registry),
            ..Self::default()
        }
    }

    /// Returns the regional registry, or `None` for that of the management group.
    pub const fn registry(&self) -> Option<&Regional> {
        self.registry.as_ref()
    }

    /// Adds an empty cache. The reflector keeps it current, whether or not this server holds a lease.
    pub fn cache<C: Cache>(&mut self, cache: C) -> Arc<SharedCache<C>> {
        self.caches.add(cache)
    }

    /// Calls `start` whenever this server acquires a lease, of a region or of the fleet.
    pub fn on_every_lease(&mut self, start: impl Fn(&mut Tenure) + Send + Sync + 'static) {
        self.controllers.0.push(Box::new(start));
    }

    /// Calls `start` whenever this server acquires the fleet lease.
    pub fn on_fleet_lease(&mut self, start: impl Fn(&mut Tenure) + Send + Sync + 'static) {
        self.on_every_lease(move |tenure| {
            if tenure.scope() == Scope::Fleet {
                start(tenure);
            }
        });
    }

    /// Starts the reflector, and returns the controllers for the coordinator to run.
    pub fn start(
        self,
        objects: &Objects,
        clock: &SharedClock,
        rng: &SharedRng,
        supervisor: &Supervisor,
    ) -> Controllers {
        self.caches.start(objects, clock, rng, supervisor);
        self.controllers
    }

    /// Starts the reflector, and the controllers of the lease in `ctx`. It is for tests, which have no coordinator.
    pub fn start_with_lease(self, ctx: StepCtx, supervisor: &Supervisor) -> Tenure {
        self.start(&ctx.objects, &ctx.clock, &ctx.rng, supervisor)
            .start(ctx, supervisor)
    }
}

type Start = Box<dyn Fn(&mut Tenure) + Send + Sync>;

/// The controllers that were registered with a [`Manager`].
#[derive(Default)]
pub struct Controllers(Vec<Start>);

impl Controllers {
    /// Starts the controllers of the lease in `ctx`. They run until the tenure is cancelled or the server shuts down.
    pub fn start(&self, ctx: StepCtx, supervisor: &Supervisor) -> Tenure {
        let mut tenure = Tenure {
            ctx,
            cancel: supervisor.shutdown_token().phase(Phase::Controllers).child_token(),
            lost: CancellationToken::new(),
            running: Arc::new(watch::Sender::new(0)),
            stats: Vec::new(),
            supervisor: supervisor.clone(),
        };
        self.0.iter().for_each(|start| start(&mut tenure));
        tenure
    }
}

/// The period for which this server holds one lease and runs its controllers.
#[derive(Clone)]
pub struct Tenure {
    /// Dependencies of the steps, with the fence of this lease.
    pub ctx: StepCtx,
    /// Cancelled when the tenure ends.
    pub cancel: CancellationToken,
    /// Cancelled by a controller that finds the lease lost.
    pub lost: CancellationToken,
    /// Number of tasks that are still running. At shutdown, the lease is kept until they have ended.
    pub running: Arc<watch::Sender<usize>>,
    /// Name and counters of each controller.
    pub stats: Vec<(&'static str, SharedStats)>,
    supervisor: Supervisor,
}

impl Tenure {
    /// Returns the scope of the lease.
    pub fn scope(&self) -> Scope {
        self.ctx.fence.scope.clone()
    }

    /// Runs a controller until the tenure ends.
    pub fn run<R: Reconciler>(&mut self, cache: &Arc<SharedCache<R::Cache>>, reconciler: R) {
        let stats = SharedStats::default();
        self.stats.push((R::NAME, Arc::clone(&stats)));
        let controller = Controller::new(reconciler, Arc::clone(cache), self.ctx.clone(), stats);

        let cancel = self.cancel.clone();
        let lost = self.lost.clone();
        self.spawn(R::NAME, async move {
            if controller.run(cancel).await == ExitReason::Fenced {
                lost.cancel();
            }
        });
    }

    /// Runs a task, which must end when [`Self::cancel`] is cancelled.
    pub fn spawn(&self, name: &str, task: impl Future<Output = ()> + Send + 'static) {
        self.spawn_boxed(name, Box::pin(task));
    }

    fn spawn_boxed(&self, name: &str, task: BoxFuture<'static, ()>) {
        let name = format!("{name} of {}", self.scope());
        let running = Arc::clone(&self.running);
        running.send_modify(|n| *n += 1);
        self.supervisor.spawn(TaskKind::Controller, name, async move {
            task.await;
            running.send_modify(|n| *n -= 1);
            Ok(())
        });
    }
}

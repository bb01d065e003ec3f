//! Records the availability of tenant clusters (docs/design/availability.md). Every registry does so for its own.
//!
//! - `observer`: what this server has seen of the quorums.
//! - `log_writer`: adds that to the registry's incident log.
//! - `situation`: decides whether a tenant cluster is up.
//! - `recorder`: the controller that writes the records of tenant clusters.
//! - `metrics`: the gauges.

mod log_writer;
mod metrics;
mod observer;
mod recorder;
mod situation;
#[cfg(test)]
mod tests;

use std::sync::Arc;

use hanse_base::clock::SharedClock;
use hanse_base::shutdown::Phase;
use hanse_base::supervisor::{Supervisor, TaskKind};
use hanse_controller::{Manager, SharedCache};
use hanse_state::objects::Objects;
use hanse_telemetry::metrics::{Registry, register_callback};

use self::observer::Observer;
use self::recorder::Recorder;
use crate::cache::ManagementCache;

pub use self::log_writer::mark_unobserved;
pub use self::observer::{QuorumView, ReadQuorums, ReplicaView};

/// Starts the observer and the writer of the log in `objects`, and registers the controller and the metrics.
pub(crate) fn register(
    manager: &mut Manager,
    cache: &Arc<SharedCache<ManagementCache>>,
    objects: &Objects,
    quorums: ReadQuorums,
    registry: &Registry,
    clock: &SharedClock,
    supervisor: &Supervisor,
) {
    let observer = Observer::new(Arc::clone(cache), Arc::clone(clock));
    let sampling = observer.clone().run(quorums);
    let writing = log_writer::run(objects.clone(), Arc::clone(cache), observer.clone(), Arc::clone(clock));
    let stop = supervisor.shutdown_token().phase(Phase::Controllers);
    supervisor.spawn(TaskKind::Controller, "incident log", async move {
        stop.run_until_cancelled(Box::pin(futures::future::join(sampling, writing)))
            .await;
        Ok(())
    });

    if manager.registry().is_none() {
        let cache = Arc::clone(cache);
        let clock = Arc::clone(clock);
        register_callback(registry, "availability", move || {
            metrics::families(&cache, clock.wall())
        });
    }

    let cache = Arc::clone(cache);
    let management = manager
        .registry()
        .map_or(objects, |regional| &regional.management)
        .clone();
    manager.on_fleet_lease(move |tenure| {
        let recorder = Recorder {
            observer: observer.clone(),
            management: management.clone(),
            started: tenure.ctx.clock.wall(),
        };
        tenure.run(&cache, recorder);
    });
}

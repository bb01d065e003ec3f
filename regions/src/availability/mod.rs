//! Records the availability of tenant clusters (docs/design/availability.md). Every registry does so for its own.
//!
//! - `observer`: what this server has seen of the quorums, with or without a lease.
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
use hanse_telemetry::metrics::{Registry, register_callback};

use self::observer::Observer;
use self::recorder::Recorder;
use crate::cache::ManagementCache;

pub use self::observer::{QuorumView, ReadQuorums};

/// Starts the observer, and registers the writers and the metrics.
pub(crate) fn register(
    manager: &mut Manager,
    cache: &Arc<SharedCache<ManagementCache>>,
    quorums: ReadQuorums,
    registry: &Registry,
    clock: &SharedClock,
    supervisor: &Supervisor,
) {
    let observer = Observer::new(Arc::clone(cache), Arc::clone(clock));
    let sampling = observer.clone().run(quorums);
    let stop = supervisor.shutdown_token().phase(Phase::Agents);
    supervisor.spawn(TaskKind::Apply, "availability observer", async move {
        stop.run_until_cancelled(sampling).await;
        Ok(())
    });

    let management = manager.registry().map(|regional| regional.management.clone());
    if management.is_none() {
        let cache = Arc::clone(cache);
        let clock = Arc::clone(clock);
        register_callback(registry, "availability", move || {
            metrics::families(&cache, clock.wall())
        });
    }

    let cache = Arc::clone(cache);
    manager.on_fleet_lease(move |tenure| {
        let recorder = Recorder {
            observer: observer.clone(),
            management: management.clone().unwrap_or_else(|| tenure.ctx.objects.clone()),
        };
        tenure.run(&cache, recorder);

        let writing = log_writer::run(tenure.ctx.clone(), Arc::clone(&cache), observer.clone());
        let cancel = tenure.cancel.clone();
        tenure.spawn("incident log", async move {
            cancel.run_until_cancelled(Box::pin(writing)).await;
        });
    });
}

//! Runs an etcd listener as a server task. At shutdown it stops accepting connections and gives in-flight calls a grace
//! period.

use hanse_base::clock::SharedClock;
use hanse_base::shutdown::Phase;
use hanse_base::supervisor::{Supervisor, TaskKind};
use hanse_etcd::EtcdListener;
use hanse_state::Store;
use std::sync::Arc;
use std::time::Duration;

/// Grace period for in-flight calls after watches have been closed.
const DRAIN_TIMEOUT: Duration = Duration::from_millis(500);

/// Serves `store` on `listener` until the server shuts down.
pub(crate) fn spawn_listener(
    listener: EtcdListener,
    store: Arc<dyn Store>,
    name: &'static str,
    supervisor: &Supervisor,
    clock: &SharedClock,
) {
    let shutdown = supervisor.shutdown_token();
    let refuse = shutdown.phase(Phase::Refuse);
    let drain = shutdown.phase(Phase::Drain);
    let clock = Arc::clone(clock);
    supervisor.spawn(TaskKind::Controller, name, async move {
        let deadline = async {
            drain.cancelled().await;
            clock.sleep(DRAIN_TIMEOUT).await;
        };
        tokio::select! {
            served = listener.serve(store, async move { refuse.cancelled().await }) => Ok(served?),
            () = deadline => Ok(()),
        }
    });
}

//! Chooses the management objects that are stored sealed, and seals those that an earlier version has written.

use hanse_api::kinds;
use hanse_consensus::Node;
use hanse_runtime::clock::SharedClock;
use hanse_runtime::rng::SharedRng;
use hanse_runtime::seal::Sealer;
use hanse_runtime::supervisor::{Supervisor, TaskKind};
use hanse_state::sealed::SealedStore;
use hanse_state::{Role, Store as _};
use std::sync::Arc;
use std::time::Duration;

/// Interval between attempts to seal existing objects.
const RETRY_INTERVAL: Duration = Duration::from_secs(5);

/// Returns the store through which this server reads and writes management objects, and starts to seal old ones.
pub(crate) fn open(
    node: &Node,
    sealer: &Sealer,
    clock: &SharedClock,
    rng: &SharedRng,
    supervisor: &Supervisor,
) -> Arc<SealedStore> {
    let store = Arc::new(SealedStore::new(
        node.management(),
        &Vec::from_iter(kinds::ALL.iter().copied().filter(|kind| kind.traits.sealed)),
        sealer.clone(),
        Arc::clone(rng),
    ));
    let migration = seal_existing(Arc::clone(&store), Arc::clone(clock));
    let stop = supervisor.shutdown_token().phase(TaskKind::BestEffort.phase());
    supervisor.spawn(TaskKind::BestEffort, "sealing of existing objects", async move {
        stop.run_until_cancelled(migration).await;
        Ok(())
    });
    store
}

/// Seals existing objects while this server is the leader, until a pass finds none.
async fn seal_existing(store: Arc<SealedStore>, clock: SharedClock) {
    loop {
        // The other servers begin to seal a moment after this one.
        let was_sealing = store.is_sealing();
        clock.sleep(RETRY_INTERVAL).await;
        if was_sealing && store.status().role == Role::Leader {
            match store.seal_existing().await {
                Ok(0) => return,
                Ok(count) => tracing::info!(count, "sealed existing objects"),
                Err(error) => tracing::warn!(%error, "cannot seal existing objects; will retry"),
            }
        }
    }
}

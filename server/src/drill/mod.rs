//! Runs drills: rehearsals of the loss of a region. See `docs/design/failover.md#drains-and-drills`.
//!
//! - `isolation` runs on every server, and cuts this server's connections for the duration of a drill.
//! - `observer` starts a drill on one server of another region, and writes its status until it ends.
//! - `probes` sends the requests whose results the status reports.
//! - `rules` has the pure decisions.

mod isolation;
mod observer;
mod probes;
mod rules;

use crate::changes::Changes;
use crate::relay::agent_sync::list_local;
use hanse_api::fleet::Drill;
use hanse_api::kinds::DRILLS;
use hanse_base::clock::SharedClock;
use hanse_base::rng::SharedRng;
use hanse_consensus::Node;
use hanse_controller::SharedCache;
use hanse_regions::cache::ManagementCache;
use hanse_state::objects::{ObjectError, Objects, Stored};
use hanse_telemetry::metrics::{self, Registry};
use hanse_tunnel::Hub;
use hanse_tunnel::assertion::Signer;
use std::sync::Arc;
use std::time::Duration;

/// Interval at which a server checks its leader and the deadlines during a drill.
const CHECK_INTERVAL: Duration = Duration::from_millis(500);

/// One server's part in drills.
pub(crate) struct Drills {
    /// Name of this server.
    pub(crate) server: String,
    /// Region of this server.
    pub(crate) region: String,
    pub(crate) node: Node,
    pub(crate) objects: Objects,
    pub(crate) cache: Arc<SharedCache<ManagementCache>>,
    pub(crate) hub: Arc<Hub>,
    pub(crate) signer: Arc<Signer>,
    pub(crate) clock: SharedClock,
    pub(crate) rng: SharedRng,
}

impl Drills {
    /// Runs until the future is dropped.
    pub(crate) async fn run(self, registry: Registry) {
        let help = "1 while this server blocks connections for a drill";
        let isolating = metrics::register(&registry, metrics::gauge("hanse_drill_isolation_active", help));
        let help = "Drills that this server has ended, by their final phase";
        let finished = metrics::register(&registry, metrics::counter_vec("hanse_drills_total", help, &["phase"]));
        let isolation = isolation::run(&self, |active| isolating.set(i64::from(active)));
        let observer = observer::run(&self, |phase| finished.with_label_values(&[format!("{phase:?}")]).inc());
        futures::future::join(Box::pin(isolation), Box::pin(observer)).await;
    }

    /// Waits for the next check if a drill may be unfinished, and otherwise until a drill changes.
    async fn wait(&self, changes: &mut Changes<'_>) {
        match self.unfinished().await {
            Ok(None) => changes.next().await,
            Ok(Some(_)) | Err(_) => self.clock.sleep(CHECK_INTERVAL).await,
        }
    }

    /// Returns the unfinished drill in this server's replica. It works without a quorum.
    ///
    /// A drill is admitted only when all others have finished, so only the newest one is decoded.
    async fn unfinished(&self) -> Result<Option<Stored<Drill>>, ObjectError> {
        let drills = list_local(&self.objects, &DRILLS).await?;
        let newest = drills.items.into_iter().max_by_key(|stored| stored.created);
        let newest = newest.and_then(|stored| Stored::<Drill>::decode(&DRILLS, stored).ok());
        Ok(newest.filter(|drill| !drill.status.phase.is_finished()))
    }
}

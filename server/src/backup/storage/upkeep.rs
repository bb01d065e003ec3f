//! Decides when the built-in storage is repaired, and exports its metrics.

use super::peers::Members;
use crate::backup::residency::Bindings;
use hanse_api::fleet::storage::StorageUsage;
use hanse_base::BoxError;
use hanse_base::supervisor::error_chain;
use hanse_state::Store as _;
use hanse_state::objects::ObjectError;
use hanse_storage::Peer;
use hanse_storage::built_in::{BuiltIn, Repair};
use hanse_telemetry::metrics::{self, MetricFamily, Registry, gauge_value};
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::watch;

/// Interval between checks for a change of the [`Topology`].
const CHECK_INTERVAL: Duration = Duration::from_secs(10);
/// Interval between repairs after one that has failed, or has left files without their copies.
const RETRY_INTERVAL: Duration = Duration::from_secs(60);
/// Interval between other repairs. Each one fetches the list of files from every server.
const REPAIR_INTERVAL: Duration = Duration::from_secs(600);

/// What changes the placement of many files at once.
#[derive(PartialEq)]
struct Topology {
    servers: Vec<Peer>,
    bindings: Bindings,
}

pub(super) struct Upkeep<'a> {
    pub(super) built_in: &'a Arc<BuiltIn>,
    pub(super) members: &'a Members,
}

impl Upkeep<'_> {
    pub(super) async fn run(self, registry: &Registry) {
        let (exported, latest) = watch::channel(Vec::new());
        metrics::register_callback(registry, "storage", move || latest.borrow().clone());

        let clock = &self.members.clock;
        let mut repair = Repair::new(Arc::clone(self.built_in));
        let mut repaired_at = clock.mono();
        let mut known = None;
        loop {
            clock.sleep(CHECK_INTERVAL).await;

            // If it cannot be read, the repair fails too, and reports why.
            let topology = Box::pin(self.topology()).await.ok();
            let is_settled = self.built_in.copies().is_some_and(|copies| copies.lacking == 0);
            let interval = if is_settled { REPAIR_INTERVAL } else { RETRY_INTERVAL };
            if topology == known && clock.mono() < repaired_at + interval {
                continue;
            }

            if let Err(error) = Box::pin(self.repair(&mut repair)).await {
                repair.skip();
                tracing::warn!(error = error_chain(&*error), "cannot repair the built-in storage");
            }
            known = topology;
            repaired_at = clock.mono();

            let usage = self.built_in.usage().await;
            exported.send_replace(families(usage.ok()));
        }
    }

    async fn topology(&self) -> Result<Topology, ObjectError> {
        Ok(Topology {
            servers: self.members.list().await?,
            bindings: Bindings::read(&self.members.objects).await?,
        })
    }

    async fn repair(&self, repair: &mut Repair) -> Result<(), BoxError> {
        // An outdated replica could lack a new residency, or the objects that refer to a file.
        self.members.node.management().linearize().await?;
        repair.run(self.members.clock.mono()).await?;
        Ok(())
    }
}

fn families(usage: Option<StorageUsage>) -> Vec<MetricFamily> {
    let copies = usage.and_then(|usage| usage.copies);
    let mut families = vec![gauge_value(
        "hanse_storage_degraded",
        "Whether files of the built-in storage lack a copy, or their copies could not be checked",
        copies.is_none_or(|copies| copies.lacking > 0),
    )];

    if let Some(usage) = usage {
        let help = "Size of this server's files in the built-in storage";
        families.push(gauge_value("hanse_storage_used_bytes", help, usage.used_bytes));
        let help = "Size that this server's files in the built-in storage may have";
        families.push(gauge_value("hanse_storage_limit_bytes", help, usage.limit_bytes));
    }
    families
}

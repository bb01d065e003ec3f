//! Carries out the repairs of regional store groups (`docs/design/servers.md#repairing-a-regional-group`).
//!
//! **Flow.** The server that the plan names checks the plan again, commits the new generation, and starts it. A named
//! voter takes over as the leader, and restores the tenant clusters that have no data.
//! After the restore of an installation, `restored` requests the repairs.
//!
//! **Guarantees.** Nothing changes before that commit. Each generation is given to one member ID, which begins it only
//! once. All progress is in the StoreGroup and in the group itself, so every step can be repeated. If the server is
//! lost, another request replaces the repair, with a later generation.

mod offers;
mod restored;

pub(crate) use offers::Offers;

use super::fencing;
use crate::backup::ownership;
use crate::backup::refill::Refill;
use crate::changes::Changes;
use futures::StreamExt as _;
use futures::stream::FuturesUnordered;
use hanse_api::fleet::repair_choice::{self, MAX_OFFERED_BACKUPS};
use hanse_api::fleet::store_group::begin_repair;
use hanse_api::fleet::store_repair::{RepairPhase, StoreRepair};
use hanse_api::fleet::{RegionalRegistry, RegistryHeartbeat, StoreGroup};
use hanse_api::kinds::STORE_GROUPS;
use hanse_base::BoxError;
use hanse_base::clock::SharedClock;
use hanse_base::supervisor::error_chain;
use hanse_consensus::recovery::survivor::stored_generation;
use hanse_consensus::{FirstState, GroupId, Node};
use hanse_state::backup::copies;
use hanse_state::engine::SharedEngine;
use hanse_state::objects::{ObjectError, Objects, Op, retry_on_conflict};
use hanse_telemetry::metrics::{self, IntCounterVec, Registry};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

/// Interval between the steps of a repair.
const STEP_INTERVAL: Duration = Duration::from_millis(250);
/// Additional delay after a failure.
const RETRY_INTERVAL: Duration = Duration::from_secs(2);

/// This server's part in repairs.
pub(crate) struct Repairs {
    offers: Arc<Offers>,
    node: Node,
    objects: Objects,
    clock: SharedClock,
    ended: IntCounterVec,
}

impl Repairs {
    /// Creates it, and registers its metric.
    pub(crate) fn new(offers: Arc<Offers>, objects: Objects, registry: &Registry) -> Self {
        let help = "Repairs of regional store groups that this server has ended, by result.";
        let ended = metrics::counter_vec("hanse_store_group_repairs_total", help, &["result"]);
        for result in ["completed", "failed"] {
            ended.with_label_values(&[result]).reset();
        }

        Self {
            node: offers.node.clone(),
            clock: Arc::clone(&offers.clock),
            ended: metrics::register(registry, ended),
            offers,
            objects,
        }
    }

    /// Runs until the future is dropped.
    pub(crate) async fn run(self) {
        let requests = Box::pin(restored::request_repairs(&self.offers, &self.objects));
        tokio::join!(self.follow_all(), requests);
    }

    /// Follows all repairs concurrently.
    async fn follow_all(&self) {
        let mut changes = Changes::new(&self.objects, &self.clock, &[STORE_GROUPS]);
        let mut followed = BTreeSet::new();
        let mut running = FuturesUnordered::new();
        loop {
            let is_active = |group: &StoreGroup| group.status.active_repair().is_some();
            let groups = match self.objects.api().local().select(is_active).await {
                Ok(groups) => groups,
                Err(error) => {
                    tracing::warn!(%error, "cannot read the store groups; will retry");
                    self.clock.sleep(RETRY_INTERVAL).await;
                    continue;
                }
            };
            for group in groups {
                if followed.insert(group.key.name.clone()) {
                    running.push(Box::pin(self.follow(group.key.name)));
                }
            }

            tokio::select! {
                () = changes.next() => {}
                Some(name) = running.next() => {
                    followed.remove(&name);
                }
            }
        }
    }

    /// Takes this server's steps until the group `name` has no active repair. Returns that name.
    async fn follow(&self, name: String) -> String {
        let mut refill = Refill::default();
        loop {
            match self.step(&name, &mut refill).await {
                Ok(true) => {}
                Ok(false) => return name,
                Err(error) => {
                    tracing::warn!(name, %error, "cannot continue the repair of a store group; will retry");
                    self.clock.sleep(RETRY_INTERVAL).await;
                }
            }
            self.clock.sleep(STEP_INTERVAL).await;
        }
    }

    /// Takes a step, and shows its failure in the status. Returns false if there is no active repair.
    async fn step(&self, name: &str, refill: &mut Refill) -> Result<bool, ObjectError> {
        let Some(group) = self.objects.api::<StoreGroup>().local().get_opt(name).await? else {
            return Ok(false);
        };
        let Some(repair) = group.status.active_repair() else {
            return Ok(false);
        };

        if let Err(error) = Box::pin(self.advance(&group, repair, refill)).await {
            let message = error_chain(&*error);
            tracing::warn!(name, error = message, "a step of a repair has failed; will retry");
            self.report(&group, repair, repair.phase, &message).await?;
            self.clock.sleep(RETRY_INTERVAL).await;
        }
        Ok(true)
    }

    async fn advance(&self, group: &StoreGroup, repair: &StoreRepair, refill: &mut Refill) -> Result<(), BoxError> {
        let id = GroupId(group.status.id);
        let is_chosen = repair.plan.server_id == self.node.id();
        let has_generation = stored_generation(&self.offers.engine, id)? >= ownership::generation(group);
        let leads = self
            .node
            .leadership(id)
            .is_some_and(|current| current.borrow().is_local);
        let is_in_charge = has_generation && leads && group.spec.voters.contains(&self.offers.server);

        match repair.phase {
            RepairPhase::Requested if is_chosen => Box::pin(self.check_and_commit(group, repair)).await,
            RepairPhase::Starting if is_chosen && !has_generation => Box::pin(self.start(group, repair)).await,
            RepairPhase::Starting if is_in_charge => Ok(self.report(group, repair, RepairPhase::Restoring, "").await?),
            RepairPhase::Restoring if is_in_charge => Box::pin(self.restore(group, repair, refill)).await,
            _ => Ok(()),
        }
    }

    /// Commits the new generation, unless the backup is damaged or the plan no longer holds. The request must not take
    /// effect after the voters have returned.
    async fn check_and_commit(&self, group: &StoreGroup, repair: &StoreRepair) -> Result<(), BoxError> {
        let plan = &repair.plan;
        // The new generation makes the servers erase their replicas, so its only source must be readable.
        if !plan.from_replica
            && !plan.backup.is_empty()
            && let Some(problem) = self.offers.backups.verify(group, &plan.backup).await?
        {
            return Ok(self.reject_backup(group, repair, &problem).await?);
        }

        // Residency only refuses plans, and the API has checked this one.
        let offers = self.offers.collect(group).await?;
        let problem = match repair_choice::plan(group, &offers, &repair.on, &BTreeMap::new()) {
            Ok(current) if current.code == plan.code => {
                return Ok(retry_on_conflict(|| self.commit(group, repair)).await?);
            }
            Ok(_) => "its source or its servers have changed since it was confirmed; request it again".to_owned(),
            Err(refusal) => refusal.to_string(),
        };
        Ok(self.report(group, repair, RepairPhase::Failed, &problem).await?)
    }

    async fn reject_backup(&self, group: &StoreGroup, repair: &StoreRepair, problem: &str) -> Result<(), ObjectError> {
        let backup = &repair.plan.backup;
        let message = format!("the backup {backup} cannot be read ({problem}); request it again, to use older data");
        self.update(group, repair, |repair| {
            repair.enter(RepairPhase::Failed, &message);
            repair.damaged_backups.insert(0, backup.clone());
            repair.damaged_backups.truncate(MAX_OFFERED_BACKUPS);
        })
        .await
    }

    async fn commit(&self, planned: &StoreGroup, repair: &StoreRepair) -> Result<(), ObjectError> {
        let mut group = self.objects.api::<StoreGroup>().get(planned.name()).await?;
        let is_requested = group.status.active_repair().is_some_and(|now| now.is_same_step(repair));
        if !is_requested || group.spec != planned.spec {
            return Ok(());
        }

        begin_repair(&mut group);
        let mut ops = self.void_registry(group.status.id).await?;
        ops.push(group.update()?);
        self.objects.commit(ops).await?;

        let source = &repair.plan.source;
        tracing::warn!(
            name = planned.name(),
            source,
            "beginning a new generation of a store group"
        );
        Ok(())
    }

    /// Returns the operations that void the regional registry of the group `id`, with its delegations and allowances.
    /// It goes back in time too, and former voters that return would replace the new host epochs with their own.
    async fn void_registry(&self, id: u32) -> Result<Vec<Op>, ObjectError> {
        let name = id.to_string();
        let Some(mut registry) = self.objects.api::<RegionalRegistry>().get_opt(&name).await? else {
            return Ok(Vec::new());
        };

        hanse_nodes::keep_unclaimed_machines(&self.objects).await?;
        registry.spec.raise(self.clock.wall());
        let mut ops = vec![registry.update()?];

        if let Some(heartbeat) = self.objects.api::<RegistryHeartbeat>().get_readable(&name).await? {
            ops.push(heartbeat.delete());
        }
        Ok(ops)
    }

    /// Makes this server the only voter of the new generation. The group's leader then adds the named servers.
    async fn start(&self, group: &StoreGroup, repair: &StoreRepair) -> Result<(), BoxError> {
        fencing::fence_tenants(&self.objects, group, self.clock.wall()).await?;

        let id = GroupId(group.status.id);
        let state = if repair.plan.from_replica {
            FirstState::Replica
        } else {
            FirstState::Empty
        };
        let prepare = move |engine: &SharedEngine| -> Result<(), BoxError> {
            if state == FirstState::Empty {
                copies::recreate_group(engine, id)?;
            }
            ownership::settle_repaired(engine, id)
        };

        let generation = ownership::generation(group);
        self.node.begin_generation(id, generation, state, prepare).await
    }

    async fn restore(&self, group: &StoreGroup, repair: &StoreRepair, refill: &mut Refill) -> Result<(), BoxError> {
        let left = refill.step(&self.offers.backups, group, &repair.plan.backup).await?;
        if left.pending > 0 {
            let message = left.describe_pending();
            return Ok(self.report(group, repair, RepairPhase::Restoring, &message).await?);
        }

        let message = if left.missing == 0 {
            String::new()
        } else {
            format!(
                "{} tenant cluster(s) have no data; `hanse get` shows the command that restores each",
                left.missing
            )
        };
        Ok(self.report(group, repair, RepairPhase::Completed, &message).await?)
    }

    async fn report(
        &self,
        group: &StoreGroup,
        seen: &StoreRepair,
        phase: RepairPhase,
        message: &str,
    ) -> Result<(), ObjectError> {
        self.update(group, seen, |repair| repair.enter(phase, message)).await
    }

    /// Applies `change` to the repair of `group`, unless that has moved on since it was `seen`.
    async fn update(
        &self,
        group: &StoreGroup,
        seen: &StoreRepair,
        change: impl Fn(&mut StoreRepair) + Sync,
    ) -> Result<(), ObjectError> {
        let apply = |group: &mut StoreGroup| -> Result<Option<RepairPhase>, ObjectError> {
            let Some(repair) = group.status.repair.as_deref_mut().filter(|now| now.is_same_step(seen)) else {
                return Ok(None);
            };
            change(repair);
            Ok(Some(repair.phase))
        };

        let groups = self.objects.api::<StoreGroup>();
        let result = match Box::pin(groups.update_with(group.name(), apply)).await? {
            Some(RepairPhase::Completed) => "completed",
            Some(RepairPhase::Failed) => "failed",
            Some(_) | None => return Ok(()),
        };
        tracing::info!(name = group.name(), result, "the repair of a store group has ended");
        self.ended.with_label_values(&[result]).inc();
        Ok(())
    }
}

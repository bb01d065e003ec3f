//! The `registries` controller: keeps a record for each regional store group, and shows which ones are cut off.

use std::time::Duration;

use async_trait::async_trait;
use hanse_api::Timestamp;
use hanse_api::fleet::delegation::{CUT_OFF_AFTER, RegionalRegistrySpec};
use hanse_api::fleet::{Region, RegionalRegistry, RegistryHeartbeat, StoreGroup};
use hanse_api::kinds::REGIONAL_REGISTRIES;
use hanse_controller::{Plan, Reconciler, StepCtx, StepError, StepOutcome, key_of};
use hanse_state::objects::{ObjectError, Objects, Op, Stored};
use hanse_telemetry::metrics::{self, MetricFamily};

use crate::cache::{Change, ManagementCache};

/// Interval at which the heartbeats are read.
const CHECK_INTERVAL: Duration = Duration::from_secs(1);

pub(super) struct RegistryRecords {
    /// Start of the tenure. Before it, the management group may have been unable to take heartbeats.
    pub(super) started: Timestamp,
}

fn has_registry(group: &StoreGroup) -> bool {
    group.spec.is_regional() && group.status.established
}

pub(super) fn gauges(cache: &ManagementCache) -> Vec<MetricFamily> {
    let cut_off = cache
        .groups
        .all
        .objects()
        .filter(|group| group.status.cut_off_since.is_some());
    let help = "Number of regional store groups that have no contact with the management group.";
    vec![metrics::gauge_value(
        "hanse_store_groups_cut_off",
        help,
        cut_off.count() as u64,
    )]
}

#[async_trait]
impl Reconciler for RegistryRecords {
    type Cache = ManagementCache;
    type Key = &'static str;
    type Step = Timestamp;

    const NAME: &'static str = "registries";

    fn affected_keys(&self, _cache: &ManagementCache, change: &Change) -> Vec<&'static str> {
        Vec::from_iter((*change == Change::StoreGroups).then_some(Self::NAME))
    }

    fn keys(&self, _cache: &ManagementCache) -> Vec<&'static str> {
        vec![Self::NAME]
    }

    fn plan(&self, cache: &ManagementCache, _key: &&'static str, now: Timestamp) -> Plan<Timestamp> {
        if cache.registries.objects().next().is_none() && !cache.groups.all.objects().any(has_registry) {
            return Plan::converged();
        }
        let reason = "a regional store group has changed, or has lost or regained contact";
        Plan::one(reason, now).with_requeue(Some(now.plus(CHECK_INTERVAL)))
    }

    async fn step(&self, ctx: &StepCtx, now: &Timestamp) -> Result<StepOutcome, StepError> {
        let objects = &ctx.objects;
        let mut records = objects.api::<RegionalRegistry>().local().list().await?;
        let mut groups = objects.api::<StoreGroup>().local().list().await?;
        let mut ops = Vec::new();
        groups.retain(|group| has_registry(group));
        for group in &mut groups {
            let id = group.status.id;
            let region = group.spec.region.clone();
            let record = records.extract_if(.., |record| record.spec.group == id).next();
            // A group changes its region when its learner is promoted, which may lack the latest writes.
            if record.as_ref().is_none_or(|record| record.spec.region != region) {
                let generation = record.as_ref().map_or(0, |record| record.spec.generation);
                let mut spec = RegionalRegistrySpec {
                    group: id,
                    region,
                    generation,
                    holder: 0,
                };
                spec.raise(*now);
                if record.is_some() {
                    hanse_nodes::keep_unclaimed_machines(objects).await?;
                }
                let new = RegionalRegistry::new(&REGIONAL_REGISTRIES, "", id.to_string(), spec);
                ops.push(Op::put(key_of(&new), &new, record.map(|record| record.revision))?);
            }
            let heartbeat = objects
                .api::<RegistryHeartbeat>()
                .local()
                .get_readable(&id.to_string())
                .await?;
            let heartbeat = heartbeat.filter(|heartbeat| heartbeat.spec.region == group.spec.region);
            let since = heartbeat.and_then(|heartbeat| heartbeat.spec.cut_off_since(*now));
            if since != group.status.cut_off_since && (since.is_none() || self.started.plus(CUT_OFF_AFTER) <= *now) {
                group.status.cut_off_since = since;
                ops.push(group.update()?);
            }
        }
        for mut region in objects.api::<Region>().local().select(|_| true).await? {
            let inside = groups.iter().filter(|group| group.spec.region == region.name());
            let since = inside.filter_map(|group| group.status.cut_off_since).min();
            if std::mem::replace(&mut region.status.cut_off_since, since) != since {
                ops.push(region.update()?);
            }
        }
        match records.first() {
            _ if !ops.is_empty() => ctx.commit(ops).await,
            Some(unused) => ctx.commit(removal(objects, unused).await?).await,
            None => Ok(StepOutcome::Converged),
        }
    }
}

/// Returns the operations that remove what a deleted store group has left.
async fn removal(objects: &Objects, record: &Stored<RegionalRegistry>) -> Result<Vec<Op>, ObjectError> {
    let heartbeat = objects.api::<RegistryHeartbeat>().get_readable(record.name()).await?;
    Ok(heartbeat.iter().map(Stored::delete).chain([record.delete()]).collect())
}

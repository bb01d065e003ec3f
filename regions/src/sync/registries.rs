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
        if *change == Change::StoreGroups {
            vec![Self::NAME]
        } else {
            Vec::new()
        }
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
        groups.retain(|group| has_registry(group));

        let mut ops = Vec::new();
        for group in &mut groups {
            let record = records
                .extract_if(.., |record| record.spec.group == group.status.id)
                .next();
            // A group changes its region in a repair, after which it may lack the latest writes.
            if record
                .as_ref()
                .is_none_or(|record| record.spec.region != group.spec.region)
            {
                ops.push(new_generation(objects, group, record, *now).await?);
            }

            let since = cut_off_since(objects, group, *now).await?;
            let is_conclusive = since.is_none() || self.started.plus(CUT_OFF_AFTER) <= *now;
            if since != group.status.cut_off_since && is_conclusive {
                group.status.cut_off_since = since;
                ops.push(group.update()?);
            }
        }

        for mut region in objects.api::<Region>().local().select(|_| true).await? {
            let inside = groups.iter().filter(|group| group.spec.region == region.name());
            let since = inside.filter_map(|group| group.status.cut_off_since).min();
            if region.status.cut_off_since != since {
                region.status.cut_off_since = since;
                ops.push(region.update()?);
            }
        }
        if !ops.is_empty() {
            return ctx.commit(ops).await;
        }

        // The records that are left have no group.
        match records.first() {
            Some(unused) => ctx.commit(removal(objects, unused).await?).await,
            None => Ok(StepOutcome::Converged),
        }
    }
}

/// Returns the operation that begins a new generation of the registry of `group`, which has the record `previous`.
async fn new_generation(
    objects: &Objects,
    group: &StoreGroup,
    previous: Option<Stored<RegionalRegistry>>,
    now: Timestamp,
) -> Result<Op, StepError> {
    let mut spec = RegionalRegistrySpec {
        group: group.status.id,
        region: group.spec.region.clone(),
        generation: previous.as_ref().map_or(0, |record| record.spec.generation),
        holder: 0,
    };
    spec.raise(now);

    if previous.is_some() {
        hanse_nodes::keep_unclaimed_machines(objects).await?;
    }

    let record = RegionalRegistry::new(&REGIONAL_REGISTRIES, "", group.status.id.to_string(), spec);
    Ok(Op::put(
        key_of(&record),
        &record,
        previous.map(|record| record.revision),
    )?)
}

/// Returns the time since which `group` is cut off, according to its last heartbeat.
async fn cut_off_since(objects: &Objects, group: &StoreGroup, now: Timestamp) -> Result<Option<Timestamp>, StepError> {
    let heartbeats = objects.api::<RegistryHeartbeat>().local();
    let heartbeat = heartbeats.get_readable(&group.status.id.to_string()).await?;

    let heartbeat = heartbeat.filter(|heartbeat| heartbeat.spec.region == group.spec.region);
    Ok(heartbeat.and_then(|heartbeat| heartbeat.spec.cut_off_since(now)))
}

/// Returns the operations that remove what a deleted store group has left.
async fn removal(objects: &Objects, record: &Stored<RegionalRegistry>) -> Result<Vec<Op>, ObjectError> {
    let heartbeat = objects.api::<RegistryHeartbeat>().get_readable(record.name()).await?;
    Ok(heartbeat.iter().map(Stored::delete).chain([record.delete()]).collect())
}

//! Samples the CPU, memory and GPUs that the pods of each awake tenant cluster request, unless its host does.

use crate::meter::{Activity, Requests};
use crate::metering::{Change, Metering};
use hanse_api::fleet::TenantStore;
use hanse_base::clock::timeout;
use hanse_controller::{ObjectRef, StepCtx};
use hanse_quota::PodRequests;
use hanse_state::{Access, GroupId};
use hanse_telemetry::metrics::IntCounter;
use std::collections::BTreeMap;
use std::time::Duration;

/// Minimum interval between the samples of one tenant cluster. It usually selects every third pass.
const INTERVAL: Duration = Duration::from_secs(25);
/// Maximum number of samples per pass. The tenant clusters that have waited longest go first.
const MAX_SAMPLES: usize = 2000;
/// Time after which a pass starts no further sample.
const PASS_BUDGET: Duration = Duration::from_secs(2);
/// Timeout for reading the pods of one tenant cluster.
const SAMPLE_TIMEOUT: Duration = Duration::from_secs(30);

#[derive(Debug, Default)]
struct Sample {
    due: Duration,
    pods: PodRequests,
}

/// A tenant cluster whose sample is due. Those that have waited longest sort first.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct DueTenant<'a> {
    since: Duration,
    key: &'a ObjectRef,
    uid: &'a str,
}

/// The latest sample of each tenant cluster, by UID.
#[derive(Debug, Default)]
pub(crate) struct Sampler(BTreeMap<String, Sample>);

impl Sampler {
    /// Takes the samples that are due. A tenant cluster that cannot be read keeps its previous requests.
    pub(crate) async fn sample(&mut self, ctx: &StepCtx, metering: &Metering, failures: &IntCounter) -> Vec<Change> {
        let mut groups = BTreeMap::<Option<u32>, Vec<_>>::new();
        for DueTenant { key, uid, .. } in self.due(metering, ctx.clock.mono()) {
            let stores = ctx.objects.api::<TenantStore>().within(&key.namespace).local();
            let name = key.name.split_once('.').map_or("", |(_resource, name)| name);
            let group = match stores.get_opt(name).await {
                // It has no key space before it is placed.
                Ok(None) => continue,
                Ok(Some(store)) => Some(store.spec.group_id()),
                Err(_) => None,
            };
            let pods = self.0.get(uid).map(|sample| sample.pods).unwrap_or_default();
            groups.entry(group).or_default().push((key, uid, pods));
        }

        let passes = Vec::from_iter(
            groups
                .into_iter()
                .map(|(group, due)| sample_group(ctx, group, due, failures)),
        );
        let sampled = futures::future::join_all(passes).await;

        let due = ctx.clock.mono() + INTERVAL;
        let mut changes = Vec::new();
        for ((key, uid, pods), is_read) in sampled.into_iter().flatten() {
            self.0.insert(uid.to_owned(), Sample { due, pods });
            if is_read {
                changes.extend(metering.observe_requests(key, Requests::new(pods.cpu, pods.memory, pods.gpus)));
            }
        }
        changes
    }

    /// Returns the tenant clusters to sample, and forgets those that are not awake.
    fn due<'a>(&mut self, metering: &'a Metering, now: Duration) -> Vec<DueTenant<'a>> {
        let mut before = std::mem::take(&mut self.0);
        let mut due = Vec::new();
        for (key, meter) in &metering.meters {
            let Some(tenant) = meter.state.tenant() else {
                continue;
            };
            if tenant.activity != Activity::Awake || tenant.is_sampled_by_host || !metering.is_responsible_for(meter) {
                continue;
            }

            let uid = meter.state.uid.as_str();
            let sample = before.remove(uid).unwrap_or_default();
            if sample.due <= now {
                due.push(DueTenant {
                    since: sample.due,
                    key,
                    uid,
                });
            }
            self.0.insert(uid.to_owned(), sample);
        }

        due.sort_unstable();
        due.truncate(MAX_SAMPLES);
        due
    }
}

/// A tenant cluster, its UID and its requests.
type Sampled<'a> = (&'a ObjectRef, &'a str, PodRequests);

/// Samples the tenant clusters of one store group, and tells of each whether it was read. Each group has its own
/// budget, so one that is unavailable takes no samples from the others, and no more time than one that works.
pub(crate) async fn sample_group<'a>(
    ctx: &StepCtx,
    group: Option<u32>,
    due: Vec<Sampled<'a>>,
    failures: &IntCounter,
) -> Vec<(Sampled<'a>, bool)> {
    if let (Some(group), Some(&(_, uid, _))) = (group, due.first()) {
        let spaces = ctx.tenants.in_group(GroupId(group));
        let result = timeout(ctx.clock.as_ref(), PASS_BUDGET, spaces.describe(uid)).await;
        if !matches!(result, Ok(Ok(_))) {
            tracing::warn!(group, ?result, "cannot sample the tenant clusters of a store group");
            failures.inc_by(due.len() as u64);
            // All count as tried, or they would stay first in line and fill every pass.
            return due.into_iter().map(|tenant| (tenant, false)).collect();
        }
    }

    let deadline = ctx.clock.mono() + PASS_BUDGET;
    let mut sampled = Vec::new();
    for (key, uid, mut pods) in due {
        if ctx.clock.mono() >= deadline {
            break;
        }

        let access = Access::tenant(uid);
        let refresh = pods.refresh(ctx.tenants.as_ref(), &access);
        let result = timeout(ctx.clock.as_ref(), SAMPLE_TIMEOUT, refresh).await;
        let is_read = matches!(result, Ok(Ok(())));
        if !is_read {
            tracing::warn!(tenant = uid, ?result, "cannot sample the requests of a tenant cluster");
            failures.inc();
        }
        sampled.push(((key, uid, pods), is_read));
        tokio::task::coop::consume_budget().await;
    }
    sampled
}

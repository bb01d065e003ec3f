//! Samples the CPU, memory and GPUs that the pods of each awake tenant cluster request, unless its host does.

use crate::ledger::{Change, Ledger};
use crate::meter::{Activity, Requests};
use hanse_controller::{ObjectRef, StepCtx};
use hanse_quota::PodRequests;
use hanse_runtime::clock::timeout;
use hanse_runtime::metrics::IntCounter;
use hanse_state::Access;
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

/// The latest sample of each tenant cluster, by UID.
#[derive(Debug, Default)]
pub(crate) struct Sampler(BTreeMap<String, Sample>);

impl Sampler {
    /// Takes the samples that are due. A tenant cluster that cannot be read keeps its previous requests.
    pub(crate) async fn sample(&mut self, ctx: &StepCtx, ledger: &Ledger, failures: &IntCounter) -> Vec<Change> {
        let (started, mut changes) = (ctx.clock.mono(), Vec::new());
        for (_, key, uid) in self.due(ledger, started) {
            if ctx.clock.mono() >= started + PASS_BUDGET {
                break;
            }
            let (sample, access) = (self.0.entry(uid.to_owned()).or_default(), Access::tenant(uid));
            let refresh = sample.pods.refresh(ctx.tenants.as_ref(), &access);
            let result = timeout(ctx.clock.as_ref(), SAMPLE_TIMEOUT, refresh).await;
            sample.due = ctx.clock.mono() + INTERVAL;
            if !matches!(result, Ok(Ok(()))) {
                tracing::warn!(tenant = uid, ?result, "cannot sample the requests of a tenant cluster");
                failures.inc();
                continue;
            }
            let requests = Requests::new(sample.pods.cpu, sample.pods.memory, sample.pods.gpus);
            changes.extend(ledger.observe_requests(key, requests));
            tokio::task::coop::consume_budget().await;
        }
        changes
    }

    /// Returns the tenant clusters to sample, and forgets those that are not awake.
    fn due<'a>(&mut self, ledger: &'a Ledger, now: Duration) -> Vec<(Duration, &'a ObjectRef, &'a str)> {
        let (mut before, mut due) = (std::mem::take(&mut self.0), Vec::new());
        for (key, meter) in &ledger.meters {
            if meter
                .state
                .tenant()
                .is_some_and(|tenant| tenant.activity == Activity::Awake && !tenant.is_sampled_by_host)
            {
                let uid = meter.state.uid.as_str();
                let sample = before.remove(uid).unwrap_or_default();
                due.extend((sample.due <= now).then_some((sample.due, key, uid)));
                self.0.insert(uid.to_owned(), sample);
            }
        }
        due.sort_unstable();
        due.truncate(MAX_SAMPLES);
        due
    }
}

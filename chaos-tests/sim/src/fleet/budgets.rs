//! Counts the work of common operations, and compares it with `budgets.txt`.

use super::client::{Client, LOFT, pods, text};
use super::convergence::{eventually, settled_tenants, tenants};
use super::state::{CLUSTERS, REGIONS, agent, fleet};
use crate::world::{PEER_BYTES, machine};
use anyhow::{Context as _, Result, ensure};
use futures::{StreamExt as _, TryStreamExt as _, stream};
use hanse_api::tenants::sleep::annotations::FORCE;
use serde_json::json;
use std::fmt::Write as _;
use std::time::Duration;
use tokio::time::sleep;

/// The one-way delay between regions.
pub(super) const LATENCY: Duration = Duration::from_millis(25);
const BUDGETS: &str = include_str!("../../budgets.txt");
const COUNTS: [&str; 4] = ["commits", "log bytes", "bytes between regions", "reconciles"];
/// Time for which each operation is counted. It is fixed, so that a slower operation is not charged more idle work.
const OPERATION_TIME: Duration = Duration::from_secs(8);
const FAILOVER_TIME: Duration = Duration::from_secs(20);
/// Number of tenant clusters that stay awake. The others sleep, as most do in a large fleet.
const AWAKE: usize = 4;
const OPERATOR: Client = Client::operator(0);

/// Returns the totals so far, in the order of [`COUNTS`].
fn totals() -> [u64; COUNTS.len()] {
    let mut log_bytes = 0;
    let mut reconciles = 0.0;
    for host in 0..REGIONS {
        let Some(endpoints) = machine(host, |machine| machine.process.endpoints.clone()) else {
            continue;
        };
        log_bytes += machine(host, |machine| machine.engine.log_bytes());
        let families = endpoints.metrics.gather();
        let counters = families
            .iter()
            .filter(|it| it.name() == "hanse_controller_reconciles_total");
        let counters = counters.flat_map(|family| family.get_metric());
        reconciles += counters.map(|metric| metric.get_counter().get_value()).sum::<f64>();
    }

    let commits = fleet(|fleet| fleet.commit_counts().iter().sum());
    [commits, log_bytes, PEER_BYTES.get(), reconciles as u64]
}

/// Counts the work of all servers for `time`, within which `operation` must complete.
async fn count(time: Duration, operation: impl Future<Output = Result<()>>) -> Result<[u64; COUNTS.len()]> {
    let before = totals();
    let (outcome, ()) = tokio::join!(tokio::time::timeout(time, operation), sleep(time));
    outcome.with_context(|| format!("budget: an operation takes more than {time:?}"))??;

    let after = totals();
    Ok(std::array::from_fn(|index| after[index] - before[index]))
}

fn instances() -> String {
    format!("{LOFT}/namespaces/p-shop/virtualclusterinstances")
}

/// Creates a tenant cluster without nodes in the first region.
async fn create(number: usize, is_asleep: bool) -> Result<()> {
    let spec = json!({ "region": "eu", "simulatedNodes": 0, "template": {} });
    let mut tenant = json!({ "metadata": { "name": format!("tenant-{number}") }, "spec": spec });
    if is_asleep {
        tenant["metadata"]["annotations"][FORCE] = json!("true");
    }
    OPERATOR.post(&instances(), &tenant).await.ok().map(drop)
}

/// Loses the host of a tenant cluster that is awake, and waits until all of its tenant clusters serve again.
async fn fail_over() -> Result<()> {
    let tenants = tenants().await?;
    let first = tenants.iter().find(|it| text(it, "/metadata/name") == "tenant-0");
    let cluster = text(
        first.context("a tenant cluster is missing")?,
        "/status/placement/cluster",
    );
    let index = CLUSTERS.iter().position(|candidate| candidate.name == cluster);
    agent(index.context("the host is unknown")?, |agent| agent.is_down = true);

    sleep(FAILOVER_TIME - Duration::from_secs(2)).await;
    settled_tenants().await
}

/// Returns the counts in the format of `budgets.txt`, or an error that names those beyond their budget.
pub(super) async fn check(size: usize) -> Result<String> {
    let creations = stream::iter(0..size).map(|number| create(number, number >= AWAKE));
    creations.buffered(4).try_collect::<()>().await?;
    eventually("budget", settled_tenants).await?;
    sleep(OPERATION_TIME).await;

    let is_settled = || async {
        sleep(OPERATION_TIME - Duration::from_secs(2)).await;
        settled_tenants().await
    };
    let create_one = async { create(size, false).await.and(is_settled().await) };
    let wake_one = async { OPERATOR.get(&pods("shop", &format!("tenant-{AWAKE}"))).await.map(drop) };
    let measured = [
        ("idle-minute", count(Duration::from_secs(60), async { Ok(()) }).await?),
        ("create", count(OPERATION_TIME, create_one).await?),
        ("wake", count(OPERATION_TIME, wake_one).await?),
        ("failover", count(FAILOVER_TIME, fail_over()).await?),
    ];

    let mut report = String::new();
    let mut excess = Vec::new();
    for (operation, counts) in measured {
        let row = format!("{size:<4}{operation:<12}");
        let cells = String::from_iter(counts.map(|count| format!("{count:>12}")));
        writeln!(report, "{row}{cells}")?;

        let budgets = BUDGETS
            .lines()
            .find_map(|line| line.strip_prefix(&row))
            .unwrap_or_default();
        let mut budgets = budgets.split_whitespace().map(str::parse::<u64>);
        for (name, count) in COUNTS.into_iter().zip(counts) {
            let budget = budgets.next().transpose()?.unwrap_or(0);
            if count > budget {
                excess.push(format!("{operation} takes {count} {name} of {budget}"));
            }
        }
    }

    ensure!(
        excess.is_empty(),
        "budget: {}; remove the cause, or raise chaos-tests/sim/budgets.txt and say why. The counts are:\n{report}",
        excess.join(", ")
    );
    Ok(report)
}

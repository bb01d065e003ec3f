//! Compares the bill of the real nodes with the times that the test has observed.

use super::{TENANT, now, step};
use crate::services::cost::quantity;
use anyhow::{Result, ensure};
use hanse_api::Timestamp;
use hanse_api::services::cost::{CostItem, CostReport, MeteredResource};
use hanse_e2e::{Installation, MANAGEMENT};
use hanse_testkit::blocking::eventually;
use kube::ResourceExt as _;
use kube::api::{Api, ApiResource, DynamicObject, GroupVersionKind, ListParams};
use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};
use tokio::runtime::Runtime;
use tokio::sync::watch;

const POLL_INTERVAL: Duration = Duration::from_millis(250);
/// A slower response is ignored, because the time that it describes is uncertain.
const POLL_TIMEOUT: Duration = Duration::from_secs(1);
/// A second for the resolution of the bill, and one for the response to a poll.
const TOLERANCE: Duration = Duration::from_secs(2);
/// The pool's node type has four GPUs, and costs 3.60 per hour.
const GPUS_PER_MACHINE: u64 = 4;
const MICROS_PER_SECOND: u64 = 1000;

/// Returns the IDs of the pool's machines, which have a directory from their start until their release.
pub(super) fn pool_machines(home: &Path) -> Result<BTreeSet<String>> {
    let mut ids = BTreeSet::new();
    for entry in std::fs::read_dir(home.join("nodes/state"))? {
        ids.insert(entry?.file_name().to_string_lossy().into_owned());
    }
    ids.retain(|id| !id.starts_with("own-"));
    Ok(ids)
}

/// For how long the pool has had machines and claims, in total. The bill must be between the two.
#[derive(Clone, Copy, Debug, Default)]
struct PoolTimes {
    /// A lower bound for the machines.
    machines: Duration,
    /// An upper bound for the claims.
    claims: Duration,
}

/// The machines and the claims of the pool at one time.
struct Poll {
    at: Instant,
    machines: BTreeSet<String>,
    claims: BTreeSet<String>,
}

impl Poll {
    async fn take(api: &Api<DynamicObject>, home: &Path) -> Result<Self> {
        let list = tokio::time::timeout(POLL_TIMEOUT, api.list(&ListParams::default())).await??;
        let names = list.iter().map(DynamicObject::name_any);
        Ok(Self {
            at: Instant::now(),
            machines: pool_machines(home)?,
            claims: names.filter(|name| name != "own").collect(),
        })
    }
}

/// Keeps `times` current until the runtime ends.
async fn observe_pool(api: Api<DynamicObject>, home: PathBuf, mut previous: Poll, times: watch::Sender<PoolTimes>) {
    let mut ticker = tokio::time::interval(POLL_INTERVAL);
    ticker.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Delay);
    loop {
        ticker.tick().await;
        // Polls fail during faults. That only widens the bounds.
        let Ok(poll) = Poll::take(&api, &home).await else {
            continue;
        };

        let elapsed = poll.at - previous.at;
        let machines = poll.machines.intersection(&previous.machines);
        let claims = poll.claims.union(&previous.claims);
        times.send_modify(|times| {
            times.machines += machines.map(|_| elapsed).sum::<Duration>();
            times.claims += claims.map(|_| elapsed).sum::<Duration>();
        });
        previous = poll;
    }
}

/// Returns a report that includes everything up to now.
fn wait_for_report(site: &Installation) -> Result<CostReport> {
    let asked_at = now();
    eventually("the cost report", || {
        let report: CostReport = serde_json::from_value(site.json("cost train --since=2d")?)?;
        ensure!(report.metered_until > asked_at, "{report:?}");
        ensure!(report.warnings.is_empty(), "{report:?}");
        Ok(report)
    })
}

fn node_item<'a>(report: &'a CostReport, node_type: &str) -> Result<&'a CostItem> {
    let mut items = report.total.items.iter();
    let item = items.find(|item| item.resource == MeteredResource::Node && item.name == node_type);
    item.ok_or_else(|| anyhow::anyhow!("{node_type} is not billed: {report:?}"))
}

/// Returns for how long the node that is joined by hand has been billed.
fn own_node_time(report: &CostReport) -> Result<Duration> {
    let item = node_item(report, "self-managed")?;
    ensure!(item.cost_micros == 0, "{item:?}");
    Ok(Duration::from_secs(item.quantity))
}

/// What has been billed and observed up to the end of the previous round.
pub(super) struct Bill<'a> {
    site: &'a Installation,
    /// The start of the bill of the node that is joined by hand.
    joined_at: Timestamp,
    pool_times: watch::Receiver<PoolTimes>,
    earlier_times: PoolTimes,
    earlier_seconds: u64,
}

impl<'a> Bill<'a> {
    /// Joins a node by hand, checks that its bill begins then, and starts to observe the pool.
    pub(super) fn join_own_node(site: &'a Installation, runtime: &Runtime) -> Result<Self> {
        step(site, "hanse node token train --node-name own >join.sh")?;
        let before = now();
        step(site, "own_node start <join.sh")?;
        eventually("the node", || site.kubectl(TENANT, "get node own"))?;
        eventually("its registration", || {
            site.management("wait nodeclaim/own --for condition=Registered")
        })?;
        let after = now();

        let report = wait_for_report(site)?;
        let joined_at = report.metered_until.minus(own_node_time(&report)?);
        ensure!(
            (before.floor_to_second()..=after).contains(&joined_at),
            "the node joined between {before} and {after}, but is billed from {joined_at}"
        );

        let kind = GroupVersionKind::gvk("management.loft.sh", "v1", "NodeClaim");
        let client = runtime.block_on(site.client(MANAGEMENT))?;
        let api = Api::namespaced_with(client, "p-default", &ApiResource::from_gvk(&kind));
        let first = eventually("the claims", || runtime.block_on(Poll::take(&api, &site.home())))?;
        let (sender, pool_times) = watch::channel(PoolTimes::default());
        runtime.spawn(observe_pool(api, site.home(), first, sender));

        Ok(Self {
            site,
            joined_at,
            pool_times,
            earlier_times: PoolTimes::default(),
            earlier_seconds: 0,
        })
    }

    /// Checks the bill of a round whose machines have been released.
    pub(super) fn check_round(&mut self) -> Result<()> {
        let report = wait_for_report(self.site)?;
        ensure!(
            self.joined_at.plus(own_node_time(&report)?) == report.metered_until,
            "the node that joined at {} is not billed for each second once: {report:?}",
            self.joined_at
        );

        let pool = node_item(&report, "local.gpu")?;
        ensure!(pool.cost_micros == pool.quantity * MICROS_PER_SECOND, "{pool:?}");
        // The GPUs of the node that is joined by hand do not count.
        let gpu_seconds = quantity(&report.total, MeteredResource::Gpu);
        ensure!(gpu_seconds == pool.quantity * GPUS_PER_MACHINE, "{report:?}");

        let times = *self.pool_times.borrow();
        let machines = times.machines.saturating_sub(self.earlier_times.machines);
        let claims = times.claims.saturating_sub(self.earlier_times.claims);
        let billed = Duration::from_secs(pool.quantity.saturating_sub(self.earlier_seconds));
        let summary = format!("billed for {billed:?}, with machines for {machines:.1?} and claims for {claims:.1?}");
        ensure!(!machines.is_zero(), "no machine was observed: {summary}");
        ensure!(
            machines <= billed + TOLERANCE && billed <= claims + TOLERANCE,
            "{summary}"
        );
        println!("  the pool is {summary}");

        self.earlier_times = times;
        self.earlier_seconds = pool.quantity;
        Ok(())
    }

    /// Deletes the node that is joined by hand, and checks that its bill ends then.
    pub(super) fn remove_own_node(self) -> Result<()> {
        let before = now();
        self.site.hanse("node delete own --yes")?;
        let after = now();

        let billed = own_node_time(&wait_for_report(self.site)?)?;
        let ended_at = self.joined_at.plus(billed);
        ensure!(
            (before.floor_to_second()..=after).contains(&ended_at),
            "the node was deleted between {before} and {after}, but is billed until {ended_at}"
        );
        println!("the node that was joined by hand is billed for {billed:?}");
        Ok(())
    }
}

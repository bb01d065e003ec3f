//! The faults that follow a script: races in a migration, and the loss of a region.

use super::faults::hold_writes;
use super::moves::request_move;
use super::pods::{flood_for, start_pod, stop_all_pods};
use super::tenants::{create, delete};
use super::{MULTI_REGION_CHOICE, NEIGHBOR_CHOICE, Step};
use crate::cluster::Fault;
use crate::fleet::client::{Client, HANSE, instance};
use crate::fleet::network::latency;
use crate::fleet::state::{CLUSTERS, MachineChange, REGIONAL_GROUPS, REGIONS, SLOTS, fleet};
use crate::fleet::{checks, replacement};
use crate::world::{HOSTS, random_millis, step_start};
use anyhow::{Result, ensure};
use futures::future::join_all;
use serde_json::json;
use std::time::Duration;

/// A region that stays stopped, whatever heals, until this is dropped.
struct Outage;

impl Outage {
    fn begin(region: usize) -> Result<Self> {
        fleet(|fleet| {
            ensure!(fleet.abandoned.is_none(), "another region is down");
            fleet.abandoned = Some(region);
            for (agent, cluster) in fleet.agents.iter_mut().zip(CLUSTERS) {
                agent.is_down |= cluster.region == region;
            }
            fleet.machine_changes.push(MachineChange::Inject {
                fault: Fault::PowerLoss,
                host: region,
                peer: region,
            });
            Ok(Self)
        })
    }
}

impl Drop for Outage {
    fn drop(&mut self) {
        fleet(|fleet| {
            fleet.abandoned = None;
            // The region stays down until the next heal.
            fleet.healed_at = None;
        });
    }
}

/// Moves a new tenant cluster with pods into a regional group and straight out again, while one of its allotments is
/// held, and a neighbor in that group takes whatever the project's quotas leave.
pub(super) async fn bounce_move(step: Step) -> Result<()> {
    let mover = Step {
        choice: MULTI_REGION_CHOICE,
        ..step.with_new_name()
    };
    let neighbor = Step {
        choice: NEIGHBOR_CHOICE,
        ..step.with_new_name()
    };
    let _outcomes = tokio::join!(create(mover), create(neighbor));

    let outcome = bounce(step, mover, neighbor).await;
    let (first, second) = tokio::join!(delete(mover), delete(neighbor));
    outcome.and(first).and(second)
}

async fn bounce(step: Step, mover: Step, neighbor: Step) -> Result<()> {
    // The two need all of the project's quotas, and all machines of the cloud.
    for _ in 0..3 {
        let stopping = join_all(SLOTS.map(|tenant| stop_all_pods(Step { tenant, ..step })));
        tokio::join!(stopping, tokio::time::sleep(Duration::from_secs(1)));
    }

    tokio::try_join!(start_pod(mover), start_pod(mover))?;
    tokio::time::sleep(Duration::from_secs(2)).await;
    start_pod(neighbor).await.ok();

    let source = step.choose(&["compute", "nodes", "nodes"]);
    let allotments = &*format!("allotments/p-{}/{source}", step.tenant.project.name).leak();
    let is_regional = step.choose(&[true, false, false, false]);

    request_move(mover, json!({ "storeGroup": REGIONAL_GROUPS[0].name })).await?;
    fleet(|fleet| fleet.healed_at = None);

    // The first write after a handover is only an offer.
    hold_writes(allotments, step.choose(&[0, 1, 1, 1, 1]), is_regional);
    wait_for_autonomy(mover, true).await?;
    tokio::time::sleep(random_millis(0..=1500)).await;

    let take_back = async {
        request_move(mover, json!({ "storeGroup": "eu" })).await?;
        wait_for_autonomy(mover, false).await?;

        // The allotment passes, and the recall that follows it is held.
        tokio::time::sleep(latency(0, 1) * rand::random_range(0..=4)).await;
        hold_writes(allotments, 0, is_regional);
        Ok(())
    };
    tokio::try_join!(take_back, flood_for(neighbor, Duration::from_secs(4))).map(drop)
}

/// Waits until a region runs the tenant cluster on its own, or until it no longer does.
async fn wait_for_autonomy(step: Step, expected: bool) -> Result<()> {
    let deadline = step_start() + Duration::from_secs(15);
    loop {
        let tenant = step.operator().get(&instance(step.tenant)).await?;
        if (tenant["status"]["store"]["autonomous"] == true) == expected {
            return Ok(());
        }

        ensure!(step_start() < deadline, "the move takes too long");
        tokio::time::sleep(Duration::from_millis(20)).await;
    }
}

/// Loses the target of a migration, and aborts that. It must end without the target, unless its source is sealed.
pub(super) async fn strand_move(step: Step) -> Result<()> {
    let target = step.choose(&REGIONAL_GROUPS);
    let group = target.name;
    let region = target.voter;

    let step = Step {
        server: (region + 1) % REGIONS,
        ..step
    };
    let uid = step.uid().await?;
    request_move(step, json!({ "storeGroup": group })).await?;
    tokio::time::sleep(random_millis(0..=400)).await;

    let _outage = Outage::begin(region)?;
    tokio::time::sleep(Duration::from_secs(5)).await;
    request_move(step, json!({ "abort": true })).await?;
    let aborted_at = step_start();
    tokio::time::sleep(Duration::from_secs(25)).await;

    let tenant = step.operator().get(&instance(step.tenant)).await?;
    fleet(|fleet| checks::aborted_move(fleet, &uid, &tenant, group, aborted_at));
    Ok(())
}

/// Stops a region, as the runbook demands, and has the operator send a request about it to another.
async fn abandon<T, F: Future<Output = Result<T>>>(region: usize, request: impl FnOnce(Client) -> F) -> Result<()> {
    let _outage = Outage::begin(region)?;

    // A region counts as cut off after 15 seconds.
    tokio::time::sleep(Duration::from_secs(20)).await;
    fleet(|fleet| fleet.has_lost_region = true);
    let outcome = request(Client::operator((region + 1) % REGIONS)).await;

    tokio::time::sleep(Duration::from_secs(5)).await;
    outcome.map(drop)
}

pub(super) async fn write_off(step: Step) -> Result<()> {
    let region = step.choose(&REGIONAL_GROUPS).voter;
    let path = format!("{HANSE}/regions/{}/writeoff", HOSTS[region]);
    let request = |operator: Client| async move { operator.post(&path, &json!({})).await.ok() };
    abandon(region, request).await
}

/// Repairs one group, or all that depend on a region.
pub(super) async fn repair(step: Step) -> Result<()> {
    let group = step.choose(&REGIONAL_GROUPS);
    if step.flag() {
        let region = HOSTS[group.voter];
        return abandon(group.voter, |operator| replacement::repair_groups(operator, region)).await;
    }

    let path = format!("{HANSE}/storegroups/{}", group.name);
    let request = |operator: Client| async move {
        let plan = operator.get(&format!("{path}/repairplan")).await?;
        let confirmed = json!({ "spec": { "code": plan["code"] } });
        operator.post(&format!("{path}/repair"), &confirmed).await.ok()
    };
    abandon(group.voter, request).await
}

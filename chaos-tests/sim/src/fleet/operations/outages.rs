//! Outages of a known length, which are compared with the recorded availability.
//!
//! Other faults can keep an outage from being recorded (docs/design/availability.md#limits). So the comparison counts
//! only if it is the first step of a history, and no other has started.

use super::Step;
use super::faults::{heal_all, kill};
use super::tenants::{self, create};
use crate::fleet::availability;
use crate::fleet::client::instance;
use crate::fleet::convergence::settled_tenants;
use crate::fleet::state::{CLUSTERS, REGIONS, fleet};
use crate::world::step_start;
use anyhow::{Context as _, Result, ensure};
use hanse_api::tenants::availability::{AvailabilityReport, AvailabilityState, MonthlyAvailability};
use std::time::Duration;
use tokio::time::sleep;

/// Time for which a fault lasts. It outlasts a failover.
const FAULT_TIME: Duration = Duration::from_secs(20);
/// Time by which a total may be wrong.
const TOLERANCE: Duration = Duration::from_secs(4);
/// Maximum time to wait for a state of the record.
const MAX_WAIT: Duration = Duration::from_secs(30);
const POLL_INTERVAL: Duration = Duration::from_millis(500);

/// What [`measure_outage`] takes from the tenant cluster.
#[derive(Clone, Copy, Debug)]
enum Loss {
    Host,
    Quorum,
    QuorumDuringSleep,
}

/// Creates a tenant cluster, and checks how the loss of its only host or of its quorum is counted.
pub(super) async fn measure_outage(step: Step) -> Result<()> {
    create(step).await?;
    let uid = step.uid().await?;
    wait_for(step, |state| state == AvailabilityState::Up).await?;

    let host = fleet(|fleet| fleet.agents.iter().position(|it| it.control_planes.contains_key(&uid)));
    let host = host.context("it has no host")?;
    let loss = step.choose(&[Loss::Host, Loss::Quorum, Loss::QuorumDuringSleep]);
    match loss {
        Loss::Host => measure_uptime(step, lose_host(host, &uid)).await?,
        Loss::Quorum => measure_uptime(step, lose_quorum(step, host)).await?,
        Loss::QuorumDuringSleep => measure_sleep(step, host).await?,
    }
    tracing::info!("the loss of its {loss:?} is compared with the record");
    Ok(())
}

/// Checks that an outage is no uptime. `outage` causes it, and returns a time for which it has lasted at least.
async fn measure_uptime(step: Step, outage: impl Future<Output = Result<Duration>>) -> Result<()> {
    let began = step_start();
    let before = wait_for(step, |state| state == AvailabilityState::Up).await?;
    let lost = outage.await?;
    let after = wait_for(step, |state| state == AvailabilityState::Up).await?;

    let elapsed = step_start() - began;
    let up = growth(&before, &after, |month| month.up_seconds);
    if up + lost > elapsed + TOLERANCE {
        let details = format!("{up:.1?} of {elapsed:.1?} count as uptime, but it was down for {lost:.1?}");
        fleet(|fleet| fleet.violate("false uptime", details));
    }
    Ok(())
}

/// Checks that sleep is no outage, not even without a quorum.
async fn measure_sleep(step: Step, host: usize) -> Result<()> {
    tenants::sleep(step).await?;
    let before = wait_for(step, |state| state != AvailabilityState::Up).await?;
    lose_quorum(step, host).await?;
    let after = wait_for(step, |state| state != AvailabilityState::Unobserved).await?;

    let down = growth(&before, &after, |month| month.down_seconds);
    if down > TOLERANCE {
        fleet(|fleet| fleet.violate("false outage", format_args!("{down:.1?} of a sleep count as downtime")));
    }
    Ok(())
}

/// Stops `host` until another one serves the tenant cluster `uid`, or for [`FAULT_TIME`]. Returns a time before that.
async fn lose_host(host: usize, uid: &str) -> Result<Duration> {
    ensure_alone()?;
    fleet(|fleet| {
        fleet.agents[host].is_down = true;
        fleet.healed_at = None;
    });

    let began = step_start();
    let mut lost = Duration::ZERO;
    while lost < FAULT_TIME && !is_served(uid) {
        lost = step_start() - began;
        sleep(POLL_INTERVAL).await;
    }

    ensure_alone()?;
    heal_all();
    Ok(lost)
}

fn is_served(uid: &str) -> bool {
    fleet(|fleet| {
        let agents = fleet.agents.iter().filter(|agent| !agent.is_down);
        let mut running = agents.filter_map(|agent| agent.control_planes.get(uid));
        running.any(|control_plane| control_plane.wrote_at.is_some())
    })
}

/// Kills the server in the region of `host`, which votes in the tenant's store group, and one more, for [`FAULT_TIME`].
async fn lose_quorum(step: Step, host: usize) -> Result<Duration> {
    ensure_alone()?;
    let region = CLUSTERS[host].region;
    for server in [region, (region + 1) % REGIONS] {
        kill(Step { server, ..step }).await?;
    }
    sleep(FAULT_TIME).await;

    ensure_alone()?;
    heal_all();
    Ok(FAULT_TIME)
}

/// Returns the report, once no operation is in progress and its state is as `expected`.
async fn wait_for(step: Step, expected: fn(AvailabilityState) -> bool) -> Result<AvailabilityReport> {
    let deadline = step_start() + MAX_WAIT;
    loop {
        let is_settled = settled_tenants().await.is_ok();
        let report = availability::report(step.operator(), &instance(step.tenant)).await;
        ensure_alone()?;
        if let Some(report) = report.ok().filter(|report| is_settled && expected(report.state)) {
            return Ok(report);
        }

        ensure!(step_start() < deadline, "its record does not reach the expected state");
        sleep(POLL_INTERVAL).await;
    }
}

fn ensure_alone() -> Result<()> {
    ensure!(fleet(|fleet| fleet.started_steps == 1), "another step has started");
    Ok(())
}

/// Returns the time by which one of the totals has grown from one report to the next.
fn growth(before: &AvailabilityReport, after: &AvailabilityReport, total: fn(&MonthlyAvailability) -> f64) -> Duration {
    let sum = |report: &AvailabilityReport| Duration::from_secs_f64(report.months.iter().map(total).sum());
    sum(after).saturating_sub(sum(before))
}

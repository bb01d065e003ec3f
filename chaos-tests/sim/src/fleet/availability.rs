//! The checks of the availability that is recorded for each tenant cluster (docs/design/availability.md).

use super::client::Client;
use super::state::fleet;
use anyhow::{Result, ensure};
use hanse_api::tenants::availability::{AvailabilityReport, AvailabilityState};
use hanse_chaos_tests::checkers::availability::malformation;

/// Reads the report of the tenant cluster at `path`, and checks that it is well formed.
pub(super) async fn report(client: Client, path: &str) -> Result<AvailabilityReport> {
    let report = client.get(&format!("{path}/availability")).await?;
    let report: AvailabilityReport = serde_json::from_value(report)?;

    fleet(|fleet| {
        // One writer's clock may have been ahead, and the next one's behind.
        if let Some(problem) = malformation(&report, fleet.max_clock_skew * 2) {
            fleet.violate("malformed availability", format_args!("{path}: {problem}: {report:?}"));
        }
    });
    Ok(report)
}

/// Fails unless the tenant cluster at `path`, which is ready or asleep, is recorded as that.
pub(super) async fn check_settled(path: &str, is_asleep: bool) -> Result<()> {
    let report = report(Client::operator(0), path).await?;
    let agrees = match report.state {
        AvailabilityState::Up => !is_asleep,
        AvailabilityState::Asleep | AvailabilityState::NotStarted => is_asleep,
        AvailabilityState::Down | AvailabilityState::Unobserved => false,
    };
    ensure!(agrees, "{path} (asleep: {is_asleep}) has {report:?}");
    Ok(())
}

//! Each check of the simulation catches a planted bug. These test the checks, and not the product.

use crate::{history_catches, planted_history_fails, simulate};
use anyhow::{Result, bail};
use hanse_base::fault_injection::Bug;

#[test]
fn leader_that_does_not_confirm_reads_is_caught() -> Result<()> {
    catches(Bug::StaleRead, "not linearizable")
}

#[test]
fn sealed_key_space_that_accepts_writes_is_caught() -> Result<()> {
    catches(Bug::NoSeal, "not linearizable")
}

#[test]
fn allowance_that_is_reused_before_its_return_is_caught() -> Result<()> {
    catches(Bug::EarlyReclaim, "the limit is exceeded")
}

#[test]
fn sleep_that_a_region_does_not_check_again_is_caught() {
    history_catches(Bug::UncheckedSleep, "lost work:");
}

#[test]
fn change_of_owner_without_the_region_is_caught() {
    history_catches(Bug::OwnerChangeInRegion, "quota:");
}

#[test]
fn upgrade_without_notice_is_caught() {
    history_catches(Bug::NoNotice, "unplanned upgrade:");
}

#[test]
fn value_that_is_not_resealed_is_caught() {
    history_catches(Bug::SkippedKeyCopies, "lost key:");
}

#[test]
fn removed_standby_that_still_writes_is_caught() {
    history_catches(Bug::UnfencedStandby, "three hosts:");
}

#[test]
fn keys_that_outlive_a_revoked_standby_are_caught() {
    history_catches(Bug::UnrotatedStandbyKeys, "leaked key:");
}

#[test]
fn restore_of_later_changes_is_caught() {
    history_catches(Bug::LaterChanges, "wrong restore:");
}

#[test]
fn restore_without_the_changes_is_caught() {
    history_catches(Bug::NoChanges, "wrong restore:");
}

#[test]
fn listed_time_that_is_refused_is_caught() {
    history_catches(Bug::UnarchivedTime, "listed time:");
}

#[test]
fn lost_host_that_counts_as_uptime_is_caught() {
    history_catches(Bug::UnrecordedHostLoss, "false uptime:");
}

#[test]
fn lost_quorum_that_counts_as_uptime_is_caught() {
    history_catches(Bug::UnrecordedQuorumLoss, "false uptime:");
}

#[test]
fn sleep_that_counts_as_an_outage_is_caught() {
    history_catches(Bug::SleepAsOutage, "false outage:");
}

#[test]
fn outage_that_never_ends_is_caught() {
    history_catches(Bug::EndlessOutage, "stale availability:");
}

#[test]
fn adoption_on_another_cluster_is_caught() {
    planted_history_fails("forge_store", None, "moved adoption:");
}

#[test]
fn deletion_that_no_administrator_has_chosen_is_caught() {
    planted_history_fails("forge_policy", None, "deleted namespace:");
}

#[test]
fn deletion_after_a_refused_adoption_is_caught() {
    planted_history_fails("forge_completion", None, "deleted namespace:");
}

#[test]
fn refused_adoption_that_is_retained_is_caught() {
    planted_history_fails("forge_undelete", None, "retained adoption:");
}

#[test]
fn release_by_a_controller_is_caught() {
    planted_history_fails("forge_deletion", None, "unrequested release:");
}

#[test]
fn namespace_that_outlives_its_space_is_caught() {
    planted_history_fails("forge_removal", None, "kept namespace:");
}

#[test]
fn sleep_that_no_visitor_ends_is_caught() {
    planted_history_fails("forge_filter", None, "missed visitor:");
}

fn catches(bug: Bug, violation: &str) -> Result<()> {
    // Any change of the code changes what a seed does, so the test takes the first one that shows the bug.
    for seed in 1..=40 {
        if let Err(error) = simulate(&["--store-only", &format!("--seed={seed}"), "--seeds=1"], Some(bug))
            && error.to_string().contains(violation)
        {
            return Ok(());
        }
    }
    bail!("no seed failed with {violation:?}")
}

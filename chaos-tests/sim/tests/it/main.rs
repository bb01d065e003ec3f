//! Runs a few seeds of the simulation. `cargo xtask sim` runs more.

use anyhow::{Context as _, Result, bail, ensure};
use hanse_base::fault_injection::{Bug, PLANTED_BUG_VARIABLE};
use hanse_testkit::repo_path;
use std::process::Command;

const HISTORIES: &str = "chaos-tests/sim/histories";

/// Runs the simulation and returns its output. A failed run returns it as the error.
fn simulate(args: &[&str], bug: Option<Bug>) -> Result<String> {
    let test = std::env::current_exe()?;
    let profile_dir = test
        .ancestors()
        .nth(2)
        .context("the test is not in a target directory")?;
    let mut command = Command::new(profile_dir.join("hanse-sim"));
    command.args(args).env_remove("RUST_LOG");
    let output = command.env(PLANTED_BUG_VARIABLE, bug.map_or("", Bug::name)).output()?;
    let text = String::from_utf8([output.stdout, output.stderr].concat())?;
    ensure!(output.status.success(), text);
    Ok(text)
}

#[test]
fn store_is_correct_under_faults() -> Result<()> {
    let summary = simulate(&["--store-only", "--seed=2", "--seeds=3"], None)?;
    ensure!(summary.matches(" 0 moves").count() < 3, summary);
    ensure!(summary.matches(" 0 regional").count() < 3, summary);
    Ok(())
}

#[test]
fn one_seed_gives_one_trace() -> Result<()> {
    let history = format!("--history={}/tour.txt", repo_path(HISTORIES).display());
    let first = simulate(&[&history], None)?;
    let second = simulate(&[&history], None)?;

    assert!(first.contains("isolate") && !first.contains(" 0 machines"), "{first}");
    assert_eq!(first.lines().zip(second.lines()).find(|(a, b)| a != b), None);
    Ok(())
}

/// Replays every third saved history, from the one at position `first`. All together are too slow for one test.
fn replay_histories(first: usize) -> Result<()> {
    let mut paths = Vec::new();
    for entry in std::fs::read_dir(repo_path(HISTORIES))? {
        paths.push(entry?.path());
    }
    paths.retain(|path| path.is_file() && !path.ends_with("tour.txt"));
    paths.sort();

    for path in paths.iter().skip(first).step_by(3) {
        let history = format!("--history={}", path.display());
        let output = simulate(&[&history], None).with_context(|| history.clone())?;

        let text = std::fs::read_to_string(path)?;
        for expected in text.lines().filter_map(|line| line.strip_prefix("# expect: ")) {
            ensure!(output.contains(expected), "{history} lacks {expected:?}:\n{output}");
        }
    }
    Ok(())
}

#[test]
fn first_third_of_the_histories_of_fixed_defects_passes() -> Result<()> {
    replay_histories(0)
}

#[test]
fn second_third_of_the_histories_of_fixed_defects_passes() -> Result<()> {
    replay_histories(1)
}

#[test]
fn last_third_of_the_histories_of_fixed_defects_passes() -> Result<()> {
    replay_histories(2)
}

#[test]
fn work_with_10_tenants_is_within_its_budgets() -> Result<()> {
    simulate(&["--budgets=10"], None).map(drop)
}

#[test]
fn work_with_100_tenants_is_within_its_budgets() -> Result<()> {
    simulate(&["--budgets=100"], None).map(drop)
}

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
fn promotion_without_a_fence_is_caught() {
    history_catches(Bug::UnfencedPromotion, "two hosts:");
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

fn history_catches(bug: Bug, violation: &str) {
    planted_history_fails(bug.name(), Some(bug), violation);
}

/// Without a `bug`, a step of the history plants the defect.
fn planted_history_fails(name: &str, bug: Option<Bug>, violation: &str) {
    let history = format!("--history={}/planted/{name}.txt", repo_path(HISTORIES).display());
    let outcome = simulate(&[&history], bug).map_err(|error| error.to_string());
    let expected = format!("Error: {violation}");
    assert!(
        outcome.as_ref().is_err_and(|text| text.contains(&expected)),
        "{outcome:?}"
    );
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

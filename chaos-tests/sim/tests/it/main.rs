//! Runs a few seeds of the simulation. `cargo xtask sim` runs more.

mod e2e_planted;

use anyhow::{Context as _, Result, ensure};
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

/// Shows that a run can fail. `e2e_planted` has the other planted bugs.
#[test]
fn promotion_without_a_fence_is_caught() {
    history_catches(Bug::UnfencedPromotion, "two hosts:");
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

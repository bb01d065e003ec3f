//! Checks the files in `deploy/monitoring`.

use super::{after, read};
use anyhow::Result;
use hanse_testkit::{Run as _, repo_path, tool};
use std::process::Command;

#[test]
fn alert_rules_pass_their_promtool_tests() -> Result<()> {
    for line in ["check config prometheus.yaml", "test rules alerts.test.yaml"] {
        Command::new(tool("promtool"))
            .args(line.split(' '))
            .current_dir(repo_path("deploy/monitoring"))
            .run()?;
    }
    Ok(())
}

#[test]
fn every_alert_has_a_test_and_a_runbook_entry() {
    let rules = read("deploy/monitoring/alerts.yaml");
    let alerts = after(&rules, "- alert: ");
    assert!(!alerts.is_empty());
    assert_eq!(alerts, after(&read("docs/reference/alerts.md"), "### "));
    let anchors = Vec::from_iter(alerts.iter().map(|alert| alert.to_lowercase()));
    let link = "runbook_url: docs/reference/alerts.md#";
    assert_eq!(anchors, after(&rules, link));
    // Only a test in which the alert fires has its annotations.
    let tests = read("deploy/monitoring/alerts.test.yaml");
    let mut tested = after(&tests, link);
    tested.dedup();
    assert_eq!(anchors, tested);
}

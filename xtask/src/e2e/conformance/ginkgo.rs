//! The JSON report of Ginkgo, the framework of Kubernetes' tests.

use std::fs;
use std::path::Path;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use serde::Deserialize;

/// Number of characters of a failure's message that are kept. The log has the rest.
const MAX_MESSAGE: usize = 400;

/// The report of one process. It also lists the tests that were not selected.
#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
pub(super) struct Report {
    spec_reports: Vec<Spec>,
}

#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
struct Spec {
    container_hierarchy_texts: Option<Vec<String>>,
    leaf_node_text: String,
    state: String,
    /// In nanoseconds.
    run_time: u64,
    #[serde(default)]
    failure: serde_json::Value,
}

impl Report {
    /// Reads a report and removes its file, which is large.
    pub(super) fn take(path: &Path) -> Result<Self> {
        let json = fs::read(path).context("the tests wrote no report")?;
        fs::remove_file(path).context("remove the report")?;
        let [report] = serde_json::from_slice::<[Self; 1]>(&json).context("parse the report")?;
        Ok(report)
    }

    /// Returns the time of `test`, and the cause if it did not pass. A skipped test has not passed.
    /// An error means that the test has no result.
    pub(super) fn outcome(&self, test: &str) -> Result<(Duration, Option<String>)> {
        let specs = || self.spec_reports.iter();
        ensure!(
            specs().all(|spec| spec.state != "interrupted"),
            "the tests were interrupted"
        );

        let spec = specs().find(|spec| {
            let texts = spec
                .container_hierarchy_texts
                .iter()
                .flatten()
                .chain([&spec.leaf_node_text]);
            texts
                .flat_map(|text| text.split_whitespace())
                .eq(test.split_whitespace())
        });
        let spec = spec.context("the test did not start")?;

        let message = spec.failure["Message"].as_str().unwrap_or_default().replace('\n', " ");
        let failure = (spec.state != "passed").then(|| format!("{}: {message:.MAX_MESSAGE$}", spec.state));
        Ok((Duration::from_nanos(spec.run_time), failure))
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn only_a_test_that_ran_can_pass() {
        let failure = |state, test| {
            let report = json!({"SpecReports": [{
                "ContainerHierarchyTexts": ["DNS"], "LeafNodeText": "for pods", "State": state, "RunTime": 1,
                "Failure": {"Message": "no\nreply"},
            }]});
            Report::deserialize(report)
                .unwrap()
                .outcome(test)
                .map(|outcome| outcome.1)
        };
        assert_eq!(failure("passed", "DNS for pods").unwrap(), None);
        assert_eq!(failure("failed", "DNS for pods").unwrap().unwrap(), "failed: no reply");
        assert!(failure("skipped", "DNS for pods").unwrap().is_some());
        assert!(failure("interrupted", "DNS for pods").is_err());
        assert!(failure("passed", "DNS").is_err());
    }
}

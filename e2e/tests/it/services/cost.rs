//! Prices, cost reports and who may see them, with a real server.

use anyhow::{Result, ensure};
use hanse_api::services::cost::{CostReport, CostRow, MeteredResource};
pub(crate) use hanse_chaos_tests::workloads::quantity;
use hanse_e2e::{Installation, MANAGEMENT, ensure_fails};
use hanse_testkit::blocking::eventually;
use serde_json::json;

/// Returns the first report that meets `condition`.
pub(crate) fn wait_for_report(
    installation: &Installation,
    condition: impl Fn(&CostReport) -> bool,
) -> Result<CostReport> {
    eventually("the cost report", || {
        let report = serde_json::from_value(installation.json("cost --since=1h")?)?;
        ensure!(condition(&report), "{report:?}");
        Ok(report)
    })
}

#[test]
fn usage_is_priced_outlives_its_project_and_is_visible_only_to_members() -> Result<()> {
    let installation = Installation::shared("cost")?;
    let hanse = |line: &str| installation.hanse(line);
    hanse("user create cost-viewer")?;
    let prices = |l4: &str| {
        let spec = json!({ "gpuHour": { "l4": l4, "l44": "1" } });
        json!({ "apiVersion": "hanse.dev/v1", "kind": "PriceList", "metadata": { "name": "default" }, "spec": spec })
    };
    ensure_fails(installation.apply(MANAGEMENT, prices("-1")), "spec.gpuHour[l4]")?;
    installation.apply(MANAGEMENT, prices("3.6"))?;
    let viewer = json!({ "kind": "User", "name": "cost-viewer", "clusterRole": "loft-management-project-viewer" });
    let lab = json!({
        "apiVersion": "management.loft.sh/v1", "kind": "Project", "metadata": { "name": "cost-lab" },
        "spec": { "members": [viewer] },
    });
    installation.apply(MANAGEMENT, &lab)?;
    hanse("node create a --type=simulated.l4x4 --project=cost --no-wait")?;
    hanse("node create b --type=simulated.l4x4 --project=cost-lab")?;

    let is_own = |row: &&CostRow| ["cost", "cost-lab"].contains(&row.account.project.as_str());
    let report = wait_for_report(&installation, |report| report.rows.iter().filter(is_own).count() == 2)?;
    ensure!(
        matches!(&report.warnings[..], [only] if only.contains("l44")),
        "{report:?}"
    );
    let gpu_seconds = report.rows.iter().map(|row| quantity(&row.usage, MeteredResource::Gpu));
    ensure!(
        quantity(&report.total, MeteredResource::Gpu) == gpu_seconds.sum::<u64>(),
        "{report:?}"
    );

    // The total of all projects includes the usage of other tests.
    for project in ["cost", "cost-lab"] {
        let report: CostReport = serde_json::from_value(installation.json(&format!("cost --since=1h -p {project}"))?)?;
        let seconds = quantity(&report.total, MeteredResource::Node);
        ensure!(seconds > 0, "{report:?}");
        ensure!(
            quantity(&report.total, MeteredResource::Gpu) == 4 * seconds,
            "{report:?}"
        );
        ensure!(
            report.total.cost_micros == (seconds * 4_602_000 + 1800) / 3600 + seconds * 4000,
            "{report:?}"
        );
    }
    ensure!(hanse("cost --since=1h --items -o=csv")?.contains(",node,simulated.l4x4,"));

    let visible = |key: &str, query: &str| -> Result<Vec<String>> {
        let path = format!(
            "/kubernetes/management/apis/hanse.dev/v1/costreports/project?start={}{query}",
            report.start
        );
        let key = key.trim();
        let url = installation.url();
        let text = installation.management(&format!("--token {key} --server {url} get --raw {path}"))?;
        let report: CostReport = serde_json::from_str(&text)?;
        Ok(report.rows.into_iter().map(|row| row.account.project).collect())
    };
    let member = hanse("key create --user=cost-viewer")?;
    for key in [&member, &hanse("key create --only-project=cost-lab")?] {
        ensure!(visible(key, "")? == ["cost-lab"]);
        ensure_fails(visible(key, "&project=cost"), "Forbidden")?;
        ensure_fails(
            installation.management(&["--token", key.trim(), "delete", "pricelist", "default"]),
            "Forbidden",
        )?;
    }
    ensure_fails(visible(&hanse("key create --only-tenant=cost-lab/*")?, ""), "Forbidden")?;

    hanse("project delete cost-lab --purge --yes")?;
    installation.apply(MANAGEMENT, &lab)?;
    ensure!(visible(&member, "&project=cost-lab")?.is_empty());
    ensure!(hanse("cost --since=1h --project=cost-lab")?.contains("\ncost-lab "));
    hanse("node delete a --project=cost --yes")?;
    installation.finish()
}

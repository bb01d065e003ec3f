//! Prices, cost reports and who may see them, with a real server.

use anyhow::{Context as _, Result, ensure};
use hanse_api::cost::{CostReport, MeteredResource, Usage};
use hanse_chaos_tests::Installation;
use serde_json::{Value, json};
use std::time::Duration;

const MANAGEMENT: &str = "hanse_management";
const TIMEOUT: Duration = Duration::from_secs(120);

pub(crate) fn apply(installation: &Installation, context: &str, object: &Value) -> Result<String> {
    let file = installation.scratch_path("object.json");
    std::fs::write(&file, object.to_string())?;
    installation.kubectl(context, &["apply", "-f", &file.display().to_string()])
}

pub(crate) fn quantity(usage: &Usage, resource: MeteredResource) -> u64 {
    let items = usage.items.iter().filter(|item| item.resource == resource);
    items.map(|item| item.quantity).sum()
}

/// Returns the first report that meets `condition`.
pub(crate) fn wait_for_report(
    installation: &Installation,
    condition: impl Fn(&CostReport) -> bool,
) -> Result<CostReport> {
    let mut report = CostReport::default();
    installation.wait_until("the cost report", TIMEOUT, || {
        report = serde_json::from_str(&installation.hanse(&["cost", "--since=1h", "-o=json"])?)?;
        ensure!(condition(&report), "{report:?}");
        Ok(())
    })?;
    Ok(report)
}

fn ensure_fails<T>(result: Result<T>, text: &str) -> Result<()> {
    let error = result
        .err()
        .with_context(|| format!("expected an error with {text:?}"))?;
    ensure!(format!("{error:#}").contains(text), "{error:#}");
    Ok(())
}

#[test]
fn usage_is_priced_outlives_its_project_and_is_visible_only_to_members() -> Result<()> {
    let installation = Installation::up_with_regions(165, &["us"])?;
    let hanse = |line: &str| installation.hanse(&Vec::from_iter(line.split(' ')));
    hanse("connect --management --no-switch")?;
    hanse("user create ann")?;
    let prices = |l4: &str| {
        let spec = json!({ "gpuHour": { "l4": l4, "l44": "1" } });
        json!({ "apiVersion": "hanse.dev/v1", "kind": "PriceList", "metadata": { "name": "default" }, "spec": spec })
    };
    ensure_fails(apply(&installation, MANAGEMENT, &prices("-1")), "spec.gpuHour[l4]")?;
    apply(&installation, MANAGEMENT, &prices("3.6"))?;
    let lab = json!({
        "apiVersion": "management.loft.sh/v1", "kind": "Project", "metadata": { "name": "lab" },
        "spec": { "members": [{ "kind": "User", "name": "ann", "clusterRole": "loft-management-project-viewer" }] },
    });
    apply(&installation, MANAGEMENT, &lab)?;
    hanse("node create a --type=simulated.l4x4 --no-wait")?;
    hanse("node create b --type=simulated.l4x4 --project=lab")?;

    let report = wait_for_report(&installation, |report| report.rows.len() == 2)?;
    ensure!(
        matches!(&report.warnings[..], [only] if only.contains("l44")),
        "{report:?}"
    );
    let seconds = quantity(&report.total, MeteredResource::Node);
    ensure!(
        quantity(&report.total, MeteredResource::Gpu) == 4 * seconds,
        "{report:?}"
    );
    ensure!(
        report.total.cost_micros == (seconds * 4_602_000 + 1800) / 3600 + seconds * 4000,
        "{report:?}"
    );
    ensure!(hanse("cost --since=1h --items -o=csv")?.contains(",node,simulated.l4x4,"));

    let visible = |key: &str, query: &str| -> Result<Vec<String>> {
        let path = format!(
            "/kubernetes/management/apis/hanse.dev/v1/costreports/project?start={}{query}",
            report.start
        );
        let text = installation.kubectl(
            MANAGEMENT,
            &[
                "--token",
                key.trim(),
                "--server",
                &installation.url(),
                "get",
                "--raw",
                &path,
            ],
        )?;
        let report: CostReport = serde_json::from_str(&text)?;
        Ok(report.rows.into_iter().map(|row| row.account.project).collect())
    };
    let member = hanse("key create --user=ann")?;
    for key in [&member, &hanse("key create --only-project=lab")?] {
        ensure!(visible(key, "")? == ["lab"]);
        ensure_fails(visible(key, "&project=default"), "Forbidden")?;
        ensure_fails(
            installation.kubectl(MANAGEMENT, &["--token", key.trim(), "delete", "pricelist", "default"]),
            "Forbidden",
        )?;
    }
    ensure_fails(visible(&hanse("key create --only-tenant=lab/*")?, ""), "Forbidden")?;

    installation.kubectl(MANAGEMENT, &["delete", "projects.management.loft.sh", "lab"])?;
    apply(&installation, MANAGEMENT, &lab)?;
    ensure!(visible(&member, "&project=lab")?.is_empty());
    ensure!(hanse("cost --since=1h --project=lab")?.contains("\nlab "));
    installation.finish()
}

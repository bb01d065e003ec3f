//! `hanse top`, its metrics and `hanse audit list --tenant`, with a real server and a real API server.

use super::metrics::{check_exposition, get};
use anyhow::{Context as _, Result, ensure};
use hanse_api::services::top::TopReport;
use hanse_e2e::{Installation, wait_for_text};
use hanse_testkit::blocking::eventually;

fn report(installation: &Installation, arguments: &str) -> Result<TopReport> {
    let document = installation.json(&format!("top --since=1h {arguments}"))?;
    Ok(serde_json::from_value(document)?)
}

#[test]
fn load_is_counted_and_looking_wakes_nothing() -> Result<()> {
    let installation = Installation::shared("top")?;
    let context = installation.create_tenant("shop", "eu")?;
    let inside = |line: &str| installation.kubectl(&context, line);
    inside("create deployment web --image=web")?;
    inside("set resources deployment web --requests=cpu=250m")?;

    let before = report(&installation, "--project=top")?.total.requests;
    for _ in 0..3 {
        inside("get pods")?;
    }

    let shop = eventually("the workload and the requests", || {
        let shop = report(&installation, "top/shop")?;
        let workloads = shop.workloads.as_ref().context("no workloads")?;
        let web = workloads.items.iter().find(|it| it.name == "web");
        ensure!(
            web.is_some_and(|it| it.kind == "Deployment" && it.requested_cpu_millis == 250),
            "{workloads:?}"
        );
        ensure!(shop.gateways.iter().all(|it| it.counting_since.is_some()), "{shop:?}");
        Ok(shop)
    })?;
    ensure!(shop.total.requests >= before + 3, "{before} {:?}", shop.total);
    ensure!(shop.callers.iter().any(|it| it.client == "kubectl"), "{shop:?}");

    let stages = shop.total.latency.and_then(|it| it.stages).context("no stages")?;
    let parts = [stages.gateway_ms, stages.tunnel_ms, stages.store_ms];
    ensure!(parts.iter().all(|part| *part > 0.0), "{stages:?}");

    let text = installation.hanse("top top/shop")?;
    for expected in ["API server", "clusterroles", "deployment/web", "nodes are simulated"] {
        ensure!(text.contains(expected), "{expected}:\n{text}");
    }

    let address = format!("{}:8447", installation.ip(1, 1));
    for series in [
        r#"hanse_tenant_requests_total{project="top",result="served",tenant="shop"}"#,
        r#"hanse_tenant_store_bytes{project="top",tenant="shop"}"#,
    ] {
        wait_for_text(series, || get(&address, "/metrics", None))?;
    }
    check_exposition(&get(&address, "/metrics", None)?)?;

    wait_for_text("deployments", || installation.hanse("audit list --tenant top/shop"))?;
    ensure!(
        !installation
            .hanse("audit list --tenant top/other")?
            .contains("deployments")
    );

    installation.hanse("sleep shop --yes")?;
    ensure!(installation.hanse("top top/shop")?.contains("it is asleep"));
    ensure!(installation.json("get shop")?["status"]["phase"] == "Sleeping");
    installation.finish()
}

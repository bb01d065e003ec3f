//! Leaves one server without a quorum. It must serve reads with a warning for a bounded time, then reject requests and
//! end watches, and recover by itself.

use anyhow::{Context as _, Result, ensure};
use hanse_e2e::Installation;
use hanse_testkit::{TIMEOUT, eventually};
use http_body_util::BodyExt as _;
use std::fs;
use std::time::Duration;

const PROJECTS: &str = "/apis/management.loft.sh/v1/projects";

async fn get(client: &kube::Client, path: &str) -> Result<http::Response<kube::client::Body>> {
    let request = http::Request::get(path).body(kube::client::Body::empty())?;
    Ok(client.send(request).await?)
}

/// Lists projects until the response has `code` and, if one is given, a header that contains the text.
async fn wait_for(client: &kube::Client, code: u16, header: Option<(&str, &str)>) -> Result<()> {
    eventually(&format!("status {code} with {header:?}"), async || {
        // A linearizable read that starts just after the quorum is lost waits for the store's timeout.
        let response = tokio::time::timeout(Duration::from_secs(1), get(client, PROJECTS))
            .await
            .ok()?;
        let response = response.expect("the server must keep responding");
        let value = |name: &str| response.headers().get(name).and_then(|value| value.to_str().ok());
        let has_header = header.is_none_or(|(name, text)| value(name).is_some_and(|v| v.contains(text)));
        (response.status() == code && has_header).then_some(())
    })
    .await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn server_without_a_quorum_serves_for_a_bounded_time_and_heals() -> Result<()> {
    let installation = Installation::up()?;
    installation.hanse("down")?;
    let file = installation.region_dir("eu").join("server.toml");
    let config = fs::read_to_string(&file)?;
    let config: Vec<&str> = config
        .lines()
        .filter(|line| !line.starts_with("max_staleness"))
        .collect();
    fs::write(
        &file,
        config
            .join("\n")
            .replace("[gateway]", "[gateway]\nmax_staleness_seconds = 15"),
    )?;
    installation.ensure_up()?;
    let eu = installation.client("hanse_management_eu").await?;
    let watch = get(&eu, &format!("{PROJECTS}?watch=1")).await?;
    ensure!(watch.status() == 200 && !watch.headers().contains_key("warning"));

    for region in ["us", "ap"] {
        installation.process("server", region)?.kill()?;
    }
    wait_for(&eu, 200, Some(("warning", " s old"))).await?;
    let missing = get(&eu, &format!("{PROJECTS}/missing")).await?;
    ensure!(missing.status() == 404 && missing.headers().contains_key("hanse-stale-seconds"));

    // Before that, a server that still knows a leader attempts the write, and cannot tell its outcome.
    eventually("5 seconds without a quorum", async || {
        let response = get(&eu, PROJECTS).await.ok()?;
        let age = response.headers().get("hanse-stale-seconds")?.to_str().ok()?;
        (age.parse::<u64>().ok()? > 5).then_some(())
    })
    .await?;

    let write = http::Request::delete(format!("{PROJECTS}/missing")).body(kube::client::Body::empty())?;
    let rejected = eu.send(write).await?;
    let (head, body) = rejected.into_parts();
    let text = body.collect().await?.to_bytes();
    ensure!(
        head.status == 503 && head.headers.contains_key("retry-after"),
        "{head:?} {text:?}"
    );
    let ended = tokio::time::timeout(TIMEOUT, watch.into_body().collect()).await;
    ended.context("the watch did not end")??;
    // Discovery needs no quorum, so only the bound can make it fail.
    let rejected = get(&eu, "/apis").await?;
    ensure!(
        rejected.status() == 503 && rejected.headers().contains_key("retry-after"),
        "{}",
        rejected.status()
    );

    installation.ensure_up()?;
    wait_for(&eu, 200, None).await?;
    installation.finish()
}

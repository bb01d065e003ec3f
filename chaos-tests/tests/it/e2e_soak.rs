//! Tests Kubernetes programs under load while servers are killed. `cargo xtask e2e soak` runs them, and
//! `cargo xtask bench soak` runs a longer soak test.

use anyhow::{Result, ensure};
use hanse_chaos_tests::Informer;
use hanse_chaos_tests::soak::{Plan, SoakPrograms, run};
use hanse_chaos_tests::writers::management_writes;
use hanse_e2e::{Installation, MANAGEMENT};
use hanse_testkit::{hanse_binary, tool};
use std::time::Duration;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn kube_apiserver_survives_killed_members() -> Result<()> {
    let plan = Plan {
        duration: Duration::from_secs(45),
        kill_interval: Duration::from_secs(12),
        seed: 1,
    };
    let tools = SoakPrograms {
        hanse: hanse_binary(),
        api_server: tool("kube-apiserver"),
        data: std::env::temp_dir(),
    };
    let report = run(&plan, &tools).await?;
    println!("{}", report.table());
    ensure!(report.kills >= 2, "only {} members were killed", report.kills);
    for verb in ["create", "update", "delete", "get", "list"] {
        let done = report.latencies.iter().any(|line| line.verb == verb && line.count > 0);
        ensure!(done, "no {verb} was acknowledged");
    }
    ensure!(
        report.events > 0 && report.watch_events > 0,
        "no watch event was delivered, or no object expired"
    );
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn informer_resumes_on_another_server_without_relisting() -> Result<()> {
    const ACKS: usize = 30;
    let installation = Installation::up()?;
    let informer = Informer::start(&installation, MANAGEMENT, "projects.v1.management.loft.sh").await?;
    let mut writes = management_writes(&installation.client(MANAGEMENT).await?, "m");
    // The informer connects to `eu` first. Killing each server in turn also kills the leader.
    for region in ["eu", "us", "ap"] {
        writes.wait_for_acks(ACKS).await?;
        installation.process("server", region)?.kill()?;
        writes.wait_for_acks(ACKS).await?;
        installation.hanse(&["start", region])?;
    }
    let names = writes.stop().await?;
    informer.check_resumed(&names, 1).await?;
    drop(informer);
    installation.finish()
}

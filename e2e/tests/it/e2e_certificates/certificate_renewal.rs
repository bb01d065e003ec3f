//! Tests that certificates with lifetimes of seconds are renewed while an installation serves requests, and after
//! downtime.

use anyhow::{Context as _, Result, ensure};
use hanse_base::clock::{Clock as _, SystemClock};
use hanse_chaos_tests::joining_server::wait_for_voters;
use hanse_chaos_tests::writers::{management_writes, tenant_writes};
use hanse_crypto::pki::{cert_expiry, load_certs};
use hanse_e2e::{Installation, MANAGEMENT};
use hanse_testkit::blocking::eventually;
use std::fs;
use std::path::Path;

const REGIONS: [&str; 2] = ["eu", "us"];
/// Lifetime of all certificates. Half of it must outlast the stalls of a busy machine.
const LIFETIME_SECONDS: i64 = 20;

fn now_seconds() -> i64 {
    SystemClock::new().wall().as_millis() / 1000
}

fn file_expiry(path: &Path) -> Result<i64> {
    Ok(cert_expiry(&load_certs(&fs::read_to_string(path)?)?[0])?.as_millis() / 1000)
}

/// Returns the expiry of a certificate as the server of eu exports it. Each call makes a new TLS connection.
fn exported_expiry(installation: &Installation, role: &str, name: &str) -> Result<i64> {
    let url = format!("https://{}", installation.gateways()[0]);
    let metrics = installation.kubectl(MANAGEMENT, &["--server", &url, "get", "--raw", "/metrics"])?;
    let series = format!("hanse_certificate_expiry_timestamp_seconds{{name=\"{name}\",role=\"{role}\"}} ");
    let value = metrics.lines().find_map(|line| line.strip_prefix(&series));
    Ok(value.with_context(|| format!("no series {series}"))?.parse()?)
}

/// Waits until `expiry` has advanced by two lifetimes, and checks that the certificate is short-lived.
fn wait_for_renewals(first: i64, expiry: impl Fn() -> Result<i64>) -> Result<()> {
    eventually("renewals", || {
        let expires = expiry()?;
        ensure!(
            expires <= now_seconds() + LIFETIME_SECONDS,
            "the certificate lasts until {expires}"
        );
        ensure!(expires >= first + 2 * LIFETIME_SECONDS, "not renewed often enough");
        Ok(())
    })
}

#[tokio::test(flavor = "multi_thread", worker_threads = 3)]
async fn short_lived_certificates_are_renewed_without_a_failed_request_and_after_downtime() -> Result<()> {
    let installation = Installation::up_with_regions(&REGIONS)?;
    installation.hanse("down")?;
    for region in REGIONS {
        let [server, agent] = ["server.toml", "agent.toml"].map(|file| installation.region_dir(region).join(file));
        let section = format!("[certificates]\nlifetime_seconds = {LIFETIME_SECONDS}\n");
        fs::write(&server, fs::read_to_string(&server)? + &section)?;
        let setting = format!("tenant_certificate_lifetime_seconds = {LIFETIME_SECONDS}\n");
        fs::write(&agent, setting + &fs::read_to_string(&agent)?)?;
    }
    installation.ensure_up()?;
    installation.disable_failover()?;
    let context = installation.create_tenant("work", "us")?;
    let processes = installation.tenant_processes("us")?;
    let loads = [
        management_writes(&installation.client(MANAGEMENT).await?, "m"),
        tenant_writes(&installation.client(&context).await?, "t"),
    ];
    let first = now_seconds() + LIFETIME_SECONDS;
    let agent_cert = installation.region_dir("us").join("agent/agent.crt");
    wait_for_renewals(first, || file_expiry(&agent_cert))?;
    for (role, name) in [("server", "eu-1"), ("agent", "us")] {
        wait_for_renewals(first, || exported_expiry(&installation, role, name))?;
    }
    for mut load in loads {
        load.wait_for_acks(20).await?;
        ensure!(load.failures().is_empty(), "requests failed: {:?}", load.failures());
        load.stop().await?;
    }
    let listed = installation.hanse("list")?;
    ensure!(listed.contains("Ready"), "{listed}");

    // New connections on the Raft and tunnel ports need valid certificates at both ends.
    for role in ["agent", "server"] {
        installation.process(role, "us")?.kill()?;
    }
    let last = now_seconds() + LIFETIME_SECONDS;
    eventually("the expiry of all certificates of us", || now_seconds() > last)?;
    installation.ensure_up()?;
    wait_for_voters(&installation, &["eu-1", "us-1"])?;
    eventually("recovery", || {
        ensure!(file_expiry(&agent_cert)? > last, "the agent's certificate has expired");
        installation.kubectl(&context, "get namespaces")
    })?;
    ensure!(
        processes.values().all(|process| process.is_alive()),
        "a tenant process was restarted"
    );
    installation.finish()
}

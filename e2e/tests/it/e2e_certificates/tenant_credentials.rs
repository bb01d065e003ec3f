//! Rotates the CA, the signing key and the encryption key of a tenant cluster with a real API server.

use crate::tenants::{status, uid};
use anyhow::{Context as _, Result, ensure};
use hanse_chaos_tests::load::{WriteLoad, check_no_lost_writes};
use hanse_chaos_tests::writers::{config_map_names, tenant_writes};
use hanse_e2e::{Installation, ensure_fails, wait_for_output};
use hanse_testkit::blocking::eventually;
use std::time::Instant;

/// Creates a Secret, and saves the CA, a token, a token from a Secret and a client certificate in files.
const ISSUE_CREDENTIALS: &str = include_str!("../../../credentials/issue.sh");
/// The arguments of curl for each of those credentials.
const OLD_CREDENTIALS: [&str; 3] = [
    "--oauth2-bearer $(cat old.token)",
    "--oauth2-bearer $(cat legacy.token)",
    "--cert old.crt --key old.key",
];
const SECRET_TOKEN: &str = "--oauth2-bearer $(kubectl get secret legacy -o 'jsonpath={.data.token}' | base64 -d)";

/// Returns the status code of the API server itself, for a client that has never learned of another CA, like a pod.
fn call_directly(installation: &Installation, credential: &str) -> Result<String> {
    let host = status(installation, "shop")?["placement"]["cluster"].take();
    let mut processes = installation.tenant_processes(host.as_str().context("no host")?)?;
    processes.retain(|name, _| name.contains("kube-apiserver"));
    let api_server = processes.values().next().context("no API server")?;

    let line = std::fs::read_to_string(format!("/proc/{}/cmdline", api_server.pid))?;
    let flag = |name: &str| {
        let mut args = line.split('\0');
        args.find_map(|arg| arg.strip_prefix(name)).context("no address")
    };

    let url = format!("https://{}:{}", flag("--bind-address=")?, flag("--secure-port=")?);
    installation.run(&format!(
        "curl -sS --noproxy '*' -o /dev/null -w '%{{http_code}}' --cacert old-ca.crt {credential} {url}/api/v1/secrets"
    ))
}

fn call_gateway(installation: &Installation, token_file: &str) -> Result<String> {
    installation.run(&format!("kubectl --token $(cat {token_file}) get secrets"))
}

/// Returns the IDs of the keys that the public issuer lists.
fn published_keys(installation: &Installation) -> Result<Vec<String>> {
    let url = format!("{}/issuers/{}", installation.url(), uid(installation, "shop")?);
    let ca = installation.ca_file();
    let keys = hanse_api::tenants::issuer::KEYS_PATH;
    let text = installation.run(&format!("curl -fsS --noproxy '*' --cacert {ca} {url}{keys}"))?;

    let document: serde_json::Value = serde_json::from_str(&text)?;
    let keys = document["keys"].as_array().context("no keys")?;
    Ok(keys.iter().map(|key| key["kid"].to_string()).collect())
}

/// Checks that the credentials in the files are rejected, and that the Secrets are readable and have new tokens.
fn check_replaced(installation: &Installation) -> Result<()> {
    for credential in OLD_CREDENTIALS {
        // The previous API server may still be draining, and then refuses the connection.
        let code = eventually("a response", || call_directly(installation, credential))?;
        ensure!(code == "401", "{credential}: {code}");
    }
    ensure_fails(call_gateway(installation, "old.token"), "You must be logged in")?;

    wait_for_output("200", || call_directly(installation, SECRET_TOKEN))?;
    let value = installation.run("kubectl get secret kept -o 'jsonpath={.data.value}' | base64 -d")?;
    ensure!(value == "marker", "{value}");

    let trusted = "get -n kube-system configmap/extension-apiserver-authentication configmap/kube-root-ca.crt -o yaml";
    wait_for_output("3", || {
        let count = installation.run(&format!("kubectl {trusted} | grep -c 'BEGIN CERTIFICATE'"))?;
        Ok(count.trim().to_owned())
    })
}

/// Prints the number of requests that `load` has sent so far, and its longest pause since `started`.
fn print_requests(what: &str, load: &WriteLoad, started: Instant) {
    let failed = load.failures().len();
    let sent = load.acknowledged().len() + failed;
    let pause = load.outage(started);
    println!("{what}: {sent} requests sent, {failed} failed, longest time between two successes {pause:.2?}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn planned_rotation_fails_no_request_and_no_restore_undoes_it() -> Result<()> {
    let installation = Installation::up_with_regions(&["eu"])?;
    let context = installation.create_tenant("shop", "eu")?;
    installation.run(ISSUE_CREDENTIALS)?;
    installation.hanse("snapshot create shop")?;
    let before = status(&installation, "shop")?;

    let client = installation.client(&context).await?;
    let mut load = tenant_writes(&client, "w");
    load.wait_for_acks(1).await?;
    let started = Instant::now();
    installation.hanse("tenant rotate-credentials shop --grace-period 1h --no-wait")?;
    // A repeated request joins the rotation.
    installation.hanse("tenant rotate-credentials shop --grace-period 1h")?;
    load.wait_for_acks(10).await?;
    print_requests("planned rotation, up to its grace period", &load, started);

    // By now the agent has renewed all that it renews in the grace period.
    installation.wait_for("hanse tenant credentials shop | grep 'tokens work until'")?;
    call_gateway(&installation, "old.token")?;
    ensure!(published_keys(&installation)?.len() == 2);
    for credential in OLD_CREDENTIALS {
        wait_for_output("200", || call_directly(&installation, credential))?;
    }

    // Another request ends the grace period. With a compromise, it need not wait for the verifiers of tokens again.
    ensure_fails(installation.hanse("tenant rotate-credentials shop"), "still accepts")?;
    installation.hanse("tenant rotate-credentials shop --compromised --yes --timeout 10m")?;
    load.wait_for_acks(10).await?;
    print_requests("that and a rotation after a compromise", &load, started);
    ensure!(load.failures().is_empty(), "requests failed: {:#?}", load.failures());
    check_no_lost_writes("tenant", &load.stop().await?, &config_map_names(&client).await?)?;

    let after = status(&installation, "shop")?;
    ensure!(after["encryption"]["key"] != before["encryption"]["key"] && after["keyRotation"].is_null());
    ensure!(published_keys(&installation)?.len() == 1);
    check_replaced(&installation)?;

    installation.hanse("snapshot restore shop --yes --skip-safety-snapshot")?;
    check_replaced(&installation)?;
    installation.finish()
}

#[test]
fn revoked_host_loses_its_tenants_at_once() -> Result<()> {
    let installation = Installation::up_with_regions(&["eu", "us"])?;
    installation.create_tenant("shop", "eu")?;
    installation.run(ISSUE_CREDENTIALS)?;
    call_gateway(&installation, "old.token")?;
    let [stolen] = &published_keys(&installation)?[..] else {
        anyhow::bail!("expected one key");
    };

    ensure_fails(installation.hanse("agent revoke eu"), "default/shop")?;
    installation.hanse("agent revoke eu --yes")?;
    eventually("every server's rejection", || {
        ensure!(!published_keys(&installation)?.contains(stolen));
        ensure_fails(call_gateway(&installation, "old.token"), "You must be logged in")
    })?;

    eventually("the end of the rotation on another host", || {
        let status = status(&installation, "shop")?;
        let is_complete = status["keyRotation"].is_null() && status["credentials"]["compromise"].is_null();
        ensure!(is_complete && status["placement"]["cluster"] == "us", "{status}");
        Ok(())
    })?;
    check_replaced(&installation)?;

    let keys = format!("{}/agent/intent.json", installation.region_dir("eu").display());
    installation.run(&format!("test -s {keys} && ! grep -q standby {keys}"))?;
    installation.finish()
}

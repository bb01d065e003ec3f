//! Upgrades a tenant cluster from Kubernetes 1.33 to 1.34 as a project user, while a client keeps sending requests.

use anyhow::{Context as _, Result, ensure};
use hanse_chaos_tests::Installation;
use k8s_openapi::api::core::v1::ConfigMap;
use kube::api::{Api, ListParams, ObjectMeta, PostParams};
use std::fs;
use std::os::unix::fs::PermissionsExt;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

const CONTEXT: &str = "hanse_old_default";
/// A setting that is well-formed, and with which kube-apiserver exits.
const BROKEN: &str = "controlPlane: {distro: {k8s: {apiServer: {extraArgs: [--kubernetes-service-node-port=1]}}}}";

/// Runs `hanse` as ann. Returns whether it succeeded, and its output.
fn as_ann(installation: &Installation, args: &[&str]) -> Result<(bool, String)> {
    let mut command = installation.hanse_command();
    command.env("HANSE_CONFIG", installation.scratch_path("ann.toml"));
    let output = command.args(args).output()?;
    let text = String::from_utf8([output.stdout, output.stderr].concat())?;
    println!("--- hanse {}\n{text}", args.join(" "));
    Ok((output.status.success(), text))
}

fn expect(installation: &Installation, args: &[&str], succeeds: bool, output: &str) -> Result<()> {
    let (succeeded, text) = as_ann(installation, args)?;
    ensure!(succeeded == succeeds && text.contains(output), "{args:?}: {text}");
    Ok(())
}

fn write_file(installation: &Installation, name: &str, content: &str) -> Result<String> {
    fs::write(installation.scratch_path(name), content)?;
    fs::set_permissions(installation.scratch_path(name), fs::Permissions::from_mode(0o600))?;
    Ok(installation.scratch_path(name).display().to_string())
}

fn log_in_as_ann(installation: &Installation) -> Result<()> {
    let password = write_file(installation, "password", "a long phrase for the upgrade test")?;
    installation.hanse(&["user", "create", "ann"])?;
    installation.hanse(&["user", "password", "ann", "--password-file", &password])?;
    installation.hanse(&["members", "add", "--user", "ann", "--role", "user"])?;
    let (url, ca) = (
        installation.url(),
        installation.home().join("pki/ca.pem").display().to_string(),
    );
    let login = [
        "login",
        &url,
        "--ca-file",
        &ca,
        "--user",
        "ann",
        "--password-file",
        &password,
    ];
    expect(installation, &login, true, "")
}

/// Writes and lists until `stop` is set, without retries. Returns the number of rounds.
async fn send_requests(client: kube::Client, stop: Arc<AtomicBool>) -> Result<usize> {
    let config_maps: Api<ConfigMap> = Api::namespaced(client, "default");
    let mut rounds = 0;
    while !stop.load(Ordering::Relaxed) {
        rounds += 1;
        let config_map = ConfigMap {
            metadata: ObjectMeta {
                name: Some(format!("load-{rounds}")),
                labels: Some([("load".to_owned(), "true".to_owned())].into()),
                ..ObjectMeta::default()
            },
            ..ConfigMap::default()
        };
        config_maps.create(&PostParams::default(), &config_map).await?;
        let listed = config_maps.list(&ListParams::default().labels("load")).await?;
        ensure!(listed.items.len() == rounds, "{} of {rounds}", listed.items.len());
        tokio::time::sleep(Duration::from_millis(30)).await;
    }
    Ok(rounds)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn project_user_upgrades_and_rolls_back_without_a_failed_request() -> Result<()> {
    let installation = Installation::up_with_regions(158, &["eu"])?;
    installation.hanse(&["connect", "--management", "--no-switch"])?;
    log_in_as_ann(&installation)?;
    let succeeds = |args: &[&str], output: &str| expect(&installation, args, true, output);
    let fails = |args: &[&str], output: &str| expect(&installation, args, false, output);
    installation.wait_until("the host's versions", Duration::from_secs(60), || {
        succeeds(&["kubernetes-versions"], "1.33.")
    })?;
    fails(&["create", "old", "--kubernetes", "1.20"], "available versions")?;
    succeeds(
        &["create", "old", "--kubernetes", "1.33", "--simulated-nodes", "1"],
        "ready",
    )?;
    succeeds(&["connect", "old"], "")?;
    let (client, stop) = (installation.client(CONTEXT).await?, Arc::new(AtomicBool::new(false)));
    ensure!(client.apiserver_version().await?.minor == "33");
    let requests = tokio::spawn(send_requests(client.clone(), stop.clone()));

    let broken = write_file(&installation, "broken.yaml", BROKEN)?;
    fails(
        &["upgrade", "old", "--kubernetes", "1.34", "--values", &broken],
        "was rolled back",
    )?;
    ensure!(client.apiserver_version().await?.minor == "33");
    let corrected = write_file(&installation, "corrected.yaml", "{}")?;
    succeeds(&["upgrade", "old", "--values", &corrected], "runs Kubernetes v1.34.")?;
    stop.store(true, Ordering::Relaxed);
    println!("{} rounds of requests", requests.await?.context("a request failed")?);
    ensure!(client.apiserver_version().await?.minor == "34");
    fails(&["upgrade", "old", "--kubernetes", "1.33"], "cannot be downgraded")?;

    // The replaced controller manager, scheduler and kwok work with the new API server.
    installation.kubectl(CONTEXT, &["create", "deployment", "web", "--image=nginx"])?;
    installation.kubectl(CONTEXT, &["rollout", "status", "deployment/web", "--timeout=90s"])?;
    let processes = installation.tenant_processes("eu")?;
    ensure!(processes.len() == 4, "{processes:?}");
    succeeds(&["logs", "old", "--tail", "1000"], "v1.34.")?;
    let events = [
        "get",
        "events",
        "-n",
        "p-default",
        "-o=jsonpath={range .items[*]}{.type}/{.reason} {end}",
    ];
    let events = installation.kubectl("hanse_management", &events)?;
    for expected in ["Warning/RolledBack", "Normal/Upgrading", "Normal/Upgraded"] {
        ensure!(events.contains(expected), "{events}");
    }
    // Leaving the phase Ready would have caused another warning.
    ensure!(events.matches("Warning").count() == 1, "{events}");
    installation.finish()
}

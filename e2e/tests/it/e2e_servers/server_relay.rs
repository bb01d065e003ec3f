//! Uses a tenant cluster whose agent can reach only one server, which is not the coordinator of its region.

use anyhow::{Context as _, Result, ensure};
use hanse_e2e::{Installation, MANAGEMENT};
use hanse_testkit::Run as _;
use hanse_testkit::blocking::eventually;
use serde_json::Value;
use std::fs;
use std::io::{BufRead as _, BufReader};
use std::process::Stdio;

/// The regions whose servers no agent can reach, and the third byte of their addresses.
const HIDDEN: [(&str, u8); 2] = [("eu", 1), ("us", 2)];

/// Restarts the hidden servers with advertised ports on which nothing listens. Existing kubeconfigs keep working.
fn hide_servers(installation: &Installation) -> Result<()> {
    for (region, byte) in HIDDEN {
        let file = installation.region_dir(region).join("server.toml");
        let mut config = fs::read_to_string(&file)?;
        let ip = installation.ip(byte, 1);
        for key in ["gateway = \"https://", "tunnel = \""] {
            config = config.replace(&format!("{key}{ip}:8"), &format!("{key}{ip}:9"));
        }
        fs::write(&file, config)?;
        installation.process("server", region)?.kill()?;
    }
    installation.up_command("--exec-on-host").run()?;
    // An agent keeps its open connections when an address changes, so it restarts once it has stored the new ones.
    for region in ["eu", "us", "ap"] {
        eventually("the new addresses", || {
            let servers = fs::read_to_string(installation.region_dir(region).join("agent/servers.json"))?;
            ensure!(servers.matches(":9445").count() == HIDDEN.len(), "{servers}");
            Ok(())
        })?;
        installation.process("agent", region)?.kill()?;
    }
    installation.up_command("--exec-on-host").run()?;
    HIDDEN
        .iter()
        .try_for_each(|(region, _)| wait_for_metric(installation, region, "hanse_relay_agents 3"))
}

/// Requests `path` from the hidden server of `region`.
fn get(installation: &Installation, region: &str, path: &str) -> Result<String> {
    let (_, byte) = HIDDEN.iter().find(|(name, _)| *name == region).unwrap();
    let server = format!("--server=https://{}:8443", installation.ip(*byte, 1));
    installation.kubectl(MANAGEMENT, &[&server, "get", "--raw", path])
}

/// Waits until the metrics of the server of `region` have a line that starts with `line`.
fn wait_for_metric(installation: &Installation, region: &str, line: &str) -> Result<()> {
    eventually(&format!("{line} in {region}"), || {
        let metrics = get(installation, region, "/metrics")?;
        let relay = Vec::from_iter(metrics.lines().filter(|line| line.starts_with("hanse_relay_")));
        ensure!(relay.iter().any(|found| found.starts_with(line)), "{relay:?}");
        Ok(())
    })
}

/// Returns the argument that sends kubectl to the tenant through the server with this address byte.
fn through(installation: &Installation, byte: u8) -> String {
    let ip = installation.ip(byte, 1);
    format!("--server=https://{ip}:8443/kubernetes/project/default/virtualcluster/shop")
}

fn check_requests(installation: &Installation, context: &str) -> Result<()> {
    let eu = through(installation, 1);
    let us = through(installation, 2);
    let watch = [&eu, "get", "pods", "--watch", "-o=name", "--request-timeout=120s"];
    let mut watch = installation
        .kubectl_command(context, &watch)
        .stdout(Stdio::piped())
        .spawn()?;
    let mut events = BufReader::new(watch.stdout.take().context("kubectl has no output")?).lines();
    // The first pod may be in the initial list. The second can only be an event.
    for pod in ["p", "q"] {
        eventually("a pod", || {
            installation.kubectl(context, &[&us, "run", pod, "--image=nginx"])
        })?;
        ensure!(
            events.any(|line| line.is_ok_and(|line| line == format!("pod/{pod}"))),
            "the watch ended"
        );
    }
    watch.kill()?;
    watch.wait()?;
    installation.kubectl(context, &[&us, "wait", "--for=condition=Ready", "pod/p"])?;
    installation.kubectl(context, &[&us, "logs", "p"])?;
    let output = installation.kubectl(context, &[&eu, "exec", "p", "--", "echo", "relayed"])?;
    ensure!(output.trim() == "relayed", "{output}");
    let logs = "/apis/management.loft.sh/v1/namespaces/p-default/virtualclusterinstances/shop/log?tailLines=1";
    let logs = get(installation, "eu", &format!("/kubernetes/management{logs}"))?;
    ensure!(!logs.is_empty(), "the control plane has no logs");
    wait_for_metric(
        installation,
        "eu",
        r#"hanse_relay_requests_total{kind="upgrade",result="relayed"}"#,
    )
}

/// Isolates eu, whose server must lose its relays, and whose agent must no longer be relayed to.
fn check_drill(installation: &Installation, context: &str) -> Result<()> {
    std::thread::scope(|scope| {
        let drill = scope.spawn(|| installation.hanse("drill region-loss --region=eu --for=12s"));
        wait_for_metric(installation, "eu", "hanse_relay_peers 0")?;
        wait_for_metric(installation, "us", "hanse_relay_agents 2")?;
        drill.join().unwrap()
    })?;
    eventually("the tenant through eu", || {
        installation
            .kubectl(context, &[&through(installation, 1), "get", "pod", "p"])
            .map(drop)
    })
}

#[test]
fn agent_of_one_server_is_served_through_all() -> Result<()> {
    let installation = Installation::new()?;
    installation.start("--exec-on-host")?;
    hide_servers(&installation)?;
    let context = installation.create_tenant("shop", "us")?;
    check_requests(&installation, &context)?;
    check_drill(&installation, &context)?;

    // The drill took longer than the wait before a failover.
    let tenant: Value = installation.json("get shop")?;
    let placement = &tenant["status"]["placement"];
    ensure!(
        placement["cluster"] == "us" && placement["history"][0].is_null(),
        "{placement}"
    );

    wait_for_metric(&installation, "eu", "hanse_relay_agents 3")?;
    installation.hanse("agent revoke ap --yes")?;
    wait_for_metric(&installation, "eu", "hanse_relay_agents 2")?;
    installation.finish()
}

//! Upgrades an installation. One build acts as both releases, through the switches of `fault_injection`.

use anyhow::{Context as _, Result, ensure};
use futures::FutureExt as _;
use hanse_base::fault_injection::{FEATURE_LEVEL_VARIABLE, VERSION_VARIABLE};
use hanse_chaos_tests::load::{WriteOutcome, check_no_lost_writes};
use hanse_chaos_tests::{WriteLoad, writers};
use hanse_e2e::{Installation, MANAGEMENT, REGIONS, ensure_fails, wait_for_text};
use hanse_state::mvcc::feature_level::MAX_LEVEL;
use hanse_testkit::Run as _;
use hanse_testkit::blocking::eventually;
use rustix::process::{Pid, Signal, kill_process};
use serde_json::json;
use std::fs;

/// A version and its feature level.
pub(crate) type Release = (&'static str, u32);
const OLD: Release = ("1.1.0", MAX_LEVEL);
const NEW: Release = ("1.2.0", MAX_LEVEL + 1);

/// Runs a `hanse` command whose processes act as `release`, and have the additional variables `env`.
fn run_as(installation: &Installation, (version, level): Release, line: &str, env: &[(&str, &str)]) -> Result<()> {
    let mut command = installation.hanse_command();
    command
        .env(VERSION_VARIABLE, version)
        .env(FEATURE_LEVEL_VARIABLE, level.to_string());
    command.envs(env.iter().copied()).args(line.split(' ')).run()?;
    Ok(())
}

pub(crate) fn terminate(installation: &Installation, role: &str, region: &str) -> Result<()> {
    let process = installation.process(role, region)?;
    kill_process(Pid::from_raw(process.pid).context("no process ID")?, Signal::TERM)?;
    eventually("the exit", || !process.is_alive())
}

pub(crate) fn restart(installation: &Installation, role: &str, region: &str, release: Release) -> Result<()> {
    terminate(installation, role, region)?;
    run_as(installation, release, &format!("start {region}"), &[])
}

fn wait_for_agent(installation: &Installation, expected: &str) -> Result<()> {
    wait_for_text(expected, || installation.hanse("agent list"))
}

/// Returns the feature levels of the groups on the server in eu, separated by spaces.
pub(crate) fn feature_levels(installation: &Installation) -> Result<String> {
    let server = format!("--server=https://{}", installation.gateways()[0]);
    let metrics = installation.kubectl(MANAGEMENT, &[&server, "get", "--raw", "/metrics"])?;
    let lines = metrics
        .lines()
        .filter(|line| line.starts_with("hanse_store_feature_level"));
    Ok(Vec::from_iter(lines.filter_map(|line| line.rsplit(' ').next())).join(" "))
}

/// Waits until two groups have the feature level of `release` on the server in eu.
pub(crate) fn wait_for_level(installation: &Installation, (_, level): Release) -> Result<()> {
    wait_for_text(&format!("{level} {level}"), || feature_levels(installation))
}

/// Starts a client that reads `path` continuously.
fn reads(client: &kube::Client, path: &'static str) -> WriteLoad {
    let client = client.clone();
    let read = move |_| {
        let client = client.clone();
        let request = http::Request::get(path).body(Vec::new()).unwrap();
        let failed = |error: kube::Error| WriteOutcome::Failed(format!("GET: {error}"));
        async move {
            client
                .request_text(request)
                .await
                .map_or_else(failed, |_| WriteOutcome::Acknowledged)
        }
        .boxed()
    };
    WriteLoad::start(path, "read", Box::new(read))
}

/// The clients use the load balancer and never retry.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn servers_are_upgraded_without_a_failed_request() -> Result<()> {
    let installation = Installation::new()?;
    let up = format!("up --no-tenant --address-block {}", installation.block());
    run_as(&installation, OLD, &up, &[])?;
    for region in REGIONS {
        let path = installation.region_dir(region).join("server.toml");
        let config = fs::read_to_string(&path)?.replace("[gateway]", "[gateway]\nshutdown_delay_seconds = 3");
        fs::write(path, config)?;
        restart(&installation, "server", region, OLD)?;
    }
    let tenant = installation.client(&installation.create_tenant("work", "us")?).await?;
    installation.hanse("connect --management")?;
    let management = installation.client(MANAGEMENT).await?;
    let mut loads = [
        writers::tenant_writes(&tenant, "load"),
        writers::management_writes(&management, "load"),
        reads(&tenant, "/api/v1/namespaces"),
        reads(&management, "/apis/management.loft.sh/v1/clusters"),
    ];
    // A server can be rolled back until the last one is upgraded.
    for (region, release) in [("eu", NEW), ("us", NEW), ("eu", OLD), ("ap", NEW), ("eu", NEW)] {
        wait_for_level(&installation, OLD)?;
        installation.hanse(&["server", "leader-preference", region])?;
        wait_for_text(&region.repeat(2), || {
            Ok(installation.leader(0)? + &installation.leader(1)?)
        })?;
        installation.hanse("server leader-preference --clear")?;
        restart(&installation, "server", region, release)?;
        for load in &mut loads {
            load.wait_for_acks(10).await?;
        }
    }
    wait_for_level(&installation, NEW)?;
    loads[0].wait_for_acks(10).await?;
    let failures = loads.each_ref().map(WriteLoad::failures);
    ensure!(failures.iter().all(Vec::is_empty), "requests failed: {failures:#?}");
    let written = futures::future::try_join_all(loads.map(WriteLoad::stop)).await?;
    check_no_lost_writes("tenant", &written[0], &writers::config_map_names(&tenant).await?)?;
    check_no_lost_writes("management", &written[1], &writers::project_names(&management).await?)?;

    ensure!(installation.hanse("server list")?.matches(NEW.0).count() == REGIONS.len());
    wait_for_agent(
        &installation,
        "us: ManualUpgrade: the agent runs 1.1.0 and servers run 1.2.0",
    )?;
    restart(&installation, "agent", "ap", ("1.0.0", OLD.1))?;
    wait_for_agent(&installation, "ap: UnsupportedSkew")?;

    ensure_fails(restart(&installation, "server", "eu", OLD), "feature level")?;
    run_as(&installation, NEW, "start eu", &[])?;
    installation.finish()
}

/// A tenant cluster acts as the Kubernetes cluster of the agent in ap, and the test as its kubelet.
#[test]
fn platform_upgrades_an_agent_through_its_deployment() -> Result<()> {
    let installation = Installation::new()?;
    let up = format!("up --no-tenant --address-block {}", installation.block());
    run_as(&installation, OLD, &up, &[])?;
    let context = installation.create_tenant("kube", "us")?;
    installation.hanse("connect --management")?;
    let kubectl = |line: &str| installation.kubectl(&context, line);
    let image = || kubectl("get deployment hanse -o jsonpath={..image}");
    kubectl("create deployment hanse --image=localhost:5000/agent:1.1.0")?;
    kubectl("create serviceaccount agent")?;
    // An agent needs the API server's own address, which the kubeconfigs of the control plane have.
    let processes = installation.all_processes();
    let mut args = processes.iter().flat_map(|(_, line)| line.split_whitespace());
    let direct = args.find_map(|arg| arg.strip_prefix("--kubeconfig="));
    let mut access: serde_json::Value = serde_json::from_slice(&fs::read(direct.context("no kubeconfig")?)?)?;
    access["users"][0]["user"] = json!({ "token": kubectl("create token agent")?.trim() });
    let kubeconfig = installation.scratch_path("agent.kubeconfig");
    fs::write(&kubeconfig, access.to_string())?;
    let config = installation.region_dir("ap").join("agent.toml");
    fs::write(
        &config,
        format!(
            "{}\n[kubernetes]\nkubeconfig = {kubeconfig:?}\n",
            fs::read_to_string(&config)?
        ),
    )?;
    let replace_pod = |release| {
        terminate(&installation, "agent", "ap")?;
        run_as(
            &installation,
            release,
            "start ap",
            &[("HANSE_AGENT_WORKLOAD", "default/deployments/hanse")],
        )
    };
    replace_pod(OLD)?;

    restart(&installation, "server", "eu", NEW)?;
    restart(&installation, "server", "us", NEW)?;
    wait_for_agent(&installation, "ap: UpgradePending")?;
    let annotate = |change| installation.kubectl(MANAGEMENT, &["annotate", "cluster", "ap", change]);
    annotate("loft.sh/cluster-ignore-agent=true")?;
    restart(&installation, "server", "ap", NEW)?;
    wait_for_agent(&installation, "ap: ManualUpgrade")?;
    annotate("loft.sh/cluster-ignore-agent-")?;
    wait_for_agent(&installation, "is forbidden")?;

    // These are the permissions that the chart grants.
    kubectl("create role agent --verb=get,patch --resource=deployments --resource-name=hanse")?;
    kubectl("create rolebinding agent --role=agent --serviceaccount=default:agent")?;
    wait_for_text("localhost:5000/agent:1.2.0", image)?;
    wait_for_agent(&installation, "ap: Upgrading")?;
    kubectl("rollout status deployment hanse --timeout=120s")?;
    kubectl("rollout undo deployment hanse")?;
    wait_for_agent(&installation, "the upgrade was reverted")?;
    ensure!(image()?.ends_with(OLD.0));
    kubectl("label deployment hanse hanse.dev/upgraded-to-")?;
    wait_for_text(NEW.0, image)?;

    replace_pod(NEW)?;
    installation.kubectl(
        MANAGEMENT,
        "wait cluster/ap --for=condition=AgentUpToDate --timeout=120s",
    )?;
    installation.finish()
}

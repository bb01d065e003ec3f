//! Tests the unmodified `vcluster` CLI against an installation, as an administrator and as a project member.

mod admission_policy;
mod adoption;
mod agent_replicas;
mod agent_upkeep;
mod apps;
mod both_runtimes;
mod cluster_loss;
mod connect;
mod external;
mod helm_tenants;
mod http_traffic;
mod regions;
mod repair;
mod restore;
mod rotation;
mod sites;
mod spaces;
mod storage_limits;
mod templates;

use anyhow::{Context as _, Result, ensure};
use futures::{StreamExt as _, TryStreamExt as _};
use hanse_e2e::{Installation, MANAGEMENT, ensure_fails, wait_for_text};
use hanse_testkit::{Run as _, checked_stdout, tool};
use kube::api::{Api, ApiResource, DynamicObject, WatchParams};
use serde_json::Value;
use std::fs;
use std::path::{Path, PathBuf};
use std::process::{Command, Output};
use std::time::{Duration, Instant};
use tempfile::TempDir;

/// kubectl arguments that print the server URL of the current context.
const SERVER_OF_CONTEXT: &str = "config view --minify -o jsonpath={.clusters[0].cluster.server}";

/// Time for a revocation to end a watch. It is shorter than the time after which the watch would end anyway.
const REVOCATION_TIMEOUT: Duration = Duration::from_secs(60);

/// A `vcluster` user with a separate home directory.
pub(crate) struct CliUser {
    home: TempDir,
    program: PathBuf,
}

impl CliUser {
    pub(crate) fn new() -> Result<Self> {
        let home = tempfile::tempdir().context("create a home directory")?;
        fs::write(home.path().join("config.json"), r#"{"telemetryDisabled": true}"#)?;
        Ok(Self {
            home,
            program: tool("vcluster"),
        })
    }

    fn path(&self, name: &str) -> PathBuf {
        self.home.path().join(name)
    }

    fn command(&self, line: &str) -> Command {
        let mut command = Command::new(&self.program);
        command
            .args(line.split_whitespace())
            .env_clear()
            .current_dir(self.home.path());
        command
            .env("HOME", self.home.path())
            .env("PATH", "/usr/bin:/bin")
            .env("KUBECONFIG", self.path("kubeconfig"))
            .env("VCLUSTER_CONFIG", self.path("config.json"))
            .env("VCLUSTER_SKIP_VERSION_CHECK", "true")
            .env("LOFT_TIMEOUT", "3m");
        command
    }

    /// Runs `vcluster` and returns its combined output, because the CLI uses both streams inconsistently.
    pub(crate) fn vcluster(&self, line: &str) -> Result<String> {
        let output = self.command(line).output().context("run vcluster")?;
        let text = combined_output(&output);
        // The error must not contain an access key.
        let shown = line.split("hak1.").next().unwrap_or_default();
        checked_stdout(&format!("vcluster {shown}"), output)?;
        Ok(text)
    }

    /// Runs a command that must fail, and returns its output.
    fn expect_failure(&self, line: &str) -> Result<String> {
        self.command(line).run_failing()
    }

    pub(crate) fn log_in(&self, host: &str, key: &str) -> Result<String> {
        self.vcluster(&format!(
            "platform login {host} --access-key {key} --insecure --use-driver platform"
        ))
    }

    /// Returns the output of `vcluster list` as JSON values.
    fn list(&self) -> Result<Vec<Value>> {
        let text = self.command("list --driver platform --output json").run()?;
        let value: Value = serde_json::from_str(&text).with_context(|| format!("`vcluster list` printed {text:?}"))?;
        Ok(value.as_array().cloned().unwrap_or_default())
    }
}

fn combined_output(output: &Output) -> String {
    String::from_utf8_lossy(&[output.stdout.clone(), output.stderr.clone()].concat()).into_owned()
}

/// Returns the load balancer's URL, from the context that `hanse connect --management` wrote.
fn load_balancer_url(installation: &Installation) -> Result<String> {
    let text = installation.kubectl(MANAGEMENT, SERVER_OF_CONTEXT)?;
    let host = text
        .trim()
        .trim_end_matches('/')
        .trim_end_matches("/kubernetes/management");
    ensure!(host.starts_with("https://"), "expected an https address in {text:?}");
    Ok(host.to_owned())
}

pub(crate) fn admin_key(installation: &Installation) -> Result<String> {
    let path = installation.home().join("pki/admin.key");
    let text = fs::read_to_string(&path).with_context(|| format!("read {}", path.display()))?;
    Ok(text.trim().to_owned())
}

/// Runs the real kubectl with a kubeconfig that the CLI printed.
fn kubectl(installation: &Installation, kubeconfig: &Path, line: &str) -> Result<String> {
    installation
        .command(tool("kubectl"))
        .env("KUBECONFIG", kubeconfig)
        .args(line.split(' '))
        .run()
}

fn check_as_administrator(installation: &Installation, host: &str, admin: &CliUser) -> Result<()> {
    let text = admin.log_in(host, &admin_key(installation)?)?;
    ensure!(text.contains("Successfully logged into"), "{text}");
    let me = admin.vcluster("platform get current-user")?;
    ensure!(me.contains("admin"), "{me}");
    ensure!(admin.list()?.is_empty());

    admin.vcluster(
        "create demo --driver platform --project default --chart-version 0.36.1 --connect=false \
         --annotations spec.hanse.dev/region=eu,spec.hanse.dev/storeKeys=90000",
    )?;
    let settings = installation.management("get vci demo -o=jsonpath={.spec.region},{.spec.storeKeys}")?;
    ensure!(settings == "eu,90000", "{settings}");

    let all = admin.list()?;
    ensure!(
        all.len() == 1 && all[0]["Name"] == "demo" && all[0]["Status"] == "Ready",
        "{all:?}"
    );
    ensure!(
        all[0]["Version"] == "0.36.1" && all[0]["Project"] == "default",
        "{all:?}"
    );
    let again = admin.expect_failure("create demo --driver platform --project default --connect=false")?;
    ensure!(again.contains("already exists"), "{again}");
    admin.vcluster("platform list vclusters")?;
    admin.vcluster("describe demo --driver platform")?;
    let printed = print_kubeconfig(admin, "demo")?;
    kubectl(installation, &printed, "create configmap made --from-literal=a=b")?;
    let got = kubectl(installation, &printed, "get configmap made -o jsonpath={.data.a}")?;
    ensure!(got == "b", "{got}");
    installation.hanse("team create ops --users admin")?;
    for (what, expected) in [("projects", "default"), ("clusters", "eu"), ("teams", "ops")] {
        let text = admin.vcluster(&format!("platform list {what}"))?;
        ensure!(text.contains(expected), "{text}");
    }
    let check_server_path = |path: &str| -> Result<()> {
        let server = kubectl(installation, &admin.path("kubeconfig"), SERVER_OF_CONTEXT)?;
        ensure!(server == format!("{host}{path}"), "{server}");
        Ok(())
    };
    admin.vcluster("platform connect cluster eu")?;
    check_server_path("/kubernetes/cluster/eu")?;
    admin.vcluster("platform connect management")?;
    check_server_path("/kubernetes/management")?;
    let regions = kubectl(installation, &admin.path("kubeconfig"), "get regions -o name")?;
    ensure!(regions.contains("region.hanse.dev/eu"), "{regions}");
    // Connect from there to a tenant cluster, and back.
    admin.vcluster("connect demo --driver platform --project default")?;
    check_server_path("/kubernetes/project/default/virtualcluster/demo")?;
    kubectl(installation, &admin.path("kubeconfig"), "get namespaces")?;
    admin.vcluster("disconnect")?;
    check_server_path("/kubernetes/management")?;
    check_update(installation, admin)
}

/// Checks that `create --upgrade` updates the description of tenants created by either CLI, and that an unsupported
/// feature reports an error.
fn check_update(installation: &Installation, admin: &CliUser) -> Result<()> {
    installation.hanse("create ours --project default")?;
    for name in ["demo", "ours"] {
        admin.vcluster(&format!(
            "create {name} --upgrade --driver platform --project default --connect=false --description changed"
        ))?;
        let path = "jsonpath={.spec.description} {.status.phase}";
        let now = installation.kubectl(MANAGEMENT, &["get", "vci", name, "-n", "p-default", "-o", path])?;
        ensure!(now == "changed Ready", "{name}: {now}");
    }
    check_values_upgrade(installation, admin)?;
    check_chart_upgrade(installation, admin)?;
    installation.hanse("delete ours --yes").map(|_| ())
}

/// Checks that `create --upgrade` with values replaces the API server.
fn check_values_upgrade(installation: &Installation, admin: &CliUser) -> Result<()> {
    let values = "controlPlane: {distro: {k8s: {apiServer: {extraArgs: [--event-ttl=7m]}}}}";
    fs::write(admin.path("values.yaml"), values)?;
    let upgrade = "create ours --upgrade --driver platform --project default --connect=false --values values.yaml";
    admin.vcluster(upgrade)?;
    let path = "jsonpath={.status.controlPlane.apiServerArgs}";
    wait_for_text("--event-ttl=7m", || {
        installation.kubectl(MANAGEMENT, &["get", "vci", "ours", "-n", "p-default", "-o", path])
    })
}

/// Checks that the user is told that a new chart version has no effect, and is not warned about anything else.
fn check_chart_upgrade(installation: &Installation, admin: &CliUser) -> Result<()> {
    let upgrade = "create demo --upgrade --driver platform --project default --connect=false --chart-version 0.36.2";
    let output = combined_output(&admin.command(upgrade).output()?);
    ensure!(
        output.contains("no chart is installed") && !output.contains("not supported"),
        "{output}"
    );
    let path = "jsonpath={.status.conditions[?(@.type=='SpecSupported')].message}";
    let message = installation.kubectl(MANAGEMENT, &["get", "vci", "demo", "-n", "p-default", "-o", path])?;
    ensure!(message.contains("helmRelease.chart.version"), "{message}");
    Ok(())
}

/// Writes the kubeconfig that `connect --print` outputs, and returns its path.
fn print_kubeconfig(user: &CliUser, name: &str) -> Result<PathBuf> {
    let line = format!("connect {name} --driver platform --project default --print --silent");
    let file = user.path("printed");
    fs::write(&file, user.command(&line).run()?).context("write the kubeconfig")?;
    Ok(file)
}

/// Sets, updates, lists and reads project secrets, as an administrator and as a member.
fn check_secrets(admin: &CliUser, bob: &CliUser) -> Result<()> {
    let platform = |user: &CliUser, line: &str| user.vcluster(&format!("platform {line} --project default"));
    platform(admin, "set secret registry.token canary-1")?;
    platform(admin, "set secret registry.token canary-2")?;
    platform(admin, "set secret registry.user ci")?;
    for user in [admin, bob] {
        let listed = platform(user, "list secrets")?;
        ensure!(listed.contains("registry"), "{listed}");
        let got = platform(user, "get secret registry.token --output value")?;
        ensure!(got.contains("canary-2"), "{got}");
    }
    let refused = bob.expect_failure("platform set secret registry.token own --project default")?;
    ensure!(refused.contains("orbidden"), "{refused}");
    Ok(())
}

fn check_delete_and_logout(admin: &CliUser) -> Result<()> {
    admin.vcluster("delete demo --driver platform --project default")?;
    ensure!(
        admin.list()?.is_empty(),
        "the tenant must be deleted by the time the command exits"
    );
    admin.vcluster("platform logout")?;
    let text = admin.expect_failure("platform get current-user")?;
    ensure!(text.contains("log"), "{text}");
    Ok(())
}

/// Creates a user, a team and a key, which only `hanse` can do. Returns the key.
fn create_bob(installation: &Installation) -> Result<String> {
    installation.hanse("user create bob --email bob@example.com")?;
    installation.hanse("team create devs --users bob")?;
    installation.hanse("member add --team devs --role user")?;
    let members = installation.hanse("member list")?;
    ensure!(
        members.contains("Team") && members.contains("devs") && members.contains("user"),
        "{members}"
    );
    let users = installation.hanse("user list")?;
    ensure!(users.contains("bob@example.com") && users.contains("devs"), "{users}");
    let key = installation.hanse("key create laptop --user bob --ttl 1d")?;
    let key = key.trim().to_owned();
    ensure!(
        key.starts_with("hak1.laptop.") && !key.contains('\n'),
        "the output must contain only the access key"
    );
    let who = installation.hanse("auth who-can create tenants")?;
    ensure!(
        who.contains("bob") && who.contains("devs") && who.contains("admin"),
        "{who}"
    );
    let reason = installation.hanse("auth why delete tenant/demo --user bob")?;
    ensure!(reason.starts_with("no: no role of user"), "{reason}");
    Ok(key)
}

fn check_as_member(installation: &Installation, host: &str, admin: &CliUser, bob: &CliUser, key: &str) -> Result<()> {
    bob.log_in(host, key)?;
    let me = bob.vcluster("platform get current-user")?;
    ensure!(me.contains("bob@example.com"), "{me}");
    ensure!(
        bob.list()?.is_empty(),
        "tenants that are not shared with bob must not be listed"
    );
    bob.expect_failure("delete demo --driver platform --project default")?;
    bob.expect_failure("connect demo --driver platform --project default --print")?;
    bob.vcluster("create own --driver platform --project default --connect=false")?;
    let all = bob.list()?;
    ensure!(
        all.len() == 1 && all[0]["Name"] == "own" && all[0]["Status"] == "Ready",
        "{all:?}"
    );
    kubectl(installation, &print_kubeconfig(bob, "own")?, "create configmap own")?;
    admin.vcluster("platform share vcluster demo --project default --user bob --cluster-role view")?;
    ensure!(
        bob.list()?.len() == 2,
        "tenants that are shared with bob must be listed"
    );
    let shared = print_kubeconfig(bob, "demo")?;
    kubectl(installation, &shared, "get configmap made")?;
    ensure_fails(kubectl(installation, &shared, "create configmap more"), "orbidden")?;
    let created = bob.vcluster("platform create accesskey k1")?;
    let own = created
        .split_whitespace()
        .find(|w| w.starts_with("hak1.k1."))
        .context("no key was printed")?;
    bob.log_in(host, own)?;
    bob.vcluster("delete own --driver platform --project default")?;
    Ok(())
}

/// Checks that revoking bob's key ends that key's watches in every region, including those inside a tenant cluster.
async fn check_revocation(installation: &Installation, key: &str) -> Result<()> {
    let resource = ApiResource {
        group: "management.loft.sh".into(),
        version: "v1".into(),
        api_version: "management.loft.sh/v1".into(),
        kind: "VirtualClusterInstance".into(),
        plural: "virtualclusterinstances".into(),
    };
    let mut watches = Vec::new();
    for region in ["eu", "us", "ap"] {
        let context = format!("{MANAGEMENT}_{region}");
        let server = installation.kubectl(&context, SERVER_OF_CONTEXT)?;
        for path in ["", "/../project/default/virtualcluster/demo"] {
            let url = format!("{}{path}", server.trim()).replace("/management/..", "");
            let mut config = kube::Config::new(url.parse().context("parse the URL")?);
            config.accept_invalid_certs = true;
            config.auth_info.token = Some(key.to_owned().into());
            let client = kube::Client::try_from(config).context("make a client")?;
            let stream = if path.is_empty() {
                let api: Api<DynamicObject> = Api::all_with(client, &resource);
                api.watch(&WatchParams::default(), "0")
                    .await
                    .context("start the watch")?
                    .map_ok(|_| ())
                    .left_stream()
            } else {
                let api: Api<k8s_openapi::api::core::v1::ConfigMap> = Api::all(client);
                api.watch(&WatchParams::default(), "0")
                    .await
                    .context("start the watch")?
                    .map_ok(|_| ())
                    .right_stream()
            };
            let mut stream = stream.boxed();
            // The first event shows that the watch is established.
            stream
                .try_next()
                .await
                .with_context(|| format!("watch at {url}"))?
                .context("the watch ended without an event")?;
            watches.push((url, stream));
        }
    }
    let started = Instant::now();
    installation.hanse("key delete laptop --yes")?;
    for (url, mut stream) in watches {
        let ended = async { while let Ok(Some(())) = stream.try_next().await {} };
        tokio::time::timeout(REVOCATION_TIMEOUT, ended)
            .await
            .with_context(|| format!("{url} still sends after {REVOCATION_TIMEOUT:?}"))?;
    }
    println!(
        "six watches in three regions ended {:.1?} after the command to revoke began",
        started.elapsed()
    );
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn vcluster_cli_works_unmodified() -> Result<()> {
    let installation = Installation::up()?;
    let host = load_balancer_url(&installation)?;
    let admin = CliUser::new()?;
    let bob = CliUser::new()?;
    check_as_administrator(&installation, &host, &admin)?;
    let key = create_bob(&installation)?;
    check_as_member(&installation, &host, &admin, &bob, &key)?;
    check_secrets(&admin, &bob)?;
    check_revocation(&installation, &key).await?;
    check_delete_and_logout(&admin)?;
    installation.finish()
}

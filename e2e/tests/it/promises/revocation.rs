//! Tests that revocation takes effect in all regions, and prints how long that takes.
//!
//! Revoking a key, user or membership must end all sessions that depend on it, for real clients on every endpoint.
//! Revoking an agent must end its tunnels, and the CLI and the agent's log must report it.

use anyhow::{Context as _, Result, bail, ensure};
use hanse_chaos_tests::joining_server::servers;
use hanse_e2e::{Background, Installation, MANAGEMENT, ensure_fails, wait_for_text};
use hanse_testkit::TIMEOUT;
use hanse_testkit::blocking::{eventually, eventually_within};
use kube::api::{Api, ApiResource, DeleteParams, DynamicObject, Patch, PatchParams, PostParams};
use serde_json::{Value, json};
use std::fs;
use std::io::{BufRead as _, BufReader};
use std::process::{Command, Stdio};
use std::sync::mpsc;
use std::time::{Duration, Instant};

/// Longest time that a revocation may take.
const REVOCATION_LIMIT: Duration = Duration::from_secs(60);

const TENANTS: &str = "virtualclusterinstances.management.loft.sh";
/// The load balancer and the regional gateways, with the third byte of their addresses.
const ENDPOINTS: [(&str, u8); 4] = [("load balancer", 0), ("eu", 1), ("us", 2), ("ap", 3)];
/// Users whose access is revoked in different ways, followed by a bystander.
const USERS: [&str; 6] = ["ann", "bob", "cat", "dan", "eve", "fay"];
const BYSTANDER: usize = 5;

/// Returns the API for a kind of the management API.
fn kind(client: &kube::Client, group: &str, kind: &str, plural: &str) -> Api<DynamicObject> {
    let resource = ApiResource {
        group: group.into(),
        version: "v1".into(),
        api_version: format!("{group}/v1"),
        kind: kind.into(),
        plural: plural.into(),
    };
    Api::all_with(client.clone(), &resource)
}

struct AccessApis {
    users: Api<DynamicObject>,
    teams: Api<DynamicObject>,
    projects: Api<DynamicObject>,
    keys: Api<DynamicObject>,
}

async fn merge(api: &Api<DynamicObject>, name: &str, patch: Value) -> Result<()> {
    let done = api.patch(name, &PatchParams::default(), &Patch::Merge(patch)).await;
    done.map(|_| ()).with_context(|| format!("patch {name}"))
}

impl AccessApis {
    fn new(client: &kube::Client) -> Self {
        let loft = |name: &str, plural: &str| kind(client, "management.loft.sh", name, plural);
        Self {
            users: loft("User", "users"),
            teams: loft("Team", "teams"),
            projects: loft("Project", "projects"),
            keys: kind(client, "storage.loft.sh", "AccessKey", "accesskeys"),
        }
    }

    /// Builds the project's member list, omitting `without`. `dan` is a member only through a team.
    fn members(without: &str) -> Value {
        let own = USERS.iter().filter(|name| !["dan", without].contains(*name));
        let member = |kind: &str, name: &str| json!({ "kind": kind, "name": name, "clusterRole": "loft-management-project-admin" });
        let members = own.map(|name| member("User", name)).chain([member("Team", "ops")]);
        json!({ "spec": { "members": members.collect::<Vec<_>>() } })
    }

    async fn create(&self, api: &Api<DynamicObject>, name: &str, spec: Value) -> Result<DynamicObject> {
        let object: DynamicObject = serde_json::from_value(json!({ "metadata": { "name": name }, "spec": spec }))?;
        api.create(&PostParams::default(), &object)
            .await
            .with_context(|| format!("make {name}"))
    }

    /// Creates all users and returns their keys.
    async fn grant_all(&self) -> Result<Vec<String>> {
        let mut keys = Vec::new();
        for name in USERS {
            self.create(&self.users, name, json!({ "username": name })).await?;
            let created = self
                .create(&self.keys, &format!("of-{name}"), json!({ "user": name }))
                .await?;
            keys.push(
                created.data["spec"]["key"]
                    .as_str()
                    .context("no access key was returned")?
                    .to_owned(),
            );
        }
        self.create(&self.teams, "ops", json!({ "users": ["dan"] })).await?;
        merge(&self.projects, "default", Self::members("")).await?;
        Ok(keys)
    }

    /// Revokes the access of `USERS[user]` and returns a description of how.
    async fn revoke(&self, user: usize) -> Result<&'static str> {
        match user {
            0 => merge(&self.keys, "of-ann", json!({ "spec": { "disabled": true } })).await?,
            1 => self.keys.delete("of-bob", &DeleteParams::default()).await.map(|_| ())?,
            2 => merge(&self.users, "cat", json!({ "spec": { "disabled": true } })).await?,
            3 => merge(&self.teams, "ops", json!({ "spec": { "users": [] } })).await?,
            _ => merge(&self.projects, "default", Self::members("eve")).await?,
        }
        let what = [
            "key disabled",
            "key deleted",
            "user disabled",
            "out of the team",
            "out of the project",
        ];
        Ok(what[user.min(4)])
    }
}

/// A long-running kubectl session.
struct Session {
    what: String,
    child: Background,
    lines: mpsc::Receiver<String>,
}

impl Session {
    fn start(what: String, mut command: Command) -> Result<Self> {
        command
            .stdin(Stdio::null())
            .stdout(Stdio::piped())
            .stderr(Stdio::null());
        let mut child = command.spawn().context("start kubectl")?;
        let stdout = BufReader::new(child.stdout.take().context("capture the child's stdout")?);
        let (sender, lines) = mpsc::channel();
        std::thread::spawn(move || {
            for line in stdout.lines().map_while(|line| line.ok()) {
                if sender.send(line).is_err() {
                    return;
                }
            }
        });
        Ok(Self {
            what,
            child: Background(child),
            lines,
        })
    }

    /// Waits for a line that contains `word`.
    fn wait_for_line(&self, word: &str) -> Result<()> {
        let end = Instant::now() + TIMEOUT;
        loop {
            match self.lines.recv_timeout(end.saturating_duration_since(Instant::now())) {
                Ok(line) if line.contains(word) => return Ok(()),
                Ok(_) => {}
                Err(error) => bail!("the error of {} does not contain {word:?}: {error}", self.what),
            }
        }
    }

    /// Waits for a new line from the loop in the pod.
    fn check_output(&self) -> Result<()> {
        self.lines.try_iter().for_each(drop);
        self.wait_for_line("tick")
    }

    fn has_exited(&mut self) -> Result<bool> {
        Ok(self.child.0.try_wait()?.is_some())
    }
}

/// The sessions of one user. Each user's sessions are spread over the endpoints differently.
struct Sessions {
    watches: [Session; 2],
    shells: [Session; 2],
    forward: Session,
}

impl Sessions {
    fn open(installation: &Installation, user: usize, key: &str, pod: &str) -> Result<Self> {
        let ca = installation.ca_file();
        let kubectl_for = |offset: usize, title: &str, path: &str| {
            let (endpoint, host) = ENDPOINTS[(user + offset) % ENDPOINTS.len()];
            let mut command = installation.kubectl_command("", &[]);
            // Keep the administrator's kubeconfig out of this session.
            command.env("KUBECONFIG", installation.scratch_path("none"));
            let url = format!("https://{}:8443/kubernetes{path}", installation.ip(host, 1));
            command.args(["--server", &url, "--token", key, "--certificate-authority", &ca]);
            (format!("{title} through {endpoint}"), command)
        };
        let tenant = "/project/default/virtualcluster/work";
        let watch = |offset, title: &str, path: &str, (namespace, what): (&str, &str)| {
            let (title, mut command) = kubectl_for(offset, title, path);
            command.args(["get", what, "-n", namespace, "--watch-only", "--request-timeout=0"]);
            command.args(["-o", "name"]);
            Session::start(title, command)
        };
        let shell = |offset, title: &str, websocket: &str| {
            let (title, mut command) = kubectl_for(offset, title, tenant);
            command.env("KUBECTL_REMOTE_COMMAND_WEBSOCKETS", websocket);
            command.args(["exec", "--request-timeout=0", pod, "--", "sh", "-c"]);
            command.arg("while echo tick; do sleep 0.5; done");
            Session::start(title, command)
        };
        let (title, mut forward) = kubectl_for(4, "port-forward", tenant);
        forward.args(["port-forward", "--request-timeout=0", pod, ":80"]);
        Ok(Self {
            watches: [
                watch(0, "watch of the management API", "/management", ("p-default", TENANTS))?,
                watch(1, "watch of the tenant", tenant, ("default", "configmaps"))?,
            ],
            shells: [
                shell(2, "exec by WebSocket", "true")?,
                shell(3, "exec by SPDY", "false")?,
            ],
            forward: Session::start(title, forward)?,
        })
    }

    fn iter_mut(&mut self) -> impl Iterator<Item = &mut Session> {
        self.watches
            .iter_mut()
            .chain(&mut self.shells)
            .chain([&mut self.forward])
    }

    /// Waits for all sessions to end, and returns how long after `acknowledged` each one did.
    fn wait_for_exit(&mut self, acknowledged: Instant) -> Result<Vec<(String, Duration)>> {
        let mut ended: Vec<(String, Duration)> = Vec::new();
        eventually_within("the sessions to end", REVOCATION_LIMIT, || {
            for session in self.iter_mut() {
                if !ended.iter().any(|(what, _)| *what == session.what) && session.has_exited()? {
                    ended.push((session.what.clone(), acknowledged.elapsed()));
                }
            }
            ensure!(ended.len() == 5, "ended so far: {ended:?}");
            Ok(())
        })?;
        Ok(ended)
    }
}

/// Opens the sessions of all users and checks that each one is live.
async fn open_all_sessions(installation: &Installation, apis: &AccessApis, context: &str) -> Result<Vec<Sessions>> {
    let keys = apis.grant_all().await?;
    installation.kubectl(context, "create deployment web --image=nginx")?;
    let pod = [
        "get",
        "pods",
        "-o",
        "jsonpath={.items[?(@.status.phase=='Running')].metadata.name}",
    ];
    let name = eventually("a running pod", || {
        let name = installation.kubectl(context, &pod)?;
        ensure!(!name.is_empty(), "no pod is running");
        Ok(name)
    })?;
    let mut all = Vec::new();
    for (user, key) in keys.iter().enumerate() {
        all.push(Sessions::open(installation, user, key, &name)?);
    }
    for sessions in &mut all {
        for shell in &mut sessions.shells {
            shell.check_output()?;
        }
        sessions.forward.wait_for_line("Forwarding from")?;
    }
    // Watches print nothing when they start, so modify the watched objects until they do.
    let mut number = 0;
    let mut silent = Vec::from_iter(all.iter().flat_map(|sessions| &sessions.watches));
    eventually("an event in every watch", || {
        number += 1;
        installation.management(&format!("label --overwrite {TENANTS} work n={number}"))?;
        installation.kubectl(
            context,
            &format!("label --overwrite configmaps kube-root-ca.crt n={number}"),
        )?;
        silent.retain(|watch| watch.lines.try_recv().is_err());
        ensure!(silent.is_empty(), "the {} has none", silent[0].what);
        Ok(())
    })?;
    Ok(all)
}

async fn check_user_revocation(installation: &Installation) -> Result<()> {
    let context = installation.create_tenant("work", "us")?;
    let apis = AccessApis::new(&installation.client(MANAGEMENT).await?);
    let mut all = open_all_sessions(installation, &apis, &context).await?;
    for (user, sessions) in all.iter_mut().enumerate().take(BYSTANDER) {
        let what = apis.revoke(user).await?;
        let acknowledged = Instant::now();
        let ended = sessions.wait_for_exit(acknowledged)?;
        println!("{what}:");
        for (session, after) in &ended {
            println!("  {session}: {} ms", after.as_millis());
        }
    }
    let bystander = &mut all[BYSTANDER];
    for shell in &mut bystander.shells {
        shell.check_output()?;
    }
    for session in bystander.iter_mut() {
        ensure!(!session.has_exited()?, "{} of an unaffected user exited", session.what);
    }
    Ok(())
}

/// Returns the cluster name of every agent session on every server.
fn agent_sessions(installation: &Installation) -> Result<Vec<String>> {
    let all = servers(installation)?;
    let agents = all
        .iter()
        .filter_map(|server| server["status"]["agents"].as_array())
        .flatten();
    let mut names: Vec<String> = agents.filter_map(|agent| agent.as_str().map(str::to_owned)).collect();
    names.sort();
    Ok(names)
}

/// Waits until exactly `agents` are connected, each to all servers.
fn wait_for_agents(installation: &Installation, agents: &[&str]) -> Result<()> {
    let started = Instant::now();
    let expected = Vec::from_iter(agents.iter().flat_map(|agent| [*agent; 3]));
    eventually_within("the agents", REVOCATION_LIMIT, || {
        let found = agent_sessions(installation)?;
        ensure!(found == expected, "{found:?}");
        Ok(())
    })?;
    println!("the agents are {agents:?} after {:.1?}", started.elapsed());
    Ok(())
}

fn check_agent_revocation(installation: &Installation) -> Result<()> {
    wait_for_agents(installation, &["ap", "eu", "us"])?;
    installation.hanse("agent revoke ap --yes")?;
    wait_for_agents(installation, &["eu", "us"])?;
    let remedy = "hanse agent token create --cluster ap";
    eventually("the revocation in `hanse status`", || {
        let message = installation.hanse("status -o wide")?;
        ensure!(message.contains(remedy) && message.contains("Revoked"), "{message}");
        Ok(())
    })?;
    ensure_fails(installation.hanse("create late --region ap"), "its agent was revoked")?;
    ensure!(ensure_fails(installation.hanse("start ap"), remedy)?.contains("was revoked"));
    installation.hanse("delete late --yes")?;
    let log = installation.region_dir("ap").join("log/agent.log");
    wait_for_text(remedy, || Ok(fs::read_to_string(&log)?))?;
    let token = installation.hanse("agent token create --cluster ap")?;
    fs::write(installation.region_dir("ap").join("run/enrolment.token"), token)?;
    wait_for_agents(installation, &["ap", "eu", "us"])?;
    installation.hanse("start ap")?;
    installation.management("delete clusters.management.loft.sh ap")?;
    wait_for_agents(installation, &["eu", "us"])
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn revocation_takes_effect_in_all_regions() -> Result<()> {
    let installation = Installation::new()?;
    installation.start("--exec-on-host")?;
    installation.disable_failover()?;
    check_user_revocation(&installation).await?;
    check_agent_revocation(&installation)?;
    let error = ensure_fails(installation.hanse("key create --user zoe"), "no user \"zoe\"")?;
    ensure!(
        error.contains("the users are: admin") && error.contains("hanse user create zoe"),
        "{error}"
    );
    installation.finish()
}

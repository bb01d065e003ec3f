//! The fixture for a whole installation, as one of its users sees it.

mod commands;
pub mod connected;
mod recovery;
mod shared;

pub use commands::Args;

use crate::processes::{self, Process};
use anyhow::{Context as _, Result, anyhow, bail, ensure};
use hanse_testkit::blocking::eventually;
use hanse_testkit::{AddressBlock, Run as _, hanse_binary};
use serde_json::Value;
use std::fs;
use std::net::Ipv4Addr;
use std::os::unix::fs::symlink;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::{Mutex, PoisonError};
use std::time::{Duration, Instant};

/// Kubeconfig context of the management API.
pub const MANAGEMENT: &str = "hanse_management";
/// Default regions of an installation.
pub const REGIONS: [&str; 3] = ["eu", "us", "ap"];

/// Relation between an [`Installation`] value and the processes behind it.
#[derive(Debug)]
enum Ownership {
    /// The processes end with the value.
    Owner { _lease: AddressBlock },
    /// The processes end with the test run.
    Shared,
    /// The value is only a login, as if on another machine. It needs no [`Installation::finish`].
    Guest,
}

/// An installation under test, with one user's working directory, login and kubeconfig.
///
/// A test uses [`Self::shared`] if it can, and otherwise starts its own with [`Self::up`]. It ends with
/// [`Self::finish`]. If it fails before that, its processes are stopped and the files are kept for inspection.
#[derive(Debug)]
pub struct Installation {
    dir: PathBuf,
    home: PathBuf,
    binary: PathBuf,
    block: u8,
    /// Project that commands use unless they name one. `None` leaves the choice to the CLI.
    project: Option<String>,
    deferred: Mutex<Vec<String>>,
    ownership: Ownership,
}

impl Installation {
    /// Starts an installation with the [`REGIONS`] and without tenants.
    ///
    /// # Errors
    ///
    /// Returns an error if `hanse up` fails.
    pub fn up() -> Result<Self> {
        Self::up_with_regions(&REGIONS)
    }

    /// Starts an installation like [`Self::up`], with the given regions.
    ///
    /// # Errors
    ///
    /// Returns an error if `hanse up` fails.
    pub fn up_with_regions(regions: &[&str]) -> Result<Self> {
        let installation = Self::new()?;
        installation.start(&["--regions", &regions.join(",")])?;
        Ok(installation)
    }

    /// Prepares the directory and the address block of an installation without starting it.
    ///
    /// # Errors
    ///
    /// Returns an error if either is not available.
    pub fn new() -> Result<Self> {
        let lease = AddressBlock::lease()?;
        Self::prepare(
            &std::env::temp_dir(),
            None,
            lease.number(),
            Ownership::Owner { _lease: lease },
        )
    }

    /// Creates a working directory in `parent`. By default, the home directory is inside it.
    fn prepare(parent: &Path, home: Option<&Path>, block: u8, ownership: Ownership) -> Result<Self> {
        // Another fixture in this process may already have installed it.
        let _first = rustls::crypto::aws_lc_rs::default_provider().install_default().is_ok();

        let binary = hanse_binary().canonicalize()?;
        let dir = tempfile::Builder::new().prefix("hanse-").tempdir_in(parent)?.keep();
        fs::create_dir(dir.join("bin"))?;
        symlink(&binary, dir.join("bin/hanse"))?;

        let installation = Self {
            home: home.map_or_else(|| dir.join("h"), Path::to_owned),
            dir,
            binary,
            block,
            project: None,
            deferred: Mutex::default(),
            ownership,
        };
        installation.add_tools(&["kubectl"])?;
        Ok(installation)
    }

    /// Builds a `hanse up` command with additional `flags`.
    pub fn up_command(&self, flags: &(impl Args + ?Sized)) -> Command {
        let mut command = self.hanse_command();
        command.args(["up", "--no-tenant", "--address-block", &self.block.to_string()]);
        command.args(flags.words()).env("HANSE_HOME", &self.home);
        command
    }

    /// Runs `hanse up` with additional `flags`, and adds the context [`MANAGEMENT`].
    ///
    /// # Errors
    ///
    /// Returns an error if either command fails.
    pub fn start(&self, flags: &(impl Args + ?Sized)) -> Result<()> {
        self.up_command(flags).run()?;
        self.hanse("connect --management --no-switch").map(drop)
    }

    /// Runs `hanse up`, which starts whatever is not running, and returns how long it took.
    ///
    /// # Errors
    ///
    /// Returns an error if the command fails.
    pub fn ensure_up(&self) -> Result<Duration> {
        let started = Instant::now();
        self.up_command("").run()?;
        Ok(started.elapsed())
    }

    fn log_in_as_admin(parent: &Path, home: &Path, ownership: Ownership) -> Result<Self> {
        let read = |file| fs::read_to_string(home.join(file)).context(format!("read {file} in {}", home.display()));
        let plan = read("installation.toml")?;
        let block = plan.lines().find_map(|line| line.strip_prefix("address_block = "));
        let block = block.context("find the address block")?.parse()?;
        Self::prepare(parent, Some(home), block, ownership)?.log_in(&read("pki/admin.key")?)
    }

    fn log_in(self, access_key: &str) -> Result<Self> {
        let key = self.write("access.key", access_key)?;
        self.hanse(&[
            "login",
            &self.url(),
            "--ca-file",
            &self.ca_file(),
            "--access-key-file",
            &key,
        ])?;
        self.hanse("connect --management")?;
        Ok(self)
    }

    /// Logs in with another access key. That user has the same project and tools, and only the context [`MANAGEMENT`].
    ///
    /// # Errors
    ///
    /// Returns an error if the key is rejected.
    pub fn as_user(&self, access_key: &str) -> Result<Self> {
        let mut user = Self::prepare(&std::env::temp_dir(), Some(&self.home), self.block, Ownership::Guest)?;
        user.project.clone_from(&self.project);
        for entry in fs::read_dir(self.dir.join("bin"))? {
            user.add_tools(&[&entry?.file_name().to_string_lossy()])?;
        }
        user.log_in(access_key)
    }

    /// Creates a user who has `role` in the project, and logs in as that user.
    ///
    /// # Errors
    ///
    /// Returns an error if a command fails.
    pub fn add_user(&self, name: &str, role: &str) -> Result<Self> {
        self.hanse(&["user", "create", name])?;
        self.hanse(&["member", "add", "--user", name, "--role", role])?;
        self.as_user(&self.hanse(&["key", "create", name, "--user", name])?)
    }

    /// Creates a project that requires no template. Later commands use it.
    ///
    /// # Errors
    ///
    /// Returns an error if the command fails.
    pub fn create_project(&mut self, name: &str) -> Result<()> {
        self.hanse(&["project", "create", name, "--require-template=false"])?;
        self.project = Some(name.to_owned());
        Ok(())
    }

    fn project(&self) -> &str {
        self.project.as_deref().unwrap_or("default")
    }

    /// Returns B of the installation's addresses, 127.B.0.0/16.
    pub const fn block(&self) -> u8 {
        self.block
    }

    /// Returns 127.B.`subnet`.`host`. The load balancer is in subnet 0, and the regions follow.
    pub const fn ip(&self, subnet: u8, host: u8) -> Ipv4Addr {
        Ipv4Addr::new(127, self.block, subnet, host)
    }

    /// Returns the path of the CA certificate, as a command-line argument.
    pub fn ca_file(&self) -> String {
        self.home.join("pki/ca.pem").display().to_string()
    }

    /// Returns the working directory of this user's commands.
    pub fn dir(&self) -> &Path {
        &self.dir
    }

    /// Returns the path of `name` in the working directory.
    pub fn scratch_path(&self, name: &str) -> PathBuf {
        self.dir().join(name)
    }

    /// Returns the installation's home directory.
    pub fn home(&self) -> PathBuf {
        self.home.clone()
    }

    /// Returns the URL of the load balancer, which clients use.
    pub fn url(&self) -> String {
        format!("https://127.{}.0.1:8443", self.block)
    }

    /// Returns the path of the kubeconfig.
    pub fn kubeconfig(&self) -> PathBuf {
        self.dir().join("kubeconfig")
    }

    /// Returns the gateway addresses of the default regions, in order.
    pub fn gateways(&self) -> [String; 3] {
        [1, 2, 3].map(|region| format!("127.{}.{region}.1:8443", self.block))
    }

    /// Creates the tenant cluster `name` in `region`, connects to it, and returns its kubeconfig context.
    ///
    /// # Errors
    ///
    /// Returns an error if either command fails.
    pub fn create_tenant(&self, name: &str, region: &str) -> Result<String> {
        let started = Instant::now();
        self.hanse(&["create", name, "--region", region, "--simulated-nodes", "1"])?;
        println!("tenant {name} in {region} is ready after {:.1?}", started.elapsed());
        self.hanse(&["connect", name])?;
        Ok(format!("hanse_{name}_{}", self.project()))
    }

    /// Waits until `tenant` has a ready standby, and returns the name of the connected cluster that runs it.
    ///
    /// # Errors
    ///
    /// Returns an error on timeout.
    pub fn wait_for_standby(&self, tenant: &str) -> Result<String> {
        eventually("a ready standby", || {
            let status = self.json(&["get", tenant])?["status"].take();
            let standby = &status["placement"]["standby"];
            let cluster = standby["cluster"].as_str().filter(|_| standby["ready"] == true);
            cluster.map(str::to_owned).with_context(|| status.to_string())
        })
    }

    /// Turns failover on again for `tenant`, after [`Self::disable_failover`]. Waits until its `standby` has been
    /// promoted and has another standby.
    ///
    /// # Errors
    ///
    /// Returns an error on timeout, or if the tenant failed over in another way.
    pub fn allow_promotion(&self, tenant: &str, standby: &str) -> Result<()> {
        self.hanse("placement-policy create failover --failover=true")?;
        self.hanse(&["update", tenant, "--placement-policy=failover", "--yes", "--no-wait"])?;

        let placement = eventually("the promotion, and a new standby", || {
            let placement = self.json(&["get", tenant])?["status"]["placement"].take();
            let has_standby = placement["standby"]["ready"] == true;
            ensure!(placement["cluster"] == standby && has_standby, "{placement}");
            Ok(placement)
        })?;

        let last = placement["history"].as_array().and_then(|history| history.last());
        let is_promotion = last.is_some_and(|change| change["reason"] == "Failover" && change["promoted"] == true);
        ensure!(is_promotion, "{placement}");
        Ok(())
    }

    /// Turns off failover in the project, for a test in which a tenant must stay on a host that goes away.
    ///
    /// # Errors
    ///
    /// Returns an error if the placement policy cannot be created or selected.
    pub fn disable_failover(&self) -> Result<()> {
        self.hanse(&["placement-policy", "create", "no-failover", "--failover=false"])?;
        self.hanse(&[
            "project",
            "update",
            self.project(),
            "--placement-policy=no-failover",
            "--yes",
        ])?;
        Ok(())
    }

    /// Returns the process with `role` (`server` or `agent`) in `region`, or the load balancer if `region` is empty.
    ///
    /// # Errors
    ///
    /// Returns an error if the process is not running.
    pub fn process(&self, role: &str, region: &str) -> Result<Process> {
        let run = if region.is_empty() {
            self.home().join("run")
        } else {
            self.region_dir(region).join("run")
        };
        let process = processes::read_pid_file(&run.join(format!("{role}.pid")), "start")?;
        if process.is_alive() {
            Ok(process)
        } else {
            bail!("{role} {region} is not running")
        }
    }

    /// Returns the directory of a region.
    pub fn region_dir(&self, region: &str) -> PathBuf {
        self.home().join("regions").join(region)
    }

    /// Returns the tenant processes in `region`.
    ///
    /// # Errors
    ///
    /// Returns an error if the agent's directory cannot be read.
    pub fn tenant_processes(&self, region: &str) -> Result<std::collections::BTreeMap<String, Process>> {
        processes::tenant_processes(&self.region_dir(region).join("agent"))
    }

    /// Returns the store sockets of the running API servers, as `unix://PATH`.
    pub fn store_sockets(&self) -> Vec<String> {
        let processes = self.all_processes();
        let args = processes.iter().flat_map(|(_, line)| line.split_whitespace());
        let sockets = args.filter_map(|arg| arg.strip_prefix("--etcd-servers="));
        sockets.map(str::to_owned).collect()
    }

    /// Returns every process of this installation, with its command line.
    pub fn all_processes(&self) -> Vec<(Process, String)> {
        processes::find_by_cmdline(&self.home().display().to_string())
    }

    /// Returns the output of `hanse status -o json`.
    ///
    /// # Errors
    ///
    /// Returns an error if the command fails or its output is not JSON.
    pub fn status(&self) -> Result<Value> {
        self.json("status")
    }

    /// Returns the name and the Raft group ID of the store group of `tenant`, once it is not moving and has left the
    /// built-in group, in which the first tenants of an installation may start.
    ///
    /// # Errors
    ///
    /// Returns an error on timeout.
    pub fn store_group(&self, tenant: &str) -> Result<(String, u64)> {
        eventually("the store group", || {
            let store = self.json(&["get", tenant])?["status"]["store"].take();
            let name = store["group"]
                .as_str()
                .filter(|name| *name != "tenants" && store["migration"].is_null());
            let name = name.with_context(|| format!("status.store is {store}"))?;
            let id = self.json(&["store-group", "get", name])?["status"]["id"].as_u64();
            anyhow::Ok((name.to_owned(), id.context("the group has no ID")?))
        })
    }

    /// Returns the region of the leader of Raft group `group`. Retries while no leader is reported.
    ///
    /// # Errors
    ///
    /// Returns an error if there is no leader in time.
    pub fn leader(&self, group: u64) -> Result<String> {
        eventually("a leader", || self.leader_now(group))
    }

    fn leader_now(&self, group: u64) -> Result<String> {
        let status = self.status()?;
        let servers = status["servers"].as_array().map(Vec::as_slice).unwrap_or_default();
        let is_leader = |server: &&Value| {
            let groups = server["status"]["groups"]
                .as_array()
                .map(Vec::as_slice)
                .unwrap_or_default();
            groups
                .iter()
                .any(|g| g["group"].as_u64().unwrap_or(0) == group && g["role"] == "Leader")
        };
        let leader = servers
            .iter()
            .find(is_leader)
            .and_then(|server| server["spec"]["region"].as_str());
        leader
            .map(str::to_owned)
            .ok_or_else(|| anyhow!("group {group} has no leader in {servers:?}"))
    }

    /// Runs a script when the test ends, even if it fails. The script that was added last runs first.
    pub fn defer(&self, script: &str) {
        let mut deferred = self.deferred.lock().unwrap_or_else(PoisonError::into_inner);
        deferred.push(script.to_owned());
    }

    fn run_deferred(&mut self) {
        let scripts = std::mem::take(self.deferred.get_mut().unwrap_or_else(PoisonError::into_inner));
        for error in scripts.iter().rev().filter_map(|script| self.run(script).err()) {
            eprintln!("cannot clean up: {error:#}");
        }
    }

    /// Ends a successful test, and removes what it has started.
    ///
    /// # Errors
    ///
    /// Returns an error if any process or file is left behind.
    pub fn finish(mut self) -> Result<()> {
        self.run_deferred();
        if let Ownership::Owner { .. } = self.ownership {
            let regions = fs::read_dir(self.home.join("regions")).into_iter().flatten();
            let links = regions.flatten().map(|region| region.path().join("agent/shared"));
            let dirs = Vec::from_iter(links.filter_map(|link| link.read_link().ok()).chain([self.home()]));
            self.hanse("down --delete")?;
            for dir in dirs {
                ensure!(!dir.exists(), "`down --delete` left {}", dir.display());
            }
            let leftovers = self.all_processes();
            ensure!(leftovers.is_empty(), "processes outlived `down`: {leftovers:?}");
        }
        fs::remove_dir_all(&self.dir).context("remove the directory")
    }

    fn stop(&self) -> Result<()> {
        let mut outcome = self.hanse("down").map(drop);
        for (process, line) in processes::find_by_cmdline(&self.dir.display().to_string()) {
            eprintln!("killing a leftover process: {line}");
            outcome = outcome.and(process.kill());
        }
        outcome
    }
}

impl Drop for Installation {
    fn drop(&mut self) {
        if !self.dir.exists() {
            return;
        }
        self.run_deferred();
        let outcome = match self.ownership {
            Ownership::Owner { .. } => self.stop(),
            Ownership::Shared => Ok(()),
            Ownership::Guest => fs::remove_dir_all(&self.dir).context("remove the directory"),
        };
        if let Err(error) = outcome {
            eprintln!("cannot clean up: {error:#}");
        }
        if self.dir.exists() {
            eprintln!("the installation's files are kept in {}", self.home.display());
        }
    }
}

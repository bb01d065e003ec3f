//! Empty Linux machines in the lab's regions, for tests of the installation guide.
//!
//! A machine is a container that runs the host's systemd on a copy-on-write view of the host's files. It is reachable
//! as `NAME.example.com`. Its processes and mounts end with the thread that started it.

use super::namespace::{self, Namespace};
use super::relay::Relay;
use super::{Fault, network, tools};
use anyhow::{Context as _, Result, ensure};
use hanse_base::rng::{Rng as _, SystemRng};
use hanse_testkit::Run as _;
use hanse_testkit::blocking::eventually_within;
use std::collections::BTreeMap;
use std::fs;
use std::path::{Path, PathBuf};
use std::process::{Child, Command};
use std::time::Duration;
use tempfile::TempDir;

/// Name of the machine outside all regions. It reaches the others without delay, like a global load balancer.
pub const GLOBAL: &str = "hanse";

const PATH: &str = "/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin";
/// The controllers with which an agent limits its tenants.
const CONTROLLERS: [&str; 3] = ["memory", "cpu", "pids"];
/// Directory of the host's cgroups.
const CGROUP_DIR: &str = "/sys/fs/cgroup";
/// Time limit of a script, and of waiting for a condition.
const TIMEOUT: Duration = Duration::from_secs(300);

/// Running machines. Dropping the value removes them.
#[derive(Debug)]
pub struct Machines {
    id: String,
    dir: TempDir,
    /// The cgroup v2 that contains one for each machine.
    cgroup: PathBuf,
    /// The same for each hierarchy of cgroup v1 that has one of [`CONTROLLERS`].
    v1_cgroups: Vec<PathBuf>,
    namespaces: Vec<Namespace>,
    /// The parent process of each machine's systemd.
    running: BTreeMap<String, Child>,
    relay: Option<Relay>,
}

impl Machines {
    /// Boots [`GLOBAL`] and `machines`, which are pairs of a name and a region. Every machine has `files`, which are
    /// pairs of a path on the host and a path on the machine.
    ///
    /// # Errors
    ///
    /// Returns an error if the host cannot run a lab, lacks overlayfs or cgroup v2, or a machine does not boot.
    pub fn boot(machines: &[(&str, &str)], files: &[(PathBuf, String)]) -> Result<Self> {
        tools::preflight()?;

        let id = format!("hanse-machines-{}", &SystemRng.uuid()[..8]);
        let own_cgroups = fs::read_to_string("/proc/self/cgroup")?;
        let v1_parents = v1_parents(&own_cgroups);
        let mut this = Self {
            dir: TempDir::with_prefix(&id)?,
            cgroup: v2_parent(&own_cgroups)?.join(&id),
            v1_cgroups: v1_parents.iter().map(|parent| parent.join(&id)).collect(),
            id,
            namespaces: Vec::new(),
            running: BTreeMap::new(),
            relay: None,
        };
        for cgroup in this.cgroups() {
            fs::create_dir(cgroup).context("create a cgroup")?;
        }
        if v1_parents.is_empty() {
            let enable = CONTROLLERS.map(|name| format!("+{name}")).join(" ");
            fs::write(this.cgroup.join("cgroup.subtree_control"), enable).context("enable the controllers")?;
        }
        fs::create_dir(this.dir.path().join("layers"))?;

        let hub = this.create_namespace(GLOBAL)?;
        network::assign(&hub, &[network::HUB_ADDRESS])?;
        let mut hosts = format!("127.0.0.1 localhost\n{} {GLOBAL}.example.com\n", network::HUB_ADDRESS);
        for (number, (name, region)) in (1..).zip(machines) {
            let address = network::address(network::region_index(region)?, number);
            network::attach(&hub, name, &this.create_namespace(name)?, &[address])?;
            hosts.push_str(&format!("{address} {name}.example.com\n"));
        }
        fs::write(this.dir.path().join("hosts"), hosts)?;

        this.relay = Some(Relay::start(&hub, 0)?);
        for name in machines.iter().map(|(name, _)| *name).chain([GLOBAL]) {
            this.boot_one(name, files).with_context(|| format!("boot {name}"))?;
        }
        Ok(this)
    }

    fn cgroups(&self) -> impl Iterator<Item = &PathBuf> {
        std::iter::once(&self.cgroup).chain(&self.v1_cgroups)
    }

    fn namespace(&self, name: &str) -> Namespace {
        Namespace(format!("{}-{name}", self.id))
    }

    fn create_namespace(&mut self, name: &str) -> Result<Namespace> {
        let namespace = self.namespace(name);
        self.namespaces.push(namespace.clone());
        namespace.create()?;
        Ok(namespace)
    }

    fn boot_one(&mut self, name: &str, files: &[(PathBuf, String)]) -> Result<()> {
        const LAUNCH: &str = r#"for cgroup in $0; do mkdir "$cgroup"; echo $$ > "$cgroup/cgroup.procs"; done
            exec setpriv --pdeathsig KILL unshare --mount --pid --uts --ipc --cgroup --kill-child sh -ec "$@""#;
        let cgroups = Vec::from_iter(self.cgroups().map(|parent| parent.join(name).display().to_string()));

        let mut command = self.namespace(name).command(Path::new("sh"));
        command.env("PATH", PATH).args(["-ec", LAUNCH]).arg(cgroups.join(" "));
        command
            .args([include_str!("boot.sh"), "boot"])
            .arg(self.dir.path())
            .arg(name);

        for (source, target) in files {
            command.arg(source).arg(target);
        }

        let child = self.running.entry(name.to_owned()).or_insert(command.spawn()?);
        // Until systemd has moved itself, the machine's root may still be the host's, so no script may run there.
        let scope = self.cgroup.join(name).join("init.scope");
        eventually_within("systemd", TIMEOUT, || {
            scope.exists() || !matches!(child.try_wait(), Ok(None))
        })?;
        ensure!(scope.exists(), "systemd did not start");
        self.wait_until(name, "systemctl is-active systemd-journald")?;

        // systemd has made all of 127.0.0.0/8 local again.
        self.namespace(name).ip("address delete 127.0.0.1/8 dev lo")
    }

    /// Builds a command that runs `script` as root on the machine `name`, and stops at the first failure.
    fn shell(&self, name: &str, script: &str) -> Result<Command> {
        let parent = self
            .running
            .get(name)
            .with_context(|| format!("there is no machine {name}"))?
            .id();

        let mut command = tools::command("nsenter");
        command.env_clear().env("PATH", PATH).env("HOME", "/root");
        command.args([
            format!("--target={parent}"),
            format!("--pid=/proc/{parent}/ns/pid_for_children"),
        ]);
        command.args(["--mount", "--net", "--uts", "--ipc", "env", "--chdir=/root", "timeout"]);
        command.arg(TIMEOUT.as_secs().to_string()).args(["bash", "-ec", script]);
        Ok(command)
    }

    /// Runs `script` as root in `/root` of the machine `name`, and returns its standard output.
    ///
    /// # Errors
    ///
    /// Returns an error if any of its commands fails.
    pub fn run(&self, name: &str, script: &str) -> Result<String> {
        self.shell(name, script)?.run().with_context(|| format!("on {name}"))
    }

    /// Runs `script` until it succeeds.
    ///
    /// # Errors
    ///
    /// Returns its last error after five minutes.
    pub fn wait_until(&self, name: &str, script: &str) -> Result<()> {
        eventually_within("a script to succeed", TIMEOUT, || self.run(name, script).map(drop))
    }

    /// Applies a fault of the network between the regions.
    pub fn inject(&self, fault: &Fault) {
        if let Some(relay) = &self.relay {
            relay.add(fault);
        }
    }

    /// Silently drops all UDP packets that the machine `name` sends, as a firewall would.
    ///
    /// # Errors
    ///
    /// Returns an error if the kernel lacks policy routing.
    pub fn block_udp(&self, name: &str) -> Result<()> {
        let lines = [
            "link add name drop arp off up type veth peer name dropped",
            "link set dev dropped up",
            "address add 192.0.2.1/32 dev drop",
            "route add default dev drop table 100",
            "rule add ipproto 17 table 100",
        ];
        lines.into_iter().try_for_each(|line| self.namespace(name).ip(line))
    }

    /// Runs `action` while the machine `name` cannot connect to the TCP `port` of any other.
    ///
    /// # Errors
    ///
    /// Returns an error if the kernel lacks policy routing, or `action` fails.
    pub fn with_closed_port<T>(&self, name: &str, port: u16, action: impl FnOnce() -> Result<T>) -> Result<T> {
        let rule = format!("ipproto 6 dport {port} unreachable");
        self.namespace(name).ip(&format!("rule add {rule}"))?;
        let outcome = action();
        self.namespace(name).ip(&format!("rule delete {rule}"))?;
        outcome
    }

    /// Cuts the power of the machine `name`. Its peers get no notice.
    ///
    /// # Errors
    ///
    /// Returns an error if its processes do not end.
    pub fn power_off(&self, name: &str) -> Result<()> {
        self.namespace(name).ip("route flush dev wan")?;
        namespace::kill_all(&[self.namespace(name)])
    }

    fn remove(&mut self) -> Result<()> {
        namespace::kill_all(&self.namespaces)?;
        for child in self.running.values_mut() {
            child.wait()?;
        }
        self.namespaces.iter().try_for_each(Namespace::delete)?;
        tools::command("find")
            .args(self.cgroups())
            .args(["-type", "d", "-delete"])
            .run()
            .map(drop)
    }
}

impl Drop for Machines {
    fn drop(&mut self) {
        if let Err(error) = self.remove() {
            eprintln!("cannot remove {}: {error:#}", self.id);
        }
    }
}

/// Returns the cgroup v2 below which the machines run. `own` is the content of `/proc/self/cgroup`.
///
/// Only the root can have both processes and children with controllers, so it is used where it has the controllers.
fn v2_parent(own: &str) -> Result<PathBuf> {
    let root = Path::new(CGROUP_DIR);
    if root.join("cgroup.controllers").exists() {
        return Ok(root.to_owned());
    }

    let unified = root.join("unified");
    let path = own.lines().find_map(|line| line.strip_prefix("0::/"));
    let path = path.filter(|_| unified.join("cgroup.controllers").exists());
    Ok(unified.join(path.context("simulated machines need a mounted cgroup v2 hierarchy")?))
}

/// Returns this process's cgroup in each hierarchy of cgroup v1 that has one of [`CONTROLLERS`].
fn v1_parents(own: &str) -> Vec<PathBuf> {
    let parent = |line: &str| {
        let (controllers, path) = line.split_once(':')?.1.split_once(":/")?;
        let is_needed = controllers.split(',').any(|name| CONTROLLERS.contains(&name));
        is_needed.then(|| Path::new(CGROUP_DIR).join(controllers).join(path))
    };
    own.lines().filter_map(parent).collect()
}

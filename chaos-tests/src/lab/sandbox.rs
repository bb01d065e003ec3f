//! Everything that a lab creates on the machine, and its removal.
//!
//! A lab has a random ID, which names its directory in [`LABS_DIR`] and its namespaces. The directory is created first
//! and removed last, and its owner holds a lock on it. A directory without a lock therefore proves that a lab was
//! killed, and identifies all that it left.

use super::namespace::{self, Namespace};
use super::{Options, REGIONS, disk, network, tools};
use anyhow::{Context as _, Result};
use hanse_base::fault_injection::PLANTED_BUG_VARIABLE;
use hanse_base::rng::{Rng as _, SystemRng};
use hanse_testkit::{Run as _, checked_stdout};
use std::fs::{self, DirBuilder, File};
use std::os::unix::fs::{DirBuilderExt as _, symlink};
use std::path::{Path, PathBuf};
use std::process::Command;

/// Directory of all labs on this machine. Only root can write to it.
const LABS_DIR: &str = "/var/lib/hanse-lab";
/// Number of hexadecimal digits in an ID.
const ID_LENGTH: usize = 8;
/// Name of the namespace of the relay, the load balancer and the CLI.
const HUB: &str = "hub";

/// Names and paths of one lab.
#[derive(Clone, Debug)]
pub(super) struct Layout {
    id: String,
    /// Home directory of the installation.
    pub(super) home: PathBuf,
    hanse: PathBuf,
    env: Vec<(String, String)>,
}

impl Layout {
    fn new(id: &str, options: &Options) -> Result<Self> {
        let hanse = options.hanse.canonicalize();
        Ok(Self {
            id: id.to_owned(),
            home: Path::new(LABS_DIR).join(id).join("home"),
            hanse: hanse.with_context(|| format!("find the hanse binary {}", options.hanse.display()))?,
            env: options.env.clone(),
        })
    }

    /// Returns the lab's directory.
    pub(super) fn dir(&self) -> PathBuf {
        Path::new(LABS_DIR).join(&self.id)
    }

    /// Returns a path in the directory of `region`.
    pub(super) fn in_region(&self, region: &str, path: &str) -> PathBuf {
        self.home.join("regions").join(region).join(path)
    }

    /// Returns the mount point of the disk of the server in `region`.
    pub(super) fn disk(&self, region: &str) -> PathBuf {
        self.in_region(region, "server")
    }

    /// Returns the namespace of `region`.
    pub(super) fn namespace(&self, region: &str) -> Namespace {
        Namespace(format!("hanse-lab-{}-{region}", self.id))
    }

    /// Returns the namespace of the relay, the load balancer and the CLI.
    pub(super) fn hub(&self) -> Namespace {
        self.namespace(HUB)
    }

    /// Returns all namespaces.
    pub(super) fn namespaces(&self) -> Vec<Namespace> {
        let names = REGIONS.into_iter().chain([HUB]);
        names.map(|name| self.namespace(name)).collect()
    }

    /// Builds a `hanse` command that runs in `namespace`.
    pub(super) fn hanse(&self, namespace: &Namespace) -> Command {
        let mut command = namespace.command(&self.hanse);
        self.set_environment(&mut command);
        command
    }

    /// Keeps `command` away from the user's own installation, logins and proxy.
    fn set_environment(&self, command: &mut Command) {
        for name in ["HANSE_SERVER", "HTTPS_PROXY", "https_proxy", "ALL_PROXY", "all_proxy"] {
            command.env_remove(name);
        }
        command.env("HANSE_HOME", &self.home);
        command.env("HANSE_CONFIG", self.dir().join("login.toml"));
        command.env("KUBECONFIG", self.dir().join("kubeconfig"));
        command.envs(self.env.iter().map(|(name, value)| (name, value)));
    }

    /// Creates the installation by running `hanse up` in the hub, and kills its processes.
    pub(super) async fn install(&self) -> Result<()> {
        let mut up = tokio::process::Command::from(self.hanse(&self.hub()));
        up.args(["up", "--no-tenant", "--regions", &REGIONS.join(",")]);
        up.args(["--address-block", &network::ADDRESS_BLOCK.to_string()]);
        up.env_remove(PLANTED_BUG_VARIABLE).kill_on_drop(true);
        checked_stdout("hanse up", up.output().await.context("run hanse up")?)?;

        // A build with debug assertions writes longer Raft timeouts, but the results must show the defaults.
        for config in REGIONS.map(|region| self.in_region(region, "server.toml")) {
            let text = fs::read_to_string(&config)?;
            let is_kept = |line: &&str| !line.starts_with("heartbeat_ms") && !line.starts_with("election_ms");
            fs::write(config, String::from_iter(text.split_inclusive('\n').filter(is_kept)))?;
        }

        namespace::kill_all(&[self.hub()])
    }

    /// Removes whatever exists of the lab.
    fn remove(&self) -> Result<()> {
        namespace::kill_all(&self.namespaces())?;

        // `hanse down` removes the cgroups, user IDs and shared directories of the tenants.
        let mut down = tools::command(&self.hanse.to_string_lossy());
        self.set_environment(&mut down);
        let released = down.arg("down").run().map(drop);

        for region in REGIONS {
            disk::unmount(&self.disk(region))?;
        }
        self.namespaces().iter().try_for_each(Namespace::delete)?;

        released?;
        fs::remove_dir_all(self.dir()).with_context(|| format!("remove {}", self.dir().display()))
    }
}

/// The directory, namespaces and disks of a lab. Dropping it removes them, and kills the processes in them.
#[derive(Debug)]
pub(super) struct Sandbox {
    layout: Layout,
    logs: PathBuf,
    /// The lock on the directory, until it is removed.
    lock: Option<File>,
}

impl Sandbox {
    /// Removes the leftovers of killed labs and creates a new sandbox.
    pub(super) fn create(options: &Options) -> Result<Self> {
        let layout = Layout::new(&SystemRng.uuid()[..ID_LENGTH], options)?;
        let logs = std::path::absolute(options.dir.join("logs")).context("resolve the log directory")?;
        let created = DirBuilder::new().recursive(true).mode(0o700).create(LABS_DIR);
        created.with_context(|| format!("create {LABS_DIR}"))?;

        // This lock keeps other labs from seeing the new directory before it is locked.
        let all_labs = lock(Path::new(LABS_DIR))?;
        remove_abandoned(options)?;
        fs::create_dir(layout.dir()).context("create the lab's directory")?;
        let lock = Some(lock(&layout.dir())?);
        drop(all_labs);

        // From here on, an error drops the sandbox, which removes what has been created.
        let sandbox = Self { layout, logs, lock };
        sandbox.layout.namespaces().iter().try_for_each(Namespace::create)?;
        for region in REGIONS {
            disk::mount(&sandbox.layout.disk(region))?;
            link_logs(&sandbox.layout.in_region(region, "log"), &sandbox.logs.join(region))?;
        }
        link_logs(&sandbox.layout.home.join("log"), &sandbox.logs.join(HUB))?;
        Ok(sandbox)
    }

    pub(super) fn layout(&self) -> &Layout {
        &self.layout
    }

    /// Saves the tenants' logs and removes everything else, unless that has been tried already.
    pub(super) fn remove(&mut self) -> Result<()> {
        let Some(_lock) = self.lock.take() else { return Ok(()) };
        let killed = namespace::kill_all(&self.layout.namespaces());
        let saved = REGIONS.into_iter().try_for_each(|region| self.save_tenant_logs(region));
        self.layout.remove().and(killed).and(saved)
    }

    fn save_tenant_logs(&self, region: &str) -> Result<()> {
        // Either directory is missing until the agent has started a tenant.
        let list = |dir: PathBuf| fs::read_dir(dir).into_iter().flatten().flatten();
        for tenant in list(self.layout.in_region(region, "agent/tenants")) {
            for log in list(tenant.path().join("log")) {
                let name = format!("{}-{}", tenant.file_name().display(), log.file_name().display());
                fs::copy(log.path(), self.logs.join(region).join(name)).context("save a tenant's log")?;
            }
        }
        Ok(())
    }
}

impl Drop for Sandbox {
    fn drop(&mut self) {
        if let Err(error) = self.remove() {
            eprintln!("cannot remove the lab {}: {error:#}", self.layout.id);
        }
    }
}

fn lock(dir: &Path) -> Result<File> {
    let file = File::open(dir).with_context(|| format!("open {}", dir.display()))?;
    file.lock().with_context(|| format!("lock {}", dir.display()))?;
    Ok(file)
}

/// Makes `link` point to the empty directory `logs`, so that logs outlive the lab.
fn link_logs(link: &Path, logs: &Path) -> Result<()> {
    if logs.exists() {
        fs::remove_dir_all(logs).with_context(|| format!("remove the old logs in {}", logs.display()))?;
    }
    fs::create_dir_all(logs).with_context(|| format!("create {}", logs.display()))?;
    symlink(logs, link).with_context(|| format!("create {}", link.display()))
}

/// Removes the labs whose owners are dead. One that cannot be removed is reported, and does not prevent a new lab.
fn remove_abandoned(options: &Options) -> Result<()> {
    for entry in fs::read_dir(LABS_DIR).context("list the labs")? {
        let entry = entry.context("list the labs")?;
        let id = entry.file_name().to_string_lossy().into_owned();
        // The directory is gone if its owner has just removed it.
        if id.len() == ID_LENGTH
            && id.bytes().all(|digit| digit.is_ascii_hexdigit())
            && let Ok(dir) = File::open(entry.path())
            && dir.try_lock().is_ok()
            && entry.path().exists()
        {
            match Layout::new(&id, options)?.remove() {
                Ok(()) => eprintln!("removed the lab {id}, which an earlier run left behind"),
                Err(error) => eprintln!("cannot remove the lab {id}, which an earlier run left behind: {error:#}"),
            }
        }
    }
    Ok(())
}

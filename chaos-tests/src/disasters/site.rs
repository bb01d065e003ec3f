//! The installation of a run: the administrator's commands, and the machines that are lost and replaced.
//!
//! `hanse up` creates it. A later server uses the directory, the address and the PID file of the one that it replaces,
//! so `hanse kill` and `hanse down` find it too.

use std::cell::RefCell;
use std::fs::{self, File};
use std::process::Stdio;
use std::sync::{Arc, OnceLock};

use anyhow::{Context as _, Result, bail, ensure};
use hanse_base::rng::{Rng as _, SystemRng};
use hanse_e2e::{Background, Installation, REGIONS};
use hanse_testkit::blocking::eventually;

use crate::joining_server::JoiningServer;
use crate::runner::progress;

/// The data directories of a server that has joined, and of one that `hanse up` has created.
const DATA_DIRS: [&str; 2] = ["data", "server"];

/// The reason why a run must end early, once there is one.
pub(super) type Interruption = Arc<OnceLock<String>>;

/// An installation with one server and one agent in each region.
pub(super) struct Site {
    pub(super) installation: Installation,
    children: RefCell<Vec<Background>>,
    interruption: Interruption,
}

impl Site {
    /// Starts the installation.
    pub(super) fn up(interruption: Interruption) -> Result<Self> {
        Ok(Self {
            installation: Installation::up()?,
            children: RefCell::default(),
            interruption,
        })
    }

    /// Removes the installation and its logs.
    pub(super) fn finish(self) -> Result<()> {
        self.installation.finish()
    }

    fn ensure_not_interrupted(&self) -> Result<()> {
        match self.interruption.get() {
            Some(reason) => bail!("{reason}"),
            None => Ok(()),
        }
    }

    /// Waits like [`eventually`], unless the run is interrupted.
    pub(super) fn wait(&self, what: &str, mut check: impl FnMut() -> Result<()>) -> Result<()> {
        eventually(what, || match self.interruption.get() {
            Some(_) => Ok(()),
            None => check(),
        })?;
        self.ensure_not_interrupted()
    }

    /// Prints a `hanse` command, and runs it once.
    pub(super) fn run(&self, line: &str) -> Result<String> {
        self.ensure_not_interrupted()?;

        let dir = format!("{}/", self.installation.dir().display());
        progress(&format!("  $ hanse {}", line.replace(&dir, "")));
        self.installation.hanse(line)
    }

    /// Starts a `hanse` command, and kills it once `has_begun` succeeds.
    pub(super) fn interrupt(&self, line: &str, has_begun: impl FnMut() -> Result<()>) -> Result<()> {
        progress(&format!("  $ hanse {line}  # interrupted"));
        let mut command = self.installation.hanse_command();
        command.args(line.split(' ')).stdout(Stdio::null());
        let _child = Background(command.spawn().context("start the command")?);

        self.wait("the effect of the command", has_begun)
    }

    /// Waits until `hanse doctor` with `flags` names `command` as the remedy of `check`.
    pub(super) fn wait_for_remedy(&self, flags: &str, check: &str, command: &str) -> Result<()> {
        self.wait(&format!("`hanse doctor` to name `{command}`"), || {
            let report = self.installation.run(&format!("hanse doctor {flags} || true"))?;
            let is_remedy = |line: &str| line.starts_with(&format!("  {check} (")) && line.contains(command);
            ensure!(report.lines().any(is_remedy), "{report}");
            Ok(())
        })
    }

    /// Waits until the management API commits a write, so that the commands that follow need no second attempt.
    pub(super) fn wait_for_quorum(&self) -> Result<()> {
        self.wait("the management quorum", || {
            // kubectl sends no request if the value is unchanged.
            let value = SystemRng.uuid();
            let line = format!("annotate project default example.com/probe={value} --overwrite");
            self.installation.management(&line).map(drop)
        })
    }

    /// Returns the path of the configuration of the server in `region`.
    pub(super) fn config(&self, region: &str) -> String {
        let dir = self.installation.region_dir(region);
        dir.join("server.toml").display().to_string()
    }

    /// Starts the `server` or the `agent` of `region`, as systemd would.
    pub(super) fn start(&self, role: &str, region: &str) -> Result<()> {
        progress(&format!("  starting the {role} in {region}"));
        let dir = self.installation.region_dir(region);
        let log = File::options().append(true).open(dir.join(format!("log/{role}.log")))?;

        let mut command = self.installation.hanse_command();
        command.arg(role);
        command.arg("--config").arg(dir.join(format!("{role}.toml")));
        command.arg("--pid-file").arg(dir.join(format!("run/{role}.pid")));
        command.stdout(log.try_clone()?).stderr(log);
        let child = command.spawn().with_context(|| format!("start the {role}"))?;
        self.children.borrow_mut().push(Background(child));

        self.wait("the PID file", || self.installation.process(role, region).map(drop))
    }

    /// Kills the server in `region`, which must be running.
    pub(super) fn kill_server(&self, region: &str) -> Result<()> {
        progress(&format!("  killing the server in {region}"));
        self.installation.process("server", region)?.kill()
    }

    /// Deletes the files of the server in `region`.
    pub(super) fn erase_server(&self, region: &str) -> Result<()> {
        self.installation.erase_server(region)
    }

    /// Deletes the scheduled backups of regional store groups that the stopped server in `region` has.
    pub(super) fn erase_group_backups(&self, region: &str) -> Result<()> {
        for data_dir in DATA_DIRS {
            let dir = self
                .installation
                .region_dir(region)
                .join(data_dir)
                .join("storage/store-groups");
            if dir.exists() {
                fs::remove_dir_all(&dir).with_context(|| format!("remove {}", dir.display()))?;
            }
        }
        Ok(())
    }

    /// Exports the recovery kit of the server in `region`.
    pub(super) fn export_kit(&self, region: &str) -> Result<()> {
        progress(&format!("  exporting the recovery kit in {region}"));
        self.installation
            .export_kit(&format!("--config {}", self.config(region)))
    }

    /// Restores the installation from that kit and the file `backup` in `region`, whose server is erased.
    pub(super) fn restore_server(&self, region: &str, backup: &str) -> Result<()> {
        let dir = self.installation.region_dir(region);
        let flags = format!("--backup-file {backup} --dir {}", dir.display());
        self.run(&Installation::restore_line(&flags))?;

        self.start("server", region)?;
        self.wait_for_quorum()
    }

    /// Adds the server `name` in `region`, whose previous server is erased, and starts it.
    pub(super) fn add_server(&self, name: &str, region: &str) -> Result<()> {
        progress(&format!("  joining {name}"));
        let subnet = (1..).zip(REGIONS).find(|(_, other)| *other == region);
        let (subnet, _) = subnet.context("find the region")?;
        let mut server = JoiningServer::new(&self.installation, name, subnet, name);
        server.dir = self.installation.region_dir(region);

        let token = server.token(&self.installation, region)?;
        server.join_through(&self.installation, &self.installation.url(), &token)?;
        self.start("server", region)
    }

    /// Enrols the stopped and revoked agent of `region` again, and starts it.
    pub(super) fn readmit_agent(&self, region: &str) -> Result<()> {
        let token = self.run(&format!("agent token create --cluster {region} --region {region}"))?;
        let file = self.installation.region_dir(region).join("run/enrolment.token");
        self.installation.write(&file.display().to_string(), token)?;
        self.start("agent", region)
    }

    /// Waits until the agents of all regions are online.
    pub(super) fn wait_for_agents(&self) -> Result<()> {
        self.wait("the agents", || {
            let agents = self.installation.json("agent list")?;
            let all = agents.as_array().into_iter().flatten();
            let online = all.filter(|agent| agent["status"]["online"] == true).count();
            ensure!(online == REGIONS.len(), "{}", self.installation.hanse("agent list")?);
            Ok(())
        })
    }
}

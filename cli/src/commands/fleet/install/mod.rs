//! What `--install` does for both servers and agents (docs/design/servers.md#installation-on-machines).
//!
//! Every step compares the machine with its goal, so a command can be repeated after an interruption at any point.
//!
//! - [`checks`]: what must hold before anything changes.
//! - [`service`]: the systemd units, and their state.

pub(crate) mod checks;
pub(crate) mod service;

use crate::app::App;
use crate::output::progress::Step;
use crate::wait::{Progress, Wait};
use clap::Args;
use hanse_agent::CONNECTED_STATUS;
use hanse_agent::isolation::systemd_has_cgroup_v2;
use hanse_base::supervisor::error_chain;
use hanse_local::cleanup::SHUTDOWN_GRACE;
use hanse_local::error::{Error, Result};
use hanse_local::{files, preflight};
use service::{AGENT, SERVER, Service};
use std::fs::{self, File, Permissions};
use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::os::unix::fs::PermissionsExt as _;
use std::path::Path;
use std::time::Duration;

/// The directory that the agent's unit uses.
pub(crate) const AGENT_DIR: &str = "/var/lib/hanse-agent";
/// Address of an installed server's metrics. On loopback, they need no token.
pub(crate) const SERVER_METRICS: SocketAddr = SocketAddr::new(IpAddr::V4(Ipv4Addr::LOCALHOST), 8447);
/// Address of an installed agent's metrics.
pub(crate) const AGENT_METRICS: SocketAddr = SocketAddr::new(IpAddr::V4(Ipv4Addr::LOCALHOST), 8448);
/// The program that the units in `deploy/systemd` run.
const PROGRAM: &str = "/usr/local/bin/hanse";
/// The program of the Debian package.
const PACKAGED_PROGRAM: &str = "/usr/bin/hanse";
/// First version of systemd that has `DelegateSubgroup`.
const SUBGROUP_VERSION: u32 = 254;
/// Time limit for the agent to connect.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(120);

/// Flags that make a setup command install a service.
#[derive(Clone, Copy, Debug, Args)]
pub(crate) struct InstallArgs {
    /// Check this machine, install the program and its systemd services, and start them (as root; can be repeated)
    #[arg(id = "install", long = "install", conflicts_with_all = ["dir", "start"])]
    pub(crate) enabled: bool,
    /// Host tenant clusters even if this machine cannot isolate them fully (only for trusted users)
    #[arg(long, requires = "install")]
    pub(crate) partial_isolation: bool,
}

/// Installs services on this machine.
pub(crate) struct Installer<'a> {
    app: &'a App,
    /// True if the Debian package provides the program and the units.
    is_packaged: bool,
}

impl<'a> Installer<'a> {
    /// Checks that this process can install services. It changes nothing.
    pub(crate) fn new(app: &'a App) -> Result<Self> {
        check_root_and_systemd()?;

        let is_packaged = SERVER.is_packaged();
        if is_packaged && !is_this_program(PACKAGED_PROGRAM) {
            let error = Error::usage("the package hanse is installed, but this is another copy of the program");
            return Err(error.with_hint(format!("run {PACKAGED_PROGRAM}, or remove the package")));
        }
        Ok(Self { app, is_packaged })
    }

    /// Copies this program to the path that the units run, unless it is there. A running service is not restarted.
    pub(crate) fn install_program(&self) -> Result<()> {
        if self.is_packaged || is_this_program(PROGRAM) {
            return Ok(());
        }

        let step = Step::start(self.app.output, &self.app.clock, "install the program");
        let target = Path::new(PROGRAM);
        copy_program(target).map_err(|error| Error::io("write", target, &error))?;
        files::sync_dir(target)?;
        step.done(PROGRAM);
        Ok(())
    }

    /// Writes the unit of `service` and the `settings` that this machine adds to it, and enables it.
    pub(crate) async fn enable(&self, service: Service, settings: Option<&str>) -> Result<()> {
        if !self.is_packaged {
            service.write_unit()?;
        }
        service.write_settings(settings)?;
        service.enable(self.app).await
    }

    /// Installs and starts the agent that has enrolled in [`AGENT_DIR`], and waits until it is connected.
    pub(crate) async fn start_agent(&self) -> Result<()> {
        let app = self.app;
        let version = service::systemd_version(app).await?;
        self.enable(AGENT, agent_settings(version, systemd_has_cgroup_v2()))
            .await?;

        let mut step = Step::start(app.output, &app.clock, "start the agent");
        AGENT.start(app).await?;

        let message = |waited: &str, _: &str| format!("the agent is not connected after {waited}");
        let hint = format!(
            "see `journalctl -u hanse-agent`. If {AGENT_DIR} is left from another installation, run `hanse agent \
             uninstall`, delete that directory, and repeat this command"
        );
        let is_connected = async || -> Result<Progress<()>> {
            if AGENT.require_running(app).await?.status == CONNECTED_STATUS {
                return Ok(Progress::Done(()));
            }
            Ok(Progress::Polling("connecting to the servers".to_owned()))
        };
        let wait = Wait::new(&mut step, CONNECT_TIMEOUT, message).hint(hint);
        wait.poll(is_connected).await?;

        step.done("connected");
        Ok(())
    }
}

/// Returns what the agent's unit needs with this `version` of systemd.
///
/// Without `DelegateSubgroup`, systemd starts the agent in the unit's own cgroup. Under cgroup v2, that fails while the
/// cgroups of tenants are in use, so the tenants have to stop with the agent.
fn agent_settings(version: u32, has_cgroup_v2: bool) -> Option<&'static str> {
    (has_cgroup_v2 && version < SUBGROUP_VERSION).then_some("KillMode=mixed\n")
}

fn check_root_and_systemd() -> Result<()> {
    if !preflight::is_root() {
        return Err(Error::usage("only root can manage the services").with_hint("repeat the command with sudo"));
    }
    if !hanse_node::has_systemd() {
        let hint = "to run the process in the foreground, use --start instead of --install";
        return Err(Error::usage("systemd does not manage this machine").with_hint(hint));
    }
    Ok(())
}

fn is_this_program(path: &str) -> bool {
    std::env::current_exe().is_ok_and(|own| fs::canonicalize(path).is_ok_and(|other| other == own))
}

/// Atomically replaces `target` with this program. The next attempt overwrites what an interrupted one has left.
fn copy_program(target: &Path) -> std::io::Result<()> {
    let copy = target.with_extension("new");
    fs::copy("/proc/self/exe", &copy)?;
    fs::set_permissions(&copy, Permissions::from_mode(0o755))?;
    File::open(&copy)?.sync_all()?;
    fs::rename(&copy, target)
}

/// Runs `hanse agent uninstall`.
pub(crate) async fn uninstall_agent(app: &App) -> Result<()> {
    check_root_and_systemd()?;
    remove_agent(app).await?;
    app.output.line(&format!(
        "The agent is uninstalled. {AGENT_DIR} is kept, so repeating the command with --install resumes."
    ))
}

/// Runs `hanse server uninstall` for the server `name`.
pub(crate) async fn uninstall_server(app: &App, name: &str) -> Result<()> {
    check_root_and_systemd()?;
    remove_agent(app).await?;

    let step = Step::start(app.output, &app.clock, "stop the server");
    SERVER.remove(app).await?;
    step.done("");

    app.output.line(&format!(
        "The services are uninstalled. Their data and keys are kept, so repeating the command with --install \
         resumes.\nThe server counts as offline until then. To leave for good, run `hanse server remove {name}`."
    ))
}

/// Removes the agent's service, and stops its tenant clusters, which would otherwise outlive it.
async fn remove_agent(app: &App) -> Result<()> {
    AGENT.remove(app).await?;

    let dir = Path::new(AGENT_DIR);
    if dir.is_dir() {
        let step = Step::start(app.output, &app.clock, "stop the tenant clusters of this host");
        let stopped = hanse_agent::stop_all(dir, SHUTDOWN_GRACE, &*app.clock).await;
        let stopped = stopped.map_err(|error| Error::failed(error_chain(&error)))?;
        step.done(&format!("{stopped} processes"));
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn tenants_stop_with_their_agent_only_where_it_could_not_restart_otherwise() {
        for (version, has_cgroup_v2, stops_tenants) in [(252, true, true), (254, true, false), (252, false, false)] {
            assert_eq!(
                agent_settings(version, has_cgroup_v2).is_some(),
                stops_tenants,
                "{version}"
            );
        }
    }
}

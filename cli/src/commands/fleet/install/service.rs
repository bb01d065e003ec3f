//! The systemd services of a server and an agent.

use crate::app::App;
use hanse_base::supervisor::error_chain;
use hanse_local::error::{Error, Result};
use hanse_local::files;
use std::path::{Path, PathBuf};

/// Directory of the units that an administrator installs.
const UNIT_DIR: &str = "/etc/systemd/system";
/// Directory of the units of packages.
const PACKAGE_UNIT_DIR: &str = "/usr/lib/systemd/system";
/// Name of the installer's drop-in. It sorts before `override.conf`, so `systemctl edit` takes precedence.
const SETTINGS_FILE: &str = "50-install.conf";

/// The service of the server.
pub(crate) const SERVER: Service = Service {
    name: "hanse-server.service",
    unit: include_str!("../../../../../deploy/systemd/hanse-server.service"),
};
/// The service of the agent.
pub(crate) const AGENT: Service = Service {
    name: "hanse-agent.service",
    unit: include_str!("../../../../../deploy/systemd/hanse-agent.service"),
};

/// A service, with the text of its unit.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Service {
    name: &'static str,
    unit: &'static str,
}

/// How far a service has got.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Phase {
    /// systemd has no such unit.
    Missing,
    /// It has no process. It may wait for a restart after a failure.
    Stopped,
    /// It is about to start, has not reported that it is ready, or is stopping.
    Changing,
    /// It is ready.
    Active,
}

/// What systemd reports about a service.
#[derive(Debug)]
pub(crate) struct State {
    pub(crate) phase: Phase,
    /// The line that the service has set for `systemctl status`, or empty.
    pub(crate) status: String,
}

impl State {
    /// Parses the output of `systemctl show`.
    fn parse(text: &str) -> Self {
        let property = |name: &str| {
            let mut values = text
                .lines()
                .filter_map(|line| line.strip_prefix(name)?.strip_prefix('='));
            values.next().unwrap_or_default()
        };
        let has_job = !matches!(property("Job"), "" | "0");

        let phase = match property("ActiveState") {
            "active" => Phase::Active,
            _ if property("LoadState") == "not-found" => Phase::Missing,
            _ if property("SubState").starts_with("auto-restart") => Phase::Stopped,
            "inactive" | "failed" if !has_job => Phase::Stopped,
            _ => Phase::Changing,
        };
        Self {
            phase,
            status: property("StatusText").to_owned(),
        }
    }
}

impl Service {
    /// Returns true if a package has installed the unit.
    pub(super) fn is_packaged(self) -> bool {
        Path::new(PACKAGE_UNIT_DIR).join(self.name).exists()
    }

    fn unit_file(self) -> PathBuf {
        Path::new(UNIT_DIR).join(self.name)
    }

    fn drop_in_dir(self) -> PathBuf {
        Path::new(UNIT_DIR).join(format!("{}.d", self.name))
    }

    /// Writes the unit.
    pub(super) fn write_unit(self) -> Result<()> {
        files::write(&self.unit_file(), self.unit.as_bytes(), files::PUBLIC)
    }

    /// Adds the lines `settings` to the section `[Service]`, in place of those of an earlier call.
    pub(super) fn write_settings(self, settings: Option<&str>) -> Result<()> {
        let file = self.drop_in_dir().join(SETTINGS_FILE);
        let Some(settings) = settings else {
            return files::remove(&file);
        };

        files::create_dir(&self.drop_in_dir())?;
        let text = format!("# Written by --install. Change settings with `systemctl edit`.\n[Service]\n{settings}");
        files::write(&file, text.as_bytes(), files::PUBLIC)
    }

    /// Loads the unit, and makes it start with the machine.
    pub(super) async fn enable(self, app: &App) -> Result<()> {
        systemctl(app, &["daemon-reload"]).await?;
        systemctl(app, &["enable", self.name]).await
    }

    /// Returns the state of the service.
    pub(crate) async fn state(self, app: &App) -> Result<State> {
        let properties = "--property=LoadState,ActiveState,SubState,Job,StatusText";
        let text = run(app, "systemctl", &["show", properties, self.name]).await?;
        Ok(State::parse(&text))
    }

    /// Starts the service unless it runs, and does not wait for it.
    pub(crate) async fn start(self, app: &App) -> Result<()> {
        // This cancels a pending restart, whose earlier failure would be taken for a new one.
        if self.state(app).await?.phase == Phase::Stopped {
            self.stop(app).await?;
        }
        systemctl(app, &["start", "--no-block", self.name]).await
    }

    /// Stops the service, and waits for that.
    pub(crate) async fn stop(self, app: &App) -> Result<()> {
        systemctl(app, &["stop", self.name]).await
    }

    /// Returns the state of a service that was started. If it has stopped, the error has the end of its log.
    pub(crate) async fn require_running(self, app: &App) -> Result<State> {
        let state = self.state(app).await?;
        if matches!(state.phase, Phase::Changing | Phase::Active) {
            return Ok(state);
        }

        let log = run(app, "journalctl", &["--output=cat", "--lines=10", "--unit", self.name]).await;
        let log = log.unwrap_or_else(|error| error.to_string());
        let message = format!("{} has stopped. Its log ends with:\n{}", self.name, log.trim_end());
        Err(Error::failed(message).with_hint("remove the cause, and repeat this command"))
    }

    /// Stops and disables the service, and removes the files that the installer has written.
    pub(super) async fn remove(self, app: &App) -> Result<()> {
        if self.state(app).await?.phase != Phase::Missing {
            self.stop(app).await?;
            systemctl(app, &["disable", self.name]).await?;
        }

        self.write_settings(None)?;
        files::remove(&self.unit_file())?;
        systemctl(app, &["daemon-reload"]).await
    }
}

/// Returns the major version of systemd.
pub(super) async fn systemd_version(app: &App) -> Result<u32> {
    let text = run(app, "systemctl", &["--version"]).await?;
    let version = text.split_whitespace().nth(1).and_then(|word| word.parse().ok());
    version.ok_or_else(|| Error::failed("cannot find the version in the output of `systemctl --version`"))
}

async fn systemctl(app: &App, args: &[&str]) -> Result<()> {
    run(app, "systemctl", args).await.map(drop)
}

/// Runs a program of the machine, and returns its output.
pub(crate) async fn run(app: &App, program: &str, args: &[&str]) -> Result<String> {
    let output = Box::pin(hanse_node::run_command(program, args, &*app.clock)).await;
    output.map_err(|error| Error::failed(error_chain(&error)))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn service_has_stopped_only_if_systemd_is_not_about_to_start_it_for_the_first_time() {
        for (load, active, sub, job, phase) in [
            ("not-found", "inactive", "dead", "", Phase::Missing),
            ("loaded", "inactive", "dead", "", Phase::Stopped),
            ("loaded", "inactive", "dead", "71", Phase::Changing),
            ("loaded", "activating", "start", "71", Phase::Changing),
            ("loaded", "activating", "auto-restart", "", Phase::Stopped),
            ("loaded", "failed", "failed", "", Phase::Stopped),
            ("loaded", "active", "running", "", Phase::Active),
        ] {
            let text = format!("StatusText=a=b\nLoadState={load}\nActiveState={active}\nSubState={sub}\nJob={job}\n");
            let state = State::parse(&text);
            assert_eq!((state.phase, state.status.as_str()), (phase, "a=b"), "{text}");
        }
    }
}

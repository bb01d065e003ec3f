//! Runs a third-party server for the duration of a test.

use anyhow::{Result, ensure};
use hanse_e2e::{Background, Installation};
use hanse_testkit::blocking::eventually;
use rustix::process::{Pid, Signal, kill_process};
use std::fs::File;

/// A server that is stopped on drop. It gets SIGTERM first, which a start script passes on to its child.
pub struct Service(Background);

impl Service {
    /// Runs a shell command, with its output in `NAME.log` in the working directory.
    pub fn start(installation: &Installation, name: &str, line: &str) -> Result<Self> {
        let log = File::create(installation.scratch_path(&format!("{name}.log")))?;
        let mut command = installation.command("bash");
        command.args(["-c", &format!("exec env {line}")]);
        command
            .env("HOME", installation.dir())
            .env("TMPDIR", installation.dir());
        command.env("no_proxy", "*").stdout(log.try_clone()?).stderr(log);
        Ok(Self(Background(command.spawn()?)))
    }

    fn stop(&mut self) -> Result<()> {
        let Background(child) = &mut self.0;
        kill_process(Pid::from_child(child), Signal::TERM)?;
        eventually("a server to exit", || {
            ensure!(child.try_wait()?.is_some(), "process {} is running", child.id());
            Ok(())
        })
    }
}

impl Drop for Service {
    fn drop(&mut self) {
        if let Err(error) = self.stop() {
            eprintln!("cannot stop a server: {error:#}");
        }
    }
}

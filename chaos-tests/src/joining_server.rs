//! Adds servers to a running installation with the same CLI commands that an administrator uses.

use crate::load::WriteLoad;
use anyhow::{Context as _, Result, bail, ensure};
use hanse_e2e::{Background, Installation};
use hanse_testkit::blocking::eventually;
use rustix::process::{Pid, Signal, kill_process};
use serde_json::Value;
use std::fs::{self, File};
use std::os::unix::fs::PermissionsExt as _;
use std::path::{Path, PathBuf};

/// Number of acknowledgements to wait for before and after a join.
const ACKS_PER_PHASE: usize = 20;

/// Converts a path to a command-line argument.
pub fn path_arg(path: &Path) -> &str {
    path.to_str().unwrap_or_default()
}

/// A server that joins the installation, with its own directory. Dropping it kills its process.
#[derive(Debug)]
pub struct JoiningServer {
    /// Server name.
    pub name: String,
    /// IP address.
    pub host: String,
    /// Directory of its configuration, data and log.
    pub dir: PathBuf,
    child: Option<Background>,
}

impl JoiningServer {
    /// Describes a server at `127.<block>.<subnet>.1` that has not joined yet.
    pub fn new(installation: &Installation, name: &str, subnet: u8, dir_name: &str) -> Self {
        Self {
            name: name.to_owned(),
            host: installation.ip(subnet, 1).to_string(),
            dir: installation.scratch_path(dir_name),
            child: None,
        }
    }

    /// Creates a join token for `region` and returns the path of the token file.
    ///
    /// # Errors
    ///
    /// Returns an error if the command fails or the file cannot be written.
    pub fn token(&self, installation: &Installation, region: &str) -> Result<PathBuf> {
        let token = installation.hanse(&["server", "token", "create", "--region", region, "--ttl", "30m"])?;
        let file = self.dir.with_extension("token");
        fs::write(&file, token)?;
        fs::set_permissions(&file, fs::Permissions::from_mode(0o600))?;
        Ok(file)
    }

    /// Runs `hanse server join` against the first server, with the token in the file `token`.
    ///
    /// # Errors
    ///
    /// Returns an error if the command fails.
    pub fn join(&self, installation: &Installation, token: &Path) -> Result<String> {
        let url = format!("https://{}", installation.gateways()[0]);
        self.join_through(installation, &url, token)
    }

    /// Runs `hanse server join` against the server or load balancer at `url`.
    ///
    /// # Errors
    ///
    /// Returns an error if the command fails.
    pub fn join_through(&self, installation: &Installation, url: &str, token: &Path) -> Result<String> {
        let args = ["server", "join", url, "--name", &self.name, "--address", &self.host];
        let files = ["--token-file", path_arg(token), "--dir", path_arg(&self.dir)];
        installation.hanse(&[&args[..], &files].concat())
    }

    /// Starts the server.
    ///
    /// # Errors
    ///
    /// Returns an error if the process cannot be spawned.
    pub fn start(&mut self, installation: &Installation) -> Result<()> {
        let log = File::create(self.dir.join("log"))?;
        let mut command = installation.hanse_command();
        let config = self.dir.join("server.toml");
        command
            .args(["server", "--config", path_arg(&config)])
            .stdout(log.try_clone()?);
        self.child = Some(Background(command.stderr(log).spawn().context("start a server")?));
        Ok(())
    }

    /// Stops the server gracefully with SIGTERM, which makes it transfer its leadership.
    ///
    /// # Errors
    ///
    /// Returns an error if it was never started or does not exit in time.
    pub fn stop(&mut self) -> Result<()> {
        let Background(child) = self.child.as_ref().context("the server was never started")?;
        kill_process(Pid::from_child(child), Signal::TERM)?;
        eventually(&format!("the exit of {}", self.name), || self.exit_log())?;
        Ok(())
    }

    /// Returns the server's log once its process has exited.
    ///
    /// # Errors
    ///
    /// Returns an error if it was never started or is still running.
    pub fn exit_log(&mut self) -> Result<String> {
        let Background(child) = self.child.as_mut().context("the server was never started")?;
        match child.try_wait()? {
            None => bail!("{} is still running", self.name),
            Some(_) => fs::read_to_string(self.dir.join("log")).context("read the server's log"),
        }
    }
}

/// Returns the output of `hanse server list`.
///
/// # Errors
///
/// Returns an error if the command fails or its output is not JSON.
pub fn servers(installation: &Installation) -> Result<Vec<Value>> {
    Ok(serde_json::from_value(installation.json("server list")?)?)
}

/// Returns the names of the voters that are online.
///
/// # Errors
///
/// Returns an error if the servers cannot be listed.
pub fn voters(installation: &Installation) -> Result<Vec<String>> {
    let is_voter = |server: &&Value| server["status"]["role"] == "Voter" && server["status"]["online"] == true;
    let all = servers(installation)?;
    let name = |server: &Value| server["metadata"]["name"].as_str().unwrap_or_default().to_owned();
    Ok(all.iter().filter(is_voter).map(name).collect())
}

/// Waits until the online voters are exactly `expected`.
///
/// # Errors
///
/// Returns an error on timeout.
pub fn wait_for_voters(installation: &Installation, expected: &[&str]) -> Result<()> {
    eventually(&format!("voters {expected:?}"), || {
        let current = voters(installation)?;
        ensure!(current == expected, "unexpected voters: {current:?}");
        Ok(())
    })
}

/// Joins `server` while `load` runs, and waits until the voters are `expected`.
///
/// # Errors
///
/// Returns an error if the join fails or the workload stops making progress.
pub async fn join_under_load(
    installation: &Installation,
    load: &mut WriteLoad,
    (server, region): (&mut JoiningServer, &str),
    expected: &[&str],
) -> Result<()> {
    load.wait_for_acks(ACKS_PER_PHASE).await?;
    let token = server.token(installation, region)?;
    // Joining is idempotent for the same key and token, so it can be retried.
    eventually("join", || server.join(installation, &token))?;
    server.start(installation)?;
    wait_for_voters(installation, expected)?;
    load.wait_for_acks(ACKS_PER_PHASE).await
}

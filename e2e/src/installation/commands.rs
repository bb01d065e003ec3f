//! Runs programs and scripts as the user of an [`Installation`].

use super::{Installation, MANAGEMENT, Ownership};
use anyhow::{Context as _, Result};
use hanse_testkit::blocking::eventually_within;
use hanse_testkit::{Run as _, TIMEOUT, tool};
use serde_json::Value;
use std::ffi::OsStr;
use std::fmt::Display;
use std::fs::{self, Permissions};
use std::os::unix::fs::{PermissionsExt as _, symlink};
use std::process::{Command, Stdio};

/// Time after which a script is stopped, in the format of timeout(1).
const SCRIPT_TIMEOUT: &str = "6m";
/// Commands of `hanse` that are given the test's project.
const PROJECT_COMMANDS: &str = "auto-sleep backup connect create delete encryption get list logs member quota secret \
                                share sleep snapshot undelete update upgrade wake";

/// Arguments of a command: a list, or a line that is split at spaces, without any quoting.
pub trait Args {
    /// Returns the arguments.
    fn words(&self) -> Vec<&str>;
}

impl Args for str {
    fn words(&self) -> Vec<&str> {
        self.split(' ').filter(|word| !word.is_empty()).collect()
    }
}

impl Args for String {
    fn words(&self) -> Vec<&str> {
        self.as_str().words()
    }
}

impl Args for [&str] {
    fn words(&self) -> Vec<&str> {
        self.to_vec()
    }
}

impl<const N: usize> Args for [&str; N] {
    fn words(&self) -> Vec<&str> {
        self.to_vec()
    }
}

impl Args for Vec<&str> {
    fn words(&self) -> Vec<&str> {
        self.clone()
    }
}

impl Installation {
    /// Puts third-party programs on the `PATH` of commands, which always has `hanse` and `kubectl`.
    ///
    /// # Errors
    ///
    /// Returns an error if a link cannot be created.
    pub fn add_tools(&self, names: &[&str]) -> Result<()> {
        let bin = self.dir.join("bin");
        let mut missing = names.iter().filter(|name| !bin.join(name).exists());
        Ok(missing.try_for_each(|name| symlink(tool(name), bin.join(name)))?)
    }

    /// Writes a private file in the working directory, and returns its path as a command-line argument.
    ///
    /// # Errors
    ///
    /// Returns an error if the file cannot be written.
    pub fn write(&self, name: &str, content: impl Display) -> Result<String> {
        let path = self.scratch_path(name);
        fs::write(&path, content.to_string())?;
        fs::set_permissions(&path, Permissions::from_mode(0o600))?;
        Ok(path.display().to_string())
    }

    /// Builds a command that runs as this user, in the working directory.
    pub fn command(&self, program: impl AsRef<OsStr>) -> Command {
        let mut command = Command::new(program);
        match self.ownership {
            Ownership::Owner { .. } => command.env("HANSE_HOME", &self.home),
            // `hanse down` must find neither the shared installation nor the developer's own.
            Ownership::Shared => command.env("HANSE_HOME", self.dir.join("h")),
            Ownership::Guest => command.env_clear().env("HOME", &self.dir),
        };

        let path = std::env::var("PATH").unwrap_or_default();
        command
            .env("PATH", format!("{}/bin:{path}", self.dir.display()))
            .env("HANSE_CONFIG", self.dir.join("login.toml"))
            .env("HANSE_LOOKUP_TIMEOUT", TIMEOUT.as_secs().to_string())
            .env("KUBECONFIG", self.kubeconfig())
            .env("KUBECACHEDIR", self.dir.join("kube-cache"))
            .env_remove("HANSE_SERVER")
            .current_dir(&self.dir)
            .stdin(Stdio::null());
        command
    }

    /// Builds a `hanse` command.
    pub fn hanse_command(&self) -> Command {
        self.command(&self.binary)
    }

    /// Runs `hanse` and returns its standard output. Commands for tenant clusters default to the test's project.
    ///
    /// # Errors
    ///
    /// Returns an error if the command fails.
    pub fn hanse(&self, args: &(impl Args + ?Sized)) -> Result<String> {
        let args = args.words();
        let needs_project = (args.first().is_some_and(|name| PROJECT_COMMANDS.words().contains(name))
            || matches!(args[..], ["node", "list", tenant, ..] if !tenant.starts_with('-')))
            && !args.iter().any(|arg| *arg == "-p" || arg.starts_with("--project"));
        let project = self.project.iter().filter(|_| needs_project);
        let flag = project.map(|project| format!("--project={project}"));
        self.hanse_command().args(args).args(flag).run()
    }

    /// Runs `hanse` with `-o json`, and returns the document.
    ///
    /// # Errors
    ///
    /// Returns an error if the command fails or its output is not JSON.
    pub fn json(&self, args: &(impl Args + ?Sized)) -> Result<Value> {
        let output = self.hanse(&[args.words(), vec!["-o", "json"]].concat())?;
        serde_json::from_str(&output).with_context(|| format!("read {output:?}"))
    }

    /// Builds a kubectl command for `context`.
    pub fn kubectl_command(&self, context: &str, args: &(impl Args + ?Sized)) -> Command {
        let mut command = self.command(self.dir.join("bin/kubectl"));
        if let Ownership::Owner { .. } = self.ownership {
            // The test may have cut off the server.
            command.arg("--request-timeout=30s");
        }
        command.args(["--context", context]).args(args.words());
        command
    }

    /// Runs kubectl in `context` and returns its standard output.
    ///
    /// # Errors
    ///
    /// Returns an error if the command fails.
    pub fn kubectl(&self, context: &str, args: &(impl Args + ?Sized)) -> Result<String> {
        self.kubectl_command(context, args).run()
    }

    /// Runs kubectl against the management API, by default in the namespace of the test's project.
    ///
    /// # Errors
    ///
    /// Returns an error if the command fails.
    pub fn management(&self, args: &(impl Args + ?Sized)) -> Result<String> {
        let namespace = format!("--namespace=p-{}", self.project());
        self.kubectl_command(MANAGEMENT, &namespace).args(args.words()).run()
    }

    /// Applies YAML or JSON manifests in `context`.
    ///
    /// # Errors
    ///
    /// Returns an error if an object is rejected.
    pub fn apply(&self, context: &str, manifests: impl Display) -> Result<String> {
        self.kubectl_command(context, "apply -f -")
            .input(manifests.to_string())?
            .run()
    }

    /// Runs a Bash script, and returns its standard output. It has `$HANSE_URL` and `$HANSE_CA`, as in the guides.
    ///
    /// # Errors
    ///
    /// Returns an error with the end of the output if a command fails, or if the script takes too long.
    pub fn run(&self, script: &str) -> Result<String> {
        self.command("timeout")
            .args([SCRIPT_TIMEOUT, "bash", "-euo", "pipefail", "-c", script])
            .env("HANSE_URL", self.url())
            .env("HANSE_CA", self.ca_file())
            .env("CHARTS", self.charts_dir())
            .env("VCLUSTER_SKIP_VERSION_CHECK", "true")
            .env("no_proxy", "*")
            .run()
    }

    /// Repeats a script until it succeeds, and returns its standard output.
    ///
    /// # Errors
    ///
    /// Returns an error on timeout.
    pub fn wait_for(&self, script: &str) -> Result<String> {
        // Scripts also wait for the pods of real clusters.
        eventually_within("a script to succeed", 2 * TIMEOUT, || self.run(script))
    }

    /// Returns a Kubernetes client for `context`. Retries are disabled, so that tests see every error that a user
    /// would.
    ///
    /// # Errors
    ///
    /// Returns an error if the kubeconfig is unusable.
    pub async fn client(&self, context: &str) -> Result<kube::Client> {
        let file = kube::config::Kubeconfig::read_from(self.kubeconfig()).context("read the kubeconfig")?;
        let options = kube::config::KubeConfigOptions {
            context: Some(context.to_owned()),
            ..Default::default()
        };
        let mut config = kube::Config::from_custom_kubeconfig(file, &options)
            .await
            .context("use the kubeconfig")?;
        config.default_retry = false;
        kube::Client::try_from(config).context("make a client")
    }
}

//! Fixture of the tests that need a connected Kubernetes cluster.
//!
//! Starting a cluster is slow, so tests attach to an installation that is already running: the one that
//! `cargo xtask e2e vcluster` starts for the whole suite, or one of `cargo xtask up --with-kubernetes`. A test uses
//! names of its own, and removes its objects with [`Fixture::defer`].

use crate::command::checked_stdout;
use crate::kube_cluster::KubeCluster;
use anyhow::{Context as _, Result, ensure};
use hanse_testkit::{hanse_binary, tool};
use std::cell::RefCell;
use std::ffi::OsStr;
use std::fs;
use std::io::Write as _;
use std::os::unix::fs::symlink;
use std::path::{Path, PathBuf};
use std::process::{Command, Output, Stdio};
use std::time::{Duration, Instant};
use tempfile::{NamedTempFile, TempDir};

/// Name of the shared cluster, and of its kubeconfig context.
pub const CLUSTER: &str = "prod-us";
/// Region of the shared cluster.
pub const REGION: &str = "us";
/// URL at which pods read [`Fixture::charts_dir`].
pub const CHART_REPOSITORY: &str = "http://charts.hanse.test";
/// Version of the vCluster chart.
pub const CHART_VERSION: &str = "0.36.1";
/// A later version, which has the same chart and images.
pub const NEXT_CHART_VERSION: &str = "0.36.2";
/// An image with a shell, which every cluster has.
pub const BUSYBOX: &str = "localhost/busybox:local";

/// Environment variable with the home directory of the installation.
const HOME_VARIABLE: &str = "HANSE_TEST_HOME";
/// Time after which a script is stopped, in the format of timeout(1).
const SCRIPT_TIMEOUT: &str = "6m";
const WAIT_TIMEOUT: Duration = Duration::from_secs(240);
const POLL_INTERVAL: Duration = Duration::from_secs(1);

/// A user of the shared installation, with a separate home directory, login and kubeconfig.
#[derive(Debug)]
pub struct Fixture {
    dir: TempDir,
    home: PathBuf,
    url: String,
    deferred: RefCell<Vec<String>>,
}

impl Fixture {
    /// Logs in as the administrator, with the contexts [`CLUSTER`] and `hanse_management`. Connects the shared cluster
    /// if no earlier test has.
    ///
    /// # Errors
    ///
    /// Returns an error if the installation is not running, or if the cluster cannot be connected.
    pub fn attach() -> Result<Self> {
        // Another test in this process may already have installed it.
        let _first = rustls::crypto::aws_lc_rs::default_provider().install_default().is_ok();
        let home = std::env::var_os(HOME_VARIABLE).map(PathBuf::from);
        let home = home.context(format!(
            "{HOME_VARIABLE} is not set; run this through `cargo xtask e2e vcluster`"
        ))?;
        let read = |file| fs::read_to_string(home.join(file)).context(format!("read {file} in {HOME_VARIABLE}"));
        let plan = read("installation.toml")?;
        let block = plan.lines().find_map(|line| line.strip_prefix("address_block = "));
        let url = format!("https://127.{}.0.1:8443", block.context("find the address block")?);
        let fixture = Self::log_in(&home, &url, &read("pki/admin.key")?)?;
        fixture.cluster().add_context(CLUSTER, &fixture.kubeconfig())?;
        fixture.run(&format!(
            "kubectl get cluster {CLUSTER} -o jsonpath={{.status.runtime}} | grep helm ||
               hanse cluster connect {CLUSTER} --kube-context {CLUSTER} --region {REGION}"
        ))?;
        Ok(fixture)
    }

    /// Logs in with another access key. That user has only the context `hanse_management`.
    ///
    /// # Errors
    ///
    /// Returns an error if the key is rejected.
    pub fn as_user(&self, access_key: &str) -> Result<Self> {
        Self::log_in(&self.home, &self.url, access_key)
    }

    fn log_in(home: &Path, url: &str, access_key: &str) -> Result<Self> {
        let fixture = Self {
            dir: tempfile::Builder::new().prefix("hanse-user-").tempdir()?,
            home: home.to_owned(),
            url: url.to_owned(),
            deferred: RefCell::default(),
        };
        let bin = fixture.dir().join("bin");
        fs::create_dir(&bin)?;
        symlink(hanse_binary().canonicalize()?, bin.join("hanse"))?;
        for name in ["helm", "kubectl", "vcluster"] {
            symlink(tool(name), bin.join(name))?;
        }
        let key = private_file(access_key)?;
        fixture.run(&format!(
            "hanse login {url} --ca-file '{}/pki/ca.pem' --access-key-file '{}'; hanse connect --management",
            home.display(),
            key.path().display(),
        ))?;
        Ok(fixture)
    }

    /// Returns the URL of the installation. It also works in pods.
    pub fn url(&self) -> &str {
        &self.url
    }

    /// Returns the working directory and home of this user's commands.
    pub fn dir(&self) -> &Path {
        self.dir.path()
    }

    /// Returns the home directory of the installation.
    pub fn home(&self) -> &Path {
        &self.home
    }

    /// Returns the path of this user's kubeconfig.
    pub fn kubeconfig(&self) -> PathBuf {
        self.dir().join("kubeconfig")
    }

    /// Returns the directory of the chart repository, which scripts know as `$CHARTS`.
    pub fn charts_dir(&self) -> PathBuf {
        self.home.join("kubernetes/charts")
    }

    /// Returns the shared cluster.
    pub fn cluster(&self) -> KubeCluster {
        KubeCluster::attach(self.home.join("kubernetes/clusters").join(CLUSTER))
    }

    /// Starts another cluster with the same images and charts, and adds a context for it. It is not connected.
    ///
    /// # Errors
    ///
    /// Returns an error if the cluster does not start.
    pub fn start_cluster(&self, context: &str) -> Result<KubeCluster> {
        let cluster = KubeCluster::start_with_packages(&self.home.join("kubernetes"))?;
        cluster.add_context(context, &self.kubeconfig())?;
        Ok(cluster)
    }

    /// Builds a command that runs as this user, with `hanse`, `kubectl`, `helm` and `vcluster` on its `PATH`.
    pub fn command(&self, program: impl AsRef<OsStr>) -> Command {
        let mut command = Command::new(program);
        command.env_clear().current_dir(self.dir()).stdin(Stdio::null());
        command.env("PATH", format!("{}/bin:/usr/bin:/bin", self.dir().display()));
        command.env("HOME", self.dir()).env("KUBECONFIG", self.kubeconfig());
        command.env("CHARTS", self.charts_dir());
        command
    }

    fn bash(&self, script: &str) -> Result<Output> {
        let args = [SCRIPT_TIMEOUT, "bash", "-eo", "pipefail", "-c", script];
        self.command("timeout").args(args).output().context("run bash")
    }

    /// Runs a Bash script, and returns its standard output.
    ///
    /// # Errors
    ///
    /// Returns an error with the end of the output if a command fails, or if the script takes too long.
    pub fn run(&self, script: &str) -> Result<String> {
        checked_stdout(script, self.bash(script)?)
    }

    /// Runs a script that must fail, and returns its standard output and standard error.
    ///
    /// # Errors
    ///
    /// Returns an error if the script succeeds.
    pub fn fails(&self, script: &str) -> Result<String> {
        let Output { status, stdout, stderr } = self.bash(script)?;
        let text = String::from_utf8_lossy(&[stdout, stderr].concat()).into_owned();
        ensure!(!status.success(), "`{script}` succeeded:\n{text}");
        Ok(text)
    }

    /// Repeats a script until it succeeds, and returns its standard output.
    ///
    /// # Errors
    ///
    /// Returns the last error after four minutes.
    pub fn wait_for(&self, script: &str) -> Result<String> {
        let started = Instant::now();
        loop {
            match self.run(script) {
                Err(_) if started.elapsed() < WAIT_TIMEOUT => std::thread::sleep(POLL_INTERVAL),
                result => return result.with_context(|| format!("timed out after {WAIT_TIMEOUT:?}")),
            }
        }
    }

    /// Runs a script when the fixture is dropped. The script that was added last runs first.
    pub fn defer(&self, script: &str) {
        self.deferred.borrow_mut().push(script.to_owned());
    }

    /// Runs `hanse`, and returns its standard output.
    ///
    /// # Errors
    ///
    /// Returns an error if the command fails.
    pub fn hanse(&self, args: &[&str]) -> Result<String> {
        self.program("hanse", args)
    }

    /// Runs kubectl in `context`, and returns its standard output.
    ///
    /// # Errors
    ///
    /// Returns an error if the command fails.
    pub fn kubectl(&self, context: &str, args: &[&str]) -> Result<String> {
        self.program("kubectl", &[&["--context", context], args].concat())
    }

    /// Applies manifests in `context`.
    ///
    /// # Errors
    ///
    /// Returns an error if an object is rejected.
    pub fn apply(&self, context: &str, manifests: &str) -> Result<String> {
        let file = private_file(manifests)?;
        self.kubectl(context, &["apply", "--filename", &file.path().to_string_lossy()])
    }

    fn program(&self, name: &str, args: &[&str]) -> Result<String> {
        let output = self.command("timeout").args([SCRIPT_TIMEOUT, name]).args(args).output();
        checked_stdout(&format!("{name} {}", args.join(" ")), output?)
    }
}

impl Drop for Fixture {
    fn drop(&mut self) {
        for script in self.deferred.take().iter().rev() {
            if let Err(error) = self.run(script) {
                eprintln!("cannot clean up: {error:#}");
            }
        }
    }
}

fn private_file(content: &str) -> Result<NamedTempFile> {
    let mut file = NamedTempFile::new()?;
    file.write_all(content.as_bytes())?;
    Ok(file)
}

//! Runs helm once, in a sandbox and with limits on its time, memory, files and output.

use super::Helm;
use super::endpoint::{Destination, Endpoint};
use super::error::HelmError;
use hanse_api::quantity::format_bytes;
use hanse_base::clock::timeout;
use hanse_os::process::{self, Group, MAX_STDOUT_BYTES};
use hanse_os::sandbox::JobAccess;
use rustix::process::getpid;
use std::ffi::OsString;
use std::io::{self, Write as _};
use std::os::unix::fs::OpenOptionsExt as _;
use std::path::{Path, PathBuf};
use std::time::Duration;
use tokio::process::Command;

/// Limit on helm's writable memory, because a chart's templates can allocate without bound.
const MAX_MEMORY_BYTES: u64 = 512 << 20;
/// Limit on the files of a run. helm caches an API server's responses there, on the disk that has the agent's state.
const MAX_FILE_BYTES: u64 = 64 << 20;
const FILE_CHECK_INTERVAL: Duration = Duration::from_millis(250);
/// Space that even an empty file or directory counts for.
const BLOCK_BYTES: u64 = 4096;
/// Timeout of a run that does not wait for objects.
const DEFAULT_TIMEOUT: Duration = Duration::from_secs(60);
const KUBECONFIG_FILE: &str = "kubeconfig.json";

/// helm's whole environment, apart from its directories. `KUBERNETES_SERVICE_HOST` is absent, so helm cannot fall back
/// to the service account of the agent's pod.
const ENVIRONMENT: [(&str, &str); 5] = [
    ("HELM_DRIVER", "secret"),
    ("HELM_NO_PLUGINS", "1"),
    ("NO_COLOR", "1"),
    ("GOMAXPROCS", "2"),
    ("GOMEMLIMIT", "192MiB"),
];

/// The arguments and input files of one run.
pub(super) struct Invocation {
    /// The subcommand, and flags in the form `--name=value`.
    flags: Vec<String>,
    /// Arguments after `--`, which helm never reads as flags.
    operands: Vec<OsString>,
    files: Vec<(String, String)>,
    chart: Option<PathBuf>,
    destination: Option<Destination>,
    timeout: Duration,
}

impl Invocation {
    pub(super) fn new(words: &[&'static str]) -> Self {
        Self {
            flags: words.iter().map(|&word| word.to_owned()).collect(),
            operands: Vec::new(),
            files: Vec::new(),
            chart: None,
            destination: None,
            timeout: DEFAULT_TIMEOUT,
        }
    }

    pub(super) fn flag(mut self, name: &'static str, value: impl std::fmt::Display) -> Self {
        self.flags.push(format!("--{name}={value}"));
        self
    }

    pub(super) fn operand(mut self, operand: impl Into<OsString>) -> Self {
        self.operands.push(operand.into());
        self
    }

    /// Adds a chart as an operand, and lets helm read it.
    pub(super) fn chart(mut self, path: &Path) -> Self {
        self.chart = Some(path.to_owned());
        self.operand(path)
    }

    /// Lets helm reach one API server.
    pub(super) fn destination(mut self, destination: &Destination) -> Self {
        self.destination = Some(destination.clone());
        self.flag("kubeconfig", KUBECONFIG_FILE)
    }

    /// Adds a flag whose value is a file with `content`.
    fn file(mut self, flag: &'static str, content: impl Into<String>) -> Self {
        let name = format!("{flag}-{}.yaml", self.files.len());
        self.files.push((name.clone(), content.into()));
        self.flag(flag, name)
    }

    pub(super) fn values(self, documents: &[&str]) -> Self {
        documents
            .iter()
            .fold(self, |this, &document| this.file("values", document))
    }

    /// Lets helm wait for hooks and objects. It is killed only later, so that it can record its own timeout.
    pub(super) fn waiting(mut self, limit: Duration) -> Self {
        self.timeout = limit.saturating_add(DEFAULT_TIMEOUT);
        self.flag("timeout", format!("{}s", limit.as_secs().max(1)))
    }

    /// Runs helm in the empty directory `dir`, and returns its standard output.
    pub(super) async fn run(&self, helm: &Helm, dir: &Path) -> Result<String, HelmError> {
        let Some(destination) = &self.destination else {
            return self.execute(helm, dir, Vec::new()).await;
        };
        let endpoint = Endpoint::bind(&*helm.clock, &*helm.rng).await?;
        write_new(&dir.join(KUBECONFIG_FILE), endpoint.kubeconfig().as_bytes())?;
        tokio::select! {
            result = self.execute(helm, dir, vec![endpoint.port]) => result,
            error = endpoint.serve(destination, &*helm.clock) => Err(error.into()),
        }
    }

    async fn execute(&self, helm: &Helm, dir: &Path, ports: Vec<u16>) -> Result<String, HelmError> {
        for (name, content) in &self.files {
            write_new(&dir.join(name), content.as_bytes())?;
        }

        let mut command = Command::new(&helm.program);
        command
            .args(&self.flags)
            .arg("--")
            .args(&self.operands)
            .current_dir(dir);
        command
            .env_clear()
            .envs(ENVIRONMENT)
            .env("HOME", dir)
            .env("TMPDIR", dir);

        let _group = start_group(&mut command)?;
        let access = JobAccess {
            read: self.chart.iter().cloned().collect(),
            write: vec![dir.to_owned()],
            ports,
            runs_plugins: false,
            memory_bytes: Some(MAX_MEMORY_BYTES),
        };
        let finished = process::output(&mut command, &[], |command| helm.sandbox.spawn(command, &access));
        let finished = tokio::select! {
            finished = timeout(&*helm.clock, self.timeout, finished) => finished,
            error = watch_files(helm, dir) => return Err(error),
        };
        let output = finished.map_err(|elapsed| HelmError::Timeout(elapsed.0))??;

        match output.status.code() {
            Some(0) if output.is_cut => Err(HelmError::ChartInvalid(format!(
                "its output exceeds {}",
                format_bytes(MAX_STDOUT_BYTES)
            ))),
            Some(0) => Ok(output.stdout),
            Some(_) => Err(HelmError::from_output(&output.stderr)),
            None => Err(HelmError::Failed(format!("helm ended with {}", output.status))),
        }
    }
}

/// Returns when the files below `dir` exceed their limit.
async fn watch_files(helm: &Helm, dir: &Path) -> HelmError {
    loop {
        helm.clock.sleep(FILE_CHECK_INTERVAL).await;
        let dir = dir.to_owned();
        match tokio::task::spawn_blocking(move || size_of_files(&dir)).await {
            Ok(0..=MAX_FILE_BYTES) => {}
            Ok(_) => {
                return HelmError::Failed(format!(
                    "helm exceeded its limit of {} MiB of files; remove unused CRDs and APIServices from the cluster",
                    MAX_FILE_BYTES >> 20
                ));
            }
            Err(error) => return io::Error::other(error).into(),
        }
    }
}

/// Returns the size of everything below `dir`. It skips what helm removes meanwhile, and follows no links.
fn size_of_files(dir: &Path) -> u64 {
    let entries = std::fs::read_dir(dir).into_iter().flatten().flatten();
    let sizes = entries.filter_map(|entry| {
        let metadata = entry.metadata().ok()?;
        Some(if metadata.is_dir() {
            size_of_files(&entry.path())
        } else {
            metadata.len()
        })
    });
    sizes.fold(BLOCK_BYTES, |sum, size| sum.saturating_add(size.max(BLOCK_BYTES)))
}

/// Creates a file that only the agent's user can read.
pub(super) fn write_new(path: &Path, content: &[u8]) -> io::Result<()> {
    let mut options = std::fs::OpenOptions::new();
    options
        .write(true)
        .create_new(true)
        .mode(0o600)
        .open(path)?
        .write_all(content)
}

/// Makes helm end with the agent. The first process of a container needs no group, because all others die with it.
fn start_group(command: &mut Command) -> io::Result<Option<Group>> {
    if getpid().is_init() {
        return Ok(None);
    }
    match Group::start(command) {
        // Only container images have no shell, and the container runtime kills what the agent leaves behind.
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
        started => started.map(Some),
    }
}

//! The OpenTofu program of a server, its working directory, and the limit on concurrent runs.

use crate::isolation::{IsolationConfig, exposure};
use crate::provider::{Operation, ProviderError};
use hanse_os::sandbox::{JobAccess, JobSandbox};
use hanse_telemetry::metrics::{self, GaugeGuard, IntCounterVec, IntGauge, Registry};
use std::ffi::OsString;
use std::fs::DirBuilder;
use std::io;
use std::os::unix::fs::DirBuilderExt as _;
use std::path::{Path, PathBuf};
use tempfile::TempDir;
use tokio::sync::{OnceCell, Semaphore, SemaphorePermit};

/// Maximum number of concurrent runs on one server. A run with a cloud's plugin needs several hundred MiB of memory.
/// Further runs wait in order.
const MAX_RUNS: usize = 16;

/// A server's OpenTofu installation. Create one per server.
pub struct Tofu {
    program: PathBuf,
    dir: PathBuf,
    search_path: OsString,
    pub(crate) isolation: IsolationConfig,
    pub(crate) sandbox: JobSandbox,
    slots: Semaphore,
    cleaned: OnceCell<()>,
    running: IntGauge,
    waiting: IntGauge,
    commands: IntCounterVec,
}

/// Permission to run, with a private directory that is removed on drop.
pub(crate) struct Slot<'a> {
    pub(crate) dir: TempDir,
    _permit: SemaphorePermit<'a>,
    _running: GaugeGuard,
}

impl Tofu {
    /// Creates an installation, and registers its metrics.
    ///
    /// `program` is a path, or a name such as `tofu` that is searched in `PATH`. `dir` is created when it is needed,
    /// and belongs to this installation alone.
    pub fn new(program: PathBuf, dir: PathBuf, isolation: IsolationConfig, registry: &Registry) -> Self {
        let gauge = |name, help| metrics::register(registry, metrics::gauge(name, help));
        let commands = metrics::counter_vec(
            "hanse_tofu_commands_total",
            "OpenTofu commands that have ended.",
            &["command", "result"],
        );

        let sandbox = JobSandbox::detect();
        gauge(
            "hanse_tofu_sandboxed",
            "1 if the kernel provides the sandbox for OpenTofu.",
        )
        .set(i64::from(sandbox.check(true).is_ok()));

        Self {
            isolation,
            sandbox,
            program,
            dir,
            search_path: std::env::var_os("PATH").unwrap_or_else(|| "/usr/local/bin:/usr/bin:/bin".into()),
            slots: Semaphore::new(MAX_RUNS),
            cleaned: OnceCell::new(),
            running: gauge("hanse_tofu_runs", "OpenTofu runs in progress."),
            waiting: gauge("hanse_tofu_waiting_runs", "OpenTofu runs that wait for another to end."),
            commands: metrics::register(registry, commands),
        }
    }

    /// Logs a warning if the sandbox cannot keep modules from the server's `private` files and directories.
    ///
    /// # Errors
    ///
    /// Returns an error instead if `isolation.required` is set.
    pub fn check_isolation(&self, private: &[&Path]) -> Result<(), ProviderError> {
        let missing = self.sandbox.check(true).err().map(|error| error.to_string());
        let Some(reason) = missing.or_else(|| exposure(&JobAccess::default(), private)) else {
            return Ok(());
        };
        if self.isolation.required {
            return Err(ProviderError::Invalid(format!(
                "`isolation.required` is set in server.toml, but {reason}"
            )));
        }
        tracing::warn!(reason, "OpenTofu is not fully isolated; see the node providers guide");
        Ok(())
    }

    /// Returns the server's `PATH`, the only variable that every run inherits.
    pub(crate) fn search_path(&self) -> &OsString {
        &self.search_path
    }

    /// Returns the absolute path of `tofu`.
    pub(crate) fn program(&self) -> Result<PathBuf, ProviderError> {
        self.find(&self.program)
    }

    /// Returns the absolute path of a program. A bare name is searched in `PATH`.
    pub(crate) fn find(&self, program: &Path) -> Result<PathBuf, ProviderError> {
        let Ok(found) = which::which_in(program, Some(&self.search_path), ".") else {
            let name = program.file_name().unwrap_or_default().display();
            return Err(ProviderError::Failed(format!(
                "{name} is not installed on the server; install it in the PATH of every server"
            )));
        };
        std::path::absolute(found).map_err(file_error)
    }

    /// Returns the directory in which the runs of one provider share downloaded plugins.
    pub(crate) fn plugin_cache(&self, provider: &str) -> Result<PathBuf, ProviderError> {
        private_dir(&self.dir.join("plugins").join(provider)).map_err(file_error)
    }

    /// Waits until fewer than [`MAX_RUNS`] runs are in progress.
    pub(crate) async fn slot(&self, operation: &Operation) -> Result<Slot<'_>, ProviderError> {
        if self.slots.available_permits() == 0 {
            operation.log.line("Waiting for other OpenTofu runs to end");
        }
        let waiting = GaugeGuard::new(&self.waiting);
        let permit = operation.run(self.slots.acquire()).await?;
        drop(waiting);

        let runs = self.dir.join("runs");
        // A server that was killed leaves the directories of its runs, which contain join tokens.
        let clean = || async {
            match tokio::fs::remove_dir_all(&runs).await {
                Err(error) if error.kind() != io::ErrorKind::NotFound => Err(file_error(error)),
                _ => Ok(()),
            }
        };
        self.cleaned.get_or_try_init(clean).await?;

        Ok(Slot {
            dir: private_dir(&runs).and_then(TempDir::new_in).map_err(file_error)?,
            _permit: permit.map_err(|_| ProviderError::Cancelled)?,
            _running: GaugeGuard::new(&self.running),
        })
    }

    /// Counts a command that has ended.
    pub(crate) fn count(&self, command: &str, result: &str) {
        self.commands.with_label_values(&[command, result]).inc();
    }
}

/// Creates a directory that only the server's user can enter, and returns its absolute path.
fn private_dir(path: &Path) -> io::Result<PathBuf> {
    DirBuilder::new().recursive(true).mode(0o700).create(path)?;
    std::path::absolute(path)
}

/// Describes a failure of the server's file system.
pub(crate) fn file_error(error: io::Error) -> ProviderError {
    ProviderError::Failed(format!(
        "cannot prepare the files of OpenTofu: {error}; check the server's data directory"
    ))
}

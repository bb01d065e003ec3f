//! A client for the `helm` program, version 4. The `helm` runtime and apps use it.
//!
//! helm runs in a sandbox, with only the files of its run. Dropping a future kills its helm process, and so does the
//! end of the agent. The caller must not run two operations on one release at the same time.
//!
//! - `download`, `archive`: get a chart, and make it safe to load.
//! - `command`, `endpoint`: one run of helm, and its way to the API server.
//! - `data_guard`: keeps an upgrade from deleting objects that hold data.
//! - `error`: errors with reasons and remedies.

mod archive;
mod command;
pub(crate) mod data_guard;
mod download;
mod endpoint;
mod error;
mod metrics;
#[cfg(test)]
mod tests;

pub use download::{Reach, RemoteChart};
pub use endpoint::Destination;
pub use error::HelmError;

use crate::files;
use crate::tools::ToolSearch;
use command::Invocation;
use hanse_api::name::{check_label, label_value_errors, qualified_name_errors};
use hanse_base::clock::{SharedClock, timeout};
use hanse_base::rng::SharedRng;
use hanse_os::sandbox::JobSandbox;
use hanse_telemetry::metrics::{GaugeGuard, MetricFamily};
use metrics::HelmMetrics;
use serde::Deserialize;
use serde::de::DeserializeOwned;
use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::time::Duration;
use std::{fmt, io};
use tempfile::TempDir;
use tokio::sync::Semaphore;

/// Maximum number of helm processes and downloads at one time. Further operations wait.
pub(crate) const MAX_CONCURRENT_RUNS: usize = 5;
/// Number of revisions that a release keeps.
const MAX_HISTORY: u32 = 10;
const DOWNLOAD_TIMEOUT: Duration = Duration::from_secs(120);
/// Time for the hooks of a rollback or an uninstallation.
const HOOK_TIMEOUT: Duration = Duration::from_secs(60);

/// Where a chart comes from.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ChartSource {
    /// A directory or an archive on the agent's host. A project's user must not be able to choose it freely.
    Path(PathBuf),
    /// A repository or an OCI registry.
    Remote(RemoteChart),
    /// Manifests, which become the only template of a chart.
    Manifests(String),
}

/// A chart on disk. A downloaded chart is removed on drop.
#[derive(Debug)]
pub struct Chart {
    path: PathBuf,
    _dir: Option<TempDir>,
}

impl Chart {
    /// Returns the absolute path of the directory or archive.
    pub fn path(&self) -> &Path {
        &self.path
    }
}

/// The fields of `Chart.yaml` that identify a chart.
#[derive(Clone, Debug, Default, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct ChartMetadata {
    /// Name of the chart.
    pub name: String,
    /// Version of the chart.
    pub version: String,
    /// Version of the software that it installs.
    pub app_version: String,
}

/// A release, which need not exist.
#[derive(Clone, Debug)]
pub struct Release {
    /// Its cluster, and the identity that operates on it.
    pub destination: Destination,
    /// Its namespace.
    pub namespace: String,
    /// Its name.
    pub name: String,
}

impl Release {
    fn invocation(&self, words: &[&'static str]) -> Result<Invocation, HelmError> {
        for (what, name) in [("name", &self.name), ("namespace", &self.namespace)] {
            check_label(name).map_err(|error| HelmError::InvalidArgument(format!("the release's {what}: {error}")))?;
        }
        let invocation = Invocation::new(words).destination(&self.destination);
        Ok(invocation.flag("namespace", &self.namespace).operand(&self.name))
    }
}

/// Options of [`Helm::upgrade`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct UpgradeOptions {
    /// Waits until the release's objects are ready.
    pub wait: bool,
    /// Time to wait for hooks and objects.
    pub timeout: Duration,
    /// Creates the namespace if it is missing.
    pub create_namespace: bool,
    /// Description of the revision if it succeeds. It must not be secret.
    pub description: String,
    /// Calls [`Helm::recover`] if an operation was interrupted. That runs the hooks and manifests of stored revisions.
    pub recover: bool,
    /// Labels of the release.
    pub labels: BTreeMap<String, String>,
}

impl Default for UpgradeOptions {
    fn default() -> Self {
        Self {
            wait: false,
            timeout: Duration::from_secs(300),
            create_namespace: false,
            description: String::new(),
            recover: true,
            labels: BTreeMap::new(),
        }
    }
}

/// One revision of a release.
#[derive(Clone, Debug, Default, PartialEq, Eq, Deserialize)]
#[serde(default)]
pub struct Revision {
    /// Its number, from 1.
    pub revision: u32,
    /// Its status.
    pub status: ReleaseStatus,
    /// Name and version of its chart, such as `vcluster-0.36.1`.
    pub chart: String,
    /// Version of the software that the chart installs.
    pub app_version: String,
    /// [`UpgradeOptions::description`], or helm's account of a failure or rollback.
    pub description: String,
}

/// Status of a revision.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum ReleaseStatus {
    /// It is in effect.
    Deployed,
    /// A later revision has replaced it.
    Superseded,
    /// It failed, and may be partly applied.
    Failed,
    /// Its installation is running or was interrupted.
    PendingInstall,
    /// The upgrade to it is running or was interrupted.
    PendingUpgrade,
    /// The rollback that created it is running or was interrupted.
    PendingRollback,
    /// Its removal is running or was interrupted.
    Uninstalling,
    /// It was removed, and its history was kept.
    Uninstalled,
    /// Any other status.
    #[default]
    #[serde(other)]
    Unknown,
}

/// Returns the path of helm: `HANSE_HELM`, or else the one in the cache of Hanse's tools or in `PATH`.
pub fn find_program() -> PathBuf {
    let search = ToolSearch::from_env(None);
    let cached = search.cache.map(|cache| cache.join("hanse/tools/bin"));
    let dirs = cached.into_iter().chain(search.path);
    let installed = || dirs.map(|dir| dir.join("helm")).find(|file| file.is_file());
    let configured = std::env::var_os("HANSE_HELM").filter(|path| !path.is_empty());
    configured
        .map(PathBuf::from)
        .or_else(installed)
        .unwrap_or_else(|| "/usr/local/bin/helm".into())
}

/// The helm client of an agent.
pub struct Helm {
    program: PathBuf,
    work_dir: PathBuf,
    sandbox: JobSandbox,
    clock: SharedClock,
    rng: SharedRng,
    permits: Semaphore,
    metrics: HelmMetrics,
}

impl fmt::Debug for Helm {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Helm")
            .field("program", &self.program)
            .finish_non_exhaustive()
    }
}

impl Helm {
    /// Creates a client that owns `work_dir`, and removes the files that a killed agent left there.
    pub fn new(program: PathBuf, work_dir: PathBuf, sandbox: JobSandbox, clock: SharedClock, rng: SharedRng) -> Self {
        if let Err(error) = std::fs::remove_dir_all(&work_dir)
            && error.kind() != io::ErrorKind::NotFound
        {
            tracing::warn!(%error, "cannot remove the files of earlier helm runs");
        }
        let metrics = HelmMetrics::default();
        metrics.sandboxed.set(i64::from(sandbox.check(false).is_ok()));
        Self {
            program,
            work_dir,
            sandbox,
            clock,
            rng,
            permits: Semaphore::new(MAX_CONCURRENT_RUNS),
            metrics,
        }
    }

    /// Returns the metrics of the runs.
    pub fn metric_families(&self) -> Vec<MetricFamily> {
        self.metrics.families()
    }

    /// Makes a chart available on disk.
    ///
    /// # Errors
    ///
    /// Fails if the chart is missing, outside `reach`, too large or not an archive.
    pub async fn fetch(&self, source: &ChartSource, reach: &Reach) -> Result<Chart, HelmError> {
        let archive = match source {
            ChartSource::Path(path) => {
                let missing = |error| HelmError::ChartUnavailable(format!("{}: {error}", path.display()));
                return Ok(Chart {
                    path: path.canonicalize().map_err(missing)?,
                    _dir: None,
                });
            }
            ChartSource::Manifests(manifests) => archive::from_manifests(manifests)?,
            ChartSource::Remote(chart) => {
                let _permit = self.permits.acquire().await.map_err(io::Error::other)?;
                let download = Box::pin(download::download(chart, reach, &self.clock));
                let bytes = timeout(&*self.clock, DOWNLOAD_TIMEOUT, download).await;
                let bytes = bytes.map_err(|elapsed| HelmError::ChartUnavailable(elapsed.to_string()))??;
                let sanitized = tokio::task::spawn_blocking(move || archive::sanitize(&bytes)).await;
                let invalid = |error: io::Error| HelmError::ChartInvalid(error::one_line(&error.to_string()));
                sanitized.map_err(io::Error::other)?.map_err(invalid)?
            }
        };
        let dir = self.temporary_dir()?;
        let path = dir.path().join("chart.tgz");
        command::write_new(&path, &archive)?;
        Ok(Chart { path, _dir: Some(dir) })
    }

    /// Returns the name and the versions of `chart`.
    ///
    /// # Errors
    ///
    /// Fails if helm cannot load the chart.
    pub async fn metadata(&self, chart: &Chart) -> Result<ChartMetadata, HelmError> {
        let invocation = Invocation::new(&["show", "chart"]).chart(chart.path());
        let text = self.run(&invocation).await.map_err(blame_chart)?;
        let parse = async move {
            serde_saphyr::from_str::<ChartMetadata>(&text).map_err(|error| error::one_line(&error.to_string()))
        };
        hanse_base::cpu_shares::run_unmetered(parse)
            .await
            .map_err(HelmError::ChartInvalid)
    }

    /// Checks `values` against the chart's schema, and returns the manifests, including hooks and CRDs. Later documents
    /// of `values` override earlier ones. The cluster is not contacted.
    ///
    /// # Errors
    ///
    /// Fails if the values or the chart are invalid.
    pub async fn template(&self, release: &Release, chart: &Chart, values: &[&str]) -> Result<String, HelmError> {
        let invocation = release.invocation(&["template", "--include-crds"])?;
        self.run(&invocation.chart(chart.path()).values(values))
            .await
            .map_err(blame_chart)
    }

    /// Installs or upgrades `release`, also if an earlier operation was interrupted. Later documents of `values`
    /// override earlier ones, and the values of the previous revision are not used.
    ///
    /// # Errors
    ///
    /// Fails before any change if the values or the chart are invalid. Other failures can leave a failed revision.
    pub async fn upgrade(
        &self,
        release: &Release,
        chart: &Chart,
        values: &[&str],
        options: &UpgradeOptions,
    ) -> Result<(), HelmError> {
        let mut invocation = release
            .invocation(&[
                "upgrade",
                "--install",
                "--reset-values",
                "--server-side=true",
                "--force-conflicts",
            ])?
            .chart(chart.path())
            .values(values)
            // With helm's own validation, each run downloads the cluster's OpenAPI documents. Server-side apply rejects
            // unknown fields anyway.
            .flag("disable-openapi-validation", true)
            .flag("hide-notes", true)
            .flag("history-max", MAX_HISTORY)
            .flag("create-namespace", options.create_namespace)
            .flag("description", &options.description)
            .flag("wait", if options.wait { "watcher" } else { "hookOnly" })
            .waiting(options.timeout);
        for (key, value) in &options.labels {
            if !(qualified_name_errors(key).is_empty() && label_value_errors(value).is_empty()) {
                return Err(HelmError::InvalidArgument(format!(
                    "the release's label {key:?} is not valid"
                )));
            }
            invocation = invocation.flag("labels", format!("{key}={value}"));
        }

        let mut result = self.run(&invocation).await;
        if result == Err(HelmError::Busy) && options.recover && self.recover(release).await? {
            result = self.run(&invocation).await;
        }
        result.map(drop)
    }

    /// Returns the revisions of `release`, the oldest first, or none if it does not exist.
    ///
    /// # Errors
    ///
    /// Fails if the release's Secrets cannot be read.
    pub async fn history(&self, release: &Release) -> Result<Vec<Revision>, HelmError> {
        Ok(self.query(release, &["history"]).await?.unwrap_or_default())
    }

    /// Returns the latest revision of `release`, if it exists.
    ///
    /// # Errors
    ///
    /// Fails if the release's Secrets cannot be read.
    pub async fn status(&self, release: &Release) -> Result<Option<Revision>, HelmError> {
        Ok(self.history(release).await?.pop())
    }

    /// Returns the labels of `release`, if it exists.
    ///
    /// # Errors
    ///
    /// Fails if the release's Secrets cannot be read.
    pub async fn labels(&self, release: &Release) -> Result<Option<BTreeMap<String, String>>, HelmError> {
        #[derive(Deserialize)]
        struct Metadata {
            labels: Option<BTreeMap<String, String>>,
        }
        let metadata: Option<Metadata> = self.query(release, &["get", "metadata"]).await?;
        Ok(metadata.map(|metadata| metadata.labels.unwrap_or_default()))
    }

    /// Creates a revision with the chart and the values of `revision`. It does not wait for objects to be ready.
    ///
    /// # Errors
    ///
    /// Fails if the revision does not exist or cannot be applied.
    pub async fn rollback(&self, release: &Release, revision: u32) -> Result<(), HelmError> {
        let invocation = release.invocation(&["rollback", "--server-side=true", "--force-conflicts"])?;
        let invocation = invocation
            .operand(revision.to_string())
            .flag("history-max", MAX_HISTORY);
        self.run(&invocation.waiting(HOOK_TIMEOUT)).await.map(drop)
    }

    /// Removes `release` and its history, if it exists.
    ///
    /// # Errors
    ///
    /// Fails if a hook fails, or an object cannot be deleted.
    pub async fn uninstall(&self, release: &Release) -> Result<(), HelmError> {
        self.remove(release.invocation(&["uninstall"])?).await
    }

    /// Removes `release` like [`Self::uninstall`], but runs none of the hooks in its stored revision.
    ///
    /// # Errors
    ///
    /// Fails if an object cannot be deleted.
    pub async fn uninstall_without_hooks(&self, release: &Release) -> Result<(), HelmError> {
        self.remove(release.invocation(&["uninstall", "--no-hooks"])?).await
    }

    async fn remove(&self, invocation: Invocation) -> Result<(), HelmError> {
        match self.run(&invocation.waiting(HOOK_TIMEOUT)).await {
            // `--ignore-not-found` is not used, because some versions ignore every failure to read the release.
            Err(HelmError::Failed(message)) if message.ends_with("release: not found") => Ok(()),
            result => result.map(drop),
        }
    }

    /// Ends an interrupted operation, which blocks upgrades. A first installation is removed, and an upgrade is rolled
    /// back. Returns true if there was one.
    ///
    /// # Errors
    ///
    /// Fails if the rollback or the removal fails.
    pub async fn recover(&self, release: &Release) -> Result<bool, HelmError> {
        let history = self.history(release).await?;
        let Some((last, earlier)) = history.split_last() else {
            return Ok(false);
        };
        match last.status {
            ReleaseStatus::PendingInstall | ReleaseStatus::Uninstalling => {
                self.uninstall_without_hooks(release).await?
            }
            ReleaseStatus::PendingUpgrade | ReleaseStatus::PendingRollback => {
                let deployed = earlier.iter().rfind(|old| old.status == ReleaseStatus::Deployed);
                self.rollback(release, deployed.unwrap_or(last).revision).await?;
            }
            _ => return Ok(false),
        }
        Ok(true)
    }

    async fn query<T: DeserializeOwned>(
        &self,
        release: &Release,
        words: &[&'static str],
    ) -> Result<Option<T>, HelmError> {
        match self.run(&release.invocation(words)?.flag("output", "json")).await {
            Ok(text) => serde_json::from_str(&text)
                .map_err(|error| HelmError::Unavailable(format!("its output is not understood: {error}"))),
            Err(error) if error.is_not_found() => Ok(None),
            Err(error) => Err(error),
        }
    }

    async fn run(&self, invocation: &Invocation) -> Result<String, HelmError> {
        let _pending = GaugeGuard::new(&self.metrics.pending);
        let _permit = self.permits.acquire().await.map_err(io::Error::other)?;
        let dir = self.temporary_dir()?;

        let started = self.clock.mono();
        let result = Box::pin(invocation.run(self, dir.path())).await;

        // Every installation begins by asking for a release that does not exist.
        let has_failed = result.as_ref().is_err_and(|error| !error.is_not_found());
        self.metrics
            .record(has_failed, self.clock.mono().saturating_sub(started));
        result
    }

    fn temporary_dir(&self) -> io::Result<TempDir> {
        files::private_dir(&self.work_dir).map_err(io::Error::other)?;
        tempfile::tempdir_in(std::path::absolute(&self.work_dir)?)
    }
}

/// Attributes an unclassified failure to the chart. It applies to runs that do not contact a cluster.
fn blame_chart(error: HelmError) -> HelmError {
    match error {
        HelmError::Failed(message) | HelmError::Forbidden(message) => HelmError::ChartInvalid(message),
        other => other,
    }
}

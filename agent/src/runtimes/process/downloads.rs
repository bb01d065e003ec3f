//! The task that downloads the Kubernetes versions that are needed, and removes those that no longer are.
//!
//! A version's directory gets its name only when all of its programs are verified, so it is either complete or absent.

use super::releases::{Releases, version_of, with_programs};
use crate::error::AgentError;
use crate::files;
use crate::tenant::Host;
use crate::tools::KubeTools;
use futures::future::{BoxFuture, FutureExt as _};
use hanse_api::Artifact;
use hanse_api::tenants::kubernetes_version::Version;
use hanse_api::tenants::version_catalog::{Download, DownloadState};
use hanse_base::backoff::Backoff;
use hanse_base::supervisor::{TaskKind, error_chain};
use hanse_net::download::download;
use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::path::PathBuf;
use std::sync::Arc;
use std::task::Poll;
use std::time::Duration;
use tokio::sync::{Semaphore, watch};

/// Maximum number of versions that are downloaded at once.
const MAX_CONCURRENT: usize = 3;
/// Minimum interval between two reports of progress. Each one is written to the store.
const PROGRESS_INTERVAL: Duration = Duration::from_secs(3);
/// Backoff after a failure of the network or the mirror.
const TRANSIENT_BACKOFF: Backoff = Backoff::new(Duration::from_secs(1), Duration::from_secs(30));
/// Backoff after any other failure, which may have cost a whole download.
const LASTING_BACKOFF: Backoff = Backoff::new(Duration::from_secs(10), Duration::from_secs(600));
/// Interval between checks for versions that have been unused for long enough.
const CLEANUP_INTERVAL: Duration = Duration::from_secs(3600);
/// Suffix of the directory of an incomplete download.
const PARTIAL: &str = ".partial";

/// The download of one version, with its retries. Dropping it cancels it.
struct Job<'a> {
    artifacts: Vec<Artifact>,
    future: BoxFuture<'a, ()>,
}

struct Downloader {
    host: Arc<Host>,
    releases: watch::Sender<Arc<Releases>>,
    permits: Semaphore,
}

/// Starts the task, which publishes its results in `releases`.
pub(super) fn start(host: &Arc<Host>, releases: watch::Sender<Arc<Releases>>) {
    let downloader = Downloader {
        host: host.clone(),
        releases,
        permits: Semaphore::new(MAX_CONCURRENT),
    };
    let shutdown = host.supervisor.shutdown_token();
    host.supervisor.spawn(TaskKind::BestEffort, "downloads", async move {
        tokio::select! {
            () = shutdown.cancelled() => {}
            () = downloader.run() => {}
        }
        Ok(())
    });
}

impl Downloader {
    async fn run(&self) {
        let mut changes = self.releases.subscribe();
        let mut jobs: BTreeMap<Version, Job<'_>> = BTreeMap::new();
        let mut unused_since = BTreeMap::new();
        loop {
            self.releases.send_if_modified(|releases| {
                let expired = releases.expired(&mut unused_since, self.host.clock.mono());
                for version in &expired {
                    Arc::make_mut(releases).remove(*version);
                }
                !expired.is_empty()
            });

            let releases = changes.borrow_and_update().clone();
            let missing = releases.missing();
            // A corrected mirror or checksum takes effect at once.
            jobs.retain(|version, job| missing.get(version) == Some(&job.artifacts));
            if let Err(error) = self.clean_up(|version| jobs.contains_key(&version) || releases.is_downloaded(version))
            {
                tracing::warn!(error = error_chain(&error), "failed to remove a Kubernetes version");
            }

            for (version, artifacts) in missing {
                jobs.entry(version).or_insert_with(|| Job {
                    future: self.install(version, artifacts.clone()).boxed(),
                    artifacts,
                });
            }

            let work = std::future::poll_fn(|context| {
                jobs.retain(|_, job| job.future.poll_unpin(context).is_pending());
                Poll::Pending
            });
            tokio::select! {
                () = work => {}
                Ok(()) = changes.changed() => {}
                () = self.host.clock.sleep(CLEANUP_INTERVAL) => {}
            }
        }
    }

    fn dir(&self, name: &str) -> PathBuf {
        self.host.info.layout.downloads().join(name)
    }

    /// Removes the files of all versions that `is_kept` rejects.
    fn clean_up(&self, is_kept: impl Fn(Version) -> bool) -> Result<(), AgentError> {
        for name in files::list_names(&self.host.info.layout.downloads())? {
            if !Version::parse(name.trim_end_matches(PARTIAL)).is_some_and(&is_kept) {
                self.remove_files(&name)?;
            }
        }
        Ok(())
    }

    fn remove_files(&self, name: &str) -> Result<(), AgentError> {
        let dir = self.dir(name);
        self.host.isolation.unshare_version(&KubeTools::downloaded(&dir))?;
        files::remove_dir(&dir)
    }

    fn publish(&self, version: Version, state: DownloadState, message: String) {
        let download = Download {
            version: version.to_string(),
            state,
            message,
        };
        self.releases
            .send_modify(|releases| Arc::make_mut(releases).set_progress(version, download));
    }

    /// Tries to install `version` until that succeeds.
    async fn install(&self, version: Version, artifacts: Vec<Artifact>) {
        let mut transient = TRANSIENT_BACKOFF;
        let mut lasting = LASTING_BACKOFF;
        let mut is_transient = true;
        self.publish(
            version,
            DownloadState::Downloading,
            format!("downloading Kubernetes {version}"),
        );

        // The progress of a retry must not hide a failure that needs an administrator.
        while let Err(error) = self.attempt(version, &artifacts, is_transient).await {
            let state = match &error {
                AgentError::Download(error) if error.is_mismatch() => DownloadState::ChecksumMismatch,
                _ => DownloadState::DownloadFailed,
            };
            let message = format!("Kubernetes {version}: {}", error_chain(&error));
            tracing::warn!(error = message, "failed to install a Kubernetes version");
            self.publish(version, state, message);

            is_transient = matches!(&error, AgentError::Download(error) if error.retryable());
            let backoff = if is_transient { &mut transient } else { &mut lasting };
            self.host.clock.sleep(backoff.next(&*self.host.rng)).await;
        }

        tracing::info!(%version, "installed a Kubernetes version");
    }

    async fn attempt(&self, version: Version, artifacts: &[Artifact], shows_progress: bool) -> Result<(), AgentError> {
        let _permit = self.permits.acquire().await;
        let clock = &self.host.clock;
        let name = version.to_string();
        let partial = self.dir(&format!("{name}{PARTIAL}"));
        files::private_dir(&partial)?;

        let next_report = Mutex::new(clock.mono());
        for (index, artifact) in artifacts.iter().enumerate() {
            let progress = |bytes: u64| {
                let mut next = next_report.lock();
                if shows_progress && clock.mono() >= *next {
                    *next = clock.mono() + PROGRESS_INTERVAL;
                    let file = format!("{} (file {} of {})", artifact.name, index + 1, artifacts.len());
                    let message = format!("downloading Kubernetes {version}: {} MiB of {file}", bytes >> 20);
                    self.publish(version, DownloadState::Downloading, message);
                }
            };
            let target = partial.join(&artifact.name);
            // An earlier attempt of this job may have verified the file.
            if !target.exists() {
                let downloaded = download(artifact, &target, clock, progress).await;
                downloaded.map_err(|error| AgentError::Download(Box::new(error)))?;
            }
        }

        self.remove_files(&name)?;
        files::rename(&partial, &self.dir(&name))?;
        let tools = self
            .host
            .isolation
            .share_version(KubeTools::downloaded(&self.dir(&name)))?;

        let info = with_programs(&self.host.info, tools);
        let actual = version_of(&info, &self.host.isolation, &**clock).await?;
        if actual != version {
            return Err(AgentError::WrongDownload(actual));
        }

        self.releases
            .send_modify(|releases| Arc::make_mut(releases).insert(version, info));
        Ok(())
    }
}

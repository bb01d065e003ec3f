//! The Kubernetes versions of the host: those that are installed locally, and those of the catalog.

use crate::error::AgentError;
use crate::isolation::Isolation;
use crate::runtimes::KubernetesVersions;
use crate::tenant::render::HostInfo;
use crate::tools::{KubeTools, has_portworx_plugin};
use crate::{files, process};
use futures::future::join_all;
use hanse_api::Artifact;
use hanse_api::fleet::intent::Intent;
use hanse_api::tenants::kubernetes_version::{Version, choose};
use hanse_api::tenants::version_catalog::{CatalogEntry, Download, DownloadState, local_architecture};
use hanse_base::clock::{Clock, timeout};
use hanse_base::supervisor::error_chain;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

/// Maximum time for kube-apiserver to print its version.
const VERSION_TIMEOUT: Duration = Duration::from_secs(30);
/// User that runs a program which belongs to no tenant, if the agent is root.
const NOBODY: u32 = 65534;
/// Time for which a version of the catalog is kept after its last tenant, so that short-lived ones share a download.
const UNUSED_RETENTION: Duration = Duration::from_secs(24 * 3600);

/// The Kubernetes versions of the host at one time. Each installed one has the host as its tenants see it.
#[derive(Clone, Debug, Default)]
pub struct Releases {
    installed: BTreeMap<Version, HostInfo>,
    /// The installed versions that were not downloaded, the default first.
    local: Vec<Version>,
    /// `None` until there is an intent.
    catalog: Option<Vec<CatalogEntry>>,
    /// The versions of this host's tenants, and of those that may fail over to it.
    needed: BTreeSet<Version>,
    progress: BTreeMap<Version, Download>,
}

impl Releases {
    /// Makes the `local` programs and the downloaded ones available to the tenants of `host`, and asks each
    /// kube-apiserver for its version. The first local entry is the default. Of several with one version, the first is
    /// used.
    ///
    /// # Errors
    ///
    /// Returns an error if the default does not print a version. Any other local entry is then left out with a warning.
    pub async fn load(
        host: &HostInfo,
        local: Vec<KubeTools>,
        isolation: &Isolation,
        clock: &dyn Clock,
    ) -> Result<Self, AgentError> {
        let mut expected = vec![None; local.len()];
        let mut tools = local;
        for name in files::list_names(&host.layout.downloads())? {
            let downloaded = KubeTools::downloaded(&host.layout.downloads().join(&name));
            let is_complete = downloaded.programs().iter().all(|program| program.is_file());
            if is_complete && let Some(version) = Version::parse(&name) {
                expected.push(Some(version));
                tools.push(downloaded);
            }
        }

        let tools = isolation.share_tools(tools)?;
        let mut host = host.clone();
        host.tools.kwok = tools.first().and_then(|default| default.kwok.clone());
        let infos = Vec::from_iter(tools.into_iter().map(|tools| with_programs(&host, tools)));
        let versions = join_all(infos.iter().map(|info| version_of(info, isolation, clock))).await;

        let mut releases = Self::default();
        for ((version, expected), info) in versions.into_iter().zip(expected).zip(infos) {
            // A busy host must not lose a verified download, which it may be unable to repeat.
            match version.or_else(|error| expected.ok_or(error)) {
                Ok(version) if expected.is_some_and(|expected| expected != version) => {}
                Ok(version) => {
                    if expected.is_none() {
                        releases.local.push(version);
                    }
                    releases.installed.entry(version).or_insert(info);
                }
                Err(error) if releases.local.is_empty() => return Err(error),
                Err(error) => tracing::warn!(error = error_chain(&error), "ignored a Kubernetes version"),
            }
        }
        Ok(releases)
    }

    /// Returns the host with the programs of the local default version, if there is one.
    pub fn local_default(&self) -> Option<&HostInfo> {
        self.get(*self.local.first()?)
    }

    pub(super) fn get(&self, version: Version) -> Option<&HostInfo> {
        self.installed.get(&version)
    }

    pub(super) fn is_downloaded(&self, version: Version) -> bool {
        self.installed.contains_key(&version) && !self.local.contains(&version)
    }

    fn entries(&self) -> &[CatalogEntry] {
        self.catalog.as_deref().unwrap_or_default()
    }

    /// Returns the offered versions, or `None` if there are none.
    pub(super) fn versions(&self) -> Option<KubernetesVersions> {
        let listed = self.entries().iter().map(|entry| entry.version);
        let all = BTreeSet::from_iter(listed.chain(self.installed.keys().copied()));
        let marked = self.entries().iter().filter(|entry| entry.spec.default);
        let marked = marked.map(|entry| &entry.version).max();
        Some(KubernetesVersions {
            default: *self.local.first().or(marked).or(all.last())?,
            available: all.iter().rev().copied().collect(),
            downloads: all.iter().rev().filter_map(|version| self.download(*version)).collect(),
        })
    }

    /// Returns the state of `version` if it is in the catalog, but not installed.
    pub(super) fn download(&self, version: Version) -> Option<Download> {
        if self.installed.contains_key(&version) || self.entries().iter().all(|entry| entry.version != version) {
            return None;
        }
        let (state, message) = match (self.needed.contains(&version), self.progress.get(&version)) {
            (false, _) => (DownloadState::NotNeeded, String::new()),
            (true, None) => (DownloadState::Downloading, format!("downloading Kubernetes {version}")),
            (true, Some(progress)) => return Some(progress.clone()),
        };
        Some(Download {
            version: version.to_string(),
            state,
            message,
        })
    }

    /// Returns the releases with the catalog and the needs of `intent`, or `None` if those are unchanged.
    pub(super) fn with_intent(&self, intent: &Intent) -> Option<Self> {
        let mut next = self.clone();
        next.catalog = Some(intent.catalog.clone());
        let in_use = intent.catalog.iter().filter(|entry| entry.in_use);
        next.needed = in_use.map(|entry| entry.version).collect();

        if let Some(versions) = next.versions() {
            for tenant in intent.tenants.iter().filter(|tenant| tenant.external.is_none()) {
                let previous = tenant.previous.iter().map(|previous| &previous.kubernetes_version);
                for requested in previous.chain([&tenant.kubernetes_version]) {
                    if requested.is_empty() {
                        next.needed.insert(versions.default);
                    } else if let Ok(version) = choose(requested, None, &versions.available) {
                        next.needed.insert(version);
                    }
                }
            }
        }

        next.progress.retain(|version, _| next.needed.contains(version));
        (next.catalog != self.catalog || next.needed != self.needed).then_some(next)
    }

    /// Returns the files of each version that is needed, but not installed.
    pub(super) fn missing(&self) -> BTreeMap<Version, Vec<Artifact>> {
        let needed = self
            .entries()
            .iter()
            .filter(|entry| self.needed.contains(&entry.version));
        let missing = needed.filter(|entry| !self.installed.contains_key(&entry.version));
        let files = |entry: &CatalogEntry| entry.spec.control_plane_artifacts(entry.version, local_architecture());
        missing.map(|entry| (entry.version, files(entry))).collect()
    }

    /// Returns the downloaded versions to remove at `now`, and records in `unused_since` which ones are not needed.
    pub(super) fn expired(&self, unused_since: &mut BTreeMap<Version, Duration>, now: Duration) -> Vec<Version> {
        let Some(catalog) = &self.catalog else {
            return Vec::new();
        };
        let is_unused = |version: &Version| self.is_downloaded(*version) && !self.needed.contains(version);
        unused_since.retain(|version, _| is_unused(version));
        let unused = self.installed.keys().copied().filter(is_unused);
        Vec::from_iter(unused.filter(|version| {
            let since = *unused_since.entry(*version).or_insert(now);
            now >= since + UNUSED_RETENTION || catalog.iter().all(|entry| entry.version != *version)
        }))
    }

    pub(super) fn set_progress(&mut self, version: Version, download: Download) {
        self.progress.insert(version, download);
    }

    pub(super) fn insert(&mut self, version: Version, info: HostInfo) {
        self.progress.remove(&version);
        self.installed.insert(version, info);
    }

    pub(super) fn remove(&mut self, version: Version) {
        self.installed.remove(&version);
    }
}

/// Returns `host` with other programs. It keeps its kwok if they have none.
pub(super) fn with_programs(host: &HostInfo, mut tools: KubeTools) -> HostInfo {
    tools.kwok = tools.kwok.or_else(|| host.tools.kwok.clone());
    HostInfo {
        portworx: files::run_blocking(|| has_portworx_plugin(&tools.controller_manager)),
        tools,
        ..host.clone()
    }
}

/// Asks kube-apiserver for its version, without the agent's privileges if tenants have their own users.
pub(super) async fn version_of(
    info: &HostInfo,
    isolation: &Isolation,
    clock: &dyn Clock,
) -> Result<Version, AgentError> {
    let user = isolation.status().own_user.then_some(NOBODY);
    let program = &info.tools.apiserver;
    let unknown = |reason: String| AgentError::Malformed {
        what: "Kubernetes version",
        reason: format!("`{} --version` {reason}", program.display()),
    };

    let output = process::version_output(program, user, info.read_only);
    let text = match timeout(clock, VERSION_TIMEOUT, output).await {
        Ok(Ok(text)) => text,
        Ok(Err(error)) => return Err(unknown(format!("failed: {error}"))),
        Err(elapsed) => return Err(unknown(format!("failed: {elapsed}"))),
    };
    let version = text.split_whitespace().find_map(Version::parse);
    version.ok_or_else(|| unknown("printed no version".into()))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::tenant::render::tests::host_info;
    use hanse_api::fleet::intent::TenantIntent;
    use hanse_api::tenants::version_catalog::KubernetesVersionSpec;

    fn version(minor: u8) -> Version {
        Version::parse(&format!("1.{minor}.0")).unwrap()
    }

    /// Returns an intent with one tenant. The catalog has 1.1 to 1.4, with 1.2 as its default and 1.3 in use elsewhere.
    fn intent(requested: &str) -> Intent {
        let entry = |minor| CatalogEntry {
            version: version(minor),
            spec: KubernetesVersionSpec {
                default: minor == 2,
                ..KubernetesVersionSpec::default()
            },
            in_use: minor == 3,
        };
        Intent {
            catalog: (1..=4).map(entry).collect(),
            tenants: vec![TenantIntent {
                kubernetes_version: requested.into(),
                ..TenantIntent::default()
            }],
            ..Intent::default()
        }
    }

    #[test]
    fn only_versions_that_tenants_have_are_downloaded() {
        for (local, requested, expected) in [
            (None, "", vec![2, 3]),
            (None, "1.4", vec![3, 4]),
            (None, "1.9", vec![3]),
            (Some(9), "", vec![3]),
            (Some(3), "1.3.0", vec![]),
        ] {
            let local = Vec::from_iter(local.map(version));
            let installed = local.iter().map(|version| (*version, host_info())).collect();
            let releases = Releases {
                installed,
                local,
                ..Releases::default()
            };
            let releases = releases.with_intent(&intent(requested)).unwrap();
            assert!(
                releases.missing().into_keys().eq(expected.into_iter().map(version)),
                "{requested}"
            );
            assert!(releases.with_intent(&intent(requested)).is_none());
        }
    }

    #[test]
    fn unused_download_is_removed_after_a_day_or_with_its_entry() {
        let releases = Releases {
            installed: [1, 3, 7, 8, 9].map(|minor| (version(minor), host_info())).into(),
            local: vec![version(9)],
            ..Releases::default()
        };
        let since = &mut BTreeMap::new();
        assert!(releases.expired(since, Duration::ZERO).is_empty());
        let releases = releases.with_intent(&intent("1.8.0")).unwrap();
        assert_eq!(releases.expired(since, Duration::ZERO), [version(7)]);
        assert_eq!(releases.expired(since, UNUSED_RETENTION), [1, 7].map(version));
    }
}

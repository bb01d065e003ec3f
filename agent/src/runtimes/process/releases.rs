//! The Kubernetes versions that are installed on the host.

use crate::error::AgentError;
use crate::process;
use crate::runtimes::KubernetesVersions;
use crate::tenant::render::HostInfo;
use futures::future::join_all;
use hanse_api::tenants::kubernetes_version::Version;
use hanse_runtime::clock::{Clock, timeout};
use hanse_runtime::supervisor::error_chain;
use std::collections::BTreeMap;
use std::time::Duration;

/// Maximum time for kube-apiserver to print its version.
const VERSION_TIMEOUT: Duration = Duration::from_secs(30);
/// User that runs a program which belongs to no tenant, if the agent is root.
const NOBODY: u32 = 65534;

/// The installed Kubernetes versions, each with the host as its tenants see it.
#[derive(Debug)]
pub struct Releases {
    versions: KubernetesVersions,
    default: HostInfo,
    by_version: BTreeMap<Version, HostInfo>,
}

impl Releases {
    /// Asks the kube-apiserver of each entry of `installed` for its version. The first entry is the default, and of
    /// several with the same version the first is used. If `unprivileged` is set, the programs run as UID 65534.
    ///
    /// # Errors
    ///
    /// Returns an error if the default does not print a version. Any other such entry is left out with a warning.
    pub async fn load(installed: Vec<HostInfo>, unprivileged: bool, clock: &dyn Clock) -> Result<Self, AgentError> {
        let user = unprivileged.then_some(NOBODY);
        let versions = join_all(installed.iter().map(|info| version_of(info, user, clock))).await;
        let mut found = versions.into_iter().zip(installed);
        let (default_version, default) = found.next().ok_or_else(|| AgentError::ToolsNotFound {
            missing: "kube-apiserver".into(),
            searched: "any directory".into(),
        })?;
        let default_version = default_version?;
        let mut by_version = BTreeMap::from([(default_version, default.clone())]);
        for (version, info) in found {
            match version {
                Ok(version) => {
                    by_version.entry(version).or_insert(info);
                }
                Err(error) => tracing::warn!(error = error_chain(&error), "ignored a Kubernetes version"),
            }
        }
        let versions = KubernetesVersions {
            available: by_version.keys().rev().copied().collect(),
            default: default_version,
        };
        Ok(Self {
            versions,
            default,
            by_version,
        })
    }

    /// Returns the host with the programs of the default version.
    pub fn default_info(&self) -> &HostInfo {
        &self.default
    }

    pub(super) fn versions(&self) -> &KubernetesVersions {
        &self.versions
    }

    pub(super) fn get(&self, version: Version) -> Option<&HostInfo> {
        self.by_version.get(&version)
    }
}

async fn version_of(info: &HostInfo, user: Option<u32>, clock: &dyn Clock) -> Result<Version, AgentError> {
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

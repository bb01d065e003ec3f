//! The configurations of one tenant: the active one, and the desired one if it has failed.
//!
//! The intent has only the desired configuration. The active one is stored on the tenant's host, so that it is
//! restarted as it was after a rollback, even by another agent.

use crate::error::AgentError;
use crate::files;
use crate::paths::{Slot, TenantDir};
use crate::runtimes::KubernetesVersions;
use crate::runtimes::failure::Failure;
use hanse_api::Timestamp;
use hanse_api::fleet::intent::{ApplyResult, ControlPlaneConfig, TenantIntent};
use hanse_api::tenants::encryption::EncryptionKeys;
use hanse_api::tenants::kubernetes_version::{Version, choose};
use hanse_api::tenants::version_catalog::Download;
use serde::{Deserialize, Serialize};

/// A configuration whose Kubernetes version is resolved to a release.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Config {
    /// [`TenantIntent::config_digest`] of the intent that asked for it.
    pub(super) digest: String,
    pub(super) version: Version,
    pub(super) control_plane: ControlPlaneConfig,
    /// Keys for Secrets. The digest does not cover them.
    #[serde(default)]
    pub(super) keys: EncryptionKeys,
}

impl Config {
    /// Returns `intent` with the settings of this configuration.
    pub(super) fn apply_to(&self, intent: &TenantIntent) -> TenantIntent {
        let mut intent = intent.clone();
        intent.control_plane.clone_from(&self.control_plane);
        if let Some(pki) = &mut intent.pki {
            pki.encryption.clone_from(&self.keys);
        }
        intent
    }

    fn resolve(
        intent: &TenantIntent,
        running: Option<Version>,
        versions: &KubernetesVersions,
    ) -> Result<Self, AgentError> {
        let version = match intent.kubernetes_version.as_str() {
            "" => running.unwrap_or(versions.default),
            requested => choose(requested, running, &versions.available).map_err(|reason| AgentError::Version {
                requested: requested.to_owned(),
                reason,
            })?,
        };
        Ok(Self {
            digest: intent.config_digest(),
            version,
            control_plane: intent.control_plane.clone(),
            keys: intent.encryption_keys(),
        })
    }
}

/// The configurations of one tenant.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Configs {
    /// Slot of the API server that receives requests, under the `process` runtime.
    pub(super) slot: Slot,
    pub(super) active: Config,
    /// True if the active configuration has worked. Otherwise there is nothing to preserve, and it is simply replaced.
    pub(super) proven: bool,
    /// True until the other components work with a new API server.
    #[serde(default)]
    pub(super) is_verifying: bool,
    pub(super) failure: Option<Failure>,
    /// Failure of the active configuration with new keys.
    pub(super) key_failure: Option<Failure>,
}

impl Configs {
    /// Returns the configurations of a tenant that has not worked on this host since it arrived or woke.
    pub(super) fn initial(intent: &TenantIntent, versions: &KubernetesVersions) -> Result<Self, AgentError> {
        let previous = intent.previous.as_ref().and_then(|previous| {
            let previous = TenantIntent {
                kubernetes_version: previous.kubernetes_version.clone(),
                control_plane: previous.control_plane.clone(),
                pki: intent.pki.clone(),
                ..TenantIntent::default()
            };
            Config::resolve(&previous, None, versions).ok()
        });
        let proven = previous.is_some();
        Ok(Self {
            slot: Slot::default(),
            active: previous.map_or_else(|| Config::resolve(intent, None, versions), Ok)?,
            proven,
            is_verifying: false,
            failure: None,
            key_failure: None,
        })
    }

    /// Returns the configuration that should be tried beside the active one at `now`, if any.
    pub(super) fn candidate(
        &mut self,
        intent: &TenantIntent,
        versions: &KubernetesVersions,
        now: Timestamp,
    ) -> Option<Config> {
        let keys = intent.encryption_keys();
        if !keys.is_compatible(&self.active.keys) {
            // This host has missed a step of a rotation, so its API server must stop at once.
            self.active.keys.clone_from(&keys);
        }
        let has_keys = self.active.keys == keys;
        self.key_failure.take_if(|_| has_keys);
        let is_due = !has_keys && self.key_failure.as_ref().is_none_or(|failure| now >= failure.retry_at);
        // Settings that were rolled back do not hold up a rotation.
        let upgrade = self.upgrade(intent, versions, now);
        upgrade.or_else(|| {
            is_due.then(|| Config {
                keys,
                ..self.active.clone()
            })
        })
    }

    /// Returns the configuration to try because the version or the settings have changed, if any.
    fn upgrade(&mut self, intent: &TenantIntent, versions: &KubernetesVersions, now: Timestamp) -> Option<Config> {
        let digest = intent.config_digest();
        self.failure.take_if(|failure| failure.digest != digest);
        if self.active.digest == digest || self.failure.as_ref().is_some_and(|failure| now < failure.retry_at) {
            return None;
        }
        match Config::resolve(intent, Some(self.active.version), versions) {
            Ok(same) if same.version == self.active.version && same.control_plane == self.active.control_plane => {
                (self.active.digest, self.failure) = (same.digest, None);
                None
            }
            Ok(other) => Download::find(&versions.downloads, other.version)
                .is_none()
                .then_some(other),
            Err(error) => {
                self.fail(&digest, error.to_string(), now);
                None
            }
        }
    }

    /// Records that the configuration with `digest` did not become ready.
    pub(super) fn fail(&mut self, digest: &str, error: String, now: Timestamp) {
        let failure = if digest == self.active.digest {
            &mut self.key_failure
        } else {
            &mut self.failure
        };
        *failure = Some(Failure::after(failure.as_ref(), digest, error, now));
    }

    /// Returns the configurations after `candidate` has taken over.
    pub(super) fn promoted(&self, candidate: Config) -> Self {
        Self {
            slot: self.slot.other(),
            failure: self.failure.clone().filter(|_| candidate.digest == self.active.digest),
            active: candidate,
            proven: true,
            is_verifying: true,
            key_failure: None,
        }
    }

    /// Returns the versions of a tenant whose host no longer offers any.
    pub(super) fn kept_versions(&self) -> KubernetesVersions {
        KubernetesVersions {
            available: vec![self.active.version],
            default: self.active.version,
            downloads: Vec::new(),
        }
    }

    /// Returns the report on the keys of `intent`. `is_alone` says that only the active configuration runs.
    pub(super) fn encryption(&self, intent: &TenantIntent, is_alone: bool) -> Option<ApplyResult> {
        if let Some(failure) = &self.key_failure {
            return Some(ApplyResult {
                error: format!("retrying at {}: {}", failure.retry_at, failure.error),
                ..ApplyResult::default()
            });
        }
        let has_keys = is_alone && self.active.keys == intent.encryption_keys();
        intent.confirm_encryption_keys().filter(|_| has_keys)
    }

    /// Reads the stored configurations. A corrupt file is ignored, because the intent has what last worked.
    pub(super) fn load(dir: &TenantDir) -> Result<Option<Self>, AgentError> {
        let path = dir.configs();
        let parsed = files::read_optional(&path)?.map(|bytes| serde_json::from_slice(&bytes));
        Ok(parsed.transpose().unwrap_or_else(|error| {
            tracing::warn!(path = %path.display(), %error, "ignored a corrupt file");
            None
        }))
    }

    pub(super) fn save(&self, dir: &TenantDir) -> Result<(), AgentError> {
        let text = serde_json::to_vec_pretty(self).map_err(|error| AgentError::Malformed {
            what: "configuration",
            reason: error.to_string(),
        })?;
        files::write_atomic(&dir.configs(), &text)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::runtimes::failure::RETRY_MIN;
    use hanse_api::fleet::intent::PreviousConfig;
    use std::time::Duration;

    const NOW: Timestamp = Timestamp::from_millis(1_790_000_000_000);

    fn versions() -> KubernetesVersions {
        let available = ["1.35.0", "1.34.3", "1.33.4"].map(|text| Version::parse(text).unwrap());
        KubernetesVersions {
            default: available[1],
            available: available.to_vec(),
            downloads: vec![Download {
                version: "1.35.0".into(),
                ..Download::default()
            }],
        }
    }

    fn intent(version: &str) -> TenantIntent {
        TenantIntent {
            kubernetes_version: version.into(),
            ..TenantIntent::default()
        }
    }

    #[test]
    fn only_a_valid_request_for_another_version_is_an_upgrade() {
        for (active, requested, candidate, fails) in [
            ("1.33", "", None, false),
            ("1.33", "1.33.4", None, false),
            ("", "1.34", None, false),
            ("1.33", "1.34", Some("1.34.3"), false),
            ("1.33", "1.35", None, true),
            ("1.34", "1.33", None, true),
            ("1.34", "1.34.99", None, true),
        ] {
            let mut configs = Configs::initial(&intent(active), &versions()).unwrap();
            let (before, desired) = (configs.active.version, intent(requested));
            let actual = configs.candidate(&desired, &versions(), NOW);
            let actual = actual.map(|config| config.version.to_string());
            let case = format!("{active} to {requested}");
            assert_eq!(
                (actual.as_deref(), configs.failure.is_some()),
                (candidate, fails),
                "{case}"
            );
            assert_eq!(configs.active.version, before, "{case}");
            let is_applied = configs.active.digest == desired.config_digest();
            assert_eq!(is_applied, candidate.is_none() && !fails, "{case}");
        }
    }

    #[test]
    fn upgrade_waits_for_its_download_without_holding_up_new_keys() {
        let mut configs = Configs::initial(&intent("1.34"), &versions()).unwrap();
        let mut desired = intent("1.35");
        assert!(configs.candidate(&desired, &versions(), NOW).is_none() && configs.failure.is_none());
        desired.pki.get_or_insert_default().encryption.add("a", &[1; 32]);
        let candidate = configs.candidate(&desired, &versions(), NOW).unwrap();
        assert_eq!(candidate.version, configs.active.version);
    }

    #[test]
    fn failed_configuration_is_retried_rarely_and_another_one_at_once() {
        let mut configs = Configs::initial(&intent("1.33"), &versions()).unwrap();
        let (desired, mut now) = (intent("1.34"), NOW);
        for delay in [RETRY_MIN, RETRY_MIN * 2, RETRY_MIN * 4] {
            let candidate = configs.candidate(&desired, &versions(), now).unwrap();
            configs.fail(&candidate.digest, "it exited".into(), now);
            let early = now.plus(delay - Duration::from_secs(1));
            assert_eq!(configs.candidate(&desired, &versions(), early), None);
            now = now.plus(delay);
        }
        assert!(configs.candidate(&intent("1.34.3"), &versions(), NOW).is_some());
        assert_eq!(configs.failure, None);
    }

    #[test]
    fn woken_tenant_starts_as_it_last_ran_if_that_version_is_installed() {
        for (previous, active, proven) in [("1.33.4", "1.33.4", true), ("1.33.1", "1.34.3", false)] {
            let mut desired = intent("1.34");
            desired.previous = Some(PreviousConfig {
                kubernetes_version: previous.into(),
                ..PreviousConfig::default()
            });
            let configs = Configs::initial(&desired, &versions()).unwrap();
            assert_eq!(
                (configs.active.version.to_string().as_str(), configs.proven),
                (active, proven)
            );
        }
        let error = Configs::initial(&intent("1.30"), &versions()).unwrap_err().to_string();
        assert!(error.contains("1.35.0, 1.34.3, 1.33.4"), "{error}");
    }

    #[test]
    fn new_keys_are_tried_beside_the_old_ones_unless_a_step_was_missed() {
        let mut configs = Configs::initial(&intent("1.33"), &versions()).unwrap();
        // The version is rejected, which must not hold up the keys.
        let mut desired = intent("1.35");
        desired.pki.get_or_insert_default().encryption.add("a", &[1; 32]);
        let candidate = configs.candidate(&desired, &versions(), NOW).unwrap();
        assert!(configs.active.keys.is_empty() && candidate.keys == desired.encryption_keys());
        configs.fail(&candidate.digest, "no memory".into(), NOW);
        assert_eq!(configs.candidate(&desired, &versions(), NOW), None);
        assert_eq!(
            configs.candidate(&desired, &versions(), NOW.plus(RETRY_MIN)),
            Some(candidate)
        );

        desired.pki.get_or_insert_default().encryption.activate("a");
        assert_eq!(configs.candidate(&desired, &versions(), NOW), None);
        assert_eq!(configs.active.keys, desired.encryption_keys());
    }
}

//! A configuration of the upstream programs, as the `process` and `pod` runtimes run them.

use crate::error::AgentError;
use crate::runtimes::KubernetesVersions;
use crate::runtimes::rollout::{Configuration, Request, Rollout, Upgrade};
use hanse_api::fleet::intent::{ApplyResult, ControlPlaneConfig, TenantIntent, TenantPki};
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
    /// Keys and certificates. The digest does not cover them.
    pub(super) keys: Box<TenantPki>,
}

impl Configuration for Config {
    fn digest(&self) -> &str {
        &self.digest
    }
}

impl Config {
    /// Returns `intent` with the settings of this configuration.
    pub(super) fn apply_to(&self, intent: &TenantIntent) -> TenantIntent {
        let mut intent = intent.clone();
        intent.control_plane.clone_from(&self.control_plane);
        if let Some(pki) = &mut intent.pki {
            pki.clone_from(&self.keys);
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
            keys: keys_of(intent),
        })
    }

    /// Returns what `intent` asks of a tenant whose active configuration this is.
    pub(super) fn request(&self, intent: &TenantIntent, versions: &KubernetesVersions) -> Request<Self> {
        let digest = intent.config_digest();
        let upgrade = if self.digest == digest {
            Upgrade::None
        } else {
            self.upgrade(intent, versions)
        };

        let mut active = self.clone();
        if matches!(upgrade, Upgrade::None) {
            active.digest.clone_from(&digest);
        }

        let keys = keys_of(intent);
        if !keys.is_compatible(&active.keys) {
            // This host has missed a step of a rotation, so its API server must stop at once.
            active.keys.clone_from(&keys);
        }
        let with_new_keys = (active.keys != keys).then(|| Self { keys, ..active.clone() });

        Request {
            digest,
            active,
            upgrade,
            with_new_keys,
        }
    }

    fn upgrade(&self, intent: &TenantIntent, versions: &KubernetesVersions) -> Upgrade<Self> {
        match Self::resolve(intent, Some(self.version), versions) {
            Ok(same) if same.version == self.version && same.control_plane == self.control_plane => Upgrade::None,
            Ok(other) if Download::find(&versions.downloads, other.version).is_some() => Upgrade::Unavailable,
            Ok(other) => Upgrade::To(other),
            Err(error) => Upgrade::Invalid(error.to_string()),
        }
    }

    /// Returns the versions of a tenant whose host no longer offers any.
    pub(super) fn kept_versions(&self) -> KubernetesVersions {
        KubernetesVersions {
            available: vec![self.version],
            default: self.version,
            downloads: Vec::new(),
        }
    }
}

fn keys_of(intent: &TenantIntent) -> Box<TenantPki> {
    Box::new(intent.pki.clone().unwrap_or_default())
}

/// Returns the rollout of a tenant that has not worked on this host since it arrived or woke.
pub(super) fn start(intent: &TenantIntent, versions: &KubernetesVersions) -> Result<Rollout<Config>, AgentError> {
    let previous = intent.previous.as_ref().and_then(|previous| {
        let previous = TenantIntent {
            kubernetes_version: previous.kubernetes_version.clone(),
            control_plane: previous.control_plane.clone(),
            pki: intent.pki.clone(),
            ..TenantIntent::default()
        };
        Config::resolve(&previous, None, versions).ok()
    });
    Rollout::start(previous, Config::resolve(intent, None, versions))
}

/// Returns the report on the keys of `intent`. `is_alone` says that only the active configuration runs.
pub(super) fn confirm_keys(rollout: &Rollout<Config>, intent: &TenantIntent, is_alone: bool) -> Option<ApplyResult> {
    let has_keys = is_alone && intent.pki.as_ref() == Some(&*rollout.active().keys);
    let confirmed = intent.confirm_keys().filter(|_| has_keys);
    rollout.failed_keys().or(confirmed)
}

/// Returns true if the API server has switched to the configuration of `intent`, and its controllers must wait for the
/// standby. A hold never affects an earlier configuration, because the upgrade may be rolled back.
pub(super) fn is_held(rollout: &Rollout<Config>, intent: &TenantIntent) -> bool {
    intent.holds_controllers && rollout.is_verifying() && rollout.active().digest == intent.config_digest()
}

#[cfg(test)]
pub(super) mod tests {
    use super::*;
    use hanse_api::fleet::intent::PreviousConfig;

    pub(crate) fn versions() -> KubernetesVersions {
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

    pub(crate) fn intent(version: &str) -> TenantIntent {
        TenantIntent {
            kubernetes_version: version.into(),
            ..TenantIntent::default()
        }
    }

    fn running(version: &str) -> Config {
        Config::resolve(&intent(version), None, &versions()).unwrap()
    }

    #[test]
    fn only_a_valid_request_for_another_version_is_an_upgrade() {
        for (active, requested, expected) in [
            ("1.33", "", "none"),
            ("1.33", "1.33.4", "none"),
            ("", "1.34", "none"),
            ("1.33", "1.34", "1.34.3"),
            ("1.34", "1.35", "unavailable"),
            ("1.33", "1.35", "invalid"),
            ("1.34", "1.33", "invalid"),
            ("1.34", "1.34.99", "invalid"),
        ] {
            let request = running(active).request(&intent(requested), &versions());
            let actual = match request.upgrade {
                Upgrade::None => "none".to_owned(),
                Upgrade::To(config) => config.version.to_string(),
                Upgrade::Unavailable => "unavailable".to_owned(),
                Upgrade::Invalid(_) => "invalid".to_owned(),
            };

            let case = format!("{active} to {requested}");
            assert_eq!(actual, expected, "{case}");
            assert_eq!(request.active.version, running(active).version, "{case}");
            assert_eq!(request.active.digest == request.digest, expected == "none", "{case}");
        }
    }

    #[test]
    fn woken_tenant_starts_as_it_last_ran_if_that_version_is_installed() {
        for (previous, active, proven) in [("1.33.4", "1.33.4", true), ("1.33.1", "1.34.3", false)] {
            let mut desired = intent("1.34");
            desired.previous = Some(PreviousConfig {
                kubernetes_version: previous.into(),
                ..PreviousConfig::default()
            });
            let rollout = start(&desired, &versions()).unwrap();
            assert_eq!(rollout.active().version.to_string(), active);
            assert_eq!(rollout.is_proven(), proven);
        }
        let error = start(&intent("1.30"), &versions()).unwrap_err().to_string();
        assert!(error.contains("1.35.0, 1.34.3, 1.33.4"), "{error}");
    }

    #[test]
    fn hold_affects_only_new_controllers_that_have_not_worked_yet() {
        for (active, is_verifying, holds_controllers, expected) in [
            ("1.34", true, true, true),
            ("1.34", true, false, false),
            ("1.34", false, true, false),
            ("1.33", true, true, false),
        ] {
            let mut rollout = start(&intent(active), &versions()).unwrap();
            if is_verifying {
                rollout.mark_unverified();
            }
            let desired = TenantIntent {
                holds_controllers,
                ..intent("1.34")
            };
            let case = format!("{active} {is_verifying} {holds_controllers}");
            assert_eq!(is_held(&rollout, &desired), expected, "{case}");
        }
    }

    #[test]
    fn new_keys_are_tried_beside_the_old_ones_unless_a_step_was_missed() {
        let active = running("1.33");
        let mut desired = intent("1.34");
        desired.pki.get_or_insert_default().encryption.add("a", &[1; 32]);
        let request = active.request(&desired, &versions());
        let candidate = request.with_new_keys.unwrap();
        assert_eq!(request.active, active);
        assert_eq!(candidate.keys, keys_of(&desired));
        assert_eq!(candidate.version, active.version);

        desired.pki.get_or_insert_default().encryption.activate("a");
        let request = active.request(&desired, &versions());
        assert_eq!(request.with_new_keys, None);
        assert_eq!(request.active.keys, keys_of(&desired));
    }
}

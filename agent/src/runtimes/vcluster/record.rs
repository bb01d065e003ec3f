//! What the agent remembers about the release of one tenant.
//!
//! The record is saved before each change in the cluster, so the next agent can finish or undo that change. It is not
//! in the host namespace, because the tenant can write Secrets there.

use super::values::{Config, Defaults};
use crate::error::AgentError;
use crate::replica::records::Records;
use crate::runtimes::hosted::error::Error;
use crate::runtimes::rollout::{Request, Rollout, Upgrade};
use hanse_api::Timestamp;
use hanse_api::fleet::intent::{Adoption, HelmConfig, HelmIntent};
use hanse_api::tenants::kubernetes_version::Version;
use serde::{Deserialize, Serialize};

/// The state of one release.
#[derive(Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub(super) struct Record {
    pub(super) namespace: String,
    pub(super) release: String,
    /// Absent until the tenant has had a valid configuration.
    pub(super) rollout: Option<Rollout<Config>>,
    /// Fingerprint of the last helm run, if that run succeeded.
    pub(super) applied: Option<String>,
    /// Fingerprint of the pod to which the leader sends requests.
    pub(super) served: Option<String>,
    /// Host epoch of the release's certificate for the store, if it has one.
    pub(super) epoch: Option<u64>,
    /// True once the removal has begun. It is completed even if the tenant returns meanwhile.
    pub(super) removing: bool,
    /// True if the removal keeps the namespace, because the servers have forgotten the tenant in a restore.
    pub(super) forgotten: bool,
    /// The adoption in the latest intent, which decides what a removal does.
    pub(super) adoption: Option<Box<Adoption>>,
    /// The configuration that an adopted release had.
    pub(super) found: Option<Box<Config>>,
}

impl Record {
    /// Returns the record of a tenant that is new on this host.
    pub(super) fn new(intent: &HelmIntent) -> Self {
        Self {
            namespace: intent.namespace.clone(),
            release: intent.release.clone(),
            ..Self::default()
        }
    }

    /// Records that the release runs with the configuration `found`, so that helm need not apply that.
    pub(super) fn start_from(&mut self, found: Config) {
        self.rollout = None;
        self.applied = Some(found.render(None).fingerprint);
        self.found = Some(Box::new(found));
    }

    /// Returns true if a removal leaves the vCluster running. So does that of an adoption that the servers have
    /// forgotten. They ask for a deletion only once the adoption has completed.
    pub(super) fn is_released(&self) -> bool {
        let adoption = self.adoption.as_ref();
        adoption.is_some_and(|adoption| adoption.releases() || self.forgotten)
    }

    /// Passes `intent` to the rollout.
    ///
    /// # Errors
    ///
    /// Returns an error if the tenant has never worked, and its configuration is invalid.
    pub(super) fn follow(&mut self, intent: &HelmIntent, defaults: &Defaults, now: Timestamp) -> Result<(), Error> {
        let found = self.found.as_deref();
        let resolve = |config: &HelmConfig, running: Option<Version>| match found {
            Some(found) => defaults.resolve_adopted(found, config, running),
            None => defaults.resolve(config, running),
        };

        let mut rollout = match self.rollout.take() {
            Some(rollout) if rollout.is_proven() => rollout,
            _ => {
                let previous = intent.previous.as_ref();
                let previous = previous.and_then(|previous| resolve(previous, None).ok());
                Rollout::start(previous, resolve(&intent.config, None))?
            }
        };

        let mut request = Request {
            digest: intent.config.digest(),
            active: rollout.active().clone(),
            upgrade: Upgrade::None,
            // Keys are added when a configuration is rendered, so new ones replace the pod without a candidate.
            with_new_keys: None,
        };
        match resolve(&intent.config, Some(request.active.version)) {
            Ok(same) if same.is_equivalent(&request.active) => request.active = same,
            Ok(other) => request.upgrade = Upgrade::To(other),
            Err(error) => request.upgrade = Upgrade::Invalid(error.message()),
        }

        rollout.follow(request, now);
        self.rollout = Some(rollout);
        Ok(())
    }

    /// Returns true if the active configuration has worked.
    pub(super) fn is_proven(&self) -> bool {
        self.rollout.as_ref().is_some_and(Rollout::is_proven)
    }

    /// Returns true if a tenant that is being removed has the same namespace.
    pub(super) async fn is_being_vacated(&self, records: &Records) -> Result<bool, AgentError> {
        for (tenant, bytes) in records.list().await? {
            let other = Self::parse(records, &tenant, &bytes)?;
            if other.removing && other.namespace == self.namespace {
                return Ok(true);
            }
        }
        Ok(false)
    }

    pub(super) async fn load(records: &Records, tenant: &str) -> Result<Option<Self>, AgentError> {
        let bytes = Box::pin(records.get(tenant)).await?;
        bytes.map(|bytes| Self::parse(records, tenant, &bytes)).transpose()
    }

    fn parse(records: &Records, tenant: &str, bytes: &[u8]) -> Result<Self, AgentError> {
        serde_json::from_slice(bytes).map_err(|error| AgentError::Corrupt {
            path: records.location(tenant),
            reason: format!("column {}", error.column()),
            consequence: "the release is applied again",
        })
    }
}

#[cfg(test)]
mod tests {
    use super::super::values::tests::{defaults, with_version};
    use super::*;
    use crate::runtimes::rollout::tests::{NOW, failed_config};

    fn follow<'a>(record: &'a mut Record, version: &str) -> &'a mut Rollout<Config> {
        let intent = HelmIntent {
            config: with_version(version),
            ..HelmIntent::default()
        };
        record.follow(&intent, &defaults(""), NOW).unwrap();
        record.rollout.as_mut().unwrap()
    }

    fn running(version: &str) -> Record {
        let mut record = Record::default();
        follow(&mut record, "1.36");

        let rollout = follow(&mut record, version);
        assert!(rollout.upcoming().is_none(), "it has never worked, so it is replaced");
        rollout.mark_proven();
        record
    }

    #[test]
    fn equivalent_configuration_needs_no_upgrade() {
        let mut record = running("1.34");
        let rollout = follow(&mut record, "");
        assert!(rollout.upcoming().is_none());
        assert_eq!(rollout.active().digest, with_version("").digest());
    }

    #[test]
    fn adopted_vcluster_is_deleted_on_request_even_if_its_record_was_lost() {
        use hanse_api::fleet::intent::DeletionPolicy::{Delete, Release};
        for (policy, has_served, forgotten, expected) in [
            (None, false, false, false),
            (Some(Release), true, false, true),
            (Some(Delete), true, false, false),
            (Some(Delete), false, false, false),
            (Some(Delete), true, true, true),
        ] {
            let mut record = if has_served { running("1.34") } else { Record::default() };
            record.forgotten = forgotten;
            record.adoption = policy.map(|deletion_policy| {
                Box::new(Adoption {
                    deletion_policy,
                    ..Adoption::default()
                })
            });
            assert_eq!(record.is_released(), expected, "{policy:?} {has_served} {forgotten}");
        }
    }

    #[test]
    fn only_a_valid_version_becomes_a_candidate() {
        let mut record = running("1.34");
        let rollout = follow(&mut record, "1.35");
        assert_eq!(rollout.upcoming().unwrap().version.to_string(), "1.35.0");

        let rollout = follow(&mut record, "1.36");
        assert!(rollout.upcoming().is_none());
        assert!(failed_config(rollout).unwrap().error.contains("cannot skip"));
    }
}

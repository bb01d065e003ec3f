//! Rotation of a tenant cluster's CA, signing key and encryption key (docs/design/keys.md#the-keys-of-tenants).
//!
//! The CA and the key that signs service account tokens are its *credentials*. Whether they must be replaced, and
//! whether they are compromised, follows from the agents and servers that had them, and from the revocations since. No
//! request is stored that could be lost.

use super::encryption::EncryptionStatus;
use crate::meta::is_default;
use crate::time::Timestamp;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

/// Maximum time for which a request can keep the previous credentials valid: 90 days, in seconds.
pub const MAX_GRACE_SECONDS: u64 = 90 * 86_400;

/// Progress of a rotation.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub enum RotationPhase {
    /// The control plane is being made to trust the new keys, and does not use them yet.
    #[default]
    Distributing,
    /// The control plane is being made to sign and encrypt with the new keys.
    Activating,
    /// The stored Secrets are being encrypted with the new key.
    Rewriting,
    /// Nodes, pods and other clients are getting new certificates and tokens. The previous ones still work.
    Renewing,
    /// The control plane is being made to reject the previous certificates and tokens.
    Retiring,
}

/// A rotation that is in progress.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", default)]
pub struct RotationStatus {
    /// Its progress.
    pub phase: RotationPhase,
    /// What it is doing or waiting for.
    pub message: String,
    /// End of the grace period of the previous certificates and tokens, once it has begun.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub grace_period_end: Option<Timestamp>,
    /// The failure that holds it up.
    #[serde(skip_serializing_if = "String::is_empty")]
    pub error: String,
}

/// The newest CA and service account signing key of a tenant cluster.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", default)]
pub struct CredentialsStatus {
    /// Time at which they were generated.
    pub created_at: Timestamp,
    /// Time at which the CA expires. It is replaced a year before.
    pub ca_expires_at: Timestamp,
    /// Number of the latest request in `status.requestedCredentials` that they answer.
    #[serde(skip_serializing_if = "is_default")]
    pub request: u64,
    /// The reason why the gateway rejects these or the previous credentials, until they are replaced.
    #[serde(skip_serializing_if = "String::is_empty")]
    pub compromise: String,
}

/// The requests to the subresource `rotatecredentials`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", default)]
pub struct CredentialRequests {
    /// Number of the latest request.
    pub number: u64,
    /// The longest `spec.gracePeriodSeconds` of those that have not been answered.
    #[serde(skip_serializing_if = "is_default")]
    pub grace_period_seconds: u64,
    /// Number of the latest request that had `spec.compromised`.
    #[serde(skip_serializing_if = "is_default")]
    pub compromised: u64,
    /// Number of the latest request whose caller has confirmed that it ends a grace period.
    #[serde(skip_serializing_if = "is_default")]
    pub ends_grace_period: u64,
}

/// An agent that has received the keys of a tenant.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct KeyHolder {
    /// Its connected cluster.
    pub cluster: String,
    /// Number of times that the cluster's agent had been revoked before.
    #[serde(skip_serializing_if = "is_default")]
    pub revocations: u64,
    /// Host epoch at which it last received them.
    pub epoch: u64,
}

/// What the servers know about one [`Authority`](crate::fleet::intent::Authority) without unsealing it.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct Credentials {
    /// Its serial number.
    pub serial: u64,
    /// The part that users see.
    pub status: CredentialsStatus,
    /// The tenant's host when it was generated, with the highest epoch of that time. Later arrivals have higher ones.
    pub first_holder: KeyHolder,
    /// The standby or the leaving host of that time.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub second_holder: Option<KeyHolder>,
    /// Number of servers that had been removed by then.
    #[serde(skip_serializing_if = "is_default")]
    pub removed_servers: u64,
    /// Time for which its predecessor stays valid after `signs_since`, in seconds.
    #[serde(skip_serializing_if = "is_default")]
    pub grace_period_seconds: u64,
    /// Time at which the whole control plane was known to sign with it. `None` before that, and for the first one.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub signs_since: Option<Timestamp>,
}

/// The number of revocations of all servers, or of the agents of one connected cluster.
#[derive(Clone, Copy, Debug, Default)]
pub struct RevocationCount {
    /// All of them.
    pub total: u64,
    /// Value of `total` when an administrator last reported a compromise.
    pub compromised: u64,
}

/// The facts from which the need for a rotation follows.
#[derive(Clone, Debug, Default)]
pub struct Revocations {
    /// Those of the agents, by connected cluster. It needs only the tenant's hosts.
    pub agents: BTreeMap<String, RevocationCount>,
    /// Those of removed servers.
    pub servers: RevocationCount,
    /// [`CredentialRequests::compromised`] of the tenant cluster.
    pub reported: u64,
}

impl Revocations {
    /// Returns those of the agents of `cluster`.
    pub fn of_agent(&self, cluster: &str) -> RevocationCount {
        self.agents.get(cluster).copied().unwrap_or_default()
    }
}

impl Credentials {
    /// Iterates over the agents that may have these credentials, given the tenant's `arrivals` on other hosts.
    pub fn holders<'a>(&'a self, arrivals: &'a [KeyHolder]) -> impl Iterator<Item = &'a KeyHolder> {
        let later = arrivals.iter().filter(|holder| holder.epoch > self.first_holder.epoch);
        std::iter::once(&self.first_holder)
            .chain(&self.second_holder)
            .chain(later)
    }

    /// Returns true if an agent or a server that had these credentials has left the installation.
    pub fn has_former_holder(&self, arrivals: &[KeyHolder], revocations: &Revocations) -> bool {
        let has_left = |holder: &KeyHolder| revocations.of_agent(&holder.cluster).total > holder.revocations;
        revocations.servers.total > self.removed_servers || self.holders(arrivals).any(has_left)
    }

    /// Returns the reason why these credentials must no longer be trusted, if there is one.
    pub fn compromise(&self, arrivals: &[KeyHolder], revocations: &Revocations) -> Option<String> {
        if !self.status.compromise.is_empty() {
            return Some(self.status.compromise.clone());
        }

        let is_revoked = |holder: &&KeyHolder| revocations.of_agent(&holder.cluster).compromised > holder.revocations;
        if let Some(holder) = self.holders(arrivals).find(is_revoked) {
            return Some(format!("the agent of {}, which had them, was revoked", holder.cluster));
        }

        if revocations.servers.compromised > self.removed_servers {
            return Some("a removed server that had them was reported as compromised".to_owned());
        }
        (revocations.reported > self.status.request).then(|| "they were reported as compromised".to_owned())
    }
}

/// The stored progress of a rotation.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct Rotation {
    /// The current phase.
    pub phase: RotationPhase,
    /// True if the Secrets were in clear text before.
    #[serde(skip_serializing_if = "is_default")]
    pub adds_first_key: bool,
    /// Storage key of the last Secret that was rewritten.
    #[serde(skip_serializing_if = "String::is_empty")]
    pub cursor: String,
    /// Number of Secrets that have been rewritten.
    #[serde(skip_serializing_if = "is_default")]
    pub rewritten: u64,
    /// Number of Secrets that remain, once they have been counted.
    #[serde(skip_serializing_if = "is_default")]
    pub remaining: u64,
    /// The failure of the step that keeps being retried.
    #[serde(skip_serializing_if = "String::is_empty")]
    pub error: String,
}

/// What the servers know about a tenant's [`TenantPki`](crate::fleet::intent::TenantPki) without unsealing it.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct KeyState {
    /// Its `generation`.
    pub generation: u64,
    /// Its `version`.
    pub version: String,
    /// The newest encryption key, if there is one.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub encryption: Option<EncryptionStatus>,
    /// The newest credentials.
    pub newest: Credentials,
    /// Their predecessor, until it is retired.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub previous: Option<Credentials>,
    /// The rotation that is in progress.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub rotation: Option<Rotation>,
    /// Time since which the control plane has trusted compromised credentials without a break.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub compromised_since: Option<Timestamp>,
}

impl KeyState {
    /// Iterates over the credentials that the control plane trusts, oldest first.
    pub fn credentials(&self) -> impl Iterator<Item = &Credentials> {
        self.previous.iter().chain([&self.newest])
    }

    /// Records the result of `find` as the reason why each of the credentials is compromised, unless it has one.
    pub fn mark_compromised(&mut self, find: impl Fn(&Credentials) -> Option<String>) {
        for credentials in self.previous.iter_mut().chain([&mut self.newest]) {
            if credentials.status.compromise.is_empty() {
                credentials.status.compromise = find(credentials).unwrap_or_default();
            }
        }
    }

    /// Returns the recorded reason why any of the credentials are compromised.
    pub fn compromise(&self) -> Option<&str> {
        let mut reasons = self.credentials().map(|it| it.status.compromise.as_str());
        reasons.find(|reason| !reason.is_empty())
    }

    /// Returns the phase of the rotation that is in progress.
    pub fn phase(&self) -> Option<RotationPhase> {
        self.rotation.as_ref().map(|rotation| rotation.phase)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn holder(cluster: &str, revocations: u64, epoch: u64) -> KeyHolder {
        KeyHolder {
            cluster: cluster.to_owned(),
            revocations,
            epoch,
        }
    }

    #[test]
    fn credentials_are_compromised_only_by_what_followed_their_delivery() {
        let mut credentials = Credentials {
            first_holder: holder("eu", 1, 5),
            removed_servers: 2,
            ..Credentials::default()
        };
        credentials.status.request = 3;
        let arrivals = [holder("former", 0, 4), holder("eu", 0, 5), holder("later", 2, 6)];

        for (cluster, count, removed_servers, reported, expected) in [
            ("eu", 1, 2, 3, false),
            ("eu", 2, 2, 3, true),
            ("former", 1, 2, 3, false),
            ("later", 2, 2, 3, false),
            ("later", 3, 2, 3, true),
            ("unrelated", 9, 2, 3, false),
            ("eu", 1, 3, 3, true),
            ("eu", 1, 2, 4, true),
        ] {
            let revocations = |is_compromise: bool| {
                let count_of = |total: u64| RevocationCount {
                    total,
                    compromised: if is_compromise { total } else { 0 },
                };
                Revocations {
                    agents: [(cluster.to_owned(), count_of(count))].into(),
                    servers: count_of(removed_servers),
                    reported,
                }
            };
            let hostile = revocations(true);
            let actual = credentials.compromise(&arrivals, &hostile);
            assert_eq!(actual.is_some(), expected, "{hostile:?}");

            // A routine removal calls for a rotation in the same cases, but is no compromise.
            let routine = revocations(false);
            let is_reported = reported > 3;
            assert_eq!(credentials.compromise(&arrivals, &routine).is_some(), is_reported);
            let actual = credentials.has_former_holder(&arrivals, &routine);
            assert_eq!(actual, expected && !is_reported, "{routine:?}");
        }
    }
}

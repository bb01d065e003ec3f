//! Messages of the gateway's `/keyring` endpoint, which rotates the CA and the encryption key. None has a secret.

use crate::Timestamp;
use serde::{Deserialize, Serialize};
use std::time::Duration;

/// Path of the endpoint. `GET` returns a [`KeyringStatus`]. `POST` with `?step=NAME&generation=N` takes a
/// [`KeyringStep`], and `&force=true` lets it leave agents and nodes behind, or delete a key that is still needed.
pub const KEYRING_PATH: &str = "/keyring";

/// A change of the keyring that an administrator requests.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum KeyringStep {
    /// Creates a CA that is trusted but does not sign yet.
    AddCa,
    /// Makes the new CA sign all certificates.
    Reissue,
    /// Stops trusting the previous CA.
    RetireCa,
    /// Creates an encryption key. The servers then activate it, reseal the store, and retire the earlier keys.
    RotateEncryptionKey,
    /// Deletes the oldest encryption key, which must be retired.
    DeleteEncryptionKey,
}

impl KeyringStep {
    /// Returns the value of the `step` parameter.
    pub const fn name(self) -> &'static str {
        match self {
            Self::AddCa => "add",
            Self::Reissue => "reissue",
            Self::RetireCa => "retire",
            Self::RotateEncryptionKey => "rotate-encryption-key",
            Self::DeleteEncryptionKey => "delete-encryption-key",
        }
    }

    /// Returns the step with this name.
    pub fn parse(name: &str) -> Option<Self> {
        let all = [
            Self::AddCa,
            Self::Reissue,
            Self::RetireCa,
            Self::RotateEncryptionKey,
            Self::DeleteEncryptionKey,
        ];
        all.into_iter().find(|step| step.name() == name)
    }
}

/// What a CA or an encryption key is used for.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum KeyRole {
    /// It verifies or decrypts, and will become active.
    Next,
    /// It also signs or encrypts.
    Active,
    /// It was active, and still verifies or decrypts.
    Previous,
    /// The store no longer needs this encryption key. It decrypts older snapshots, backups and tokens.
    Retired,
}

/// The type of a [`KeyDependent`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum DependentKind {
    /// An object with a value that a rotation cannot reseal, such as a token that a user has pasted into it.
    Object,
    /// A scheduled backup.
    Backup,
    /// A snapshot of a tenant cluster.
    Snapshot,
}

/// Something that becomes unreadable when a retired encryption key is deleted.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct KeyDependent {
    /// Its type.
    pub kind: DependentKind,
    /// Its name, after that of its project or store group if it has one. For an object, its key in the store.
    pub name: String,
}

/// The end of an encryption key's use in the store.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Retirement {
    /// Time after which no new snapshot or backup needs the key.
    pub time: Timestamp,
    /// Seconds until the key may be deleted. See [`Self::WAIT`].
    #[serde(default)]
    pub wait_seconds: u64,
    /// Number of dependents. A file that needs several keys counts only for the oldest.
    pub dependent_count: usize,
    /// The first [`Self::MAX_DEPENDENTS`] of them.
    pub dependents: Vec<KeyDependent>,
}

impl Retirement {
    /// Maximum number of dependents that are listed.
    pub const MAX_DEPENDENTS: usize = 1000;
    /// Time after the retirement in which a write with the key may still commit, unseen by any search. A request takes
    /// at most a minute, and the rest allows for its last Raft proposal and for the skew of the servers' clocks.
    pub const WAIT: Duration = Duration::from_secs(120);

    /// Returns the seconds until a key that was retired at `time` may be deleted.
    pub fn seconds_left(time: Timestamp, now: Timestamp) -> u64 {
        Self::WAIT.as_secs().saturating_sub(now.since(time).as_secs())
    }
}

/// The progress of resealing the store with the active encryption key.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct ResealingStatus {
    /// Number of objects and keys of tenant clusters that have been resealed.
    pub resealed: u64,
    /// The first few places that could not be resealed at the last attempt, each with the reason.
    pub waiting_for: Vec<String>,
}

/// A CA or an encryption key.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct KeyInfo {
    /// SHA-256 of the CA's certificate, or the ID of the encryption key, in hex.
    pub id: String,
    /// What it is used for.
    pub role: KeyRole,
    /// Expiry of the CA.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub expires: Option<Timestamp>,
    /// Present if its role is [`KeyRole::Retired`].
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub retirement: Option<Retirement>,
}

/// How far a server has followed the latest change.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum ServerKeyState {
    /// It uses the keyring.
    Current,
    /// It has stored the keyring and uses its encryption keys, but has not loaded its CAs.
    RestartRequired,
    /// It has another keyring than the server that responded.
    OutOfSync,
    /// It is offline or starting, or its version cannot rotate keys.
    Unknown,
}

/// One server in a [`KeyringStatus`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ServerKeyStatus {
    /// Name of the server.
    pub name: String,
    /// Its state.
    pub state: ServerKeyState,
}

/// The installation's keys, and the progress of a rotation.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct KeyringStatus {
    /// Number that increases with every change.
    pub generation: u64,
    /// The trusted CAs.
    pub authorities: Vec<KeyInfo>,
    /// Their certificates, in PEM.
    pub ca_bundle: String,
    /// The encryption keys, newest first.
    pub encryption_keys: Vec<KeyInfo>,
    /// Present while an encryption key has the role [`KeyRole::Previous`].
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub resealing: Option<ResealingStatus>,
    /// All members.
    pub servers: Vec<ServerKeyStatus>,
    /// Clusters whose agents are offline or have not confirmed the latest step of a CA rotation.
    pub pending_agents: Vec<String>,
    /// Node claims, as `namespace/name`, whose nodes are offline or have not confirmed that step.
    pub pending_nodes: Vec<String>,
}

impl KeyringStatus {
    /// Returns the step with which a rotation of the CA begins or continues.
    pub fn next_ca_step(&self) -> KeyringStep {
        let has = |role| self.authorities.iter().any(|ca| ca.role == role);
        match (has(KeyRole::Next), has(KeyRole::Previous)) {
            (true, _) => KeyringStep::Reissue,
            (false, true) => KeyringStep::RetireCa,
            (false, false) => KeyringStep::AddCa,
        }
    }

    /// Returns the names of the servers in `state`.
    pub fn servers_in(&self, state: ServerKeyState) -> Vec<&str> {
        let matching = self.servers.iter().filter(|server| server.state == state);
        matching.map(|server| server.name.as_str()).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn retired_key_outlasts_every_write_in_flight() {
        let retired = Timestamp::from_millis(10_000);
        for (now, expected) in [(0, 120), (10_000, 120), (129_999, 1), (130_000, 0), (900_000, 0)] {
            assert_eq!(
                Retirement::seconds_left(retired, Timestamp::from_millis(now)),
                expected,
                "{now}"
            );
        }
    }
}

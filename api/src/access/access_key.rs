//! Stored form of access keys.

use crate::access::{Grantor, Owner, Scope};
use crate::meta::{Object, add_preserved_fields, is_zero};
use crate::tenants::deleted::DeletionStatus;
use crate::time::Timestamp;
use schemars::{JsonSchema, Schema};
use serde::de::IgnoredAny;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::time::Duration;

/// An access key. The object's name is the key's public ID. The secret itself is never stored.
pub type AccessKey = Object<AccessKeySpec, ()>;
/// Last-use time of the access key with the same name. It is a separate object so that watchers of access keys are not
/// notified of every use.
pub type KeyActivity = Object<KeyActivitySpec, ()>;

/// Owner, scope and lifetime of an access key.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", default)]
#[schemars(transform = add_create_only_fields)]
pub struct AccessKeySpec {
    /// Human-readable name.
    #[serde(skip_serializing_if = "String::is_empty")]
    pub display_name: String,
    /// Human-readable description.
    #[serde(skip_serializing_if = "String::is_empty")]
    pub description: String,
    /// Name of the user that the key authenticates as.
    #[serde(skip_serializing_if = "String::is_empty")]
    pub user: String,
    /// Name of the team that the key authenticates as, if it does not belong to a user.
    #[serde(skip_serializing_if = "String::is_empty")]
    pub team: String,
    /// Type of the key: `User`, `Login` (created by a login), `Reset` (can only set a password), `Link` (can only
    /// start a browser session), or empty.
    #[serde(rename = "type", skip_serializing_if = "String::is_empty")]
    pub kind: String,
    /// SHA-256 of the secret, in lower-case hex. The secret has 256 random bits, so an unsalted hash is sufficient.
    /// Never returned.
    #[schemars(skip)]
    pub secret_sha256: String,
    /// Restrictions on what the key may access.
    #[serde(skip_serializing_if = "Scope::is_everything")]
    pub scope: Scope,
    /// Time at which the key expires.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub expires: Option<Timestamp>,
    /// Seconds of inactivity after which the key expires. 0 disables this limit.
    #[serde(skip_serializing_if = "is_zero")]
    pub ttl_after_last_activity: i64,
    /// Time at which the secret was last rotated.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub rotated: Option<Timestamp>,
    /// Previous secret, while it is still valid. Never returned.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schemars(skip)]
    pub previous_secret: Option<PreviousSecret>,
    /// If true, the key is rejected.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub disabled: bool,
    /// Identity provider session that the key was created from. The key is revoked when that session ends.
    #[serde(skip_serializing_if = "String::is_empty")]
    pub session: String,
    /// True if the key's owner disabled it, and may therefore enable it again. Set by the server.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub disabled_by_owner: bool,
    /// The objects that the key depends on. Set by the server.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub binding: Option<KeyBinding>,
}

/// The objects that an access key depends on. They are identified by UID, so a later object with the same name does not
/// take their place.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", default)]
pub struct KeyBinding {
    /// UID of the user or team that the key authenticates as.
    pub owner_uid: String,
    /// UIDs of the objects that the scope names, by `RESOURCE/NAME` or `RESOURCE/NAMESPACE/NAME`.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub scope_uids: BTreeMap<String, String>,
    /// True if the key is the direct result of a login by password or at an identity provider.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub login: bool,
    /// True if the key is a browser session, or a one-time link that starts one.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub browser: bool,
    /// True if `gateway.max_key_lifetime_seconds` does not apply: for the key from a server's configuration, and for
    /// keys whose secrets Hanse itself replaces.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub uncapped: bool,
    /// The key with which this key was created. This key is valid only while its parent is.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub parent: Option<KeyReference>,
    /// The user or team that created the key for another owner. The key is valid only while its creator could create it
    /// again.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub creator: Option<Grantor>,
}

/// A reference to an access key.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub struct KeyReference {
    /// Name of the key.
    pub name: String,
    /// UID of the key.
    pub uid: String,
}

/// A secret that was replaced by rotation.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct PreviousSecret {
    /// SHA-256 of the secret, in lower-case hex.
    pub sha256: String,
    /// Expiry time.
    pub expires: Timestamp,
}

/// Observed state of an access key. It is computed on request.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", default)]
pub struct AccessKeyStatus {
    /// Time at which the key reaches the installation's maximum lifetime, if it does not expire by then.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub capped_expires: Option<Timestamp>,
    /// Time at which the key was last used. It may lag by a few minutes.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub last_activity: Option<Timestamp>,
    /// Time until which the previous secret remains valid.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub previous_expires: Option<Timestamp>,
    /// Reason why the key is rejected. Absent for a valid key.
    #[serde(skip_serializing_if = "String::is_empty")]
    pub invalid_reason: String,
}

/// Last-use time of an access key.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct KeyActivitySpec {
    /// Time of the last use. It may lag by a few minutes.
    pub last: Timestamp,
}

impl<Status> Object<AccessKeySpec, Status> {
    /// Returns the time at which the key reaches `max_lifetime`, unless it expires by then or is exempt. A rotation
    /// does not postpone it, because a thief can rotate a key too.
    pub fn capped_expiry(&self, max_lifetime: Option<Duration>) -> Option<Timestamp> {
        if self.spec.binding.as_ref().is_some_and(|binding| binding.uncapped) {
            return None;
        }
        let end = self.metadata.creation_timestamp.unwrap_or_default().plus(max_lifetime?);
        self.spec.expires.is_none_or(|expires| end < expires).then_some(end)
    }
}

impl AccessKeySpec {
    /// Returns the user or team that the key authenticates as.
    pub fn owner(&self) -> Owner {
        Owner {
            user: self.user.clone(),
            team: self.team.clone(),
        }
    }

    /// Returns the inactivity period after which the key expires, if it has one.
    pub fn idle_timeout(&self) -> Option<Duration> {
        let seconds = u64::try_from(self.ttl_after_last_activity).ok()?;
        (seconds > 0).then(|| Duration::from_secs(seconds))
    }

    /// Returns the time at which the key expires from inactivity, or `None` if it has no idle timeout.
    pub fn idle_expiry(&self, created: Option<Timestamp>, last_use: Option<Timestamp>) -> Option<Timestamp> {
        let last = [created, self.rotated, last_use].into_iter().flatten().max()?;
        Some(last.plus(self.idle_timeout()?))
    }
}

/// Adds the fields that appear only in create requests and their responses to the schema.
fn add_create_only_fields(schema: &mut Schema) {
    add_preserved_fields(
        schema,
        &[
            (
                "key",
                "string",
                "The secret key. It is returned only in the response to the create request.",
            ),
            (
                "ttl",
                "integer",
                "Lifetime of the key in seconds. It is set on creation.",
            ),
        ],
    );
}

/// Prefix of every access key, so that secret scanners can find leaked keys.
pub const ACCESS_KEY_PREFIX: &str = "hak1";

/// Formats an access key as it is shown, once, to its owner.
pub fn access_key(id: &str, secret: &str) -> String {
    format!("{ACCESS_KEY_PREFIX}.{id}.{secret}")
}

/// Returns what identifies a stored object in the scope of a credential, or `None` if it cannot be decoded.
///
/// A restored tenant cluster keeps its UID, so the number of restores is appended. Credentials that ended with its
/// deletion, which their owners had no reason to revoke, thus stay invalid.
pub fn scope_uid(stored: &[u8]) -> Option<String> {
    let object: Object<IgnoredAny, Option<ScopeStatus>> = crate::json::from_slice(stored).ok()?;
    Some(match object.status.map_or(0, |status| status.deletion.restores) {
        0 => object.metadata.uid,
        restores => format!("{}/{restores}", object.metadata.uid),
    })
}

#[derive(Deserialize)]
struct ScopeStatus {
    #[serde(default)]
    deletion: DeletionStatus,
}

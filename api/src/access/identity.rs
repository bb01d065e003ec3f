//! Identity provider accounts, login sessions and passwords.

use crate::meta::Object;
use crate::name;
use crate::status::Cause;
use crate::time::Timestamp;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// Links an identity provider account to a user. The name is derived from the issuer and subject, so each account has
/// at most one.
pub type Identity = Object<IdentitySpec, ()>;

/// An identity provider account and the user that it logs in as.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", default)]
pub struct IdentitySpec {
    /// Issuer, exactly as in the `iss` claim.
    pub issuer: String,
    /// Subject, exactly as in the `sub` claim. Email addresses and login names are not used, because they can be
    /// reassigned.
    pub subject: String,
    /// Name of the user.
    pub user: String,
    /// UID of the user. If it is empty, the identity matches only a user who existed when the identity was written.
    #[serde(skip_serializing_if = "String::is_empty")]
    pub user_uid: String,
}

impl IdentitySpec {
    /// Returns true if the identity, last written at store revision `written`, links to the user who has this UID and
    /// was created at revision `user_created`.
    pub fn links_to(&self, written: i64, user_uid: &str, user_created: i64) -> bool {
        if self.user_uid.is_empty() {
            user_created <= written
        } else {
            self.user_uid == user_uid
        }
    }
}

/// Validates an identity and returns all errors.
pub fn validate(identity: &Identity) -> Vec<Cause> {
    let mut errors = Vec::new();
    if !identity.spec.issuer.starts_with("https://") {
        let text = format!("Invalid value: {:?}: must begin with https://", identity.spec.issuer);
        errors.push(Cause::invalid("spec.issuer", text));
    }
    if identity.spec.subject.is_empty() {
        errors.push(Cause::invalid(
            "spec.subject",
            "Required value: the sub claim of the issuer's tokens",
        ));
    }
    if let Err(reason) = name::check_subdomain(&identity.spec.user) {
        errors.push(Cause::invalid(
            "spec.user",
            format!("Invalid value: {:?}: {reason}", identity.spec.user),
        ));
    }
    errors
}

/// The state of the revalidation of an identity. It has the identity's name, and its namespace is the UID of the user.
/// Never served, because it contains a refresh token.
pub type IdentityCheck = Object<IdentityCheckSpec, ()>;

/// What a provider last said about an account, and what is needed to ask it again.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct IdentityCheckSpec {
    /// Name of the user.
    pub user: String,
    /// Subject of the account.
    pub subject: String,
    /// The client that the token was issued to. The provider would refuse it from any other.
    pub client_id: String,
    /// The refresh token, if there is one.
    pub token: Option<RefreshToken>,
    /// True if the provider may have replaced the token with one that was not stored. Its refusal may then say
    /// nothing about the account.
    pub may_be_stale: bool,
    /// ID of the check that a server has started and not finished, or empty.
    pub attempt: String,
    /// Time from which any server may start the next check.
    pub next: Timestamp,
    /// The entries of the user's `spec.ssoGroups` that come from this account.
    pub groups: Vec<String>,
    /// The part that the user's status shows.
    pub report: IdentityStatus,
}

/// A provider's refresh token. `Debug` does not show it.
#[derive(Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct RefreshToken {
    /// The token.
    pub secret: String,
    /// Expiry time, if the provider has stated one.
    pub expires: Option<Timestamp>,
}

impl std::fmt::Debug for RefreshToken {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("RefreshToken(..)")
    }
}

/// The result of the revalidation of an identity provider account.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", default)]
pub struct IdentityStatus {
    /// Issuer URL of the provider.
    pub issuer: String,
    /// `Confirmed`, `Failing` (the last check had no result), `Unchecked` (the provider cannot be asked) or `Refused`.
    #[schemars(with = "String")]
    pub state: IdentityState,
    /// Reason for a state other than `Confirmed`.
    #[serde(skip_serializing_if = "String::is_empty")]
    pub message: String,
    /// Time at which the provider last confirmed the account and its groups.
    pub confirmed: Timestamp,
    /// Time after which the groups are removed, unless the provider confirms them again.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub groups_expire: Option<Timestamp>,
    /// Time after which the user is suspended, unless they log in through the provider again. It is set if the provider
    /// has refused a token that may merely have ended.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub login_deadline: Option<Timestamp>,
}

/// The outcome of the last check of an account.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum IdentityState {
    /// The provider has confirmed the account.
    Confirmed,
    /// The check had no result, and is repeated.
    Failing,
    /// There is no refresh token, or no provider to send it to.
    #[default]
    Unchecked,
    /// The provider has refused the account or its token.
    Refused,
}

impl IdentityState {
    /// All states.
    pub const ALL: [Self; 4] = [Self::Confirmed, Self::Failing, Self::Unchecked, Self::Refused];

    /// Returns the name that the API uses.
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::Confirmed => "Confirmed",
            Self::Failing => "Failing",
            Self::Unchecked => "Unchecked",
            Self::Refused => "Refused",
        }
    }
}

/// A user's approval, given in a browser, for a waiting client to log in as that user. Never served.
pub type LoginGrant = Object<LoginGrantSpec, ()>;

/// The approving user and the expiry of the approval.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct LoginGrantSpec {
    /// Name of the user.
    pub user: String,
    /// UID of the user.
    pub user_uid: String,
    /// Session in which the user approved.
    #[serde(skip_serializing_if = "String::is_empty")]
    pub session: String,
    /// Expiry time.
    pub expires: Timestamp,
}

/// A session at an identity provider. Its name is a hash of the provider's session ID.
///
/// Keys, codes and tokens that derive from the session refer to it, and can be created only while it is active. Ending
/// the session therefore revokes all of them.
pub type LoginSession = Object<LoginSessionSpec, ()>;

/// Owner and state of a login session.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct LoginSessionSpec {
    /// Name of the identity that logged in.
    pub identity: String,
    /// Name of the user.
    pub user: String,
    /// Time at which the session was ended. The object is kept afterwards, so that no new credentials derive from it.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub ended: Option<Timestamp>,
    /// Time by which all credentials derived from the session have expired.
    pub expires: Timestamp,
}

/// Password of the user with the same name. Never served.
pub type Password = Object<PasswordSpec, ()>;

/// Stored form of a password.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct PasswordSpec {
    /// UID of the user, so that a later user with the same name does not inherit the password.
    pub user_uid: String,
    /// Password hash and its parameters, sealed, in base64.
    pub sealed: String,
    /// Time at which the password was set.
    pub changed: Timestamp,
}

/// The most recent sign-out from all sessions by the user with the same name. Login keys created at an earlier store
/// revision are invalid. Never served.
pub type SignOut = Object<SignOutSpec, ()>;

/// Details of a sign-out.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct SignOutSpec {
    /// Name of the key that requested the sign-out, which stays valid.
    #[serde(skip_serializing_if = "String::is_empty")]
    pub exempt_key: String,
    /// Time of the sign-out. It is informational only.
    pub at: Timestamp,
}

/// Record of a used login or code, to prevent replay. Never served.
///
/// The name starts with the time at which the record may be deleted, so the oldest records sort first.
pub type SpentLogin = Object<SpentLoginSpec, ()>;

/// Expiry of a replay record.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct SpentLoginSpec {
    /// Time at which the login or code itself expires, so that the record is no longer needed.
    pub expires: Timestamp,
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn validation_reports_every_error() {
        let mut identity = Identity::default();
        let fields = |identity: &Identity| validate(identity).into_iter().map(|c| c.field).collect::<Vec<_>>();
        assert_eq!(fields(&identity), ["spec.issuer", "spec.subject", "spec.user"]);
        identity.spec.issuer = "https://id.example.com".into();
        identity.spec.subject = "8f1".into();
        identity.spec.user = "ann".into();
        assert!(fields(&identity).is_empty());
    }
}

//! Scoped tokens: tokens derived from an access key, with a narrower scope and a lifetime of at most one hour.
//!
//! They are sealed and never stored. Authenticating one validates its parent key, so the token ends with that key and
//! with its owner's permissions.

use super::{Credential, Identity, unauthorized};
use crate::sealed::Sealed;
use hanse_api::Timestamp;
use hanse_api::access::Scope;
use hanse_api::status::Status;
use serde::{Deserialize, Serialize};
use std::time::Duration;

/// Payload of a scoped token.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ScopedToken {
    /// Name of the parent AccessKey.
    pub(super) key: String,
    /// Hash of the secret that created the token, so that rotating the key invalidates its tokens.
    pub(super) secret_sha256: String,
    /// Scope of the token. It is never unrestricted.
    scope: Scope,
    /// Expiry time. Requests that started earlier continue while the key and its permissions are valid.
    expires: Timestamp,
}

impl Sealed for ScopedToken {
    const PURPOSE: &'static [u8] = b"hanse scoped token";
    const TTL: Duration = Duration::from_secs(3600);

    fn expires(&self) -> Timestamp {
        self.expires
    }
}

impl ScopedToken {
    /// Derives a token from the caller's access key. Returns `None` unless the caller used an unscoped access key and
    /// `scope` is restricted.
    pub fn derive(caller: &Identity, scope: Scope, expires: Timestamp) -> Option<Self> {
        let Credential::AccessKey(hash) = &caller.credential else {
            return None;
        };
        let can_derive = caller.principal.scope.is_everything() && !scope.is_everything();
        can_derive.then(|| Self {
            key: caller.key.clone(),
            secret_sha256: hash.clone(),
            scope,
            expires,
        })
    }

    /// Applies the token's scope to `owner`, the identity of its parent key.
    pub(super) fn narrow(&self, mut owner: Identity) -> Result<Identity, Box<Status>> {
        if self.scope.is_everything() || !owner.principal.scope.is_everything() {
            return Err(unauthorized("a scoped token cannot derive from a scoped key"));
        }
        owner.principal.scope = self.scope.clone();
        owner.credential = Credential::Scoped(Box::new(self.clone()));
        Ok(owner)
    }
}

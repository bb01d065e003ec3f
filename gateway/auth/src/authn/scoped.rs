//! Scoped tokens: tokens derived from an access key, with a narrower scope and a limited lifetime.
//!
//! They are sealed and never stored. Authenticating one validates its parent key, so the token ends with that key and
//! with its owner's permissions.

use super::{Credential, Identity, PresentedKey};
use crate::sealed::Sealed;
use hanse_api::Timestamp;
use hanse_api::access::Scope;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::time::Duration;

/// Payload of a scoped token.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ScopedToken {
    /// The access key that created the token, so that rotating the key invalidates its tokens. The hash of its secret
    /// would prove nothing: a removed server has that hash and the seal key.
    pub(super) key: PresentedKey,
    /// Scope of the token. It is never unrestricted.
    pub(super) scope: Scope,
    /// UIDs of the objects that the scope names.
    #[serde(default)]
    pub(super) scope_uids: BTreeMap<String, String>,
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
    /// Maximum lifetime of a token that is valid only for the Kubernetes APIs of clusters. Kubeconfigs contain these.
    pub const MAX_PROXY_ONLY_TTL: Duration = Duration::from_secs(365 * 24 * 3600);

    /// Derives a token from the caller's access key. It expires at `expires`, or with the key if that is earlier.
    /// Returns `None` unless the caller used an access key whose scope allows a token for `scope`.
    pub fn derive(
        caller: &Identity,
        scope: Scope,
        scope_uids: BTreeMap<String, String>,
        expires: Timestamp,
    ) -> Option<Self> {
        let Credential::AccessKey(key) = &caller.credential else {
            return None;
        };
        caller.principal.scope.may_derive(&scope).then(|| Self {
            key: key.clone(),
            scope,
            scope_uids,
            expires: caller.expires.map_or(expires, |end| end.min(expires)),
        })
    }
}

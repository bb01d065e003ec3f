//! What a credential may create (docs/design/access.md).
//!
//! A new key is a child of the caller's key and ends with it. The exception is a recent login, in which a person has
//! just proven their identity: its keys are independent, so that a key for automation can outlast a session.
//!
//! Likewise, a person who has just started a browser session with an access key has proven that they hold that key. The
//! session's keys are then children of that key (docs/design/access.md#browser-sessions).

use super::binding::{MAX_CHAIN_LEN, ParentLifetime};
use super::{Credential, Identity, earliest};
use hanse_api::Timestamp;
use hanse_api::access::{Grantor, KeyReference};
use hanse_api::status::{ApiResult, Reason, Status};
use std::time::Duration;

/// Time after a login during which it may create independent credentials.
pub const RECENT_LOGIN: Duration = Duration::from_secs(3600);

/// Where the caller's access key comes from. Empty for an ID token.
#[derive(Clone, Debug, Default)]
pub(super) struct Lineage {
    /// UID of the key's owner.
    pub(super) owner_uid: String,
    /// The key, its parent, and so on.
    pub(super) chain: Vec<KeyReference>,
    /// True if a key in `chain` names objects in its scope.
    pub(super) has_scope_objects: bool,
    /// Creator of the key, unless that is its owner.
    pub(super) creator: Option<Grantor>,
    /// Time of the login, if the key or its `source` is its direct result.
    pub(super) logged_in: Option<Timestamp>,
    /// Creation time of the key, if it is a browser session or a sign-in link.
    pub(super) signed_in: Option<Timestamp>,
    /// The access key with which that session or link was created, if any.
    pub(super) source: Option<ParentLifetime>,
    /// True if the caller presented a secret that rotation has replaced.
    pub(super) is_previous_secret: bool,
}

/// Whether a new key may be independent of the caller's login.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Purpose {
    /// A key that is requested as such.
    Standalone,
    /// A key in a kubeconfig, or for a tenant cluster. It always ends with the caller's key.
    Session,
}

/// The parent and expiry that a new key gets.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Derived {
    /// The caller's key, unless the new key is independent.
    pub parent: Option<KeyReference>,
    /// The requested expiry, or the parent's if that is earlier.
    pub expires: Option<Timestamp>,
}

fn forbidden(message: impl Into<String>) -> Box<Status> {
    Box::new(Status::new(Reason::Forbidden, message))
}

impl Identity {
    /// Returns the UID of the user or team that the caller's access key belongs to.
    pub fn owner_uid(&self) -> &str {
        &self.lineage.owner_uid
    }

    /// Returns the creator of the caller's access key, unless that is its owner.
    pub const fn creator(&self) -> Option<&Grantor> {
        self.lineage.creator.as_ref()
    }

    /// Returns true if the caller logged in less than [`RECENT_LOGIN`] ago.
    pub fn is_recent_login(&self, now: Timestamp) -> bool {
        !self.lineage.is_previous_secret && self.lineage.logged_in.is_some_and(|at| now.since(at) < RECENT_LOGIN)
    }

    /// Returns true if the caller's key is a browser session.
    pub const fn is_browser_session(&self) -> bool {
        self.lineage.signed_in.is_some()
    }

    /// Returns the access key with which the caller started a browser session less than [`RECENT_LOGIN`] ago.
    fn recent_source(&self, now: Timestamp) -> Option<ParentLifetime> {
        let is_recent = self.lineage.signed_in.is_some_and(|at| now.since(at) < RECENT_LOGIN);
        self.lineage.source.filter(|_| is_recent)
    }

    /// Returns true if the caller's credential, or the key with which the caller has recently started a browser
    /// session, neither expires nor has an idle timeout.
    pub fn is_permanent(&self, now: Timestamp) -> bool {
        match self.recent_source(now) {
            Some(source) => source.expires.is_none() && !source.has_idle_timeout,
            None => self.expires.is_none() && !self.has_idle_timeout,
        }
    }

    /// Returns true if the caller presented the current secret of `key`.
    pub fn holds(&self, key: &KeyReference) -> bool {
        !self.lineage.is_previous_secret && self.lineage.chain.first() == Some(key)
    }

    /// Returns true if the caller's key is `key` or derives from it.
    pub fn derives_from(&self, key: &KeyReference) -> bool {
        self.lineage.chain.contains(key)
    }

    /// Decides the parent and expiry of a key that the caller requests with the expiry `requested`.
    ///
    /// # Errors
    ///
    /// Returns 403 if the caller's credential may not create such a key.
    pub fn derive_key(&self, purpose: Purpose, requested: Option<Timestamp>, now: Timestamp) -> ApiResult<Derived> {
        if self.impersonation.is_some() {
            return Err(forbidden(
                "keys cannot be created while impersonating; set spec.user or spec.team instead",
            ));
        }
        if !matches!(self.credential, Credential::AccessKey(_)) || !self.principal.scope.is_everything() {
            return Err(forbidden(
                "keys can be created only with a login or an unscoped access key",
            ));
        }

        if purpose == Purpose::Standalone && self.is_recent_login(now) {
            return Ok(Derived {
                parent: None,
                expires: requested,
            });
        }

        let source = self.recent_source(now).filter(|_| purpose == Purpose::Standalone);
        let (parent, limit) = match source {
            Some(source) => (self.lineage.chain.get(1), source.expires),
            None => (self.lineage.chain.first(), self.expires),
        };
        let expires = earliest(requested, limit);

        let is_session = self.lineage.logged_in.is_some() || (self.is_browser_session() && source.is_none());
        // A person expects the key to outlast the session, and would not notice that it was shortened.
        if purpose == Purpose::Standalone && is_session && expires != requested {
            let minutes = RECENT_LOGIN.as_secs() / 60;
            return Err(forbidden(format!(
                "a key that outlasts your session needs a login within the last {minutes} minutes; log in again, or \
                 request a shorter spec.ttl"
            )));
        }

        if self.lineage.chain.len() >= MAX_CHAIN_LEN {
            return Err(forbidden(format!(
                "this key is the last in a chain of {MAX_CHAIN_LEN} keys; use a login or an earlier key of the chain"
            )));
        }

        Ok(Derived {
            parent: parent.cloned(),
            expires,
        })
    }
}

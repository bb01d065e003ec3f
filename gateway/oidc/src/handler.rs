//! The context of one login request. Each flow adds its own methods to it.

use crate::config::Oidc;
use hanse_apiserver::backend::Backend;
use hanse_auth::authn::Authenticator;
use hanse_auth::passwords::Passwords;
use hanse_auth::rbac_cache::RbacCache;
use std::net::IpAddr;

/// Maximum body size of a login request.
pub(crate) const MAX_BODY_BYTES: usize = 16 * 1024;

/// Context for handling one login request.
pub struct LoginHandler<'a> {
    /// The login configuration.
    pub oidc: &'a Oidc,
    /// Access to the stored objects. Its writes are audited as part of the request.
    pub backend: &'a Backend,
    /// Verifies and sets passwords.
    pub passwords: &'a Passwords,
    /// Validates reset codes.
    pub authenticator: &'a Authenticator,
    /// Cache of teams, for the claims in ID tokens.
    pub rbac: &'a RbacCache,
    /// IP address of the client.
    pub source: IpAddr,
}

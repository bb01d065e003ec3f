//! Rejects peers that are not members ([`PeerKeys`]) or whose keys were revoked, even if their certificates are valid.
//!
//! The revoked keys are stored in the registry, above the Raft layer, and passed down with [`crate::Node::revoke`]. A
//! removed server may still send status requests, which is how it learns of its removal.
//!
//! If members are authenticated by their CA alone (`hanse store`), a revocation list file can also revoke certificates.
//! Connections with such a certificate are rejected entirely.
//!
//! A drill blocks servers by name for a while ([`crate::Node::block_peers`]). Their connections fail in both
//! directions, without any response that they could mistake for a removal.

use crate::types::{MemberKeys, PeerKeys};
use hanse_crypto::pki::{PkiError, cert_key_sha256};
use hanse_crypto::revocation::{RevocationCheck, RevocationList};
use parking_lot::RwLock;
use rustls::pki_types::CertificateDer;
use std::collections::BTreeSet;
use std::io;
use std::sync::Arc;
use tonic::{Request, Status};

/// Revoked keys and certificates. Clones share the same state.
#[derive(Clone, Debug, Default)]
pub struct Revocations {
    /// Hashes ([`cert_key_sha256`]) of the revoked keys.
    keys: Arc<RwLock<BTreeSet<String>>>,
    /// Certificates revoked by the CA.
    revocation_list: Option<RevocationList>,
    /// If set, all other keys are rejected too.
    peer_keys: Option<PeerKeys>,
    /// Names of the servers with which no data is exchanged.
    blocked: Arc<RwLock<BTreeSet<String>>>,
}

impl Revocations {
    /// Creates a set with no revoked keys.
    pub(crate) fn new(revocation_list: Option<RevocationList>, peer_keys: Option<PeerKeys>) -> Self {
        Self {
            keys: Arc::default(),
            revocation_list,
            peer_keys,
            blocked: Arc::default(),
        }
    }

    /// Returns the keys of the members, if peers must have one of them.
    pub(crate) fn peer_keys(&self) -> Option<&PeerKeys> {
        self.peer_keys.as_ref()
    }

    /// Returns the certificate revocation list, if one is configured.
    pub(crate) fn revocation_list(&self) -> Option<&RevocationList> {
        self.revocation_list.as_ref()
    }

    /// Replaces the set of revoked keys.
    pub fn set(&self, keys: BTreeSet<String>) {
        let unchanged = *self.keys.read() == keys;
        if !unchanged {
            *self.keys.write() = keys;
        }
    }

    /// Replaces the set of blocked servers.
    pub(crate) fn block(&self, names: BTreeSet<String>) {
        *self.blocked.write() = names;
    }

    /// Fails if the server `name` is blocked.
    pub(crate) fn check_unblocked(&self, name: &str) -> io::Result<()> {
        if !self.blocked.read().contains(name) {
            return Ok(());
        }
        let reason = format!("server {name} is isolated by a drill");
        Err(io::Error::new(io::ErrorKind::ConnectionAborted, reason))
    }

    /// Returns true if `key` is accepted for the server `name`. Logs an unknown key.
    pub(crate) fn accepts(&self, name: &str, key: &str) -> bool {
        if self.keys.read().contains(key) {
            return false;
        }
        let rejecting = self.peer_keys().filter(|keys| !keys.accepts(name, key));
        rejecting.inspect(|keys| keys.log_rejection(name, key)).is_none()
    }
}

/// Identity of the peer on a connection.
#[derive(Clone, Debug)]
pub(crate) struct Caller {
    /// Hash of the peer's key, or `None` if the port is unauthenticated.
    key: Option<Arc<str>>,
    /// Server name from the certificate, if certificates carry names.
    name: Option<Arc<str>>,
    revoked: Revocations,
    /// The peer's certificate chain, if a revocation list is configured.
    chain_check: Option<RevocationCheck>,
}

impl Caller {
    /// Creates the identity for a certificate `chain`, whose leaf names the server `name`.
    pub(crate) fn from_certs(
        chain: &[CertificateDer<'_>],
        name: Option<String>,
        revoked: &Revocations,
    ) -> Result<Self, PkiError> {
        let key = chain.first().map(cert_key_sha256).transpose()?;
        Ok(Self {
            key: key.map(Into::into),
            name: name.map(Into::into),
            revoked: revoked.clone(),
            chain_check: revoked.revocation_list().map(|list| list.check_for(chain)),
        })
    }

    /// Returns the identity of an unauthenticated peer.
    pub(crate) fn anonymous() -> Self {
        Self {
            key: None,
            name: None,
            revoked: Revocations::default(),
            chain_check: None,
        }
    }

    /// Returns the server name from the certificate.
    pub(crate) fn name(&self) -> Option<&str> {
        self.name.as_deref()
    }

    /// Returns the peer's certificate chain if it has been revoked.
    pub(crate) fn revoked_chain(&self) -> Option<&RevocationCheck> {
        self.chain_check.as_ref().filter(|chain_check| chain_check.is_revoked())
    }

    /// Returns the member keys that this server checks the peer against.
    pub(crate) fn member_keys(&self) -> Option<MemberKeys> {
        self.revoked.peer_keys().map(PeerKeys::local)
    }

    /// Returns true if the peer has the key of a removed server.
    pub(crate) fn is_removed(&self) -> bool {
        let key = self.key.as_deref();
        key.is_some_and(|key| self.revoked.keys.read().contains(key))
    }

    /// Returns true if the peer is a member, and neither its key nor its certificate is revoked.
    pub(crate) fn is_authorized(&self) -> bool {
        let name = self.name().unwrap_or_default();
        let key = self.key.as_deref().unwrap_or_default();
        self.revoked.peer_keys().is_none_or(PeerKeys::accepts_callers)
            && self.revoked.accepts(name, key)
            && self.revoked_chain().is_none()
    }

    /// Fails with `PermissionDenied` unless the peer is authorized.
    pub(crate) fn check(&self) -> Result<(), Status> {
        if self.is_authorized() {
            return Ok(());
        }
        Err(Status::permission_denied(
            "this key does not belong to a member: its server was removed from the cluster or never joined it, or its \
             certificate was revoked",
        ))
    }
}

/// Returns the authorized caller of a request. Every call is checked, because connections outlive a member's removal.
pub(crate) fn authorized_caller<T>(request: &Request<T>) -> Result<Caller, Status> {
    let caller = request.extensions().get::<Caller>();
    let caller = caller.ok_or_else(|| Status::internal("the request has no caller identity"))?;
    caller.check()?;
    Ok(caller.clone())
}

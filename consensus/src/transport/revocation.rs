//! Rejects the keys of removed servers, even if their certificates are still valid.
//!
//! The revoked keys are stored in the registry, above the Raft layer, and passed down with [`crate::Node::revoke`]. A
//! removed server may still send status requests, which is how it learns of its removal.
//!
//! If members are authenticated by their CA alone (`hanse store`), a revocation list file can also revoke certificates.
//! Connections with such a certificate are rejected entirely.

use hanse_runtime::pki::{PkiError, cert_key_sha256};
use hanse_runtime::revocation::{RevocationCheck, RevocationList};
use parking_lot::RwLock;
use rustls::pki_types::CertificateDer;
use std::collections::BTreeSet;
use std::sync::Arc;
use tonic::{Request, Status};

/// Revoked keys and certificates. Clones share the same state.
#[derive(Clone, Debug, Default)]
pub struct Revocations {
    /// Hashes ([`cert_key_sha256`]) of the revoked keys.
    keys: Arc<RwLock<BTreeSet<String>>>,
    /// Certificates revoked by the CA.
    revocation_list: Option<RevocationList>,
}

impl Revocations {
    /// Creates a set with no revoked keys and the given certificate revocation list.
    pub(crate) fn new(revocation_list: Option<RevocationList>) -> Self {
        let keys = Arc::default();
        Self { keys, revocation_list }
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

    /// Returns true if the certificate's key is revoked. Returns false if the key cannot be parsed.
    pub fn contains_key_of(&self, cert: &CertificateDer<'_>) -> bool {
        cert_key_sha256(cert).is_ok_and(|key| self.keys.read().contains(&key))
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

    /// Returns true if neither the peer's key nor its certificate is revoked.
    pub(crate) fn is_authorized(&self) -> bool {
        let key = self.key.as_deref();
        let removed = key.is_some_and(|key| self.revoked.keys.read().contains(key));
        !removed && self.revoked_chain().is_none()
    }

    /// Fails with `PermissionDenied` unless the peer is authorized.
    pub(crate) fn check(&self) -> Result<(), Status> {
        if self.is_authorized() {
            return Ok(());
        }
        Err(Status::permission_denied(
            "the server with this key was removed from the cluster, or its certificate was revoked",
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

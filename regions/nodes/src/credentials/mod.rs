//! The credentials of real nodes: one record per claim, with its one-time join token and the key that used it.
//!
//! - [`Issuer`] creates a claim's credential or reads it back, and [`Join`] renders the token for a machine.
//! - [`enrol`] exchanges the token for a certificate, and [`authorize`] checks that certificate's key.
//! - [`claim_of`] checks a token without using it up, and [`record_failure`] stores what its machine reports.
//! - [`Home`] finds the registry to pass to these. If that has only a copy, [`request_key`] precedes [`enrol`].
//! - [`bootstrap_token`] opens the kubelet's token, and [`delete_ops`] ends the credential with its claim.

mod enrolment;
mod home;
mod script;
#[cfg(test)]
mod tests;

pub(crate) use enrolment::with_requested_key;
pub use enrolment::{Enrolment, authorize, claim_of, enrol, record_failure, record_suspension, request_key};
pub use home::Home;
pub use script::Join;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use hanse_api::Timestamp;
use hanse_api::fleet::Server;
use hanse_api::fleet::server_list::MAX_SERVERS;
use hanse_api::kinds::NODE_CREDENTIALS;
use hanse_api::nodes::credential::NodeCredentialSpec;
use hanse_api::nodes::{NodeClaim, NodeCredential};
use hanse_api::status::{Reason, Status};
use hanse_api::tenants::VirtualClusterInstance;
use hanse_base::rng::{Rng, SharedRng};
use hanse_crypto::pki::{PkiError, sha256_hex};
use hanse_crypto::seal::{SealError, Sealer};
use hanse_net::http_client::Url;
use hanse_state::objects::{Conflict, ObjectError, ObjectKey, Objects, Op, Stored};
use hanse_tunnel::{EnrolmentToken, TunnelError};
use std::sync::Arc;
use std::time::Duration;

/// Lifetime of the token of a machine that a provider creates. It covers slow provisioning and all of its retries.
pub const PROVISIONED_TOKEN_LIFETIME: Duration = Duration::from_secs(24 * 3600);
/// Default lifetime of the token of a user's own machine.
pub const MANUAL_TOKEN_LIFETIME: Duration = Duration::from_secs(3600);

/// Purposes that the sealed values of a credential are bound to.
const JOIN_SECRET: &str = "node join secret";
const BOOTSTRAP_TOKEN: &str = "kubelet bootstrap token";

/// Error of an operation on a node's credential. Its message is shown to the operator of the machine.
#[derive(Debug, thiserror::Error)]
pub enum CredentialError {
    /// The token is unknown, its secret is wrong, or its claim is gone. These share one message to prevent probing.
    #[error("the join token is not valid, or its node claim was deleted; create a new one with `hanse node token`")]
    InvalidToken,
    /// The token has expired.
    #[error("the join token expired at {0}; create a new one with `hanse node token`")]
    Expired(Timestamp),
    /// Another key has used the token.
    #[error(
        "the join token of node {0} was used by another machine; a token joins one machine, so create a new one with \
         `hanse node token`, and delete that node's claim if you do not know its machine"
    )]
    Used(String),
    /// The user who created the token may no longer add machines, or that cannot be checked now.
    #[error("{}", .0.message)]
    Grantor(Box<Status>),
    /// The claim has no tenant cluster that runs anywhere.
    #[error("the tenant cluster of node {0} has not started yet; try again")]
    NoTenant(String),
    /// This server has at most a copy of the credential.
    #[error("this server cannot confirm the node's credential; try a server in the region of its tenant cluster")]
    OtherRegion,
    /// The region has not yet answered [`request_key`].
    #[error("the region of the tenant cluster has not confirmed the node's key yet; try again, or use a server there")]
    KeyRequested,
    /// No server has a tunnel address.
    #[error("no server has registered its tunnel address yet; try again")]
    NoServers,
    /// The claim or the credential kept changing.
    #[error("the node claim was modified concurrently; try again")]
    Conflict,
    /// The CSR could not be parsed or signed.
    #[error("the certificate request is not valid")]
    InvalidCsr(#[source] PkiError),
    /// The token cannot be built from the claim's UID and the hash of the CA certificate.
    #[error("cannot build the join token")]
    Token(#[source] TunnelError),
    /// A secret could not be sealed or opened.
    #[error("cannot seal or open the node's credential; check that all servers have the same seal key")]
    Seal(#[from] SealError),
    /// The management group is unavailable.
    #[error("the management group is unavailable; check that a majority of servers is running, and try again")]
    Management(#[source] ObjectError),
    /// A stored object could not be decoded or encoded.
    #[error("cannot decode the node's credential or claim")]
    Json(#[source] ObjectError),
}

impl From<ObjectError> for CredentialError {
    fn from(error: ObjectError) -> Self {
        match error {
            ObjectError::PreconditionFailed { .. } => Self::Conflict,
            ObjectError::Json { .. } => Self::Json(error),
            _ => Self::Management(error),
        }
    }
}

impl Conflict for CredentialError {
    fn is_conflict(&self) -> bool {
        matches!(self, Self::Conflict)
    }
}

impl CredentialError {
    /// Returns true if the same request may succeed later.
    pub fn retryable(&self) -> bool {
        match self {
            Self::Management(error) => error.retryable(),
            Self::Grantor(status) => status.reason != Reason::Forbidden,
            Self::NoTenant(_) | Self::OtherRegion | Self::KeyRequested | Self::NoServers | Self::Conflict => true,
            Self::InvalidToken
            | Self::Expired(_)
            | Self::Used(_)
            | Self::InvalidCsr(_)
            | Self::Token(_)
            | Self::Seal(_)
            | Self::Json(_) => false,
        }
    }
}

/// The source of join tokens.
#[derive(Clone)]
pub struct Issuer {
    /// Seals the tokens.
    pub sealer: Sealer,
    /// Source of randomness.
    pub rng: SharedRng,
    /// Hex SHA-256 of the installation's CA certificate (DER), by which a machine recognizes the servers.
    pub ca_sha256: String,
    /// The installation's CA certificates in PEM, with which the join script verifies the gateways.
    pub ca_pem: String,
    /// Returns true if the gateways serve a public certificate for a host name instead.
    pub public_names: Arc<dyn Fn(&str) -> bool + Send + Sync>,
}

impl std::fmt::Debug for Issuer {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Issuer").finish_non_exhaustive()
    }
}

impl Issuer {
    /// Returns the join token of `claim`, and the operations that the caller must commit before it uses the token.
    ///
    /// If the claim has a credential, its token is read back and there are no operations. The claim needs a namespace,
    /// a name and a UID, and may be created in the same commit.
    ///
    /// # Errors
    ///
    /// Returns an error if the store is unavailable, no server is registered, or a secret cannot be sealed or opened.
    pub async fn issue(
        &self,
        objects: &Objects,
        claim: &NodeClaim,
        lifetime: Duration,
        now: Timestamp,
    ) -> Result<(Join, Vec<Op>), CredentialError> {
        let uid = &claim.metadata.uid;
        if let Some(stored) = objects.api::<NodeCredential>().get_opt(uid).await? {
            return Ok((self.join(&stored)?, Vec::new()));
        }

        let secret = self.rng.token();
        let servers = enrolment_addresses(objects, claim).await?;
        let is_public = |url: &&String| Url::parse(url).is_ok_and(|url| url.domain().is_some_and(&*self.public_names));
        let spec = NodeCredentialSpec {
            claim_namespace: claim.metadata.namespace.clone().unwrap_or_default(),
            claim_name: claim.metadata.name.clone(),
            secret_sha256: sha256_hex(secret.as_bytes()),
            sealed_secret: self.seal(JOIN_SECRET, uid, &secret)?,
            sealed_bootstrap_token: self.seal(BOOTSTRAP_TOKEN, uid, &new_bootstrap_token(&*self.rng))?,
            public_servers: servers.iter().filter(is_public).cloned().collect(),
            servers,
            ca_pem: self.ca_pem.clone(),
            expires: now.plus(lifetime),
            ..NodeCredentialSpec::default()
        };

        let credential = NodeCredential::new(&NODE_CREDENTIALS, "", uid, spec).created(self.rng.uuid(), now);
        let create = Op::put(key(uid), &credential, None)?;
        Ok((self.join(&credential)?, vec![create]))
    }

    fn join(&self, credential: &NodeCredential) -> Result<Join, CredentialError> {
        let uid = &credential.metadata.name;
        let spec = &credential.spec;
        let secret = open(&self.sealer, JOIN_SECRET, uid, &spec.sealed_secret)?;
        Ok(Join {
            token: EnrolmentToken::compose(uid, &secret, &self.ca_sha256).map_err(CredentialError::Token)?,
            servers: spec.servers.clone(),
            public_servers: spec.public_servers.clone(),
            ca_pem: spec.ca_pem.clone(),
            expires: spec.expires,
        })
    }

    fn seal(&self, purpose: &str, uid: &str, secret: &str) -> Result<String, SealError> {
        let aad = format!("{purpose} {uid}");
        let sealed = self.sealer.seal(&*self.rng, secret.as_bytes(), aad.as_bytes())?;
        Ok(STANDARD.encode(sealed))
    }
}

fn open(sealer: &Sealer, purpose: &str, uid: &str, sealed: &str) -> Result<String, SealError> {
    let sealed = STANDARD.decode(sealed).map_err(|_| SealError::Open)?;
    let plain = sealer.open(&sealed, format!("{purpose} {uid}").as_bytes())?;
    String::from_utf8(plain.to_vec()).map_err(|_| SealError::Open)
}

/// Returns the key of the credential of the claim with this UID.
pub fn key(claim_uid: &str) -> ObjectKey {
    ObjectKey::new(&NODE_CREDENTIALS, "", claim_uid)
}

/// Returns the token (`id.secret`) with which the kubelet of the credential's node requests its certificate.
///
/// # Errors
///
/// Returns an error if the token was sealed with another key or for another claim.
pub fn bootstrap_token(sealer: &Sealer, credential: &NodeCredential) -> Result<String, CredentialError> {
    let sealed = &credential.spec.sealed_bootstrap_token;
    Ok(open(sealer, BOOTSTRAP_TOKEN, &credential.metadata.name, sealed)?)
}

/// Returns the operations that delete the credential of the claim with this UID. Commit them with the removal of the
/// claim. If there is no credential, they require that none is created in the meantime.
///
/// # Errors
///
/// Returns an error if the store is unavailable.
pub async fn delete_ops(objects: &Objects, claim_uid: &str) -> Result<Vec<Op>, ObjectError> {
    let key = key(claim_uid);
    Ok(vec![match objects.get(&key).await? {
        Some(stored) => Op::Delete {
            key,
            expected: stored.revision,
        },
        None => Op::Require { key, revision: 0 },
    }])
}

/// Generates a token in the format that Kubernetes requires: `[a-z0-9]{6}.[a-z0-9]{16}`.
fn new_bootstrap_token(rng: &dyn Rng) -> String {
    // 32 characters, so that each is equally likely.
    const ALPHABET: &[u8; 32] = b"abcdefghijklmnopqrstuvwxyz234567";
    let mut bytes = [0; 22];
    rng.fill(&mut bytes);
    let mut token = String::from_iter(bytes.map(|byte| char::from(ALPHABET[usize::from(byte) % ALPHABET.len()])));
    token.insert(6, '.');
    token
}

/// Returns each server's tunnel address, followed by its gateway's URL for machines whose UDP is blocked.
///
/// The region of a regional tenant cluster comes first. If it is cut off, each other address costs a machine a timeout.
async fn enrolment_addresses(objects: &Objects, claim: &NodeClaim) -> Result<Vec<String>, CredentialError> {
    let tenants = objects
        .api::<VirtualClusterInstance>()
        .within(claim.namespace())
        .local();
    let tenant = tenants.get_readable(&claim.spec.v_cluster_ref).await?;
    let region = tenant.map(|tenant| tenant.object.status.store.region);
    let mut servers = objects.api::<Server>().list().await?;
    servers.sort_by_key(|server| Some(&server.spec.region) != region.as_ref());

    let mut addresses = Vec::new();
    for Stored { object: server, .. } in servers {
        if !server.spec.tunnel.is_empty() && addresses.len() < MAX_SERVERS {
            addresses.push(server.spec.tunnel);
            if !server.spec.gateway.is_empty() {
                addresses.push(server.spec.gateway);
            }
        }
    }
    if addresses.is_empty() {
        return Err(CredentialError::NoServers);
    }
    Ok(addresses)
}

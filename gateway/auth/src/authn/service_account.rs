//! Recognizes the credentials that tenant clusters issue: service account tokens and client certificates.
//!
//! Only a tenant's API server can authenticate such a token, because only it knows the accepted audiences and whether
//! the account still exists. The gateway verifies the signature first, which grants nothing by itself. It ensures that
//! a tenant receives only tokens that it has issued, never a user's ID token, and that a forged token costs it nothing.

use super::bearer;
use super::certificate::{self, TenantCertificate};
use super::tenant_keys::TenantKeys;
use crate::rbac_cache::{LookupCache, RbacCache};
use aws_lc_rs::signature::{ECDSA_P256_SHA256_FIXED, UnparsedPublicKey};
use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use hanse_api::Timestamp;
use hanse_api::access::{GROUP_AUTHENTICATED, Principal};
use hanse_api::fleet::intent::Authority;
use hanse_api::name::{check_label, check_subdomain};
use hanse_api::status::{ApiResult, Reason, Status};
use hanse_apiserver::backend::Backend;
use http::HeaderMap;
use rustls_pki_types::CertificateDer;
use serde::Deserialize;
use serde::de::DeserializeOwned;
use serde_json::{Value, json};
use std::sync::Arc;
use std::time::Duration;

/// Seconds for which kube-apiserver still accepts an expired token.
const LEEWAY_SECONDS: i64 = 60;
/// Interval at which a long-running request checks that the key behind its credential is still trusted.
const KEY_CHECK_INTERVAL: Duration = Duration::from_secs(1);
/// The remedy for a credential that has ended.
pub(crate) const REMEDY: &str = "get a new token with `kubectl create token`, or use an access key from `hanse key \
    create --only-tenant`, which suits CI";

/// What decides whether a credential that a tenant cluster has issued is revoked.
#[derive(Clone, Debug)]
pub struct TenantToken {
    /// Time at which it was issued, on the clock of its host. The tokens in Secrets have none.
    pub issued: Option<Timestamp>,
    /// Name of the node of the pod that it is bound to (KEP-4193). A kubelet can request only such tokens.
    pub node: Option<String>,
    /// Serial number of the authority that has signed it.
    pub authority: u64,
}

/// A request with an unexpired token or certificate that its tenant cluster has signed.
#[derive(Clone, Debug)]
pub struct ServiceAccountCaller {
    /// The holder that the credential names. It is for the audit log, and is never asserted to the API server.
    pub principal: Principal,
    /// What decides whether the token is revoked.
    pub token: TenantToken,
    /// `None` for a token, which the API server authenticates itself.
    pub certificate: Option<Arc<TenantCertificate>>,
    /// ID of the tenant's key space.
    pub tenant: String,
    /// Connected cluster that hosts the tenant.
    pub cluster: String,
}

#[derive(Deserialize)]
struct Header {
    alg: String,
    kid: String,
}

#[derive(Deserialize)]
struct Claims {
    sub: String,
    /// Absent from the tokens in Secrets, which do not expire.
    exp: Option<i64>,
    iat: Option<i64>,
    #[serde(default, rename = "kubernetes.io")]
    binding: Binding,
}

#[derive(Default, Deserialize)]
struct Binding {
    node: Option<BoundObject>,
}

#[derive(Deserialize)]
struct BoundObject {
    name: String,
}

/// Verifies service account tokens and client certificates. It reads only the local replica, so anonymous clients
/// cannot load the leader.
pub struct ServiceAccountVerifier {
    backend: Backend,
    rbac: RbacCache,
    keys: LookupCache<Arc<TenantKeys>>,
}

impl ServiceAccountVerifier {
    /// Creates a verifier for the tenant clusters in `backend`.
    pub fn new(backend: Backend, rbac: RbacCache) -> Self {
        Self {
            backend,
            rbac,
            keys: LookupCache::default(),
        }
    }

    /// Returns the caller if the request's only credential is a token of the tenant cluster `name` in `project`.
    pub async fn verify(&self, headers: &HeaderMap, project: &str, name: &str) -> Option<ServiceAccountCaller> {
        let token = bearer::id_token(headers)?;
        let keys = self.keys(project, name).await?;
        let (principal, token) = verify_token(token, &keys, self.backend.clock.wall())?;
        Some(ServiceAccountCaller {
            principal,
            token,
            certificate: None,
            tenant: keys.tenant.clone(),
            cluster: keys.cluster.clone(),
        })
    }

    /// Returns the caller that has proven to hold the key of the client certificate `der`.
    ///
    /// # Errors
    ///
    /// Returns 401 unless the tenant cluster `name` in `project` has signed it for a client, and it is valid now.
    pub async fn verify_certificate(
        &self,
        der: &CertificateDer<'_>,
        project: &str,
        name: &str,
    ) -> ApiResult<ServiceAccountCaller> {
        let keys = self.keys(project, name).await.ok_or_else(certificate::untrusted)?;
        let certificate = TenantCertificate::verify(der, &keys.trusted, self.backend.clock.wall())?;
        Ok(ServiceAccountCaller {
            principal: certificate.audited_as(),
            token: TenantToken {
                issued: Some(certificate.issued),
                node: None,
                authority: certificate.authority,
            },
            certificate: Some(Arc::new(certificate)),
            tenant: keys.tenant.clone(),
            cluster: keys.cluster.clone(),
        })
    }

    /// Completes when `certificate` has expired.
    pub async fn expired(&self, certificate: &TenantCertificate) {
        let clock = &self.backend.clock;
        while clock.wall() <= certificate.expires {
            clock.sleep(KEY_CHECK_INTERVAL).await;
        }
    }

    /// Returns the public issuer of a tenant cluster and its JSON Web Keys (RFC 7517), if its UID is `uid`. There are
    /// no keys between a compromise and the start of the rotation.
    pub async fn issuer(&self, project: &str, name: &str, uid: &str) -> Option<(String, Vec<Value>)> {
        let keys = self.keys(project, name).await;
        let keys = keys.filter(|keys| keys.tenant == uid && !keys.issuer.is_empty())?;
        Some((
            keys.issuer.clone(),
            keys.trusted.iter().filter_map(json_web_key).collect(),
        ))
    }

    /// Completes once the tenant cluster's authority with the number `serial` is compromised or retired.
    pub async fn distrusted(&self, project: &str, name: &str, serial: u64) {
        let is_trusted = |keys: Arc<TenantKeys>| keys.trusted.iter().any(|authority| authority.serial == serial);
        loop {
            self.backend.clock.sleep(KEY_CHECK_INTERVAL).await;
            if !self.keys(project, name).await.is_some_and(is_trusted) {
                return;
            }
        }
    }

    /// Returns the keys of a tenant cluster, or `None` if it has none or they cannot be read.
    async fn keys(&self, project: &str, name: &str) -> Option<Arc<TenantKeys>> {
        let cache_key = format!("{project}/{name}").into_bytes();
        let version = self.rbac.version();
        if let Some(keys) = self.keys.get(&cache_key, version) {
            return Some(keys);
        }

        let keys = Arc::new(Box::pin(TenantKeys::load(&self.backend, project, name)).await?);
        self.keys.put(cache_key, version, Arc::clone(&keys));
        Some(keys)
    }
}

/// Returns true if the request's token says that it is of a service account. Nothing is verified.
pub fn claims_service_account(headers: &HeaderMap) -> bool {
    let part = bearer::id_token(headers).and_then(|token| token.split('.').nth(1));
    let claims = part.and_then(decode::<Claims>);
    claims.is_some_and(|claims| split_user_name(&claims.sub).is_some())
}

/// Returns the 401 for a service account token that [`ServiceAccountVerifier::verify`] does not accept.
///
/// Anyone can forge such a token, so the message is the same for every cause, and for a tenant cluster that does not
/// exist.
pub fn untrusted_token() -> Box<Status> {
    let message = format!(
        "this service account token has expired, or is not signed with a current key of this tenant cluster, as after \
         a compromise or another rotation of its credentials (`hanse tenant credentials NAME` shows the latest); \
         {REMEDY}"
    );
    Box::new(Status::new(Reason::Unauthorized, message))
}

fn json_web_key(authority: &Authority) -> Option<Value> {
    let id = authority.token_key_id()?;
    let key = authority.token_key()?;
    // The encoding ends with the two coordinates of the point.
    let (x, y) = key.last_chunk::<64>()?.split_at(32);
    let [x, y] = [x, y].map(|coordinate| URL_SAFE_NO_PAD.encode(coordinate));
    Some(json!({ "kty": "EC", "crv": "P-256", "use": "sig", "alg": "ES256", "kid": id, "x": x, "y": y }))
}

/// Returns the account that `token` names, if a trusted key has signed it and it has not expired.
fn verify_token(token: &str, keys: &TenantKeys, now: Timestamp) -> Option<(Principal, TenantToken)> {
    let (signed, signature) = token.rsplit_once('.')?;
    let (header, claims) = signed.split_once('.')?;

    // Comparing the key ID first means that the time of a signature check does not reveal that the tenant exists.
    let header = decode::<Header>(header).filter(|header| header.alg == "ES256")?;
    let is_named = |authority: &&Authority| authority.token_key_id().as_ref() == Some(&header.kid);
    let signer = keys.trusted.iter().find(is_named)?;
    UnparsedPublicKey::new(&ECDSA_P256_SHA256_FIXED, signer.token_key()?)
        .verify(signed.as_bytes(), &URL_SAFE_NO_PAD.decode(signature).ok()?)
        .ok()?;

    let Claims { sub, exp, iat, binding } = decode(claims)?;
    if exp.is_some_and(|exp| exp.saturating_add(LEEWAY_SECONDS) < now.as_millis() / 1000) {
        return None;
    }

    let (namespace, _) = split_user_name(&sub)?;
    let groups = vec![
        "system:serviceaccounts".to_owned(),
        format!("system:serviceaccounts:{namespace}"),
        GROUP_AUTHENTICATED.to_owned(),
    ];
    let principal = Principal {
        user: sub,
        groups,
        ..Principal::default()
    };
    let node = binding.node.map(|node| node.name);
    let issued = iat.map(|seconds| Timestamp::from_millis(seconds.saturating_mul(1000)));
    let authority = signer.serial;
    Some((
        principal,
        TenantToken {
            issued,
            node,
            authority,
        },
    ))
}

fn decode<T: DeserializeOwned>(part: &str) -> Option<T> {
    serde_json::from_slice(&URL_SAFE_NO_PAD.decode(part).ok()?).ok()
}

/// Returns the namespace and name if Kubernetes takes `user` for a service account.
pub fn split_user_name(user: &str) -> Option<(&str, &str)> {
    let (namespace, name) = user.strip_prefix("system:serviceaccount:")?.split_once(':')?;
    (check_label(namespace).is_ok() && check_subdomain(name).is_ok()).then_some((namespace, name))
}

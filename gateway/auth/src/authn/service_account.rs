//! Recognizes the credentials that tenant clusters issue: service account tokens and client certificates.
//!
//! Only a tenant's API server can authenticate such a token, because only it knows the accepted audiences and whether
//! the account still exists. The gateway verifies the signature first, which grants nothing by itself. It ensures that
//! a tenant receives only tokens that it has issued, never a user's ID token, and that a forged token costs it nothing.

use super::bearer;
use super::certificate::{self, TenantCertificate};
use crate::delegations::own_store;
use crate::rbac_cache::{LookupCache, RbacCache};
use aws_lc_rs::digest::{SHA256, digest};
use aws_lc_rs::signature::{ECDSA_P256_SHA256_FIXED, UnparsedPublicKey};
use base64::Engine as _;
use base64::engine::general_purpose::{STANDARD, URL_SAFE_NO_PAD};
use hanse_api::Timestamp;
use hanse_api::access::{GROUP_AUTHENTICATED, Principal};
use hanse_api::fleet::RevokedKey;
use hanse_api::fleet::intent::KeyPair;
use hanse_api::name::{check_label, check_subdomain, project_namespace};
use hanse_api::status::ApiResult;
use hanse_apiserver::backend::Backend;
use hanse_crypto::pki::load_certs;
use http::HeaderMap;
use rustls_pki_types::CertificateDer;
use serde::Deserialize;
use serde::de::DeserializeOwned;
use serde_json::{Value, json};
use std::sync::Arc;
use std::time::Duration;

/// Seconds for which kube-apiserver still accepts an expired token.
const LEEWAY_SECONDS: i64 = 60;
/// Interval at which a long-running request checks its client certificate again.
const CERTIFICATE_CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// What decides whether a credential that a tenant cluster has issued is revoked.
#[derive(Clone, Debug)]
pub struct TenantToken {
    /// Time at which it was issued, on the clock of its host. The tokens in Secrets have none.
    pub issued: Option<Timestamp>,
    /// Name of the node of the pod that it is bound to (KEP-4193). A kubelet can request only such tokens.
    pub node: Option<String>,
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

/// The keys with which a tenant cluster signs tokens and certificates, and the tenant's location.
struct TenantKey {
    /// `SubjectPublicKeyInfo` in DER.
    public_key: Vec<u8>,
    /// The `kid` of its tokens, as Kubernetes derives it from the key.
    id: String,
    /// Empty if the tenant cluster has no public issuer.
    issuer: String,
    /// The CA that signs the certificate of its host name.
    signing_ca: KeyPair,
    /// The CAs whose client certificates it accepts.
    trusted_cas: Vec<CertificateDer<'static>>,
    tenant: String,
    cluster: String,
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

/// The part of a [`hanse_api::fleet::intent::TenantPki`] that the gateway needs.
#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct GatewayPki {
    ca: KeyPair,
    service_account: PublicKey,
}

#[derive(Deserialize)]
struct PublicKey {
    cert: String,
}

/// Verifies service account tokens and client certificates. It reads only the local replica, so anonymous clients
/// cannot load the leader.
pub struct ServiceAccountVerifier {
    backend: Backend,
    rbac: RbacCache,
    keys: LookupCache<Arc<TenantKey>>,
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
        let key = self.key(project, name).await?;
        let (principal, token) = verify_token(token, &key, self.backend.clock.wall())?;
        Some(ServiceAccountCaller {
            principal,
            token,
            certificate: None,
            tenant: key.tenant.clone(),
            cluster: key.cluster.clone(),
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
        let key = self.key(project, name).await.ok_or_else(certificate::untrusted)?;
        let certificate = TenantCertificate::verify(der, &key.trusted_cas, self.backend.clock.wall())?;
        Ok(ServiceAccountCaller {
            principal: certificate.audited_as(),
            token: TenantToken {
                issued: Some(certificate.issued),
                node: None,
            },
            certificate: Some(Arc::new(certificate)),
            tenant: key.tenant.clone(),
            cluster: key.cluster.clone(),
        })
    }

    /// Completes when `certificate` has expired, or its tenant cluster no longer trusts its CA.
    pub async fn certificate_ended(&self, certificate: &TenantCertificate, project: &str, name: &str) {
        let clock = &self.backend.clock;
        while let Some(key) = self.key(project, name).await
            && certificate.is_valid(&key.trusted_cas, clock.wall())
        {
            clock.sleep(CERTIFICATE_CHECK_INTERVAL).await;
        }
    }

    /// Returns the CA that signs the certificate of a tenant cluster's host name, if its UID is `uid`.
    pub async fn signing_ca(&self, project: &str, name: &str, uid: &str) -> Option<KeyPair> {
        let key = self.key(project, name).await?;
        (key.tenant == uid).then(|| key.signing_ca.clone())
    }

    /// Returns the public issuer of a tenant cluster and its JSON Web Key (RFC 7517), if its UID is `uid`.
    pub async fn issuer(&self, project: &str, name: &str, uid: &str) -> Option<(String, Value)> {
        let key = self.key(project, name).await;
        let key = key.filter(|key| key.tenant == uid && !key.issuer.is_empty())?;
        // The encoding ends with the two coordinates of the point.
        let (x, y) = key.public_key.last_chunk::<64>()?.split_at(32);
        let [x, y] = [x, y].map(|coordinate| URL_SAFE_NO_PAD.encode(coordinate));
        let jwk = json!({ "kty": "EC", "crv": "P-256", "use": "sig", "alg": "ES256", "kid": key.id, "x": x, "y": y });
        Some((key.issuer.clone(), jwk))
    }

    async fn key(&self, project: &str, name: &str) -> Option<Arc<TenantKey>> {
        let cache_key = format!("{project}/{name}").into_bytes();
        let version = self.rbac.version();
        if let Some(key) = self.keys.get(&cache_key, version) {
            return Some(key);
        }

        let objects = &self.backend.objects;
        let namespace = project_namespace(project);
        let store = own_store(objects, &namespace, name).await.ok()??;
        let is_marked = |key: &RevokedKey| key.spec.rotates_tenant_keys;
        let required = objects.api().local().select(is_marked).await.ok()?.len();
        if store.spec.key_version < required {
            return None;
        }

        let spec = store.spec;
        let sealed = STANDARD.decode(&spec.sealed_pki).ok()?;
        let plain = self.backend.sealer.open(&sealed, spec.tenant.as_bytes()).ok()?;
        let pki: GatewayPki = serde_json::from_slice(&plain).ok()?;
        let pem = pki.service_account.cert;
        let base64: String = pem.lines().filter(|line| !line.starts_with('-')).collect();
        let public_key = STANDARD.decode(base64).ok()?;

        let key = Arc::new(TenantKey {
            id: URL_SAFE_NO_PAD.encode(digest(&SHA256, &public_key)),
            public_key,
            issuer: spec.issuer,
            trusted_cas: load_certs(&pki.ca.cert).ok()?,
            signing_ca: pki.ca,
            tenant: spec.tenant,
            cluster: spec.cluster,
        });
        self.keys.put(cache_key, version, Arc::clone(&key));
        Some(key)
    }
}

/// Returns the account that `token` names, if `key` has signed it and it has not expired.
fn verify_token(token: &str, key: &TenantKey, now: Timestamp) -> Option<(Principal, TenantToken)> {
    let (signed, signature) = token.rsplit_once('.')?;
    let (header, claims) = signed.split_once('.')?;

    // Comparing the key ID first means that the time of a signature check does not reveal that the tenant exists.
    let header = decode::<Header>(header)?;
    if header.alg != "ES256" || header.kid != key.id {
        return None;
    }
    UnparsedPublicKey::new(&ECDSA_P256_SHA256_FIXED, &key.public_key)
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
    Some((principal, TenantToken { issued, node }))
}

fn decode<T: DeserializeOwned>(part: &str) -> Option<T> {
    serde_json::from_slice(&URL_SAFE_NO_PAD.decode(part).ok()?).ok()
}

/// Returns the namespace and name if Kubernetes takes `user` for a service account.
pub fn split_user_name(user: &str) -> Option<(&str, &str)> {
    let (namespace, name) = user.strip_prefix("system:serviceaccount:")?.split_once(':')?;
    (check_label(namespace).is_ok() && check_subdomain(name).is_ok()).then_some((namespace, name))
}

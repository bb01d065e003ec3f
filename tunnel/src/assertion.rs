//! Identity assertions: short-lived signed statements in which a server identifies the caller of a request to an agent.
//!
//! The gateway signs with its server's TLS key (ECDSA P-256, SHA-256) and attaches its certificate chain. The agent
//! verifies the chain against the installation's CA, that the certificate belongs to a server, the signature, the
//! cluster, the target and the expiry. A region that only relays requests therefore cannot forge users, and an agent
//! cannot replay an assertion against another cluster.
//!
//! A shared assertion covers all requests of one caller to one target for about 30 seconds, and both ends cache it.
//! Signing and verifying one per request accounted for a third of the cost of proxying to a tenant.

use crate::ca_bundle::CaBundle;
use crate::error::TunnelError;
use crate::identity::{ChainVerifier, Credentials, Identity};
use crate::wire::Target;
use aws_lc_rs::rand::SystemRandom;
use aws_lc_rs::signature::{ECDSA_P256_SHA256_ASN1_SIGNING, EcdsaKeyPair};
use hanse_api::Timestamp;
use hanse_api::access::Principal;
use hanse_base::cache::GenerationalCache;
use hanse_crypto::renewal::RenewingCertificate;
use parking_lot::{Mutex, RwLock};
use prost::Message;
use rustls_pki_types::{CertificateDer, UnixTime};
use std::collections::BTreeMap;
use std::fmt;
use std::sync::Arc;
use std::time::Duration;
use webpki::{EndEntityCert, KeyUsage};

/// Maximum lifetime of an assertion.
pub const MAX_TTL: Duration = Duration::from_secs(60);
/// Tolerated clock skew.
pub const LEEWAY: Duration = Duration::from_secs(5);
/// Maximum size of an encoded assertion, in bytes.
pub const MAX_LEN: usize = 256 << 10;
/// Maximum number of certificates in an assertion.
const MAX_CHAIN_LEN: usize = 4;
/// Capacity of a verifier's cache of verified certificates.
const CERT_CACHE_CAPACITY: usize = 64;
/// Capacity of each end's cache of shared assertions, sized for the callers of the last minute.
const ASSERTION_CACHE_CAPACITY: usize = 1024;
/// Initial lifetime of a shared assertion.
const SHARED_TTL: Duration = Duration::from_secs(45);
/// Minimum remaining lifetime for reusing a shared assertion. It covers two attempts at a request and a small clock
/// skew.
const MIN_REMAINING_TTL: Duration = Duration::from_secs(15);
/// Time for which a verified certificate is not verified again.
const CERT_CACHE_TTL: Duration = Duration::from_secs(60);
/// Domain separation prefix. It distinguishes these signatures from all others made with the same key, especially in
/// TLS handshakes.
const CONTEXT: &[u8] = b"hanse identity assertion, version 1\0";

/// Contents of an assertion.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Claims {
    /// The caller.
    pub principal: Principal,
    /// The connected cluster whose agent the assertion is for.
    pub cluster: String,
    /// The API server that the assertion is for.
    pub target: Target,
    /// ID of the request that the assertion is valid for. If empty, it is valid for any request of this caller to this
    /// target.
    pub request_id: String,
    /// Expiry time, at most [`MAX_TTL`] in the future.
    pub not_after: Timestamp,
}

/// Values that the verifying agent knows independently of the assertion.
#[derive(Clone, Copy, Debug)]
pub struct Expected<'a> {
    /// The agent's own cluster.
    pub cluster: &'a str,
    /// Target in the request head.
    pub target: &'a Target,
    /// Request ID in the request head.
    pub request_id: &'a str,
}

/// A verified assertion.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct VerifiedAssertion {
    /// The assertion's claims.
    pub claims: Claims,
    /// Name of the server that signed it.
    pub server: String,
}

#[derive(Clone, PartialEq, Message)]
struct WireExtra {
    #[prost(string, tag = "1")]
    key: String,
    #[prost(string, repeated, tag = "2")]
    values: Vec<String>,
}

#[derive(Clone, PartialEq, Message)]
struct WireClaims {
    #[prost(string, tag = "1")]
    user: String,
    #[prost(string, tag = "2")]
    uid: String,
    #[prost(string, repeated, tag = "3")]
    groups: Vec<String>,
    #[prost(message, repeated, tag = "4")]
    extra: Vec<WireExtra>,
    #[prost(string, tag = "5")]
    cluster: String,
    /// Empty if the target is the connected cluster itself.
    #[prost(string, tag = "6")]
    tenant: String,
    #[prost(string, tag = "7")]
    request_id: String,
    #[prost(int64, tag = "8")]
    not_after_millis: i64,
}

#[derive(Clone, PartialEq, Message)]
struct WireAssertion {
    #[prost(bytes = "vec", tag = "1")]
    claims: Vec<u8>,
    #[prost(bytes = "vec", tag = "2")]
    signature: Vec<u8>,
    #[prost(bytes = "vec", repeated, tag = "3")]
    chain: Vec<Vec<u8>>,
}

fn invalid(reason: impl Into<String>) -> TunnelError {
    TunnelError::Assertion { reason: reason.into() }
}

fn signed_bytes(claims: &[u8]) -> Vec<u8> {
    [CONTEXT, claims].concat()
}

/// Signs assertions for one server.
pub struct Signer {
    key: EcdsaKeyPair,
    random: SystemRandom,
    chain: Vec<Vec<u8>>,
    renewing: Option<RenewingCertificate>,
    /// Shared assertions and their expiry times, keyed by their encoded claims.
    cache: Mutex<GenerationalCache<(Timestamp, Vec<u8>)>>,
}

impl fmt::Debug for Signer {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Signer(..)")
    }
}

impl Signer {
    /// Creates a signer from a server's credentials.
    ///
    /// # Errors
    ///
    /// Returns an error if the certificate is not a server's, or if the key is not ECDSA P-256 in PKCS#8.
    pub fn new(credentials: &Credentials) -> Result<Self, TunnelError> {
        let credentials_error = TunnelError::credentials("reading the key that signs identity assertions");
        if !matches!(credentials.identity()?, Identity::Server(_)) {
            return Err(credentials_error("the certificate is not a server's".into()));
        }
        let key = EcdsaKeyPair::from_pkcs8(&ECDSA_P256_SHA256_ASN1_SIGNING, credentials.key.secret_der())
            .map_err(|error| credentials_error(error.to_string()))?;
        let chain = credentials.chain.iter().map(|cert| cert.to_vec()).collect();
        Ok(Self {
            key,
            random: SystemRandom::new(),
            chain,
            renewing: credentials.renewing.clone(),
            cache: Mutex::new(GenerationalCache::new(ASSERTION_CACHE_CAPACITY)),
        })
    }

    /// Returns an assertion for any request of `principal` to `target` in `cluster`. It is valid for at least
    /// [`MIN_REMAINING_TTL`] from `now`, and usually comes from the cache.
    ///
    /// # Errors
    ///
    /// Returns an error if signing fails or the assertion exceeds [`MAX_LEN`].
    pub fn sign_shared(
        &self,
        principal: Principal,
        cluster: &str,
        target: &Target,
        now: Timestamp,
    ) -> Result<Vec<u8>, TunnelError> {
        let mut claims = Claims {
            principal,
            cluster: cluster.to_owned(),
            target: target.clone(),
            request_id: String::new(),
            not_after: Timestamp::default(),
        };
        let mut cache_key = encode(&claims);
        if let Some(renewing) = &self.renewing {
            // An assertion must not be reused after the certificate in it has expired.
            cache_key.extend(renewing.current().expires.as_millis().to_be_bytes());
        }

        let cached = self.cache.lock().get(&cache_key);
        // After the clock was set back, a cached expiry can be so late that agents reject it.
        let usable = now.plus(MIN_REMAINING_TTL)..=now.plus(SHARED_TTL);
        if let Some((_, assertion)) = cached.filter(|(not_after, _)| usable.contains(not_after)) {
            return Ok(assertion);
        }

        claims.not_after = now.plus(SHARED_TTL);
        let assertion = self.sign(&claims)?;
        self.cache.lock().put(cache_key, (claims.not_after, assertion.clone()));
        Ok(assertion)
    }

    /// Signs `claims`. The caller sets `not_after`, and an agent rejects a value that is more than [`MAX_TTL`] in the
    /// future.
    ///
    /// # Errors
    ///
    /// Returns an error if signing fails or the assertion exceeds [`MAX_LEN`].
    pub fn sign(&self, claims: &Claims) -> Result<Vec<u8>, TunnelError> {
        let claims = encode(claims);
        let signature = self
            .key
            .sign(&self.random, &signed_bytes(&claims))
            .map_err(|error| TunnelError::credentials("signing an identity assertion")(error.to_string()))?;

        let chain = match &self.renewing {
            Some(renewing) => renewing
                .current()
                .certified
                .cert
                .iter()
                .map(|cert| cert.to_vec())
                .collect(),
            None => self.chain.clone(),
        };
        let wire = WireAssertion {
            claims,
            signature: signature.as_ref().to_vec(),
            chain,
        };
        let assertion = wire.encode_to_vec();

        if assertion.len() > MAX_LEN {
            return Err(TunnelError::TooLarge {
                what: "the identity assertion",
                limit: MAX_LEN,
            });
        }
        Ok(assertion)
    }
}

fn encode(claims: &Claims) -> Vec<u8> {
    let principal = &claims.principal;
    let extra = principal.extra.iter().map(|(key, values)| WireExtra {
        key: key.clone(),
        values: values.clone(),
    });
    WireClaims {
        user: principal.user.clone(),
        uid: principal.uid.clone(),
        groups: principal.groups.clone(),
        extra: extra.collect(),
        cluster: claims.cluster.clone(),
        tenant: claims.target.to_wire(),
        request_id: claims.request_id.clone(),
        not_after_millis: claims.not_after.as_millis(),
    }
    .encode_to_vec()
}

fn decode(bytes: &[u8]) -> Result<Claims, TunnelError> {
    let wire = WireClaims::decode(bytes).map_err(|error| invalid(format!("failed to decode its claims: {error}")))?;
    let extra: BTreeMap<_, _> = wire.extra.into_iter().map(|extra| (extra.key, extra.values)).collect();
    Ok(Claims {
        principal: Principal {
            user: wire.user,
            uid: wire.uid,
            groups: wire.groups,
            extra,
            ..Principal::default()
        },
        cluster: wire.cluster,
        target: Target::from_wire(wire.tenant),
        request_id: wire.request_id,
        not_after: Timestamp::from_millis(wire.not_after_millis),
    })
}

/// Verifies assertions for one agent.
pub struct Verifier {
    chains: RwLock<ChainVerifier>,
    /// Verification time and server name, keyed by certificate. A server signs thousands of assertions with the same
    /// certificate.
    servers: Mutex<GenerationalCache<(Timestamp, String)>>,
    /// Shared assertions whose signatures have been verified.
    assertions: Mutex<GenerationalCache<Arc<VerifiedAssertion>>>,
}

impl fmt::Debug for Verifier {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Verifier(..)")
    }
}

impl Verifier {
    /// Creates a verifier that trusts server certificates issued by `ca`.
    ///
    /// # Errors
    ///
    /// Returns an error if `ca` is not a valid CA certificate.
    pub fn new(ca: &CertificateDer<'_>) -> Result<Self, TunnelError> {
        Ok(Self {
            chains: RwLock::new(ChainVerifier::new(&ca.into())?),
            servers: Mutex::new(GenerationalCache::new(CERT_CACHE_CAPACITY)),
            assertions: Mutex::new(GenerationalCache::new(ASSERTION_CACHE_CAPACITY)),
        })
    }

    /// Replaces the trusted CAs. Results in the caches remain valid until they expire.
    ///
    /// # Errors
    ///
    /// Returns an error if `cas` contains an invalid CA certificate.
    pub fn trust(&self, cas: &CaBundle) -> Result<(), TunnelError> {
        *self.chains.write() = ChainVerifier::new(cas)?;
        Ok(())
    }

    /// Verifies `assertion` against the request's `expected` values, at time `now`.
    ///
    /// # Errors
    ///
    /// Returns an error if the assertion is missing, too large, malformed, not signed by a trusted server, expired, or
    /// meant for another request.
    pub fn verify(
        &self,
        assertion: &[u8],
        expected: Expected<'_>,
        now: Timestamp,
    ) -> Result<Arc<VerifiedAssertion>, TunnelError> {
        if assertion.is_empty() {
            return Err(invalid("there is none"));
        }
        if assertion.len() > MAX_LEN {
            return Err(TunnelError::TooLarge {
                what: "the identity assertion",
                limit: MAX_LEN,
            });
        }

        let cached = self.assertions.lock().get(assertion);
        let verified = match cached {
            Some(verified) => verified,
            None => self.verify_signature(assertion, now)?,
        };
        check_claims(&verified.claims, expected, now)?;
        Ok(verified)
    }

    /// Verifies the certificate chain and the signature, and returns the claims.
    fn verify_signature(&self, assertion: &[u8], now: Timestamp) -> Result<Arc<VerifiedAssertion>, TunnelError> {
        let wire =
            WireAssertion::decode(assertion).map_err(|error| invalid(format!("failed to decode it: {error}")))?;
        if wire.chain.is_empty() || wire.chain.len() > MAX_CHAIN_LEN {
            return Err(invalid("it carries no certificate, or too many"));
        }

        let server = self.verify_chain(&wire.chain, now)?;
        let leaf = CertificateDer::from(wire.chain[0].as_slice());
        EndEntityCert::try_from(&leaf)
            .and_then(|cert| {
                let message = signed_bytes(&wire.claims);
                cert.verify_signature(webpki::aws_lc_rs::ECDSA_P256_SHA256, &message, &wire.signature)
            })
            .map_err(|error| invalid(format!("its signature is invalid: {error}")))?;

        let verified = Arc::new(VerifiedAssertion {
            claims: decode(&wire.claims)?,
            server,
        });
        if verified.claims.request_id.is_empty() {
            self.assertions.lock().put(assertion.to_vec(), Arc::clone(&verified));
        }
        Ok(verified)
    }

    /// Verifies that `chain` is a server certificate issued by the installation's CA, and returns the server's name.
    fn verify_chain(&self, chain: &[Vec<u8>], now: Timestamp) -> Result<String, TunnelError> {
        let cached = self.servers.lock().get(&chain[0]);
        let fresh = |checked: Timestamp| now >= checked && now.since(checked) < CERT_CACHE_TTL;
        if let Some((_, server)) = cached.filter(|(checked, _)| fresh(*checked)) {
            return Ok(server);
        }

        let certs: Vec<CertificateDer<'_>> = chain.iter().map(|cert| CertificateDer::from(cert.as_slice())).collect();
        let since_epoch = Duration::from_millis(u64::try_from(now.as_millis()).unwrap_or(0));
        self.chains
            .read()
            .check(
                &certs[0],
                &certs[1..],
                UnixTime::since_unix_epoch(since_epoch),
                KeyUsage::server_auth(),
            )
            .map_err(|error| invalid(format!("its certificate is invalid: {error}")))?;

        let Identity::Server(server) = Identity::from_cert(&certs[0])? else {
            return Err(invalid("its certificate is not a server's"));
        };
        self.servers.lock().put(chain[0].clone(), (now, server.clone()));
        Ok(server)
    }
}

fn check_claims(claims: &Claims, expected: Expected<'_>, now: Timestamp) -> Result<(), TunnelError> {
    if claims.principal.user.is_empty() {
        return Err(invalid("it names no user"));
    }

    if claims.cluster != expected.cluster {
        return Err(invalid(format!(
            "it is for cluster {:?}, not for {:?}",
            claims.cluster, expected.cluster
        )));
    }
    if claims.target != *expected.target {
        return Err(invalid("it is for another target than the request"));
    }
    if !claims.request_id.is_empty() && claims.request_id != expected.request_id {
        return Err(invalid("it is for another request"));
    }

    if now > claims.not_after.plus(LEEWAY) {
        return Err(invalid(
            "it has expired; check the clocks of agent and server if this happens often",
        ));
    }
    if claims.not_after > now.plus(MAX_TTL).plus(LEEWAY) {
        return Err(invalid(
            "its expiry is too far in the future; check the clocks of agent and server",
        ));
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::TestPki;

    const NOW: Timestamp = Timestamp::from_millis(1_790_000_000_000);

    fn claims() -> Claims {
        Claims {
            principal: Principal {
                user: "ann".into(),
                uid: "u1".into(),
                groups: vec!["system:authenticated".into()],
                extra: BTreeMap::from([("k".into(), vec!["v".into(), "w".into()])]),
                ..Principal::default()
            },
            cluster: "eu".into(),
            target: Target::Tenant { id: "t1".into() },
            request_id: "r1".into(),
            not_after: NOW.plus(Duration::from_secs(30)),
        }
    }

    fn expected<'a>(claims: &'a Claims) -> Expected<'a> {
        Expected {
            cluster: "eu",
            target: &claims.target,
            request_id: "r1",
        }
    }

    fn setup() -> (TestPki, Signer, Verifier) {
        let pki = TestPki::new(NOW).unwrap();
        let signer = Signer::new(&pki.server("s1").unwrap()).unwrap();
        let verifier = Verifier::new(&pki.ca().unwrap()).unwrap();
        (pki, signer, verifier)
    }

    #[test]
    fn valid_assertion_is_accepted_also_with_a_cached_certificate() {
        let (_, signer, verifier) = setup();
        let claims = claims();
        let bytes = signer.sign(&claims).unwrap();
        for seconds in [0, 1, 34] {
            let now = NOW.plus(Duration::from_secs(seconds));
            let got = verifier.verify(&bytes, expected(&claims), now).unwrap();
            assert_eq!(
                *got,
                VerifiedAssertion {
                    claims: claims.clone(),
                    server: "s1".into()
                }
            );
        }
    }

    #[test]
    fn each_invalid_claim_is_rejected() {
        let (_, signer, verifier) = setup();
        let good = claims();
        let with = |change: &dyn Fn(&mut Claims)| {
            let mut claims = good.clone();
            change(&mut claims);
            signer.sign(&claims).unwrap()
        };
        let cases: [(&str, Vec<u8>); 9] = [
            (
                "expired",
                with(&|c| c.not_after = Timestamp::from_millis(NOW.as_millis() - 5001)),
            ),
            (
                "too far in the future",
                with(&|c| c.not_after = NOW.plus(Duration::from_secs(66))),
            ),
            ("not for \"eu\"", with(&|c| c.cluster = "us".into())),
            ("another target", with(&|c| c.target = Target::Cluster)),
            ("another target", with(&|c| c.target = Target::Logs { id: "t1".into() })),
            ("another target", with(&|c| c.target = Target::GpuSamples)),
            ("another request", with(&|c| c.request_id = "r2".into())),
            ("names no user", with(&|c| c.principal.user.clear())),
            ("there is none", Vec::new()),
        ];
        for (want, bytes) in cases {
            let got = verifier.verify(&bytes, expected(&good), NOW).unwrap_err().to_string();
            assert!(got.contains(want), "{want}: {got}");
        }
    }

    #[test]
    fn shared_assertion_is_accepted_after_the_clock_was_set_back() {
        let (_, signer, verifier) = setup();
        let good = claims();
        let sign = |now| signer.sign_shared(good.principal.clone(), "eu", &good.target, now);
        sign(NOW.plus(Duration::from_secs(300))).unwrap();
        verifier.verify(&sign(NOW).unwrap(), expected(&good), NOW).unwrap();
    }

    #[test]
    fn shared_assertion_is_reused_until_near_expiry() {
        let (_, signer, verifier) = setup();
        let good = claims();
        let vouch = |principal: &Principal, target: &Target, after: u64| {
            let now = NOW.plus(Duration::from_secs(after));
            signer.sign_shared(principal.clone(), "eu", target, now).unwrap()
        };
        let first = vouch(&good.principal, &good.target, 0);
        assert_eq!(vouch(&good.principal, &good.target, 30), first);
        assert_ne!(vouch(&good.principal, &good.target, 31), first);
        assert_ne!(vouch(&good.principal, &Target::Cluster, 0), first);
        let mut fewer = good.principal.clone();
        fewer.groups.clear();
        assert_ne!(
            vouch(&fewer, &good.target, 0),
            first,
            "removed groups must not be asserted"
        );
        for request_id in ["r1", "r2"] {
            let at = |after| {
                let request = Expected {
                    request_id,
                    ..expected(&good)
                };
                verifier.verify(&first, request, NOW.plus(Duration::from_secs(after)))
            };
            assert_eq!(at(0).unwrap().claims.principal, good.principal);
            assert_eq!(at(50).unwrap().server, "s1");
            assert!(
                at(51).unwrap_err().to_string().contains("expired"),
                "a cached assertion expires too"
            );
        }
        for (cluster, target) in [("us", &good.target), ("eu", &Target::Cluster)] {
            let request = Expected {
                cluster,
                target,
                request_id: "r1",
            };
            assert!(verifier.verify(&first, request, NOW).is_err());
        }
    }

    #[test]
    fn tampering_is_detected() {
        let (_, signer, verifier) = setup();
        let claims = claims();
        let good = signer.sign(&claims).unwrap();
        verifier.verify(&good, expected(&claims), NOW).unwrap();
        for at in 0..good.len() {
            let mut credentials_error = good.clone();
            credentials_error[at] ^= 1;
            // A flipped bit in the chain may still verify, but it must never change the claims.
            if let Ok(got) = verifier.verify(&credentials_error, expected(&claims), NOW) {
                assert_eq!(got.claims, claims, "byte {at}");
            }
        }
        let mut swapped = WireAssertion::decode(good.as_slice()).unwrap();
        swapped.claims = encode(&Claims {
            principal: Principal {
                user: "root".into(),
                ..Default::default()
            },
            ..claims.clone()
        });
        let error = verifier
            .verify(&swapped.encode_to_vec(), expected(&claims), NOW)
            .unwrap_err();
        assert!(error.to_string().contains("signature"), "{error}");
    }

    #[test]
    fn only_servers_of_the_trusted_ca_may_sign() {
        let (pki, _, verifier) = setup();
        let claims = claims();
        assert!(Signer::new(&pki.agent("eu").unwrap()).is_err());
        let stranger = Signer::new(&TestPki::new(NOW).unwrap().server("s1").unwrap()).unwrap();
        let error = verifier
            .verify(&stranger.sign(&claims).unwrap(), expected(&claims), NOW)
            .unwrap_err();
        assert!(error.to_string().contains("certificate is invalid"), "{error}");
        let agent = pki.agent("eu").unwrap();
        let forger = Signer {
            renewing: None,
            key: EcdsaKeyPair::from_pkcs8(&ECDSA_P256_SHA256_ASN1_SIGNING, agent.key.secret_der()).unwrap(),
            random: SystemRandom::new(),
            chain: agent.chain.iter().map(|cert| cert.to_vec()).collect(),
            cache: Mutex::new(GenerationalCache::new(1)),
        };
        assert!(
            verifier
                .verify(&forger.sign(&claims).unwrap(), expected(&claims), NOW)
                .is_err()
        );
        let late = NOW.plus(Duration::from_secs(40 * 86_400));
        let signer = Signer::new(&pki.server("s1").unwrap()).unwrap();
        let fresh = Claims {
            not_after: late.plus(Duration::from_secs(10)),
            ..claims.clone()
        };
        assert!(
            verifier
                .verify(&signer.sign(&fresh).unwrap(), expected(&claims), late)
                .is_err()
        );
    }
}

//! Short-lived statements of a server to an agent: "these requests are of that caller".
//!
//! The gateway signs with its server's TLS key (ECDSA P-256, SHA-256) and sends its certificate along. The agent checks the
//! chain to the system's authority, that the certificate is a server's, the signature, the cluster, the target and the
//! time. A region that relays requests can therefore not invent users, and an agent not reuse what it was shown elsewhere.
//!
//! One statement serves all requests of a caller to a target for half a minute, and both ends remember it: to sign and check
//! one for each request took a third of what the way to a tenant costs. Agents of level 1 (`wire::LEVEL`) get one each.

use crate::error::TunnelError;
use crate::identity::{Chains, Credentials, Identity};
use crate::wire::Target;
use aws_lc_rs::rand::SystemRandom;
use aws_lc_rs::signature::{ECDSA_P256_SHA256_ASN1_SIGNING, EcdsaKeyPair};
use hanse_api::Timestamp;
use hanse_api::access::Principal;
use hanse_runtime::recent::Recent;
use parking_lot::Mutex;
use prost::Message;
use rustls_pki_types::{CertificateDer, UnixTime};
use std::collections::BTreeMap;
use std::fmt;
use std::sync::Arc;
use std::time::Duration;
use webpki::{EndEntityCert, KeyUsage};

/// Longest life of an assertion.
pub const LIFE_MAX: Duration = Duration::from_secs(60);
/// Difference of clocks that is forgiven.
pub const LEEWAY: Duration = Duration::from_secs(5);
/// Longest encoded assertion.
pub const LEN_MAX: usize = 256 << 10;
/// Most certificates in an assertion.
const CHAIN_MAX: usize = 4;
/// How many checked certificates a verifier remembers.
const REMEMBERED: usize = 64;
/// How many statements each end remembers: callers of the last minute.
const STATEMENTS: usize = 1024;
/// How long a statement for many requests is good at first.
const LIFE: Duration = Duration::from_secs(45);
/// How long it must still be good to be used again: enough for two tries of a request and clocks that differ a little.
const LEAST: Duration = Duration::from_secs(15);
/// How long a checked certificate is not checked again.
const REMEMBER_FOR: Duration = Duration::from_secs(60);
/// Keeps these signatures apart from all others of the same key, TLS handshakes above all.
const CONTEXT: &[u8] = b"hanse identity assertion, version 1\0";

/// What an assertion says.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Claims {
    /// The caller.
    pub principal: Principal,
    /// The connected cluster whose agent is addressed.
    pub cluster: String,
    /// The API server that is addressed.
    pub target: Target,
    /// The request that it is good for; empty: any of this caller to this target.
    pub request_id: String,
    /// Until when it is good, at most [`LIFE_MAX`] ahead.
    pub not_after: Timestamp,
}

/// What the verifying agent knows of the request by itself.
#[derive(Clone, Copy, Debug)]
pub struct Expected<'a> {
    /// Its own cluster.
    pub cluster: &'a str,
    /// Target in the head of the request.
    pub target: &'a Target,
    /// Id in the head of the request.
    pub request_id: &'a str,
}

/// A checked assertion.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Verified {
    /// What it says.
    pub claims: Claims,
    /// The server that signed it.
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
    /// Empty: the cluster itself.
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

fn fault(fault: impl Into<String>) -> TunnelError {
    TunnelError::Assertion { fault: fault.into() }
}

fn signed_bytes(claims: &[u8]) -> Vec<u8> {
    [CONTEXT, claims].concat()
}

/// Signs assertions for one server.
pub struct Signer {
    key: EcdsaKeyPair,
    random: SystemRandom,
    chain: Vec<Vec<u8>>,
    /// Statements for many requests, by what they say, and until when each is good.
    made: Mutex<Recent<(Timestamp, Vec<u8>)>>,
}

impl fmt::Debug for Signer {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Signer(..)")
    }
}

impl Signer {
    /// A signer with a server's key, which must be ECDSA P-256 in PKCS#8.
    pub fn new(credentials: &Credentials) -> Result<Self, TunnelError> {
        let bad = TunnelError::credentials("reading the key that signs identity assertions");
        if !matches!(credentials.identity()?, Identity::Server(_)) {
            return Err(bad("the certificate is not a server's".into()));
        }
        let key = EcdsaKeyPair::from_pkcs8(&ECDSA_P256_SHA256_ASN1_SIGNING, credentials.key.secret_der())
            .map_err(|error| bad(error.to_string()))?;
        let chain = credentials.chain.iter().map(|cert| cert.to_vec()).collect();
        Ok(Self {
            key,
            random: SystemRandom::new(),
            chain,
            made: Mutex::new(Recent::new(STATEMENTS)),
        })
    }

    /// An assertion for any request of `principal` to `target` of `cluster`, good for at least [`LEAST`] from `now` on. Mostly one that
    /// was signed before.
    pub fn vouch(
        &self,
        principal: Principal,
        (cluster, target): (&str, &Target),
        now: Timestamp,
    ) -> Result<Vec<u8>, TunnelError> {
        let mut claims = Claims {
            principal,
            cluster: cluster.to_owned(),
            target: target.clone(),
            request_id: String::new(),
            not_after: Timestamp::default(),
        };
        let said = encode(&claims);
        let known = self.made.lock().get(&said);
        if let Some((_, assertion)) = known.filter(|(not_after, _)| now.plus(LEAST) <= *not_after) {
            return Ok(assertion);
        }
        claims.not_after = now.plus(LIFE);
        let assertion = self.sign(&claims)?;
        self.made.lock().put(said, (claims.not_after, assertion.clone()));
        Ok(assertion)
    }

    /// Signs `claims`. `not_after` is the caller's to set; an agent refuses one that lies more than [`LIFE_MAX`] ahead.
    pub fn sign(&self, claims: &Claims) -> Result<Vec<u8>, TunnelError> {
        let claims = encode(claims);
        let signature = self
            .key
            .sign(&self.random, &signed_bytes(&claims))
            .map_err(|error| TunnelError::credentials("signing an identity assertion")(error.to_string()))?;
        let assertion = WireAssertion {
            claims,
            signature: signature.as_ref().to_vec(),
            chain: self.chain.clone(),
        }
        .encode_to_vec();
        if assertion.len() > LEN_MAX {
            return Err(TunnelError::TooLarge {
                what: "the identity assertion",
                limit: LEN_MAX,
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
        tenant: claims.target.written(),
        request_id: claims.request_id.clone(),
        not_after_millis: claims.not_after.as_millis(),
    }
    .encode_to_vec()
}

fn decode(bytes: &[u8]) -> Result<Claims, TunnelError> {
    let wire = WireClaims::decode(bytes).map_err(|error| fault(format!("its claims cannot be read: {error}")))?;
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
        target: Target::read(wire.tenant),
        request_id: wire.request_id,
        not_after: Timestamp::from_millis(wire.not_after_millis),
    })
}

/// Checks assertions for one agent.
pub struct Verifier {
    chains: Chains,
    /// Servers by their certificates, and when these were checked: a server signs thousands of assertions with the same one.
    servers: Mutex<Recent<(Timestamp, String)>>,
    /// Assertions for many requests whose signatures are right.
    statements: Mutex<Recent<Arc<Verified>>>,
}

impl fmt::Debug for Verifier {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Verifier(..)")
    }
}

impl Verifier {
    /// A verifier that trusts servers of the authority `ca`.
    pub fn new(ca: &CertificateDer<'_>) -> Result<Self, TunnelError> {
        Ok(Self {
            chains: Chains::new(ca)?,
            servers: Mutex::new(Recent::new(REMEMBERED)),
            statements: Mutex::new(Recent::new(STATEMENTS)),
        })
    }

    /// Checks `assertion` against what is known of the request, at time `now`.
    pub fn verify(
        &self,
        assertion: &[u8],
        expected: Expected<'_>,
        now: Timestamp,
    ) -> Result<Arc<Verified>, TunnelError> {
        if assertion.is_empty() {
            return Err(fault("there is none"));
        }
        if assertion.len() > LEN_MAX {
            return Err(TunnelError::TooLarge {
                what: "the identity assertion",
                limit: LEN_MAX,
            });
        }
        let known = self.statements.lock().get(assertion);
        let verified = match known {
            Some(verified) => verified,
            None => self.signed(assertion, now)?,
        };
        check(&verified.claims, expected, now)?;
        Ok(verified)
    }

    /// What `assertion` says, after checking who signed it.
    fn signed(&self, assertion: &[u8], now: Timestamp) -> Result<Arc<Verified>, TunnelError> {
        let wire = WireAssertion::decode(assertion).map_err(|error| fault(format!("it cannot be read: {error}")))?;
        if wire.chain.is_empty() || wire.chain.len() > CHAIN_MAX {
            return Err(fault("it carries no certificate, or too many"));
        }
        let server = self.server(&wire.chain, now)?;
        let leaf = CertificateDer::from(wire.chain[0].as_slice());
        EndEntityCert::try_from(&leaf)
            .and_then(|cert| {
                let message = signed_bytes(&wire.claims);
                cert.verify_signature(webpki::aws_lc_rs::ECDSA_P256_SHA256, &message, &wire.signature)
            })
            .map_err(|error| fault(format!("its signature is wrong: {error}")))?;
        let verified = Arc::new(Verified {
            claims: decode(&wire.claims)?,
            server,
        });
        if verified.claims.request_id.is_empty() {
            self.statements.lock().put(assertion.to_vec(), Arc::clone(&verified));
        }
        Ok(verified)
    }

    /// The name in the signer's certificate, after checking that it is a server's of our authority.
    fn server(&self, chain: &[Vec<u8>], now: Timestamp) -> Result<String, TunnelError> {
        let known = self.servers.lock().get(&chain[0]);
        let fresh = |checked: Timestamp| now >= checked && now.since(checked) < REMEMBER_FOR;
        if let Some((_, server)) = known.filter(|(checked, _)| fresh(*checked)) {
            return Ok(server);
        }
        let certs: Vec<CertificateDer<'_>> = chain.iter().map(|cert| CertificateDer::from(cert.as_slice())).collect();
        let since_epoch = Duration::from_millis(u64::try_from(now.as_millis()).unwrap_or(0));
        self.chains
            .check(
                &certs[0],
                &certs[1..],
                UnixTime::since_unix_epoch(since_epoch),
                KeyUsage::server_auth(),
            )
            .map_err(|error| fault(format!("its certificate is not good: {error}")))?;
        let Identity::Server(server) = Identity::of(&certs[0])? else {
            return Err(fault("its certificate is not a server's"));
        };
        self.servers.lock().put(chain[0].clone(), (now, server.clone()));
        Ok(server)
    }
}

fn check(claims: &Claims, expected: Expected<'_>, now: Timestamp) -> Result<(), TunnelError> {
    if claims.principal.user.is_empty() {
        return Err(fault("it names no user"));
    }
    if claims.cluster != expected.cluster {
        return Err(fault(format!(
            "it is for cluster {:?}, not for {:?}",
            claims.cluster, expected.cluster
        )));
    }
    if claims.target != *expected.target {
        return Err(fault("it is for another target than the request"));
    }
    if !claims.request_id.is_empty() && claims.request_id != expected.request_id {
        return Err(fault("it is for another request"));
    }
    if now > claims.not_after.plus(LEEWAY) {
        return Err(fault(
            "it has expired; check the clocks of agent and server if this happens often",
        ));
    }
    if claims.not_after > now.plus(LIFE_MAX).plus(LEEWAY) {
        return Err(fault("it would live too long; check the clocks of agent and server"));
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
    fn holds_when_everything_fits_also_from_memory() {
        let (_, signer, verifier) = setup();
        let claims = claims();
        let bytes = signer.sign(&claims).unwrap();
        for seconds in [0, 1, 34] {
            let now = NOW.plus(Duration::from_secs(seconds));
            let got = verifier.verify(&bytes, expected(&claims), now).unwrap();
            assert_eq!(
                *got,
                Verified {
                    claims: claims.clone(),
                    server: "s1".into()
                }
            );
        }
    }

    #[test]
    fn each_lie_is_refused() {
        let (_, signer, verifier) = setup();
        let good = claims();
        let with = |change: &dyn Fn(&mut Claims)| {
            let mut claims = good.clone();
            change(&mut claims);
            signer.sign(&claims).unwrap()
        };
        let cases: [(&str, Vec<u8>); 8] = [
            (
                "expired",
                with(&|c| c.not_after = Timestamp::from_millis(NOW.as_millis() - 5001)),
            ),
            (
                "live too long",
                with(&|c| c.not_after = NOW.plus(Duration::from_secs(66))),
            ),
            ("not for \"eu\"", with(&|c| c.cluster = "us".into())),
            ("another target", with(&|c| c.target = Target::Cluster)),
            ("another target", with(&|c| c.target = Target::Logs { id: "t1".into() })),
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
    fn one_statement_serves_many_requests_for_a_while() {
        let (_, signer, verifier) = setup();
        let good = claims();
        let vouch = |principal: &Principal, target: &Target, after: u64| {
            let now = NOW.plus(Duration::from_secs(after));
            signer.vouch(principal.clone(), ("eu", target), now).unwrap()
        };
        let first = vouch(&good.principal, &good.target, 0);
        assert_eq!(vouch(&good.principal, &good.target, 30), first);
        assert_ne!(vouch(&good.principal, &good.target, 31), first);
        assert_ne!(vouch(&good.principal, &Target::Cluster, 0), first);
        let mut fewer = good.principal.clone();
        fewer.groups.clear();
        assert_ne!(vouch(&fewer, &good.target, 0), first, "rights that went are not kept");
        for request_id in ["r1", "r2"] {
            let at = |after| {
                let asked = Expected {
                    request_id,
                    ..expected(&good)
                };
                verifier.verify(&first, asked, NOW.plus(Duration::from_secs(after)))
            };
            assert_eq!(at(0).unwrap().claims.principal, good.principal);
            assert_eq!(at(50).unwrap().server, "s1");
            assert!(at(51).unwrap_err().to_string().contains("expired"), "also from memory");
        }
        for (cluster, target) in [("us", &good.target), ("eu", &Target::Cluster)] {
            let asked = Expected {
                cluster,
                target,
                request_id: "r1",
            };
            assert!(verifier.verify(&first, asked, NOW).is_err());
        }
    }

    #[test]
    fn tampering_anywhere_is_noticed() {
        let (_, signer, verifier) = setup();
        let claims = claims();
        let good = signer.sign(&claims).unwrap();
        verifier.verify(&good, expected(&claims), NOW).unwrap();
        for at in 0..good.len() {
            let mut bad = good.clone();
            bad[at] ^= 1;
            // A flip in the chain's own signature may hit a remembered certificate's twin, but never changes what is said.
            if let Ok(got) = verifier.verify(&bad, expected(&claims), NOW) {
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
    fn only_servers_of_our_authority_may_sign() {
        let (pki, _, verifier) = setup();
        let claims = claims();
        assert!(Signer::new(&pki.agent("eu").unwrap()).is_err());
        let stranger = Signer::new(&TestPki::new(NOW).unwrap().server("s1").unwrap()).unwrap();
        let error = verifier
            .verify(&stranger.sign(&claims).unwrap(), expected(&claims), NOW)
            .unwrap_err();
        assert!(error.to_string().contains("certificate is not good"), "{error}");
        let agent = pki.agent("eu").unwrap();
        let forger = Signer {
            key: EcdsaKeyPair::from_pkcs8(&ECDSA_P256_SHA256_ASN1_SIGNING, agent.key.secret_der()).unwrap(),
            random: SystemRandom::new(),
            chain: agent.chain.iter().map(|cert| cert.to_vec()).collect(),
            made: Mutex::new(Recent::new(1)),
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

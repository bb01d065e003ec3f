//! Agent enrolment: exchanges a one-time token for a client certificate.
//!
//! A token has the form `<id>.<secret>`. The management group stores its ID, cluster, secret hash and expiry time. The
//! names in the certificate come only from the token's cluster, and those in the CSR are ignored.
//!
//! A token works for one key only, but that key may repeat the request in case the response was lost. Enrolment
//! registers the key as the cluster's agent key. The previous key is then rejected, and a revoked key can never enrol
//! again.
//!
//! An agent in a pod states the UID of its Kubernetes cluster. The same transaction records it in the cluster's status,
//! unless another connected cluster has it.

use std::time::Duration;

use hanse_api::fleet::cluster::AGENT_ENROLLED;
use hanse_api::fleet::{AgentKey, Cluster, EnrolmentToken, EnrolmentTokenSpec, agent_key};
use hanse_api::kinds::{AGENT_KEYS, ENROLMENT_TOKENS};
use hanse_api::name::check_subdomain;
use hanse_api::{Condition, Conditions, Timestamp};
use hanse_base::rng::Rng;
use hanse_controller::key_of;
use hanse_crypto::pki::{Ca, LeafSpec, PkiError, csr_common_name, csr_key_sha256, sha256_hex};
use hanse_state::objects::{Conflict, ObjectError, Objects, Op, retry_on_conflict};
use hanse_tunnel::EnrolledAgent;
use hanse_tunnel::enrol::KUBERNETES_UID_PREFIX;

/// Lifetime of an agent's certificate, in days.
const CERTIFICATE_DAYS: u32 = 365;
/// Maximum size of a token or CSR, in bytes.
const MAX_INPUT_BYTES: usize = 64 << 10;

/// Error of an agent enrolment. The message is shown to the agent's operator.
#[derive(Debug, thiserror::Error)]
pub enum EnrolError {
    /// The token is malformed or unknown, or its secret is wrong. These cases share one message to prevent probing.
    #[error("the enrolment token is not valid; create a new one for the cluster")]
    InvalidToken,
    /// The token has expired.
    #[error("the enrolment token of cluster {cluster:?} expired at {expires}; create a new one")]
    Expired {
        /// Cluster of the token.
        cluster: String,
        /// Expiry time of the token.
        expires: Timestamp,
    },
    /// The token was already used with another key.
    #[error(
        "the enrolment token of cluster {cluster:?} was used by another key; create a new one, and unless an earlier \
         enrolment of your agent has used it, investigate who has"
    )]
    Used {
        /// Cluster of the token.
        cluster: String,
    },
    /// The cluster's agent was revoked after the token was created.
    #[error("the enrolment token was created before the agent of cluster {cluster:?} was revoked; create a new one")]
    TokenRevoked {
        /// Cluster of the token.
        cluster: String,
    },
    /// The key belongs to a revoked agent.
    #[error(
        "the agent of cluster {cluster:?} that had this key was revoked; remove agent.key from its data_dir so \
         that it generates a new key"
    )]
    KeyRevoked {
        /// Cluster of the revoked agent.
        cluster: String,
    },
    /// The agent's Kubernetes cluster is connected under another name.
    #[error(
        "this Kubernetes cluster is already connected as {cluster:?}; use that name, or run `hanse cluster remove \
         {cluster}` first"
    )]
    AlreadyConnected {
        /// Connected cluster that has the same UID.
        cluster: String,
    },
    /// Every attempt conflicted with another change.
    #[error("too many agents are enrolling at once; try again")]
    Conflict,
    /// The CSR could not be parsed or signed.
    #[error("the certificate request is not valid")]
    InvalidCsr(#[source] PkiError),
    /// The management group is unavailable.
    #[error("the management group is unavailable; check that a majority of servers is running, and try again")]
    Management(#[source] ObjectError),
    /// A stored object could not be decoded.
    #[error("cannot decode the stored enrolment token")]
    Json(#[source] ObjectError),
}

impl From<ObjectError> for EnrolError {
    fn from(error: ObjectError) -> Self {
        match error {
            ObjectError::PreconditionFailed { .. } => Self::Conflict,
            ObjectError::Json { .. } => Self::Json(error),
            _ => Self::Management(error),
        }
    }
}

impl Conflict for EnrolError {
    fn is_conflict(&self) -> bool {
        matches!(self, Self::Conflict)
    }
}

impl EnrolError {
    /// Returns true if the same request may succeed later.
    pub fn retryable(&self) -> bool {
        match self {
            Self::Management(error) => error.retryable(),
            Self::Conflict => true,
            Self::InvalidToken
            | Self::AlreadyConnected { .. }
            | Self::Expired { .. }
            | Self::Used { .. }
            | Self::TokenRevoked { .. }
            | Self::KeyRevoked { .. }
            | Self::InvalidCsr(_)
            | Self::Json(_) => false,
        }
    }
}

/// Returns the URI that identifies the agent of `cluster` in its certificate.
pub fn agent_uri(cluster: &str) -> String {
    format!("hanse://agent/{cluster}")
}

/// Creates a token for the agent of `cluster` that is valid for `lifetime`. Only the hash of the returned secret is
/// stored.
///
/// # Errors
///
/// Returns an error if the token cannot be stored.
pub async fn issue(
    objects: &Objects,
    rng: &dyn Rng,
    cluster: &str,
    lifetime: Duration,
    now: Timestamp,
) -> Result<String, EnrolError> {
    let id = rng.uuid();
    let secret = rng.token();
    let spec = EnrolmentTokenSpec {
        cluster: cluster.to_owned(),
        secret_sha256: sha256_hex(secret.as_bytes()),
        expires: now.plus(lifetime),
        used_by_key_sha256: None,
    };

    let token = EnrolmentToken::new(&ENROLMENT_TOKENS, "", &id, spec).created(rng.uuid(), now);
    objects.commit(vec![Op::put(key_of(&token), &token, None)?]).await?;
    Ok(format!("{id}.{secret}"))
}

/// Issues a certificate for the key in `csr_pem`, named after the cluster that `token` belongs to.
///
/// # Errors
///
/// Returns an error if the token is invalid, expired, revoked or used by another key, if the key is revoked, if the CSR
/// is invalid, if its Kubernetes cluster is already connected, or if the store is unavailable.
pub async fn enrol(
    objects: &Objects,
    ca: &Ca,
    token: &str,
    csr_pem: &str,
    now: Timestamp,
) -> Result<EnrolledAgent, EnrolError> {
    if token.len() > MAX_INPUT_BYTES || csr_pem.len() > MAX_INPUT_BYTES {
        return Err(EnrolError::InvalidToken);
    }
    let (id, secret) = token.trim().split_once('.').ok_or(EnrolError::InvalidToken)?;
    check_subdomain(id).map_err(|_| EnrolError::InvalidToken)?;

    // A concurrent request may use the token. The next attempt sees which key won.
    retry_on_conflict(|| async {
        let token = objects.api::<EnrolmentToken>().get_opt(id).await?;
        let mut token = token.ok_or(EnrolError::InvalidToken)?;
        let enrolled = validate_and_sign(&token.spec, ca, secret, csr_pem, now)?;
        let key_sha256 = csr_key_sha256(csr_pem).map_err(EnrolError::InvalidCsr)?;

        let register = register_key_op(objects, &token.spec.cluster, &key_sha256, token.created, now).await?;
        if token.spec.used_by_key_sha256.is_none() {
            token.spec.used_by_key_sha256 = Some(key_sha256);
            let mut ops = vec![token.update()?, register];
            ops.extend(record_kubernetes_uid(objects, &token.spec.cluster, csr_pem, now).await?);
            objects.commit(ops).await?;
        }
        Ok(enrolled)
    })
    .await
}

/// Returns the operations that give the cluster `name` the Kubernetes UID that the CSR states, or remove its previous
/// one. If another cluster has that UID, it writes the reason to the status and returns it as an error.
async fn record_kubernetes_uid(
    objects: &Objects,
    name: &str,
    csr_pem: &str,
    now: Timestamp,
) -> Result<Vec<Op>, EnrolError> {
    let subject = csr_common_name(csr_pem).map_err(EnrolError::InvalidCsr)?;
    let uid = subject
        .strip_prefix(KUBERNETES_UID_PREFIX)
        .filter(|uid| check_subdomain(uid).is_ok());

    let clusters = objects.api::<Cluster>();
    let Some(mut cluster) = clusters.get_opt(name).await? else {
        return Ok(Vec::new());
    };

    let mut ops = Vec::new();
    let mut rejection = None;
    if let Some(uid) = uid {
        let revision = objects.revision().await?;
        let same = clusters.select(|other| other.status.kubernetes_uid == uid).await?;
        match same.into_iter().map(|other| other.key.name).find(|other| other != name) {
            Some(cluster) => rejection = Some(EnrolError::AlreadyConnected { cluster }),
            // Only an enrolment sets a UID, and each enrolment writes an agent key.
            None => ops.push(Op::none_modified_since(&AGENT_KEYS, "", revision)),
        }
    }

    let before = cluster.status.clone();
    let generation = cluster.metadata.generation;
    if let Some(rejection) = &rejection {
        let observed = Condition::no(AGENT_ENROLLED, "AlreadyConnected", rejection.to_string());
        cluster.status.conditions.set(observed, generation, now);
    } else {
        uid.unwrap_or_default().clone_into(&mut cluster.status.kubernetes_uid);
        cluster.status.conditions.unset(AGENT_ENROLLED);
    }
    if cluster.status != before {
        ops.push(cluster.update()?);
    }

    let Some(rejection) = rejection else {
        return Ok(ops);
    };
    if !ops.is_empty()
        && let Err(error) = objects.commit(ops).await
    {
        tracing::warn!(cluster = name, %error, "cannot record a rejected enrolment; the next attempt records it");
    }
    Err(rejection)
}

/// Returns the operation that registers the key as the agent key of `cluster`. `token_revision` is the revision at
/// which the token was created.
async fn register_key_op(
    objects: &Objects,
    cluster: &str,
    key_sha256: &str,
    token_revision: i64,
    now: Timestamp,
) -> Result<Op, EnrolError> {
    let keys = objects.api::<AgentKey>();
    let existing = keys.get_opt(cluster).await?;
    if let Some(existing) = &existing {
        let cluster = cluster.to_owned();
        if token_revision < existing.spec.last_revocation(existing.revision) {
            return Err(EnrolError::TokenRevoked { cluster });
        }
        if existing.spec.revoked.iter().any(|revoked| revoked == key_sha256) {
            return Err(EnrolError::KeyRevoked { cluster });
        }
    }

    let expected = existing.as_ref().map(|old| old.revision);
    let existing = existing.map(|old| old.object);
    let new = agent_key(
        existing,
        expected.unwrap_or(0),
        cluster,
        Some(key_sha256.to_owned()),
        now,
    );
    Ok(Op::put(keys.key(cluster), &new, expected)?)
}

/// Validates the token and signs the CSR, without writing anything.
fn validate_and_sign(
    spec: &EnrolmentTokenSpec,
    ca: &Ca,
    secret: &str,
    csr_pem: &str,
    now: Timestamp,
) -> Result<EnrolledAgent, EnrolError> {
    // Comparing hashes means that timing reveals nothing about the secret.
    if sha256_hex(secret.as_bytes()) != spec.secret_sha256 {
        return Err(EnrolError::InvalidToken);
    }

    let cluster = &spec.cluster;
    if now >= spec.expires {
        return Err(EnrolError::Expired {
            cluster: cluster.clone(),
            expires: spec.expires,
        });
    }

    let key = csr_key_sha256(csr_pem).map_err(EnrolError::InvalidCsr)?;
    if spec.used_by_key_sha256.as_ref().is_some_and(|used| *used != key) {
        return Err(EnrolError::Used {
            cluster: cluster.clone(),
        });
    }

    let leaf = LeafSpec {
        common_name: cluster.clone(),
        uris: vec![agent_uri(cluster)],
        client: true,
        days: CERTIFICATE_DAYS,
        ..LeafSpec::default()
    };
    let cert_pem = ca.sign_csr(csr_pem, &leaf, now).map_err(EnrolError::InvalidCsr)?;
    Ok(EnrolledAgent {
        cert_pem,
        ca_pem: ca.cert_pem().to_owned(),
        cluster: cluster.clone(),
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::{START, objects};
    use hanse_api::kinds::CLUSTERS;
    use hanse_base::rng::SeededRng;
    use hanse_controller::ObjectRef;
    use hanse_crypto::pki::{csr_for_key, generate_csr, load_certs};
    use x509_parser::prelude::{FromDer, GeneralName, X509Certificate};

    const HOUR: Duration = Duration::from_secs(3600);

    #[tokio::test]
    async fn certificate_names_the_tokens_cluster_regardless_of_the_csr() {
        let objects = objects();
        let rng = SeededRng::new(5);
        let ca = Ca::generate("system", 10, START).unwrap();
        let token = issue(&objects, &rng, "eu", HOUR, START).await.unwrap();
        let (key, csr) = generate_csr("hanse://agent/us").unwrap();
        let enrolled = enrol(&objects, &ca, &token, &csr, START).await.unwrap();
        assert_eq!(
            (enrolled.cluster.as_str(), enrolled.ca_pem.as_str()),
            ("eu", ca.cert_pem())
        );
        let der = load_certs(&enrolled.cert_pem).unwrap();
        let (_, cert) = X509Certificate::from_der(&der[0]).unwrap();
        let names = cert
            .subject_alternative_name()
            .unwrap()
            .unwrap()
            .value
            .general_names
            .clone();
        assert_eq!(names, [GeneralName::URI("hanse://agent/eu")]);

        let again = csr_for_key("again", &key).unwrap();
        enrol(&objects, &ca, &token, &again, START).await.unwrap();
        let (_, thief) = generate_csr("x").unwrap();
        let rejected = enrol(&objects, &ca, &token, &thief, START).await;
        assert!(matches!(rejected, Err(EnrolError::Used { .. })), "{rejected:?}");
    }

    #[tokio::test]
    async fn latest_key_is_registered_and_revoked_key_cannot_enrol() {
        let objects = objects();
        let rng = SeededRng::new(8);
        let ca = Ca::generate("system", 10, START).unwrap();
        let read_agent_key = async || {
            let key = ObjectRef::cluster_scoped("eu").key(AGENT_KEYS);
            let stored = objects.get(&key).await.unwrap().unwrap();
            (
                key,
                stored.revision,
                serde_json::from_slice::<AgentKey>(&stored.value).unwrap(),
            )
        };
        let (_, a) = generate_csr("a").unwrap();
        let (_, b) = generate_csr("b").unwrap();
        for csr in [&a, &b] {
            let token = issue(&objects, &rng, "eu", HOUR, START).await.unwrap();
            enrol(&objects, &ca, &token, csr, START).await.unwrap();
            assert_eq!(read_agent_key().await.2.spec.key_sha256, csr_key_sha256(csr).unwrap());
        }

        let before = issue(&objects, &rng, "eu", HOUR, START).await.unwrap();
        let (key, expected, existing) = read_agent_key().await;
        let put = Op::put(
            key,
            &agent_key(Some(existing), expected, "eu", None, START),
            Some(expected),
        )
        .unwrap();
        objects.commit(vec![put]).await.unwrap();

        let (_, c) = generate_csr("c").unwrap();
        let stale = enrol(&objects, &ca, &before, &c, START).await;
        assert!(matches!(stale, Err(EnrolError::TokenRevoked { .. })), "{stale:?}");
        let token = issue(&objects, &rng, "eu", HOUR, START).await.unwrap();
        let rejected = enrol(&objects, &ca, &token, &b, START).await;
        assert!(matches!(rejected, Err(EnrolError::KeyRevoked { .. })), "{rejected:?}");

        // The token is still valid for another key. A key that was only replaced, not revoked, may enrol again.
        enrol(&objects, &ca, &token, &a, START).await.unwrap();
        assert!(!read_agent_key().await.2.spec.is_revoked());
        let stale = enrol(&objects, &ca, &before, &c, START).await;
        assert!(matches!(stale, Err(EnrolError::TokenRevoked { .. })), "{stale:?}");
    }

    #[tokio::test]
    async fn rejected_requests_do_not_consume_the_token() {
        let objects = objects();
        let rng = SeededRng::new(6);
        let ca = Ca::generate("system", 10, START).unwrap();
        let token = issue(&objects, &rng, "eu", HOUR, START).await.unwrap();
        let (_, csr) = generate_csr("eu").unwrap();
        let (id, _) = token.split_once('.').unwrap();
        for bad in [
            "",
            "x",
            ".",
            "nobody.secret",
            &format!("{id}.wrong"),
            &format!("{id}/../x.y"),
        ] {
            let rejected = enrol(&objects, &ca, bad, &csr, START).await;
            assert!(matches!(rejected, Err(EnrolError::InvalidToken)), "{bad}: {rejected:?}");
        }
        let rejected = enrol(&objects, &ca, &token, "no request", START).await;
        assert!(matches!(rejected, Err(EnrolError::InvalidCsr(_))), "{rejected:?}");
        let rejected = enrol(&objects, &ca, &token, &csr, START.plus(HOUR)).await;
        assert!(matches!(rejected, Err(EnrolError::Expired { .. })), "{rejected:?}");
        enrol(&objects, &ca, &token, &csr, START).await.unwrap();
    }

    #[tokio::test]
    async fn kubernetes_cluster_is_connected_at_most_once() {
        let objects = objects();
        let rng = SeededRng::new(9);
        let ca = Ca::generate("system", 10, START).unwrap();
        let key = |name: &str| ObjectRef::cluster_scoped(name).key(CLUSTERS);
        for name in ["a", "b"] {
            let put = Op::put(key(name), &Cluster::default(), None).unwrap();
            objects.commit(vec![put]).await.unwrap();
        }
        let csr = |uid: &str| generate_csr(&format!("{KUBERNETES_UID_PREFIX}{uid}")).unwrap().1;
        let connect = async |name: &str, uid: &str| {
            let token = issue(&objects, &rng, name, HOUR, START).await.unwrap();
            enrol(&objects, &ca, &token, &csr(uid), START).await
        };
        let status = async |name: &str| {
            let stored = objects.get(&key(name)).await.unwrap().unwrap();
            serde_json::from_slice::<Cluster>(&stored.value).unwrap().status
        };

        let concurrent = record_kubernetes_uid(&objects, "b", &csr("one"), START).await.unwrap();
        connect("a", "one").await.unwrap();
        let late = objects.commit(concurrent).await;
        assert!(matches!(late, Err(ObjectError::PreconditionFailed { .. })));
        let rejected = connect("b", "one").await;
        assert!(matches!(rejected, Err(EnrolError::AlreadyConnected { cluster }) if cluster == "a"));
        assert_eq!(status("b").await.conditions[0].reason, "AlreadyConnected");

        // An agent may be replaced, also by one in another Kubernetes cluster, which releases the UID.
        connect("a", "one").await.unwrap();
        connect("a", "two").await.unwrap();
        connect("b", "one").await.unwrap();
        let status = status("b").await;
        assert_eq!((status.kubernetes_uid.as_str(), status.conditions.len()), ("one", 0));
    }

    #[tokio::test]
    async fn only_one_of_two_concurrent_keys_gets_a_certificate() {
        let objects = objects();
        let rng = SeededRng::new(7);
        let ca = Ca::generate("system", 10, START).unwrap();
        let token = issue(&objects, &rng, "eu", HOUR, START).await.unwrap();
        let (_, a) = generate_csr("a").unwrap();
        let (_, b) = generate_csr("b").unwrap();
        let (a, b) = tokio::join!(
            enrol(&objects, &ca, &token, &a, START),
            enrol(&objects, &ca, &token, &b, START)
        );
        assert!(a.is_ok() != b.is_ok(), "{a:?} {b:?}");
        assert!(matches!(a.err().or(b.err()), Some(EnrolError::Used { .. })));
    }
}

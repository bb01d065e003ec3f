//! Enrolment of a node, and the check of its key.
//!
//! A token registers one key. That key may repeat the request, because the response may have been lost. The name in the
//! certificate comes only from the token.

use super::CredentialError;
use hanse_api::condition::quote;
use hanse_api::fleet::{Delegation, TenantStore};
use hanse_api::meta::Condition;
use hanse_api::name::check_subdomain;
use hanse_api::nodes::claim::ClaimRequest;
use hanse_api::nodes::claim::REGISTERED;
use hanse_api::nodes::credential::{JOIN_FAILED, POST_JOIN_FAILED, SUSPENDED, TOKEN_REUSED};
use hanse_api::nodes::health::unvalidated_taint;
use hanse_api::nodes::join::NodeBootstrap;
use hanse_api::nodes::profile::NodeProfileSpec;
use hanse_api::nodes::{NodeClaim, NodeCredential, NodeProfile, NodeType};
use hanse_api::tenants::VirtualClusterInstance;
use hanse_api::tenants::config::TenantConfig;
use hanse_api::tenants::kubernetes_version::Version;
use hanse_api::tenants::version_catalog::{ARCHITECTURES, Catalog, KubernetesVersion};
use hanse_api::{Conditions, Timestamp};
use hanse_crypto::pki::{Ca, LeafSpec, csr_key_sha256, sha256_hex};
use hanse_crypto::seal::Sealer;
use hanse_ledger::allowances::registry_of;
use hanse_state::objects::{ObjectError, Objects, Op, Stored, retry_on_conflict};
use hanse_tunnel::{EnrolmentToken, Identity};
use std::time::Duration;

/// Lifetime of a node's certificate, in days, unless the CA has a lower limit. Servers renew it.
const CERTIFICATE_DAYS: u32 = 365;
/// Minimum time between two failures that a claim records, which bounds the writes that a machine can cause.
const MIN_REPORT_INTERVAL: Duration = Duration::from_secs(5);
/// Maximum length of the reason of a failure.
const MAX_REASON_BYTES: usize = 32;

/// The result of an enrolment. It has no `Debug`, because it contains a bootstrap token.
pub struct Enrolment {
    /// The node's certificate, in PEM.
    pub cert_pem: String,
    /// The node's claim.
    pub claim: NodeClaim,
    /// The kubelet's settings. The caller adds the tenant's CA and DNS address, and the servers.
    pub bootstrap: NodeBootstrap,
}

/// A credential and its claim.
pub(super) struct Records {
    credential: Stored<NodeCredential>,
    pub(super) claim: Stored<NodeClaim>,
}

impl Records {
    /// Reads the records of the claim with this UID. Returns `None` unless both exist.
    pub(super) async fn read(objects: &Objects, uid: &str, local: bool) -> Result<Option<Self>, CredentialError> {
        let mut credentials = objects.api::<NodeCredential>();
        let mut claims = objects.api::<NodeClaim>();
        if local {
            credentials = credentials.local();
            claims = claims.local();
        }

        let Some(credential) = credentials.get_opt(uid).await? else {
            return Ok(None);
        };
        let spec = &credential.spec;
        let claim = claims.within(&spec.claim_namespace).get_opt(&spec.claim_name).await?;
        let claim = claim.filter(|claim| claim.metadata.uid == uid);
        Ok(claim.map(|claim| Self { credential, claim }))
    }

    /// Reads the records of `token`, and checks its secret.
    async fn of(objects: &Objects, token: &EnrolmentToken) -> Result<Self, CredentialError> {
        check_subdomain(token.id()).map_err(|_| CredentialError::InvalidToken)?;
        let records = Self::read(objects, token.id(), false).await?;
        // Comparing hashes means that timing reveals nothing about the secret.
        records
            .filter(|records| records.credential.spec.secret_sha256 == sha256_hex(token.secret().as_bytes()))
            .ok_or(CredentialError::InvalidToken)
    }

    /// Returns the credential bound to the claim's tenant, if its token may still register a key.
    fn bind(&self, now: Timestamp) -> Result<Stored<NodeCredential>, CredentialError> {
        if self.claim.metadata.deletion_timestamp.is_some() {
            return Err(CredentialError::InvalidToken);
        }
        if now >= self.credential.spec.expires {
            return Err(CredentialError::Expired(self.credential.spec.expires));
        }
        if self.claim.status.tenant_uid.is_empty() {
            return Err(CredentialError::NoTenant(self.credential.spec.claim_name.clone()));
        }

        let mut credential = self.credential.clone();
        credential.spec.tenant_uid = self.claim.status.tenant_uid.clone();
        Ok(credential)
    }

    /// Returns the operations that register `key_sha256` for the claim's tenant.
    fn register(&self, key_sha256: &str, now: Timestamp) -> Result<Vec<Op>, CredentialError> {
        let mut credential = self.bind(now)?;
        credential.spec.key_sha256 = key_sha256.to_owned();
        Ok(vec![credential.update()?, self.claim.require()])
    }

    /// Returns the operations that show a second use of the token on the claim. Only the first one is recorded, so that
    /// the holder of a used token cannot cause more writes.
    async fn record_reuse(&self, objects: &Objects, now: Timestamp) -> Result<Vec<Op>, CredentialError> {
        let mut claim = self.claim.clone();
        if claim.status.conditions.find(TOKEN_REUSED).is_some() {
            return Ok(Vec::new());
        }
        let message = "a second machine presented the join token of this claim and was rejected; create one token per \
                       machine with `hanse node token`, and delete this claim if the first machine is not yours";
        let reused = Condition::yes(TOKEN_REUSED, "UsedByAnotherMachine", message);
        show(objects, &mut claim, reused, now).await?;
        Ok(vec![claim.update()?])
    }
}

/// Returns the delegation of the tenant cluster of `claim`, as the local replica of `objects` has it.
pub(super) async fn delegation(objects: &Objects, claim: &NodeClaim) -> Result<Option<Delegation>, ObjectError> {
    let stores = objects.api::<TenantStore>().within(claim.namespace()).local();
    let store = stores.get_readable(&claim.spec.v_cluster_ref).await?;
    Ok(store.and_then(|store| store.spec.delegation))
}

/// Sets a condition of `claim`, which was read from `objects`.
async fn show(
    objects: &Objects,
    claim: &mut NodeClaim,
    condition: Condition,
    time: Timestamp,
) -> Result<(), ObjectError> {
    let is_copy = registry_of(objects).is_none() && delegation(objects, claim).await?.is_some();
    crate::claim_requests::submit(claim, is_copy, ClaimRequest::Report { condition, time });
    Ok(())
}

/// Registers the key in `csr_pem` for the claim of `token`, and issues a certificate that names the claim's UID.
///
/// # Errors
///
/// Returns an error if the token is invalid, has expired or was used by another key, if the CSR is invalid, or if the
/// store is unavailable.
pub async fn enrol(
    objects: &Objects,
    ca: &Ca,
    sealer: &Sealer,
    token: &EnrolmentToken,
    csr_pem: &str,
    now: Timestamp,
) -> Result<Enrolment, CredentialError> {
    let uid = token.id();
    retry_on_conflict(|| async {
        let records = Records::of(objects, token).await?;
        let leaf = LeafSpec {
            common_name: uid.to_owned(),
            uris: vec![Identity::Node(uid.to_owned()).uri()],
            client: true,
            days: CERTIFICATE_DAYS,
            ..LeafSpec::default()
        };
        // Sign first, so that an invalid request does not use up the token.
        let cert_pem = ca.sign_csr(csr_pem, &leaf, now).map_err(CredentialError::InvalidCsr)?;
        let key_sha256 = csr_key_sha256(csr_pem).map_err(CredentialError::InvalidCsr)?;

        let registered = &records.credential.spec.key_sha256;
        let is_reuse = !registered.is_empty() && *registered != key_sha256;
        let ops = if is_reuse {
            records.record_reuse(objects, now).await?
        } else if registered.is_empty() {
            records.register(&key_sha256, now)?
        } else {
            Vec::new()
        };
        if !ops.is_empty() {
            objects.commit(ops).await?;
        }
        if is_reuse {
            return Err(CredentialError::Used(records.claim.key.name));
        }

        let bootstrap = NodeBootstrap {
            bootstrap_token: super::bootstrap_token(sealer, &records.credential)?,
            ..Box::pin(settings(objects, &records.claim)).await?
        };
        Ok(Enrolment {
            cert_pem,
            claim: records.claim.object,
            bootstrap,
        })
    })
    .await
}

/// Asks the region to register the key in `csr_pem`, by a write to the copy of its credential. Only the region
/// registers keys, so a token never admits two machines. Once this succeeds, [`enrol`] may use the copy.
///
/// # Errors
///
/// Returns a retryable error until the copy shows a registered key, and otherwise the errors of [`enrol`].
pub async fn request_key(
    copies: &Objects,
    token: &EnrolmentToken,
    csr_pem: &str,
    now: Timestamp,
) -> Result<(), CredentialError> {
    let records = Records::of(copies, token).await?;
    if !records.credential.spec.key_sha256.is_empty() {
        return Ok(());
    }
    if records.credential.spec.requested_key_sha256.is_empty() {
        let mut credential = records.bind(now)?;
        credential.spec.requested_key_sha256 = csr_key_sha256(csr_pem).map_err(CredentialError::InvalidCsr)?;
        copies
            .commit(vec![credential.update()?, records.claim.require()])
            .await?;
    }
    Err(CredentialError::KeyRequested)
}

/// Returns `credential` with the key from [`request_key`] registered, unless there is none or another came first.
pub(crate) fn with_requested_key(credential: &NodeCredential, tenant_uid: &str) -> Option<NodeCredential> {
    let spec = &credential.spec;
    (spec.key_sha256.is_empty() && !spec.requested_key_sha256.is_empty()).then(|| {
        let mut registered = credential.clone();
        registered.spec.key_sha256.clone_from(&spec.requested_key_sha256);
        tenant_uid.clone_into(&mut registered.spec.tenant_uid);
        registered
    })
}

/// Returns the claim of `token`, whether or not the token has been used.
///
/// # Errors
///
/// Returns an error if the token is invalid or has expired, or if the store is unavailable.
pub async fn claim_of(
    objects: &Objects,
    token: &EnrolmentToken,
    now: Timestamp,
) -> Result<Stored<NodeClaim>, CredentialError> {
    let Records { credential, claim } = Records::of(objects, token).await?;
    if now >= credential.spec.expires {
        return Err(CredentialError::Expired(credential.spec.expires));
    }
    Ok(claim)
}

/// Shows on `claim` why its machine cannot join. `report` has the form `Reason: message`, and is not trusted.
///
/// # Errors
///
/// Returns an error if the claim has changed, the previous report is too recent, or the store is unavailable.
pub async fn record_failure(
    objects: &Objects,
    mut claim: Stored<NodeClaim>,
    report: &str,
    now: Timestamp,
) -> Result<(), CredentialError> {
    let is_reason =
        |text: &str| (1..=MAX_REASON_BYTES).contains(&text.len()) && text.chars().all(|c| c.is_ascii_alphabetic());
    let parts = report.split_once(": ").filter(|(reason, _)| is_reason(reason));
    let (reason, message) = parts.unwrap_or(("SetupFailed", report));

    let conditions = &claim.status.conditions;
    let before = conditions.find(JOIN_FAILED);
    // Pods may be able to read the token in the user data.
    if conditions.is_true(REGISTERED) && (reason != POST_JOIN_FAILED || before.is_some()) {
        return Ok(());
    }
    if before.is_some_and(|before| now < before.last_transition_time.plus(MIN_REPORT_INTERVAL)) {
        return Err(CredentialError::Conflict);
    }

    let message = format!(
        "the machine reports: {}",
        quote(message.trim()).replace(char::is_control, " ")
    );
    show(objects, &mut claim, Condition::yes(JOIN_FAILED, reason, message), now).await?;
    objects.commit(vec![claim.update()?]).await?;
    Ok(())
}

/// Shows on `claim` why its machine is suspended, or that it no longer is. Writes only if that has changed.
///
/// # Errors
///
/// Returns an error if the store is unavailable.
pub async fn record_suspension(
    objects: &Objects,
    claim: &NodeClaim,
    cause: Option<&str>,
    now: Timestamp,
) -> Result<(), CredentialError> {
    let is_outdated = |claim: &NodeClaim| claim.status.conditions.met(SUSPENDED).map(|old| &*old.message) != cause;
    if !is_outdated(claim) {
        return Ok(());
    }

    retry_on_conflict(|| async {
        let records = Records::read(objects, &claim.metadata.uid, false).await?;
        let Some(Records { mut claim, .. }) = records.filter(|records| is_outdated(&records.claim)) else {
            return Ok(());
        };

        let generation = claim.metadata.generation;
        let conditions = &mut claim.status.conditions;
        match cause {
            Some(cause) => conditions.set(Condition::yes(SUSPENDED, "GrantorLostAccess", cause), generation, now),
            None => conditions.unset(SUSPENDED),
        }
        objects.commit(vec![claim.update()?]).await?;
        Ok(())
    })
    .await
}

/// Returns what the claim, its type, its tenant cluster and the catalog of versions say about its node.
async fn settings(objects: &Objects, claim: &Stored<NodeClaim>) -> Result<NodeBootstrap, CredentialError> {
    let mut node = NodeBootstrap::default();
    if let Some(allocation) = &claim.status.allocation
        && let Some(node_type) = objects.api::<NodeType>().get_opt(&allocation.node_type).await?
    {
        node.kube_reserved = node_type.object.spec.overhead.kube_reserved;
    }

    let tenants = objects.api::<VirtualClusterInstance>().within(&claim.key.namespace);
    let no_tenant = || CredentialError::NoTenant(claim.key.name.clone());
    let tenant = tenants.get_opt(&claim.spec.v_cluster_ref).await?;
    let tenant = tenant
        .filter(|tenant| tenant.metadata.uid == claim.status.tenant_uid)
        .ok_or_else(no_tenant)?;
    let running = Version::parse(&tenant.status.kubernetes_version).ok_or_else(no_tenant)?;
    node.setup = TenantConfig::of(&tenant).private_nodes.unwrap_or_default().setup;

    // The version skew policy concerns only minor versions, so a node need not wait for its control plane's patch.
    let releases = objects.api::<KubernetesVersion>().select(|_| true).await?;
    let catalog = Catalog::new(releases.iter().map(|release| &release.object));
    let patch = catalog.withdrawal(running).and(catalog.patches_of(running).next());
    let version = patch.unwrap_or(running);
    node.kubernetes_version = version.to_string();

    if let Some(release) = releases.iter().find(|it| it.name() == node.kubernetes_version) {
        let artifacts = ARCHITECTURES.map(|name| (name.to_owned(), release.spec.node_artifacts(version, name)));
        node.artifacts = artifacts.into();
    }
    Ok(registration(claim, profile(objects, claim).await?, node))
}

async fn profile(objects: &Objects, claim: &NodeClaim) -> Result<NodeProfileSpec, CredentialError> {
    if claim.spec.profile_ref.is_empty() {
        return Ok(NodeProfileSpec::default());
    }
    let profile = objects.api::<NodeProfile>().get_opt(&claim.spec.profile_ref).await?;
    Ok(profile.map(|profile| profile.object.spec).unwrap_or_default())
}

/// Adds the name, labels and taints that the node of `claim` registers with. The profile takes precedence.
fn registration(claim: &NodeClaim, profile: NodeProfileSpec, node: NodeBootstrap) -> NodeBootstrap {
    let mut bootstrap = NodeBootstrap {
        name: claim.metadata.name.clone(),
        labels: claim.spec.node_labels.clone(),
        ..node
    };
    bootstrap.labels.extend(profile.node_labels);

    let spec = &claim.spec;
    let unvalidated = Vec::from_iter(profile.validation.map(|_| unvalidated_taint()));
    let lists = [
        &unvalidated,
        &profile.taints,
        &profile.startup_taints,
        &spec.taints,
        &spec.startup_taints,
        &bootstrap.setup.taints,
    ];
    for taint in lists.into_iter().flatten() {
        // Kubernetes rejects a node that has two taints with the same key and effect.
        let taints = &mut bootstrap.taints;
        if !taints
            .iter()
            .any(|old| old.key == taint.key && old.effect == taint.effect)
        {
            taints.push(taint.clone());
        }
    }
    bootstrap
}

/// Returns the claim with this UID if the holder of this key is its node, or `None` if it is certain that the claim is
/// gone or has another key.
///
/// A registered key is accepted from the local replica, so that nodes stay connected without a quorum. A claim that is
/// being deleted still counts, because its kubelet has to stop the evicted pods.
///
/// # Errors
///
/// Returns an error if the local replica does not know the key, and the store is unavailable.
pub async fn authorize(
    objects: &Objects,
    claim_uid: &str,
    key_sha256: &str,
) -> Result<Option<NodeClaim>, CredentialError> {
    for local in [true, false] {
        let Some(Records { credential, claim }) = Records::read(objects, claim_uid, local).await? else {
            continue;
        };
        let spec = credential.object.spec;
        if !key_sha256.is_empty() && spec.key_sha256 == key_sha256 && spec.tenant_uid == claim.status.tenant_uid {
            return Ok(Some(claim.object));
        }
    }
    Ok(None)
}

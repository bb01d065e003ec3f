//! Keys and certificates of a tenant's control plane.
//!
//! They are generated at placement, and stored sealed in the management group. Any region can therefore host the
//! tenant without copying files. Only the service account key and the encryption keys are replaced later.

use crate::error::StepError;
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use hanse_api::Timestamp;
use hanse_api::fleet::intent::TenantPki;
use hanse_base::rng::Rng;
use hanse_base::simulation::simulator;
use hanse_crypto::pki::{Ca, LeafSpec, cert_expiry, generate_key_pair, load_certs};
use hanse_crypto::seal::{SealError, Sealer};

/// Lifetime of all certificates, in days. Rotation is not implemented yet, so they must outlive the tenant.
const CERTIFICATE_DAYS: u32 = 3650;
/// Size to which a simulation pads a PKI. It is a little more than that of a real one.
const SIMULATED_BYTES: usize = 8 << 10;
const DESCRIPTION: &str = "the PKI of a tenant";

/// Generates keys and certificates for the tenant with the key space `tenant`.
///
/// # Errors
///
/// Returns an error if a key or certificate cannot be generated.
pub fn generate(tenant: &str, now: Timestamp) -> Result<TenantPki, StepError> {
    let ca = Ca::generate(&format!("hanse tenant {tenant}"), CERTIFICATE_DAYS, now)?;
    let client = |common_name: &str, organization: Option<&str>| {
        let spec = LeafSpec {
            common_name: common_name.to_owned(),
            organizations: organization.into_iter().map(str::to_owned).collect(),
            client: true,
            days: CERTIFICATE_DAYS,
            ..LeafSpec::default()
        };
        ca.issue(&spec, now)
    };
    Ok(TenantPki {
        admin: client("hanse:agent", Some("system:masters"))?,
        // With this group, neither the tenant's RBAC nor its flow schemas can keep the two programs from starting.
        controller_manager: client("system:kube-controller-manager", Some("system:masters"))?,
        scheduler: client("system:kube-scheduler", Some("system:masters"))?,
        kubelet_client: client("kube-apiserver-kubelet-client", Some("system:masters"))?,
        service_account: generate_key_pair()?,
        ca: ca.key_pair(),
        encryption: Default::default(),
    })
}

/// Returns the time at which the CA in `pki` expires.
///
/// # Errors
///
/// Returns an error if its certificate cannot be parsed.
pub fn ca_expiry(pki: &TenantPki) -> Result<Timestamp, StepError> {
    let expiry = load_certs(&pki.ca.cert)?.first().map(cert_expiry).transpose()?;
    Ok(expiry.unwrap_or_default())
}

/// Seals `pki` so that it can be opened only for the key space `tenant`.
///
/// # Errors
///
/// Returns an error if serialization or encryption fails.
pub fn seal(sealer: &Sealer, rng: &dyn Rng, tenant: &str, pki: &TenantPki) -> Result<String, StepError> {
    let mut plain = serde_json::to_vec(pki).map_err(|source| StepError::Json {
        what: DESCRIPTION.to_owned(),
        source,
    })?;

    // A simulation must repeat exactly, but cannot seed the keys, and the length of a signature depends on them.
    if simulator().is_some() {
        plain.resize(plain.len().next_multiple_of(SIMULATED_BYTES), b' ');
    }
    Ok(STANDARD.encode(sealer.seal(rng, &plain, tenant.as_bytes())?))
}

/// Opens the result of [`seal`] for the same tenant.
///
/// # Errors
///
/// Returns an error if the data is corrupt, or was sealed for another tenant or with another key.
pub fn open(sealer: &Sealer, tenant: &str, sealed: &str) -> Result<TenantPki, StepError> {
    let sealed = STANDARD.decode(sealed).map_err(|_| SealError::Open)?;
    let plain = sealer.open(&sealed, tenant.as_bytes())?;
    serde_json::from_slice(&plain).map_err(|source| StepError::Json {
        what: DESCRIPTION.to_owned(),
        source,
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use hanse_base::rng::SeededRng;

    #[test]
    fn opens_only_for_its_own_tenant() {
        let rng = SeededRng::new(1);
        let sealer = Sealer::from_key(&Sealer::generate(&rng)).unwrap();
        let pki = generate("t1", Timestamp::from_millis(1_790_000_000_000)).unwrap();
        let sealed = seal(&sealer, &rng, "t1", &pki).unwrap();
        assert_eq!(open(&sealer, "t1", &sealed).unwrap(), pki);
        assert!(open(&sealer, "t2", &sealed).is_err());
        assert!(!sealed.contains("PRIVATE"));
    }
}

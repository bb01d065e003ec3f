//! Keys and certificates of a tenant's control plane.
//!
//! They are generated at placement, and stored sealed in the management group. Any region can therefore host the
//! tenant without copying files. [`add`], [`activate`] and [`retire`] replace the CA and the service account key.

use crate::error::StepError;
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use hanse_api::Timestamp;
use hanse_api::fleet::intent::{Authority, TenantPki};
use hanse_base::rng::Rng;
use hanse_base::simulation::simulator;
use hanse_crypto::pki::{Ca, LeafSpec, cert_expiry, generate_key_pair, load_certs};
use hanse_crypto::seal::{SealError, Sealer};

/// Lifetime of all certificates, in days.
const CERTIFICATE_DAYS: u32 = 3650;
/// Number of rotations after which a process that has never reloaded its trusted CAs still accepts the API server.
const MAX_CROSS_CERTIFICATES: usize = 4;
/// Sizes to which a simulation pads a PKI before and after its first rotation. They exceed those of real ones.
const SIMULATED_BYTES: usize = 8 << 10;
const SIMULATED_ROTATED_BYTES: usize = 12 << 10;
const DESCRIPTION: &str = "the PKI of a tenant";

/// Generates keys and certificates for the tenant with the key space `tenant`.
///
/// # Errors
///
/// Returns an error if a key or certificate cannot be generated.
pub fn generate(tenant: &str, now: Timestamp) -> Result<TenantPki, StepError> {
    signed_by(authority(tenant, 0, now)?, now)
}

/// Adds a new authority that is only trusted, and returns it. It replaces one that was added and has not signed.
///
/// # Errors
///
/// Returns an error if a key or certificate cannot be generated.
pub fn add(pki: &mut TenantPki, tenant: &str, now: Timestamp) -> Result<Authority, StepError> {
    // The gateway remembers by the serial which authority a credential has, so none is used twice. The agent names the
    // files of consecutive signers by whether it is even.
    let replaced = pki.standby.as_ref().filter(|other| other.serial > pki.serial);
    let serial = replaced.map_or(pki.serial + 1, |other| other.serial + 2);
    let next = authority(tenant, serial, now)?;
    pki.standby = Some(Box::new(next.clone()));
    pki.changes += 1;
    Ok(next)
}

/// Lets the authority from [`add`] sign, if there is one, and replaces the keys of all certificates.
///
/// # Errors
///
/// Returns an error if a key or certificate cannot be generated.
pub fn activate(pki: &mut TenantPki, now: Timestamp) -> Result<(), StepError> {
    let Some(next) = pki.standby.clone().filter(|next| next.serial > pki.serial) else {
        return Ok(());
    };

    let previous = Ca::load(&pki.ca.cert, &pki.ca.key)?;
    let mut cross_certificates = vec![previous.cross_sign(&load_certs(&next.ca.cert)?.swap_remove(0), now)?];
    cross_certificates.extend_from_slice(&pki.cross_certificates);
    cross_certificates.truncate(MAX_CROSS_CERTIFICATES);

    *pki = TenantPki {
        standby: Some(Box::new(pki.signer())),
        cross_certificates,
        encryption: pki.encryption.clone(),
        changes: pki.changes + 1,
        ..signed_by(*next, now)?
    };
    Ok(())
}

/// Ends the trust in the authority that signed before [`activate`].
pub fn retire(pki: &mut TenantPki) {
    if pki.trusts_previous() {
        pki.standby = None;
        pki.changes += 1;
    }
}

fn authority(tenant: &str, serial: u64, now: Timestamp) -> Result<Authority, StepError> {
    // Nodes tell the CAs apart by their names, and a restored backup repeats a serial number.
    let name = format!("hanse {tenant} {serial}@{}", now.as_millis() / 1000);
    Ok(Authority {
        serial,
        ca: Ca::generate(&name, CERTIFICATE_DAYS, now)?.key_pair(),
        service_account: generate_key_pair()?,
    })
}

fn signed_by(authority: Authority, now: Timestamp) -> Result<TenantPki, StepError> {
    let ca = Ca::load(&authority.ca.cert, &authority.ca.key)?;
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
        service_account: authority.service_account,
        ca: authority.ca,
        serial: authority.serial,
        ..TenantPki::default()
    })
}

/// Returns the time at which the CA of `authority` expires.
///
/// # Errors
///
/// Returns an error if its certificate cannot be parsed.
pub fn ca_expiry(authority: &Authority) -> Result<Timestamp, StepError> {
    let expiry = load_certs(&authority.ca.cert)?.first().map(cert_expiry).transpose()?;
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
        let size = match pki.changes {
            0 => SIMULATED_BYTES,
            _ => SIMULATED_ROTATED_BYTES,
        };
        plain.resize(plain.len().next_multiple_of(size), b' ');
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
    fn only_consecutive_steps_are_compatible_and_no_key_survives_a_rotation() {
        let now = Timestamp::from_millis(1_790_000_000_000);
        let first = generate("t1", now).unwrap();
        let mut pki = first.clone();
        let mut steps = vec![first.clone()];
        add(&mut pki, "t1", now).unwrap();
        steps.push(pki.clone());
        activate(&mut pki, now).unwrap();
        steps.push(pki.clone());
        retire(&mut pki);
        steps.push(pki.clone());

        for (a, one) in steps.iter().enumerate() {
            for (b, other) in steps.iter().enumerate() {
                assert_eq!(one.is_compatible(other), a.abs_diff(b) <= 1, "{a} and {b}");
                assert_eq!(one.generation().cmp(&other.generation()), a.cmp(&b));
            }
        }

        let text = serde_json::to_string(&pki).unwrap();
        let leaves = [
            first.admin,
            first.controller_manager,
            first.scheduler,
            first.kubelet_client,
        ];
        for old in leaves.into_iter().chain([first.ca, first.service_account]) {
            assert!(!text.contains(&serde_json::to_string(&old.key).unwrap()));
        }
    }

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

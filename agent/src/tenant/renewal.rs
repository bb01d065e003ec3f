//! Renewal of a tenant's certificates while its processes keep running.
//!
//! Only certificates change, never keys. A process that reloads its files therefore cannot read a mismatched pair.

use super::certificates::{KeyStore, SignerFiles};
use crate::error::AgentError;
use crate::proxy::egress::front_proxy;
use hanse_api::Timestamp;
use hanse_api::fleet::intent::{KeyPair, TenantPki};
use hanse_crypto::pki::{Ca, cert_expiry, load_certs};
use hanse_crypto::renewal::time_until_renewal;
use std::time::Duration;

/// Minimum lifetime of a certificate that client-go presents. It checks its files only every five minutes.
const MIN_CLIENT_GO_LIFETIME: Duration = Duration::from_secs(1800);

/// Result of [`renew`].
#[derive(Debug)]
pub(crate) struct Renewed {
    /// A new client certificate for the agent itself, with its key.
    pub(crate) admin: KeyPair,
    /// Time after which [`renew`] must be called again.
    pub(crate) next: Duration,
}

/// Renews the stored certificates that are due, and issues the agent's own.
pub(crate) fn renew(
    tenant: &str,
    store: &impl KeyStore,
    pki: &TenantPki,
    lifetime: Duration,
    now: Timestamp,
) -> Result<Renewed, AgentError> {
    let owner = format!("tenant {tenant}");
    let keys = || AgentError::keys(&owner);
    let ca = Ca::load(&pki.ca.cert, &pki.ca.key).map_err(keys())?;
    let front_proxy_ca = front_proxy::derive_ca(&pki.ca).map_err(keys())?;

    let dir = SignerFiles { store, pki };
    let client_go = lifetime.max(MIN_CLIENT_GO_LIFETIME);
    let mut next = lifetime / 2;
    for (name, ca, lifetime) in [
        ("apiserver.crt", &ca, lifetime),
        ("controller-manager.crt", &ca, client_go),
        ("scheduler.crt", &ca, client_go),
        ("kubelet-client.crt", &ca, client_go),
        ("kwok.crt", &ca, client_go),
        ("front-proxy-client.crt", &front_proxy_ca, client_go),
    ] {
        let pem = dir.read(name)?.unwrap_or_default();
        let cert = load_certs(&String::from_utf8_lossy(&pem)).map(|mut chain| chain.swap_remove(0));
        let parsed = cert.and_then(|cert| Ok((cert_expiry(&cert)?, cert)));
        if parsed.is_err() {
            // The file is missing or damaged. The next attempt replaces it.
            dir.invalidate()?;
        }

        let (expires, cert) = parsed.map_err(keys())?;
        match time_until_renewal(expires, lifetime, now) {
            Duration::ZERO => dir.write(name, &ca.renew(&cert, lifetime, now).map_err(keys())?)?,
            wait => next = next.min(wait),
        }
    }

    let admin = issue_admin(tenant, pki, lifetime, now)?;
    Ok(Renewed { admin, next })
}

/// Issues a new client certificate for the agent itself.
pub(crate) fn issue_admin(
    tenant: &str,
    pki: &TenantPki,
    lifetime: Duration,
    now: Timestamp,
) -> Result<KeyPair, AgentError> {
    let owner = format!("tenant {tenant}");
    let keys = || AgentError::keys(&owner);
    let ca = Ca::load(&pki.ca.cert, &pki.ca.key).map_err(keys())?;
    let admin = load_certs(&pki.admin.cert).map_err(keys())?.swap_remove(0);
    Ok(KeyPair {
        cert: ca.renew(&admin, lifetime, now).map_err(keys())?,
        key: pki.admin.key.clone(),
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::paths::Layout;
    use crate::tenant::certificates;
    use hanse_crypto::pki::{LeafSpec, cert_key_sha256};

    const NOW: Timestamp = Timestamp::from_millis(1_790_000_000_000);
    const DAY: Duration = Duration::from_secs(86_400);

    #[test]
    fn every_certificate_stays_valid_and_keeps_its_key() {
        let root = tempfile::tempdir().unwrap();
        let dir = Layout::new(root.path()).tenant("t");
        std::fs::create_dir_all(dir.pki()).unwrap();
        std::fs::create_dir_all(dir.conf()).unwrap();
        let ca = Ca::generate("t", 3650, NOW).unwrap();
        let leaf = || ca.issue(&LeafSpec::default(), NOW).unwrap();
        let pki = TenantPki {
            ca: ca.key_pair(),
            admin: leaf(),
            controller_manager: leaf(),
            scheduler: leaf(),
            kubelet_client: leaf(),
            ..TenantPki::default()
        };

        let mut now = NOW;
        let mut first_keys = None;
        // The steps of the last rounds are those of an agent that was down.
        for downtime in [0, 0, 0, 0, 400, 400] {
            now = now.plus(DAY * downtime);
            certificates::ensure(
                &hanse_api::fleet::intent::TenantIntent::default(),
                &dir,
                &pki,
                [127, 0, 0, 1].into(),
                now,
            )
            .unwrap();

            let renewed = renew("t", &dir, &pki, DAY * 2, now).unwrap();
            now = now.plus(renewed.next);

            let paths = std::fs::read_dir(dir.pki()).unwrap().map(|entry| entry.unwrap().path());
            let paths = paths.filter(|path| path.extension().is_some_and(|extension| extension == "crt"));
            let mut keys = std::collections::BTreeSet::new();
            for pem in paths
                .map(|path| std::fs::read_to_string(path).unwrap())
                .chain([renewed.admin.cert])
            {
                let cert = load_certs(&pem).unwrap().remove(0);
                assert!(cert_expiry(&cert).unwrap() >= now.plus(DAY));
                keys.insert(cert_key_sha256(&cert).unwrap());
            }

            assert_eq!(*first_keys.get_or_insert_with(|| keys.clone()), keys);
        }
    }
}

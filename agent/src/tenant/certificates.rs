//! Host-specific certificates of a tenant. They are issued locally from the tenant's CA and stored on disk.
//! [`super::renewal`] then keeps them valid.

use crate::error::AgentError;
use crate::files;
use crate::paths::TenantDir;
use crate::proxy::egress::front_proxy;
use hanse_api::Timestamp;
use hanse_api::fleet::intent::{ControlPlaneConfig, TenantPki};
use hanse_api::nodes::join::API_SERVER_ADDRESS;
use hanse_runtime::pki::{Ca, LeafSpec, sha256_hex};
use serde::{Deserialize, Serialize};
use std::net::{IpAddr, Ipv4Addr};

/// Lifetime of the API server's certificate, in days, until it is first renewed.
const API_SERVER_CERT_DAYS: u32 = 365;
/// Lifetime of the simulated nodes' certificates, in days. kwok reads its serving certificate only at startup, so
/// that one is never renewed and must outlive the tenant's CA.
const SIMULATED_CERT_DAYS: u32 = 3650;

/// Address at which real nodes reach the API server.
const NODE_LOCAL_IP: IpAddr = IpAddr::V4(*API_SERVER_ADDRESS.ip());

/// Name of the file with the [`IssuanceRecord`].
const RECORD_FILE: &str = "issued.json";

/// Inputs from which the certificates on disk were issued.
#[derive(Debug, PartialEq, Eq, Serialize, Deserialize)]
struct IssuanceRecord {
    authority: String,
    address: IpAddr,
    service_ip: IpAddr,
    domain: String,
}

/// Issues the certificates of `tenant` unless those on disk are current. kube-apiserver reloads its certificate when it
/// changes.
pub(crate) fn ensure(
    tenant: &str,
    dir: &TenantDir,
    pki: &TenantPki,
    address: IpAddr,
    config: &ControlPlaneConfig,
    now: Timestamp,
) -> Result<(), AgentError> {
    let (service_ip, domain) = (super::settings::kubernetes_service_ip(config), config.cluster_domain());
    let state = dir.conf().join(RECORD_FILE);
    let authority = sha256_hex(pki.ca.cert.as_bytes());
    let from_intent = [
        ("controller-manager.crt", &pki.controller_manager.cert),
        ("scheduler.crt", &pki.scheduler.cert),
        ("kubelet-client.crt", &pki.kubelet_client.cert),
    ];
    if let Some(bytes) = files::read_optional(&state)?
        && let Ok(issued) = serde_json::from_slice::<IssuanceRecord>(&bytes)
        && issued.authority == authority
        && (issued.address, issued.service_ip) == (address, service_ip)
        && issued.domain == domain
        && dir.pki().join("front-proxy-client.crt").exists()
        && from_intent.iter().all(|(name, _)| dir.pki().join(name).exists())
    {
        return Ok(());
    }
    let owner = format!("tenant {tenant}");
    let ca = Ca::load(&pki.ca.cert, &pki.ca.key).map_err(AgentError::keys(&owner))?;
    let front_proxy_ca = front_proxy::derive_ca(&pki.ca).map_err(AgentError::keys(&owner))?;
    files::write_atomic(
        &dir.pki().join("front-proxy-ca.crt"),
        front_proxy_ca.cert_pem().as_bytes(),
    )?;
    for (name, ca, spec) in [
        ("apiserver", &ca, apiserver(address, service_ip, domain)),
        ("kubelet", &ca, kubelet(address)),
        ("kwok", &ca, kwok()),
        ("front-proxy-client", &front_proxy_ca, front_proxy_client()),
    ] {
        let pair = ca.issue(&spec, now).map_err(AgentError::keys(&owner))?;
        files::write_atomic(&dir.pki().join(format!("{name}.key")), pair.key.as_bytes())?;
        files::write_atomic(&dir.pki().join(format!("{name}.crt")), pair.cert.as_bytes())?;
    }
    for (name, cert) in from_intent {
        files::write_atomic(&dir.pki().join(name), cert.as_bytes())?;
    }
    let issued = IssuanceRecord {
        authority,
        address,
        service_ip,
        domain: domain.to_owned(),
    };
    let text = serde_json::to_vec(&issued).map_err(|error| AgentError::Malformed {
        what: "certificate issuance record",
        reason: error.to_string(),
    })?;
    // Written last, so that a crash before this point causes everything to be reissued.
    files::write_atomic(&state, &text)
}

/// Makes the next call of [`ensure`] issue all certificates again.
pub(super) fn invalidate(dir: &TenantDir) -> Result<(), AgentError> {
    files::remove_file(&dir.conf().join(RECORD_FILE))
}

fn apiserver(address: IpAddr, service_ip: IpAddr, domain: &str) -> LeafSpec {
    let qualified = format!("kubernetes.default.svc.{domain}");
    let names = [
        "kubernetes",
        "kubernetes.default",
        "kubernetes.default.svc",
        qualified.as_str(),
        "localhost",
    ];
    let mut ips = vec![address, IpAddr::V4(Ipv4Addr::LOCALHOST), service_ip, NODE_LOCAL_IP];
    ips.dedup();
    LeafSpec {
        common_name: "kube-apiserver".into(),
        dns: names.map(str::to_owned).to_vec(),
        ips,
        server: true,
        days: API_SERVER_CERT_DAYS,
        ..LeafSpec::default()
    }
}

/// Returns the spec of the certificate that the API server presents to aggregated APIs. It is reloaded when it changes.
fn front_proxy_client() -> LeafSpec {
    LeafSpec {
        common_name: front_proxy::CLIENT_NAME.into(),
        client: true,
        days: API_SERVER_CERT_DAYS,
        ..LeafSpec::default()
    }
}

fn kubelet(address: IpAddr) -> LeafSpec {
    LeafSpec {
        common_name: "simulated-nodes".into(),
        ips: vec![address],
        server: true,
        days: SIMULATED_CERT_DAYS,
        ..LeafSpec::default()
    }
}

/// Returns the spec of kwok's client certificate. kwok writes node and pod status. It can read the
/// tenant's CA key, so a narrower role would add no protection.
fn kwok() -> LeafSpec {
    LeafSpec {
        common_name: "hanse:simulated-nodes".into(),
        organizations: vec!["system:masters".into()],
        client: true,
        days: SIMULATED_CERT_DAYS,
        ..LeafSpec::default()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::paths::Layout;
    use std::time::Duration;

    const NOW: Timestamp = Timestamp::from_millis(1_790_000_000_000);

    #[test]
    fn existing_tenant_gets_the_same_front_proxy_ca_on_every_host() {
        let root = tempfile::tempdir().unwrap();
        let [one, two] = ["one", "two"].map(|name| TenantPki {
            ca: Ca::generate(name, 10, NOW).unwrap().key_pair(),
            ..TenantPki::default()
        });
        let issue = |host: &str, pki: &TenantPki, now: Timestamp| {
            let dir = Layout::new(&root.path().join(host)).tenant("t");
            dir.all().iter().for_each(|dir| files::private_dir(dir).unwrap());
            let address = IpAddr::from([127, 0, 0, 1]);
            ensure("t", &dir, pki, address, &ControlPlaneConfig::default(), now).unwrap();
            // Lost files are issued again.
            for name in ["front-proxy-ca.crt", "front-proxy-client.crt", "front-proxy-client.key"] {
                std::fs::remove_file(dir.pki().join(name)).unwrap();
            }
            ensure("t", &dir, pki, address, &ControlPlaneConfig::default(), now).unwrap();
            std::fs::read_to_string(dir.pki().join("front-proxy-ca.crt")).unwrap()
        };
        let first = issue("a", &one, NOW);
        assert_eq!(issue("b", &one, NOW.plus(Duration::from_secs(3600))), first);
        assert_ne!(issue("c", &two, NOW), first);
    }

    #[test]
    fn certificates_are_reissued_only_when_inputs_change() {
        let root = tempfile::tempdir().unwrap();
        let dir = Layout::new(root.path()).tenant("t");
        dir.all().iter().for_each(|dir| files::private_dir(dir).unwrap());
        let pki = |name: &str| TenantPki {
            ca: Ca::generate(name, 10, NOW).unwrap().key_pair(),
            ..TenantPki::default()
        };
        let cert = || std::fs::read_to_string(dir.pki().join("apiserver.crt")).unwrap();
        let one = pki("one");
        let (here, there) = (IpAddr::from([127, 0, 0, 1]), IpAddr::from([127, 0, 0, 2]));
        ensure("t", &dir, &one, here, &ControlPlaneConfig::default(), NOW).unwrap();
        let first = cert();
        ensure(
            "t",
            &dir,
            &one,
            here,
            &ControlPlaneConfig::default(),
            NOW.plus(Duration::from_secs(86_400)),
        )
        .unwrap();
        assert_eq!(cert(), first);
        let mut last = first;
        for (pki, address, at) in [(&one, there, NOW), (&pki("two"), there, NOW), (&one, here, NOW)] {
            ensure("t", &dir, pki, address, &ControlPlaneConfig::default(), at).unwrap();
            assert_ne!(cert(), last);
            last = cert();
        }
    }
}

//! Host-specific certificates of a tenant. They are issued locally from the tenant's CA, into a [`KeyStore`].
//! [`super::renewal`] then keeps them valid.

use crate::error::AgentError;
use crate::files;
use crate::paths::TenantDir;
use crate::proxy::egress::front_proxy;
use hanse_api::Timestamp;
use hanse_api::fleet::intent::{TenantIntent, TenantPki};
use hanse_api::nodes::join::API_SERVER_ADDRESS;
use hanse_crypto::pki::{Ca, LeafSpec, sha256_hex};
use serde::{Deserialize, Serialize};
use std::net::{IpAddr, Ipv4Addr};
use std::path::PathBuf;

/// Lifetime of the API server's certificate, in days, until it is first renewed.
const API_SERVER_CERT_DAYS: u32 = 365;
/// Lifetime of the simulated nodes' certificates, in days. kwok reads its serving certificate only at startup, so
/// that one is never renewed and must outlive the tenant's CA.
const SIMULATED_CERT_DAYS: u32 = 3650;

/// Address at which real nodes reach the API server.
const NODE_LOCAL_IP: IpAddr = IpAddr::V4(*API_SERVER_ADDRESS.ip());

/// Name of the file with the [`IssuanceRecord`].
const RECORD_FILE: &str = "issued.json";

/// The place of a tenant's keys and certificates: a directory or a Secret.
pub(crate) trait KeyStore {
    /// Returns the file `name`, if it exists.
    fn read(&self, name: &str) -> Result<Option<Vec<u8>>, AgentError>;
    /// Creates or replaces the file `name`.
    fn write(&self, name: &str, content: &str) -> Result<(), AgentError>;
}

fn path_in(dir: &TenantDir, name: &str) -> PathBuf {
    let parent = if name == RECORD_FILE { dir.conf() } else { dir.pki() };
    parent.join(name)
}

impl KeyStore for TenantDir {
    fn read(&self, name: &str) -> Result<Option<Vec<u8>>, AgentError> {
        files::read_optional(&path_in(self, name))
    }

    fn write(&self, name: &str, content: &str) -> Result<(), AgentError> {
        files::write_atomic(&path_in(self, name), content.as_bytes())
    }
}

/// Inputs from which the stored certificates were issued.
#[derive(Debug, PartialEq, Eq, Serialize, Deserialize)]
struct IssuanceRecord {
    authority: String,
    address: IpAddr,
    service_ip: IpAddr,
    domain: String,
}

/// Issues the certificates of `tenant` unless those stored are current. kube-apiserver reloads its certificate when it
/// changes.
pub(crate) fn ensure(
    intent: &TenantIntent,
    dir: &impl KeyStore,
    pki: &TenantPki,
    address: IpAddr,
    now: Timestamp,
) -> Result<(), AgentError> {
    let tenant = &intent.tenant;
    let config = &intent.control_plane;
    let service_ip = super::settings::kubernetes_service_ip(config);
    let domain = config.cluster_domain();

    let exists = |name: &str| matches!(dir.read(name), Ok(Some(_)));
    let authority = sha256_hex(pki.ca.cert.as_bytes());
    let from_intent = [
        ("controller-manager.crt", &pki.controller_manager.cert),
        ("scheduler.crt", &pki.scheduler.cert),
        ("kubelet-client.crt", &pki.kubelet_client.cert),
    ];
    if let Some(bytes) = dir.read(RECORD_FILE)?
        && let Ok(issued) = serde_json::from_slice::<IssuanceRecord>(&bytes)
        && issued.authority == authority
        && (issued.address, issued.service_ip) == (address, service_ip)
        && issued.domain == domain
        && exists("front-proxy-client.crt")
        && from_intent.iter().all(|(name, _)| exists(name))
    {
        return Ok(());
    }

    let owner = format!("tenant {tenant}");
    let ca = Ca::load(&pki.ca.cert, &pki.ca.key).map_err(AgentError::keys(&owner))?;
    let front_proxy_ca = front_proxy::derive_ca(&pki.ca).map_err(AgentError::keys(&owner))?;
    dir.write("front-proxy-ca.crt", front_proxy_ca.cert_pem())?;

    for (name, ca, spec) in [
        ("apiserver", &ca, apiserver(address, service_ip, domain)),
        ("kubelet", &ca, kubelet(address)),
        ("kwok", &ca, kwok()),
        (
            "front-proxy-client",
            &front_proxy_ca,
            front_proxy::client(API_SERVER_CERT_DAYS),
        ),
    ] {
        let pair = ca.issue(&spec, now).map_err(AgentError::keys(&owner))?;
        dir.write(&format!("{name}.key"), &pair.key)?;
        dir.write(&format!("{name}.crt"), &pair.cert)?;
    }

    for (name, cert) in from_intent {
        dir.write(name, cert)?;
    }

    let issued = IssuanceRecord {
        authority,
        address,
        service_ip,
        domain: domain.to_owned(),
    };
    let text = serde_json::to_string(&issued).map_err(|error| AgentError::Malformed {
        what: "certificate issuance record",
        reason: error.to_string(),
    })?;
    // Written last, so that a crash before this point causes everything to be reissued.
    dir.write(RECORD_FILE, &text)
}

/// Makes the next call of [`ensure`] issue all certificates again.
pub(super) fn invalidate(dir: &impl KeyStore) -> Result<(), AgentError> {
    dir.write(RECORD_FILE, "")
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
            ensure(&TenantIntent::default(), &dir, pki, address, now).unwrap();
            // Lost files are issued again.
            for name in ["front-proxy-ca.crt", "front-proxy-client.crt", "front-proxy-client.key"] {
                std::fs::remove_file(dir.pki().join(name)).unwrap();
            }
            ensure(&TenantIntent::default(), &dir, pki, address, now).unwrap();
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
        let here = IpAddr::from([127, 0, 0, 1]);
        let there = IpAddr::from([127, 0, 0, 2]);
        ensure(&TenantIntent::default(), &dir, &one, here, NOW).unwrap();
        let first = cert();
        ensure(
            &TenantIntent::default(),
            &dir,
            &one,
            here,
            NOW.plus(Duration::from_secs(86_400)),
        )
        .unwrap();
        assert_eq!(cert(), first);
        let mut last = first;
        for (pki, address, at) in [(&one, there, NOW), (&pki("two"), there, NOW), (&one, here, NOW)] {
            ensure(&TenantIntent::default(), &dir, pki, address, at).unwrap();
            assert_ne!(cert(), last);
            last = cert();
        }
    }
}

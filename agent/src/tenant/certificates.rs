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

/// Returns the name of the key or certificate `name` of the authority that signs in `pki`. Consecutive authorities have
/// different names, so that a control plane with the new one can start beside one with the old one.
pub(crate) fn file_name(pki: &TenantPki, name: &str) -> String {
    let prefix = if pki.serial.is_multiple_of(2) { "" } else { "b-" };
    format!("{prefix}{name}")
}

/// The files in a [`KeyStore`] that belong to the authority that signs in `pki`.
pub(super) struct SignerFiles<'a, S> {
    pub(super) store: &'a S,
    pub(super) pki: &'a TenantPki,
}

impl<S: KeyStore> SignerFiles<'_, S> {
    pub(super) fn read(&self, name: &str) -> Result<Option<Vec<u8>>, AgentError> {
        self.store.read(&file_name(self.pki, name))
    }

    /// Creates or replaces the file `name`. The certificates that pods and kubelets verify get their chain.
    pub(super) fn write(&self, name: &str, content: &str) -> Result<(), AgentError> {
        let path = file_name(self.pki, name);
        match name {
            "apiserver.crt" | "kubelet-client.crt" => self.store.write(&path, &self.pki.chain(content)),
            _ => self.store.write(&path, content),
        }
    }

    /// Makes the next call of [`ensure`] issue all certificates again.
    pub(super) fn invalidate(&self) -> Result<(), AgentError> {
        self.write(RECORD_FILE, "")
    }
}

fn path_in(dir: &TenantDir, name: &str) -> PathBuf {
    let is_record = name.ends_with(RECORD_FILE);
    let parent = if is_record { dir.conf() } else { dir.pki() };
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
    store: &impl KeyStore,
    pki: &TenantPki,
    address: IpAddr,
    now: Timestamp,
) -> Result<(), AgentError> {
    let tenant = &intent.tenant;
    let config = &intent.control_plane;
    let service_ip = super::settings::kubernetes_service_ip(config);
    let domain = config.cluster_domain();

    let dir = SignerFiles { store, pki };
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
    fn lost_certificate_is_issued_again_and_the_next_authority_has_its_own_files() {
        let root = tempfile::tempdir().unwrap();
        let dir = Layout::new(root.path()).tenant("t");
        dir.all().iter().for_each(|dir| files::private_dir(dir).unwrap());
        let issue = |serial: u64| {
            let pki = TenantPki {
                ca: Ca::generate("t", 10, NOW).unwrap().key_pair(),
                serial,
                cross_certificates: vec![format!("chain {serial}")],
                ..TenantPki::default()
            };
            let address = IpAddr::from([127, 0, 0, 1]);
            ensure(&TenantIntent::default(), &dir, &pki, address, NOW).unwrap();

            let lost = dir.pki().join(file_name(&pki, "front-proxy-client.crt"));
            std::fs::remove_file(&lost).unwrap();
            ensure(&TenantIntent::default(), &dir, &pki, address, NOW).unwrap();
            assert!(lost.exists());
            dir.pki().join(file_name(&pki, "apiserver.crt"))
        };

        for (serial, path) in [0, 1].map(|serial| (serial, issue(serial))) {
            let chain = std::fs::read_to_string(path).unwrap();
            assert!(chain.ends_with(&format!("chain {serial}")), "{chain}");
        }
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

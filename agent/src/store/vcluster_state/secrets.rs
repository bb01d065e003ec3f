//! The host Secrets of a vCluster. They are not part of its release, so that helm never stores or prints their keys.

use crate::connected_cluster::host_secrets::{Files, add_pair};
use crate::proxy::egress::front_proxy;
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use hanse_api::Timestamp;
use hanse_api::fleet::intent::{KeyPair, TenantPki};
use hanse_api::tenants::encryption::EncryptionKeys;
use hanse_crypto::pki::{Ca, LeafSpec, PkiError};
use serde_json::json;
use std::net::Ipv4Addr;

/// Lifetime of the certificates, in days. vCluster renews them itself, but restarts to do so.
const CERTIFICATE_DAYS: u32 = 3650;
/// Number of generations that one rotation of the encryption key takes.
const ROTATION_GENERATIONS: u64 = 3;
/// The last line of a certificate in PEM.
const END_OF_CERTIFICATE: &str = "-----END CERTIFICATE-----\n";

/// Returns the name of the encryption configuration. It has the generation, so that a pod fails rather than starts with
/// older keys if its kubelet has a stale copy of the Secret.
pub(super) fn encryption_file(generation: u64) -> String {
    format!("encryption-{generation}.json")
}

/// Returns `files` with the encryption configuration. It also has the previous names, for pods that restart meanwhile.
pub(super) fn with_encryption(mut files: Files, keys: &EncryptionKeys) -> Files {
    files.retain(|name, _| !name.starts_with("encryption-"));
    for generation in keys.generation.saturating_sub(ROTATION_GENERATIONS)..=keys.generation {
        files.extend(keys.configuration().map(|config| (encryption_file(generation), config)));
    }
    files
}

/// Returns vCluster's PKI directory, which has the layout of kubeadm's. The certificates in `current` are kept if they
/// belong to the tenant's CA, because vCluster may have renewed them.
pub(super) fn pki_files(
    current: Files,
    pki: &TenantPki,
    namespace: &str,
    release: &str,
    now: Timestamp,
) -> Result<Files, PkiError> {
    let mut files = if current.get("ca.key") == Some(&pki.ca.key) {
        current
    } else {
        // An etcd that the chart has deployed keeps running, and reads its trusted CA only when it starts.
        let mut issued = issue_all(pki, namespace, release, now)?;
        issued.extend(current.into_iter().filter(|(name, _)| name.contains("etcd")));
        issued
    };

    // vCluster's own front-proxy CA comes first. The agent's are only trusted: vCluster could not renew a certificate
    // with one of them, because their keys are Ed25519.
    let front_proxy_cas = files.get("front-proxy-ca.crt").map_or("", String::as_str);
    let own = front_proxy_cas.split_inclusive(END_OF_CERTIFICATE).next();
    let front_proxy_cas = format!("{}{}", own.unwrap_or_default(), front_proxy::ca_bundle(pki)?);

    // The controller manager signs with this file, so it must have a single certificate. vCluster sends that after its
    // own, which lets the pods that know only the previous CA connect.
    let cross_certificate = pki.cross_certificates.first().filter(|_| pki.trusts_previous());
    let server_ca = cross_certificate.unwrap_or(&pki.ca.cert);

    for (name, content) in [
        ("ca.crt", pki.ca_bundle()),
        ("client-ca.crt", pki.ca_bundle()),
        ("server-ca.crt", server_ca.clone()),
        ("front-proxy-ca.crt", front_proxy_cas),
        ("sa.key", pki.service_account.key.clone()),
        ("sa.pub", pki.token_keys()),
    ] {
        files.insert(name.into(), content);
    }
    Ok(files)
}

/// Issues every certificate, even those of an etcd that does not run. If one were missing, vCluster would generate RSA
/// keys for all of them, which takes seconds.
fn issue_all(pki: &TenantPki, namespace: &str, release: &str, now: Timestamp) -> Result<Files, PkiError> {
    let ca = Ca::load(&pki.ca.cert, &pki.ca.key)?;
    // Neither needs to move with the tenant. The API server publishes its front-proxy CA when it starts.
    let front_proxy_ca = Ca::generate("vcluster-front-proxy-ca", CERTIFICATE_DAYS, now)?;
    let etcd_ca = Ca::generate("etcd-ca", CERTIFICATE_DAYS, now)?;

    let mut files = Files::new();
    for name in ["ca", "server-ca", "client-ca"] {
        add_pair(&mut files, name, pki.ca.clone());
    }

    add_pair(&mut files, "front-proxy-ca", front_proxy_ca.key_pair());
    add_pair(&mut files, "etcd-ca", etcd_ca.key_pair());
    add_pair(&mut files, "apiserver-kubelet-client", pki.kubelet_client.clone());
    for (name, issuer, spec) in [
        ("apiserver", &ca, loopback_server("kube-apiserver")),
        (
            "front-proxy-client",
            &front_proxy_ca,
            front_proxy::client(CERTIFICATE_DAYS),
        ),
        ("apiserver-etcd-client", &etcd_ca, client("kube-apiserver-etcd-client")),
        ("etcd-healthcheck-client", &etcd_ca, client("etcd-healthcheck-client")),
        ("etcd-server", &etcd_ca, etcd_member(namespace, release)),
        ("etcd-peer", &etcd_ca, etcd_member(namespace, release)),
    ] {
        add_pair(&mut files, name, issuer.issue(&spec, now)?);
    }

    let syncer = LeafSpec {
        organizations: vec!["system:masters".into()],
        ..client("kubernetes-super-admin")
    };
    for (name, user) in [
        ("admin.conf", &ca.issue(&syncer, now)?),
        ("controller-manager.conf", &pki.controller_manager),
        ("scheduler.conf", &pki.scheduler),
    ] {
        files.insert(name.into(), kubeconfig(&pki.ca.cert, user));
    }
    Ok(files)
}

fn client(common_name: &str) -> LeafSpec {
    LeafSpec {
        common_name: common_name.into(),
        client: true,
        days: CERTIFICATE_DAYS,
        ..LeafSpec::default()
    }
}

fn loopback_server(common_name: &str) -> LeafSpec {
    LeafSpec {
        common_name: common_name.into(),
        dns: vec!["localhost".into()],
        ips: vec![Ipv4Addr::LOCALHOST.into()],
        server: true,
        days: CERTIFICATE_DAYS,
        ..LeafSpec::default()
    }
}

/// Returns the spec for the etcd that the chart can deploy for a tenant whose state stays in the cluster.
fn etcd_member(namespace: &str, release: &str) -> LeafSpec {
    let mut spec = loopback_server("etcd");
    spec.client = true;
    let service = format!("{release}-etcd");
    for name in [format!("*.{service}-headless"), format!("{service}-headless"), service] {
        let qualified = ["", ".svc", ".svc.cluster.local"].map(|suffix| format!("{name}.{namespace}{suffix}"));
        spec.dns.extend(qualified);
        spec.dns.push(name);
    }
    spec
}

/// Returns a kubeconfig for the kube-apiserver in the same container.
fn kubeconfig(ca: &str, user: &KeyPair) -> String {
    let cluster = json!({ "server": "https://127.0.0.1:6443", "certificate-authority-data": STANDARD.encode(ca) });
    let user = json!({
        "client-certificate-data": STANDARD.encode(&user.cert),
        "client-key-data": STANDARD.encode(&user.key),
    });
    let config = json!({
        "apiVersion": "v1",
        "kind": "Config",
        "clusters": [{ "name": "kubernetes", "cluster": cluster }],
        "users": [{ "name": "kubernetes", "user": user }],
        "contexts": [{ "name": "kubernetes", "context": { "cluster": "kubernetes", "user": "kubernetes" } }],
        "current-context": "kubernetes",
    });
    config.to_string()
}

#[cfg(test)]
mod tests {
    use super::*;
    use hanse_api::fleet::intent::Authority;
    use hanse_crypto::pki::generate_key_pair;

    #[test]
    fn certificates_are_kept_until_the_ca_changes() {
        let now = Timestamp::from_millis(1_800_000_000_000);
        let new_ca = || Ca::generate("tenant", 10, now).unwrap().key_pair();
        let update = |current: &Files, pki: &TenantPki| pki_files(current.clone(), pki, "ns", "shop", now).unwrap();
        let mut pki = TenantPki {
            ca: new_ca(),
            ..TenantPki::default()
        };
        let first = update(&Files::new(), &pki);
        assert_eq!(update(&first, &pki), first);

        pki.service_account = generate_key_pair().unwrap();
        let rotated = update(&first, &pki);
        let changed: Vec<_> = first.keys().filter(|name| first[*name] != rotated[*name]).collect();
        assert_eq!(changed, ["sa.key", "sa.pub"]);

        pki.ca = new_ca();
        let replaced = update(&rotated, &pki);
        assert_eq!(replaced["client-ca.crt"], pki.ca.cert);
        assert_ne!(replaced["apiserver.crt"], first["apiserver.crt"]);
        for name in ["etcd-ca.crt", "etcd-server.key", "apiserver-etcd-client.crt"] {
            assert_eq!(replaced[name], first[name], "{name}");
        }

        let count = |files: &Files, name: &str| files[name].matches(END_OF_CERTIFICATE).count();
        let counts =
            |files: &Files| ["client-ca.crt", "front-proxy-ca.crt", "server-ca.crt"].map(|it| count(files, it));
        pki.standby = Some(Box::new(Authority {
            ca: new_ca(),
            ..Authority::default()
        }));
        let trusting = update(&replaced, &pki);
        assert_eq!(counts(&trusting), [2, 3, 1]);
        pki.standby = None;
        assert_eq!(update(&trusting, &pki), replaced);
    }
}

//! Runs `hanse store` with the command and the probes of the static pod that kubeadm generates for etcd.

use crate::store_listeners::{certificate, hanse, now, ok, status};
use crate::support::processes::{Process, lease_addresses};
use hanse_crypto::pki::Ca;
use serde_json::Value;
use std::fs;
use std::path::Path;

/// Unmodified output of `kubeadm init phase etcd local` 1.34.3, for the advertise address 192.0.2.1.
const MANIFEST: &str = include_str!("../data/kubeadm-1.34-etcd.yaml");

/// Returns the manifest's container, with its paths moved to `dir` and its listeners to `addresses`.
fn container(dir: &Path, addresses: &[String]) -> Value {
    let original = ["127.0.0.1:2379", "192.0.2.1:2379", "192.0.2.1:2380", "127.0.0.1:2381"];
    let mut text = MANIFEST.replace("/etc/kubernetes/pki/etcd", dir.to_str().unwrap());
    text = text.replace("/var/lib/etcd", dir.join("data").to_str().unwrap());
    for (old, new) in original.iter().zip(addresses) {
        text = text.replace(old, new);
    }
    serde_saphyr::from_str::<Value>(&text).unwrap()["spec"]["containers"][0].take()
}

#[test]
fn store_runs_the_manifest_that_kubeadm_generates() {
    let dir = tempfile::tempdir().unwrap();
    let addresses = lease_addresses(4);
    let ca = Ca::generate("etcd-ca", 1, now()).unwrap();
    fs::write(dir.path().join("ca.crt"), ca.cert_pem()).unwrap();
    for name in ["server", "peer", "client"] {
        certificate(&ca, dir.path(), name);
    }
    let container = container(dir.path(), &addresses);
    let command = container["command"].as_array().unwrap().iter();
    let flags = command.skip(1).map(|flag| flag.as_str().unwrap());
    let _store = Process::ready(hanse().args(flags), &dir.path().join("log"));

    for probe in ["livenessProbe", "readinessProbe", "startupProbe"] {
        let path = container[probe]["httpGet"]["path"].as_str().unwrap();
        let response = status(&addresses[3], path);
        assert!(response.contains("200"), "{probe}: {response}");
    }
    let tls = [("cacert", "ca.crt"), ("cert", "client.crt"), ("key", "client.key")]
        .map(|(flag, file)| format!("--{flag}={}", dir.path().join(file).display()));
    let tls = tls.each_ref().map(String::as_str);
    ok(&format!("https://{}", addresses[0]), &tls, &["put", "a", "b"]);
    assert_eq!(ok(&format!("https://{}", addresses[1]), &tls, &["get", "a"]), "a\nb\n");
}

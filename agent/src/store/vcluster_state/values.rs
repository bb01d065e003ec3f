//! The helm values that connect a vCluster to its Secrets and to the store Service.

use super::secrets::encryption_file;
use super::{keys, store_secret};
use crate::error::AgentError;
use crate::store::service::StoreGrant;
use hanse_api::fleet::intent::TenantIntent;
use hanse_api::tenants::encryption::PROVIDER_CONFIG_FLAG;
use hanse_crypto::pki::sha256_hex;
use serde_json::{Map, Value, json};
use std::net::SocketAddr;

/// Annotation of the control plane's pods. It replaces them when a Secret changes, which they read only at startup.
const CREDENTIALS_ANNOTATION: &str = "hanse.dev/credentials";
/// The same for the version of the encryption keys.
const KEYS_ANNOTATION: &str = "hanse.dev/encryption-keys";
/// Name and mount path of the volume with the credentials for the store.
const VOLUME: &str = "hanse-store";
const MOUNT_PATH: &str = "/run/hanse-store";
/// Arguments of the controller manager while the tenant trusts two CAs.
const ROTATION_ARGS: [&str; 3] = [
    // vCluster would give pods only the CA that signs.
    "--root-ca-file=/data/pki/ca.crt",
    // vCluster takes a cross certificate in `server-ca.crt` for a separate CA, and would then sign with
    // `client-ca.crt`. The controller manager exits if the file of a signer has two certificates.
    "--cluster-signing-cert-file=/data/pki/server-ca.crt",
    "--cluster-signing-key-file=/data/pki/server-ca.key",
];
/// Port of the kube-apiserver behind the proxy of a vCluster.
pub(crate) const KUBE_API_SERVER_PORT: u16 = 6443;

/// The values that Hanse adds to those of a tenant. They contain no secrets.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct StateValues {
    credentials_digest: String,
    /// True while the tenant trusts two CAs.
    is_rotating: bool,
    /// Address of the store Service, and name of the Secret for it.
    store: Option<(SocketAddr, String)>,
    encryption: Option<Encryption>,
}

/// The tenant's keys for Secrets.
#[derive(Clone, Debug, PartialEq, Eq)]
struct Encryption {
    file: String,
    version: String,
    /// True if a key encrypts, so that the stored Secrets may need it.
    is_active: bool,
}

impl StateValues {
    /// Returns the values for `release`. Without a `grant`, the tenant keeps its state in the host cluster.
    ///
    /// # Errors
    ///
    /// Returns an error if the intent has no keys.
    pub fn new(release: &str, intent: &TenantIntent, grant: Option<&StoreGrant>) -> Result<Self, AgentError> {
        let pki = keys(intent)?;
        let store = grant.map(|grant| (grant.ca_certificate(), grant.epoch()));
        let credentials = json!([pki.ca_bundle(), pki.token_keys(), store]);
        Ok(Self {
            credentials_digest: sha256_hex(credentials.to_string().as_bytes()),
            is_rotating: pki.standby.is_some(),
            store: grant.map(|grant| (grant.address(), store_secret(release))),
            encryption: (grant.is_some() && !pki.encryption.is_empty()).then(|| Encryption {
                file: encryption_file(pki.encryption.generation),
                version: pki.encryption.version(),
                is_active: pki.encryption.active.is_some(),
            }),
        })
    }

    /// Returns true if the keys are left out, because `values` have configured encryption before Hanse could.
    pub fn yields_to(&self, values: &Value) -> bool {
        let args = &values["controlPlane"]["distro"]["k8s"]["apiServer"]["extraArgs"];
        self.encryption.as_ref().is_some_and(|keys| !keys.is_active) && args.to_string().contains(PROVIDER_CONFIG_FLAG)
    }

    /// Adds these values to `values`. Lists are extended, where helm would replace them.
    pub fn add_to(&self, values: &mut Value) {
        let encryption = self.encryption.as_ref().filter(|_| !self.yields_to(values));
        let plane = entry(values, &["controlPlane"]);
        *entry(plane, &["statefulSet", "pods", "annotations", CREDENTIALS_ANNOTATION]) = json!(self.credentials_digest);
        if self.is_rotating {
            let args = entry(plane, &["distro", "k8s", "controllerManager", "extraArgs"]);
            for arg in ROTATION_ARGS {
                append(args, json!(arg));
            }
        }

        let Some((address, secret)) = &self.store else {
            return expose_kube_api_server(values);
        };

        let file = |name| format!("{MOUNT_PATH}/{name}");
        *entry(plane, &["backingStore"]) = json!({ "etcd": { "external": {
            "enabled": true,
            "endpoint": address.to_string(),
            "tls": { "caFile": file("ca.crt"), "certFile": file("tls.crt"), "keyFile": file("tls.key") },
        } } });

        if let Some(keys) = encryption {
            *entry(plane, &["statefulSet", "pods", "annotations", KEYS_ANNOTATION]) = json!(keys.version);
            let flag = format!("{PROVIDER_CONFIG_FLAG}={MOUNT_PATH}/{}", keys.file);
            append(entry(plane, &["distro", "k8s", "apiServer", "extraArgs"]), json!(flag));
        }

        let persistence = entry(plane, &["statefulSet", "persistence"]);
        let volume = json!({ "name": VOLUME, "secret": { "secretName": secret } });
        append(entry(persistence, &["addVolumes"]), volume);
        let mount = json!({ "name": VOLUME, "mountPath": MOUNT_PATH, "readOnly": true });
        append(entry(persistence, &["addVolumeMounts"]), mount);

        // A component that cannot renew its lease for ten seconds ends the whole container, so an agent restart would
        // restart every tenant. A single replica needs no election, and vCluster's syncer then holds none either.
        let replicas = plane.pointer("/statefulSet/highAvailability/replicas");
        if replicas.and_then(Value::as_f64).is_none_or(|replicas| replicas <= 1.0) {
            for component in ["controllerManager", "scheduler"] {
                let args = entry(plane, &["distro", "k8s", component, "extraArgs"]);
                append(args, json!("--leader-elect=false"));
            }
        }
    }
}

/// Lets the agent reach kube-apiserver while the vCluster starts. It accepts the same credentials as the proxy in front
/// of it, which the chart also opens to every source.
fn expose_kube_api_server(values: &mut Value) {
    let args = entry(values, &["controlPlane", "distro", "k8s", "apiServer", "extraArgs"]);
    append(args, json!("--bind-address=0.0.0.0"));

    let ingress = entry(values, &["policies", "networkPolicy", "controlPlane", "ingress"]);
    append(
        ingress,
        json!({ "ports": [{ "port": KUBE_API_SERVER_PORT, "protocol": "TCP" }] }),
    );
}

/// Returns the value at `path`, and creates the objects that lead to it.
fn entry<'a>(value: &'a mut Value, path: &[&str]) -> &'a mut Value {
    path.iter().fold(value, |value, key| {
        if !value.is_object() {
            *value = Value::Object(Map::new());
        }
        &mut value[*key]
    })
}

fn append(list: &mut Value, item: Value) {
    match list {
        Value::Array(items) => items.push(item),
        _ => *list = json!([item]),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn control_plane(own: &Value) -> Value {
        let state = StateValues {
            credentials_digest: "digest".into(),
            is_rotating: false,
            store: Some(("[fd00::1]:8443".parse().unwrap(), "shop-store".into())),
            encryption: Some(Encryption {
                file: encryption_file(1),
                version: "1:a".into(),
                is_active: false,
            }),
        };
        let mut values = json!({ "controlPlane": own });
        state.add_to(&mut values);
        values["controlPlane"].take()
    }

    #[test]
    fn store_is_replaced_and_volumes_are_kept() {
        let plane = control_plane(&json!({
            "backingStore": { "database": { "embedded": { "enabled": true } } },
            "statefulSet": { "pods": null, "persistence": { "addVolumes": [{ "name": "own" }] } },
        }));
        assert_eq!(plane["backingStore"].get("database"), None);
        assert_eq!(plane["backingStore"]["etcd"]["external"]["endpoint"], "[fd00::1]:8443");
        let volumes = &plane["statefulSet"]["persistence"]["addVolumes"];
        assert_eq!(volumes[0]["name"], "own");
        assert_eq!(volumes[1]["secret"]["secretName"], "shop-store");
    }

    #[test]
    fn only_several_replicas_elect_a_leader() {
        let args = |own| control_plane(&own)["distro"]["k8s"]["controllerManager"]["extraArgs"].clone();
        assert_eq!(args(json!({})), json!(["--leader-elect=false"]));
        assert!(args(json!({ "statefulSet": { "highAvailability": { "replicas": 3 } } })).is_null());
    }

    #[test]
    fn controller_manager_signs_with_a_single_certificate_during_a_rotation() {
        let state = StateValues {
            credentials_digest: "digest".into(),
            is_rotating: true,
            store: None,
            encryption: None,
        };
        let mut values = json!({});
        state.add_to(&mut values);

        let args = values["controlPlane"]["distro"]["k8s"]["controllerManager"]["extraArgs"].to_string();
        assert!(
            args.contains("--cluster-signing-cert-file=/data/pki/server-ca.crt"),
            "{args}"
        );
    }

    #[test]
    fn first_key_does_not_replace_an_existing_encryption_configuration() {
        let args = |own| control_plane(&own)["distro"]["k8s"]["apiServer"]["extraArgs"].clone();
        assert_eq!(
            args(json!({})),
            json!(["--encryption-provider-config=/run/hanse-store/encryption-1.json"])
        );
        let own = json!(["--encryption-provider-config=/own"]);
        assert_eq!(
            args(json!({ "distro": { "k8s": { "apiServer": { "extraArgs": own } } } })),
            own
        );
    }
}

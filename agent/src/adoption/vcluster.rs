//! Reads the Helm release and the credentials of a vCluster that the agent has not installed.
//!
//! The release is decoded here and not by helm, which would also accept a revision that the tenant has forged.

use super::{AdoptionError, list, path};
use crate::external::{credentials_secret, read_credentials};
use crate::tenant::health;
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use flate2::read::GzDecoder;
use hanse_api::fleet::intent::TenantPki;
use hanse_api::quantity::format_bytes;
use hanse_api::tenants::config::helm::parse_chart_version;
use hanse_api::tenants::helm_status::LABEL_SYNCED;
use hanse_api::tenants::kubernetes_version::Version;
use hanse_k8s::{ApiClient, Selection, optional};
use k8s_openapi::api::core::v1::{Pod, Secret};
use kube::ResourceExt as _;
use kube::api::PartialObjectMeta;
use serde::Deserialize;
use serde_json::{Map, Value};
use std::io::{BufReader, Read as _};
use std::net::{IpAddr, SocketAddr};
use std::time::Duration;

/// The oldest chart whose values have the current layout.
const OLDEST_CHART: [u32; 3] = [0, 20, 0];
/// Maximum number of revisions that are read.
const MAX_REVISIONS: usize = 2000;
/// Maximum size of a revision after decompression, in bytes.
const MAX_REVISION_BYTES: u64 = 32 << 20;
/// Maximum size of the values as JSON, in bytes. The agent's record of the tenant has several copies.
const MAX_VALUES_BYTES: usize = 64 << 10;
/// Port of a control plane pod to which the `helm` runtime connects.
const PROXY_PORT: u16 = 8443;
/// Time within which the control plane must tell its version.
const PROBE_TIMEOUT: Duration = Duration::from_secs(5);
/// Values with which a vCluster has pods outside its namespace, or other images than those that an upgrade selects.
const UNSUPPORTED_VALUES: [&str; 7] = [
    "controlPlane.distro.k0s.enabled",
    "controlPlane.distro.k3s.enabled",
    "experimental.isolatedControlPlane.enabled",
    "experimental.multiNamespaceMode.enabled",
    "experimental.syncSettings.targetNamespace",
    "privateNodes.enabled",
    "sync.toHost.namespaces.enabled",
];
/// Values with which a vCluster keeps its objects outside its release.
const EXTERNAL_STORES: [&str; 2] = [
    "controlPlane.backingStore.database.external.enabled",
    "controlPlane.backingStore.etcd.external.enabled",
];

/// The deployed revision of a vCluster's release. It has no `Debug`, because values can contain passwords.
pub(crate) struct Release {
    pub(crate) name: String,
    pub(crate) chart_version: String,
    /// The values that were passed to helm.
    pub(crate) values: Value,
    /// True if a later revision has failed, or is being applied.
    is_changing: bool,
}

/// The parts of a revision that the agent reads.
#[derive(Deserialize)]
struct Revision {
    chart: Chart,
    config: Option<Map<String, Value>>,
}

#[derive(Deserialize)]
struct Chart {
    metadata: crate::helm::ChartMetadata,
}

#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct VersionInfo {
    git_version: String,
}

impl Release {
    /// Returns the value at `path`, whose parts are separated by dots.
    fn value(&self, path: &str) -> &Value {
        path.split('.').fold(&self.values, |value, key| &value[key])
    }

    /// Returns true if the value at `path` turns something on.
    pub(super) fn sets(&self, path: &str) -> bool {
        match self.value(path) {
            Value::Null | Value::Bool(false) => false,
            Value::String(text) => !text.is_empty(),
            Value::Object(fields) => !fields.is_empty(),
            _ => true,
        }
    }

    /// Returns true if the vCluster's objects end with a pod.
    fn has_ephemeral_state(&self) -> bool {
        if EXTERNAL_STORES.into_iter().any(|path| self.sets(path)) {
            return false;
        }

        let owner = if self.sets("controlPlane.backingStore.etcd.deploy.enabled") {
            "controlPlane.backingStore.etcd.deploy"
        } else {
            "controlPlane"
        };
        let persistence = self.value(&format!("{owner}.statefulSet.persistence"));
        if let Some(volume) = persistence["dataVolume"].get(0) {
            return volume.get("emptyDir").is_some() || volume.get("ephemeral").is_some();
        }

        let is_enabled = &persistence["volumeClaim"]["enabled"];
        let is_disabled = is_enabled.as_bool() == Some(false) || is_enabled.as_str() == Some("false");
        is_disabled && persistence["volumeClaimTemplates"].get(0).is_none()
    }

    /// Returns the reason why the `helm` runtime cannot manage this release, with the remedy.
    fn problem(&self) -> Option<String> {
        let name = &self.name;
        if self.is_changing {
            return Some(format!(
                "the last revision of release {name} is not deployed; finish it, or roll it back"
            ));
        }
        if parse_chart_version(&self.chart_version) < Some(OLDEST_CHART) {
            return Some(format!(
                "the chart of release {name} is too old; upgrade it to 0.20 or later"
            ));
        }
        if self.values.to_string().len() > MAX_VALUES_BYTES {
            let limit = format_bytes(MAX_VALUES_BYTES as u64);
            return Some(format!(
                "the values of release {name} exceed {limit}; remove those that are defaults"
            ));
        }

        // An empty vCluster also deletes the host's copies of the claims that it had.
        if self.has_ephemeral_state() {
            return Some(format!(
                "release {name} keeps its data in no persistent volume, so a sleep or an upgrade would lose it; add it \
                 as an external tenant cluster instead"
            ));
        }

        let path = UNSUPPORTED_VALUES.into_iter().find(|path| self.sets(path))?;
        Some(format!(
            "release {name} sets {path}; add it as an external tenant cluster instead"
        ))
    }
}

/// Returns the release `name` and its Kubernetes version, if the agent can reach and manage its control plane.
pub(super) async fn examine(api: &ApiClient, namespace: &str, name: &str) -> Result<(Release, Version), AdoptionError> {
    let release = read_release(api, namespace, name).await?;
    if let Some(problem) = release.problem() {
        return Err(AdoptionError::Refused(problem));
    }

    let pods = Selection::<Pod>::of(Some(namespace)).labels(&format!("app=vcluster,release={name},!{LABEL_SYNCED}"));
    let ready = list(api, pods, 1, |pod| ready_address(pod).is_some()).await?;
    let Some(ip) = ready.first().and_then(ready_address) else {
        return Err(AdoptionError::Refused(format!(
            "vCluster {name} is not running; wake or repair it"
        )));
    };

    let keys = read_keys(api, namespace, name).await?;
    let version = read_version(api, name, SocketAddr::new(ip, PROXY_PORT), &keys).await;
    let version = version.map_err(|reason| {
        AdoptionError::Refused(format!(
            "the agent cannot use port {PROXY_PORT} of vCluster {name} ({reason}); check its NetworkPolicies"
        ))
    })?;
    Ok((release, version))
}

fn ready_address(pod: &Pod) -> Option<IpAddr> {
    let status = pod.status.as_ref()?;
    let mut conditions = status.conditions.iter().flatten();
    let is_ready = conditions.any(|condition| condition.type_ == "Ready" && condition.status == "True");
    let address = status.pod_ip.as_ref()?.parse().ok();
    address.filter(|_| is_ready && pod.metadata.deletion_timestamp.is_none())
}

/// Asks the control plane at `address` for its version, after a request that needs the rights of an administrator.
async fn read_version(host: &ApiClient, name: &str, address: SocketAddr, keys: &TenantPki) -> Result<Version, String> {
    let client = health::client(name, address, keys, None).map_err(|error| error.to_string())?;
    let mut api = ApiClient::new(client, host.clock.clone());
    api.bounds.timeout = PROBE_TIMEOUT;

    let binding = api.get_metadata("/apis/rbac.authorization.k8s.io/v1/clusterrolebindings/cluster-admin");
    binding.await.map_err(|error| error.to_string())?;

    let info: VersionInfo = api.get("/version").await.map_err(|error| error.to_string())?;
    Version::parse(&info.git_version).ok_or_else(|| "its version is malformed".to_owned())
}

/// Returns the CA certificate and the administrator's certificate that the vCluster `name` has published.
pub(crate) async fn read_keys(api: &ApiClient, namespace: &str, name: &str) -> Result<TenantPki, AdoptionError> {
    let secret_name = credentials_secret(name);
    let secret: Option<Secret> = optional(api.get(&format!("{}/secrets/{secret_name}", path(namespace))).await)?;
    secret.as_ref().and_then(read_credentials).ok_or_else(|| {
        AdoptionError::Refused(format!(
            "the Secret {secret_name} has no client certificate; restart the vCluster, which writes it"
        ))
    })
}

/// Returns the latest deployed revision of the release `name`.
pub(crate) async fn read_release(api: &ApiClient, namespace: &str, name: &str) -> Result<Release, AdoptionError> {
    let secrets = Selection::<PartialObjectMeta<Secret>>::of(Some(namespace));
    let mut revisions = list(
        api,
        secrets.labels(&format!("owner=helm,name={name}")),
        MAX_REVISIONS,
        |_| true,
    )
    .await?;
    if let Some(forged) = revisions
        .iter()
        .find(|secret| secret.labels().contains_key(LABEL_SYNCED))
    {
        return Err(AdoptionError::Refused(format!(
            "the tenant's Secret {} poses as a revision of release {name}; delete it inside the vCluster",
            forged.name_any()
        )));
    }

    let label = |secret: &PartialObjectMeta<Secret>, key: &str| secret.labels().get(key).cloned().unwrap_or_default();
    revisions.sort_by_key(|secret| label(secret, "version").parse::<u64>().ok());
    let Some(index) = revisions
        .iter()
        .rposition(|secret| label(secret, "status") == "deployed")
    else {
        return Err(AdoptionError::Refused(format!(
            "vCluster {name} has no deployed Helm release, as if it came from `helm template` or Argo CD; run `helm \
             install --take-ownership` with its values"
        )));
    };

    let secret_path = format!("{}/secrets/{}", path(namespace), revisions[index].name_any());
    let secret: Secret = api.get(&secret_path).await?;
    let Some(revision) = decode(&secret).filter(|revision| revision.chart.metadata.name == "vcluster") else {
        let message = format!("release {name} is not one of the chart vcluster; add it as an external tenant cluster");
        return Err(AdoptionError::Refused(message));
    };

    Ok(Release {
        name: name.to_owned(),
        chart_version: revision.chart.metadata.version.trim_start_matches('v').to_owned(),
        values: revision.config.unwrap_or_default().into(),
        is_changing: index + 1 < revisions.len(),
    })
}

/// Decodes a Secret of helm's storage, whose entry is compressed JSON in base64.
fn decode(secret: &Secret) -> Option<Revision> {
    let compressed = STANDARD.decode(&secret.data.as_ref()?.get("release")?.0).ok()?;
    let json = GzDecoder::new(compressed.as_slice()).take(MAX_REVISION_BYTES);
    serde_json::from_reader(BufReader::new(json)).ok()
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    #[test]
    fn release_whose_data_ends_with_a_pod_is_refused() {
        let no_claim = json!({"persistence": {"volumeClaim": {"enabled": false}}});
        let volume = |source: &str| json!({"persistence": {"dataVolume": [{"name": "data", source: {}}]}});
        let external = json!({"database": {"external": {"enabled": true}}});
        let etcd = |set: &Value| json!({"etcd": {"deploy": {"enabled": true, "statefulSet": set}}});

        for (control_plane, is_refused) in [
            (json!({}), false),
            (json!({"statefulSet": no_claim}), true),
            (json!({"statefulSet": volume("emptyDir")}), true),
            (json!({"statefulSet": volume("persistentVolumeClaim")}), false),
            (json!({"statefulSet": no_claim, "backingStore": external}), false),
            (
                json!({"statefulSet": no_claim, "backingStore": etcd(&json!({}))}),
                false,
            ),
            (json!({"backingStore": etcd(&no_claim)}), true),
        ] {
            let release = Release {
                name: "shop".to_owned(),
                chart_version: "0.36.1".to_owned(),
                values: json!({"controlPlane": control_plane}),
                is_changing: false,
            };
            assert_eq!(release.problem().is_some(), is_refused, "{control_plane}");
        }
    }
}

//! Decides what a restore does with each stored object of a snapshot.

use bytes::Bytes;
use hanse_api::tenants::config::objects::INVENTORY_KEY;
use hanse_api::tenants::deprecated_apis;
use hanse_api::tenants::secret_sync::LABEL_PROJECT_SECRET;
use hanse_state::pb::KeyValue;
use prost::Message;
use std::collections::BTreeMap;

/// Prefixes of the objects that describe machines, or let them join. A restore does not bring machines back, so a
/// tenant keeps its current objects, and a clone starts without any.
pub(super) const MACHINE_PREFIXES: [&str; 6] = [
    "/registry/certificatesigningrequests/",
    "/registry/csinodes/",
    "/registry/leases/kube-node-lease/",
    "/registry/minions/",
    "/registry/secrets/kube-system/bootstrap-token-",
    "/registry/volumeattachments/",
];
/// Prefix of the keys that Hanse itself keeps in a key space.
const OWN_PREFIX: &str = "hanse/";
/// Those of them that describe the tenant's objects, and are restored with them.
const RECORD_KEYS: [&str; 2] = [INVENTORY_KEY, deprecated_apis::RECORD_KEY];
/// Prefix of the host names that a vCluster has given to its objects.
const MAPPINGS_PREFIX: &str = "/vcluster/mappings/";
/// Endings of the keys of ConfigMaps that publish CAs. The API server would add a clone's CA to that of its source.
const CA_CONFIG_MAPS: [&str; 3] = [
    "/kube-root-ca.crt",
    "/kube-public/cluster-info",
    "/kube-system/extension-apiserver-authentication",
];
/// Prefix of an object that kube-apiserver stores as protobuf.
const MAGIC: &[u8] = b"k8s\0";
const TOKEN_TYPE: &str = "kubernetes.io/service-account-token";

/// The kinds of restore, which get different parts of their file.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Mode {
    /// A snapshot replaces the data of its own tenant.
    InPlace,
    /// A snapshot fills a new tenant.
    Clone,
    /// A backup replaces the data of its own tenant. That data may be lost, so nothing of it is kept.
    Backup,
}

/// What a restore does with one key.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum Treatment {
    Restore,
    Skip,
    /// Keeps the tenant's current value. If there is none, writes this one.
    KeepOr(Bytes),
}

/// `runtime.Unknown` of k8s.io/apimachinery.
#[derive(Message)]
struct Envelope {
    #[prost(bytes = "bytes", tag = "1")]
    type_meta: Bytes,
    #[prost(message, required, tag = "2")]
    secret: EmptySecret,
}

/// A Secret without `data` and `immutable`.
#[derive(Message)]
struct EmptySecret {
    #[prost(bytes = "bytes", tag = "1")]
    metadata: Bytes,
    #[prost(string, tag = "3")]
    kind: String,
}

#[derive(Message)]
struct Metadata {
    #[prost(btree_map = "string, string", tag = "11")]
    labels: BTreeMap<String, String>,
}

/// Returns true if neither a tenant nor its clone gets this key from a snapshot.
pub(crate) fn is_never_restored(key: &[u8]) -> bool {
    let under = |prefix: &str| key.starts_with(prefix.as_bytes());
    let is_own = under(OWN_PREFIX) && !RECORD_KEYS.iter().any(|record| key == record.as_bytes());
    is_own || MACHINE_PREFIXES.into_iter().any(under)
}

/// Returns the treatment of one key of a snapshot.
pub(super) fn treatment(stored: &KeyValue, mode: Mode) -> Treatment {
    // Keys with a lease are Events and the addresses of API servers, which expire within an hour.
    if stored.lease != 0 {
        return Treatment::Skip;
    }
    if mode == Mode::Backup {
        return Treatment::Restore;
    }

    let is_clone = mode == Mode::Clone;
    let under = |prefix: &str| stored.key.starts_with(prefix.as_bytes());
    let ends = |suffix: &str| stored.key.ends_with(suffix.as_bytes());
    let is_of_source = under(MAPPINGS_PREFIX) || under("/registry/configmaps/") && CA_CONFIG_MAPS.into_iter().any(ends);

    if is_never_restored(&stored.key) || is_clone && is_of_source {
        return Treatment::Skip;
    }
    let emptied = under("/registry/secrets/").then(|| without_issued_data(&stored.value, is_clone));
    emptied.flatten().map_or(Treatment::Restore, Treatment::KeepOr)
}

/// Returns a Secret without its data, if that was issued to the tenant and may no longer be its to have. The agent or
/// the token controller then fills it again.
fn without_issued_data(value: &[u8], is_clone: bool) -> Option<Bytes> {
    let envelope = Envelope::decode(value.strip_prefix(MAGIC)?).ok()?;
    let labels = Metadata::decode(envelope.secret.metadata.clone()).ok()?.labels;
    let is_issued = labels.contains_key(LABEL_PROJECT_SECRET) || is_clone && envelope.secret.kind == TOKEN_TYPE;
    is_issued.then(|| [MAGIC, &envelope.encode_to_vec()].concat().into())
}

#[cfg(test)]
mod tests {
    use super::*;
    use hanse_api::services::snapshot_rules::check_version;

    #[test]
    fn only_a_backup_restores_machines_and_a_clone_gets_no_identity_of_its_source() {
        for (key, in_place, in_clone) in [
            ("/registry/pods/default/web", true, true),
            ("/registry/secrets/default/kube-root-ca.crt", true, true),
            ("/registry/configmaps/default/my-kube-root-ca.crt", true, true),
            ("/registry/configmaps/default/kube-root-ca.crt", true, false),
            ("/vcluster/mappings/v1/pod/default/web", true, false),
            ("/registry/minions/gpu-1", false, false),
            ("/registry/secrets/kube-system/bootstrap-token-abcdef", false, false),
            ("/registry/volumeattachments/csi-1", false, false),
            ("hanse/quota", false, false),
            (INVENTORY_KEY, true, true),
        ] {
            let stored = KeyValue {
                key: key.into(),
                ..KeyValue::default()
            };
            let restored = [Mode::InPlace, Mode::Clone].map(|mode| treatment(&stored, mode) == Treatment::Restore);
            assert_eq!(restored, [in_place, in_clone], "{key}");
            assert_eq!(treatment(&stored, Mode::Backup), Treatment::Restore, "{key}");
        }
    }

    #[test]
    fn snapshot_must_have_the_same_minor_version_or_the_one_before() {
        for (written, running, problem) in [
            ("v1.34.5", "v1.34.1", ""),
            ("v1.33.0", "1.34", ""),
            ("v1.35.0", "v1.34.9", "newer"),
            ("v1.32.9", "v1.34.0", "more than one minor"),
            ("v1.34.0", "", "not known"),
        ] {
            let error = check_version(written, running)
                .err()
                .map(|error| error.0)
                .unwrap_or_default();
            assert!(
                error.contains(problem) && error.is_empty() == problem.is_empty(),
                "{written}: {error}"
            );
        }
    }
}

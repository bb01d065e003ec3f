//! Reads the objects that one namespace had. The gateway restores them through the tenant's API server
//! (docs/design/backups.md#restoring-a-namespace).

use super::rules::{Mode, Treatment, treatment};
use crate::contents::Contents;
use crate::error::SnapshotError;
use crate::files::Files;
use crate::transfers;
use hanse_api::Timestamp;
use hanse_api::quantity::format_bytes;
use hanse_api::services::Snapshot;
use hanse_api::services::namespace_restore::{MAX_BYTES, MAX_OBJECTS};
use hanse_api::status::{ApiResult, Reason, Status};
use hanse_base::clock::SharedClock;
use hanse_controller::secret_cipher::{KEY_COPY_PREFIX, SecretCipher};
use hanse_crypto::seal::Sealer;
use hanse_state::objects::Objects;
use hanse_state::pb::KeyValue;

/// Reads single namespaces from snapshots.
pub struct NamespaceReader {
    /// The files of the snapshots.
    pub files: Files,
    /// The registry of the management group.
    pub objects: Objects,
    /// Source of time.
    pub clock: SharedClock,
    /// Opens the keys of the Secrets.
    pub sealer: Sealer,
}

impl NamespaceReader {
    /// Returns the keys that `namespace` had in `snapshot`, or at the time `at`, with its Secrets in clear text. Those
    /// whose data the platform or the API server has issued are empty.
    ///
    /// A key does not tell a namespace from the resource of a cluster-scoped object, so the caller must check the
    /// objects' metadata.
    ///
    /// # Errors
    ///
    /// Returns an error if a file is damaged or cannot be read, and if the keys exceed [`MAX_OBJECTS`] or
    /// [`MAX_BYTES`].
    pub async fn read(&self, snapshot: &Snapshot, at: Option<Timestamp>, namespace: &str) -> ApiResult<Vec<KeyValue>> {
        let opening = Contents::open(&self.files, &self.objects, self.clock.as_ref(), snapshot, at);
        let mut contents = Box::pin(opening).await.map_err(unreadable)?;

        let mut cipher = SecretCipher::default();
        let mut selection = Selection::default();
        while let Some(keys) = contents.next_keys().await.map_err(unreadable)? {
            for stored in keys {
                if !stored.key.starts_with(KEY_COPY_PREFIX.as_bytes()) && !belongs_to(&stored.key, namespace) {
                    continue;
                }

                let decrypted = cipher.read(&self.sealer, &snapshot.spec.tenant_uid, stored);
                let decrypted = decrypted.map_err(|error| unreadable(SnapshotError::Unreadable(error.to_string())))?;
                if let Some(stored) = decrypted {
                    selection.add(stored)?;
                }
            }
        }
        Ok(selection.keys)
    }
}

/// The keys of the namespace that have been read so far.
#[derive(Default)]
struct Selection {
    keys: Vec<KeyValue>,
    bytes: usize,
}

impl Selection {
    fn add(&mut self, stored: KeyValue) -> ApiResult<()> {
        // As in a clone, the objects get new UIDs, so no token or published CA of the past is of use.
        let value = match treatment(&stored, Mode::Clone) {
            Treatment::Skip => return Ok(()),
            Treatment::Restore => stored.value,
            Treatment::KeepOr(emptied) => emptied,
        };

        self.bytes += stored.key.len() + value.len();
        if self.keys.len() >= MAX_OBJECTS || self.bytes > MAX_BYTES {
            let message = format!(
                "the namespace had more than {MAX_OBJECTS} objects or {}; restore a clone of the tenant cluster with \
                 --into, and copy what you need from there",
                format_bytes(MAX_BYTES as u64)
            );
            return Err(Box::new(Status::new(Reason::RequestEntityTooLarge, message)));
        }

        // Without the copies, each key would keep the whole chunk of the file in memory.
        self.keys.push(KeyValue {
            key: stored.key.to_vec().into(),
            value: value.to_vec().into(),
            ..KeyValue::default()
        });
        Ok(())
    }
}

/// Returns true if `key` is that of `namespace`, or has the form `/registry/.../RESOURCE/NAMESPACE/NAME`.
fn belongs_to(key: &[u8], namespace: &str) -> bool {
    let Some(path) = key.strip_prefix(b"/registry/") else {
        return false;
    };
    if let Some(name) = path.strip_prefix(b"namespaces/") {
        return name == namespace.as_bytes();
    }

    let mut from_last = path.rsplit(|byte| *byte == b'/').skip(1);
    from_last.next() == Some(namespace.as_bytes()) && from_last.next().is_some()
}

fn unreadable(error: SnapshotError) -> Box<Status> {
    let reason = if error.retryable() {
        Reason::ServiceUnavailable
    } else {
        Reason::Conflict
    };
    let message = format!("nothing was restored: {}", transfers::message(&error));
    Box::new(Status::new(reason, message))
}

#[cfg(test)]
mod tests {
    use super::*;
    use hanse_api::tenants::protobuf::{ENVELOPE_OBJECT, MAGIC, METADATA, encode};
    use hanse_api::tenants::secret_sync::LABEL_PROJECT_SECRET;

    fn stored(key: &str, value: Vec<u8>) -> KeyValue {
        KeyValue {
            key: key.to_owned().into(),
            value: value.into(),
            ..KeyValue::default()
        }
    }

    #[test]
    fn only_the_keys_of_the_namespace_are_selected() {
        for (key, namespace, expected) in [
            ("/registry/namespaces/prod", "prod", true),
            ("/registry/namespaces/prod-2", "prod", false),
            ("/registry/namespaces/prod", "namespaces", false),
            ("/registry/secrets/prod/db", "prod", true),
            ("/registry/secrets/test/prod", "prod", false),
            ("/registry/services/specs/prod/web", "prod", true),
            ("/registry/example.com/widgets/prod/a", "prod", true),
            ("/registry/clusterroles/admin", "clusterroles", false),
            ("/vcluster/mappings/v1/pod/prod/web", "prod", false),
        ] {
            assert_eq!(belongs_to(key.as_bytes(), namespace), expected, "{key} in {namespace}");
        }
    }

    #[test]
    fn data_of_synced_secrets_and_of_tokens_is_not_read() {
        for (label, kind, is_read) in [
            ("app", "Opaque", true),
            (LABEL_PROJECT_SECRET, "Opaque", false),
            ("app", "kubernetes.io/service-account-token", false),
        ] {
            let label_entry = encode(&[(1, label.as_bytes()), (2, b"a")]);
            let metadata = encode(&[(11, &label_entry)]);
            let data = encode(&[(1, b"key"), (2, b"marker")]);
            let secret = encode(&[(METADATA, &metadata), (2, &data), (3, kind.as_bytes())]);
            let value = [MAGIC, &encode(&[(ENVELOPE_OBJECT, &secret)])].concat();

            let mut selection = Selection::default();
            selection.add(stored("/registry/secrets/prod/a", value)).unwrap();
            let selected = String::from_utf8_lossy(&selection.keys[0].value);
            assert_eq!(selected.contains("marker"), is_read, "{label}, {kind}");
        }
    }

    #[test]
    fn namespace_beyond_a_limit_is_refused() {
        for (count, size) in [(MAX_OBJECTS, 1), (1, MAX_BYTES / 2)] {
            let object = stored("/registry/configmaps/prod/a", vec![0; size]);
            let mut selection = Selection::default();
            for _ in 0..count {
                selection.add(object.clone()).unwrap();
            }
            assert_eq!(selection.add(object).unwrap_err().code, 413);
        }
    }
}

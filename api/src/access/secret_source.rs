//! The source that a project secret follows, as its labels and annotations name it (docs/guides/secret-sources.md).

use super::secret::ProjectSecret;
use super::vault::{self, VaultPath};
use crate::meta::ObjectMeta;
use crate::name::check_subdomain;
use crate::status::Cause;
use crate::tenants::secret_sync::LABEL_SHARED_SECRET;
use std::fmt;

/// Condition of a project secret that has a source: its values were those of the source when that was last read.
pub const CONDITION_SYNCED: &str = "Synced";

/// Where the values of a project secret come from.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Source {
    /// The SharedSecret with this name.
    Shared(String),
    /// A secret in the project's Vault.
    Vault(VaultPath),
}

impl Source {
    /// Returns the source that the metadata of a project secret names, if it is valid.
    pub fn of(metadata: &ObjectMeta) -> Option<Self> {
        Self::parse(metadata).ok().flatten()
    }

    fn parse(metadata: &ObjectMeta) -> Result<Option<Self>, Cause> {
        let in_vault = VaultPath::parse(&metadata.annotations)?;
        let Some(name) = metadata.labels.get(LABEL_SHARED_SECRET) else {
            return Ok(in_vault.map(Self::Vault));
        };

        let field = format!("metadata.labels[{LABEL_SHARED_SECRET}]");
        if in_vault.is_some() {
            let message = "Forbidden: a secret has one source; remove this label or the annotations for Vault";
            return Err(Cause::forbidden(field, message));
        }
        if check_subdomain(name).is_err() {
            let message = format!("Invalid value: {name:?}: must be the name of a SharedSecret");
            return Err(Cause::invalid(field, message));
        }
        Ok(Some(Self::Shared(name.clone())))
    }

    /// Makes `metadata` name this source, and no other.
    pub fn write_to(&self, metadata: &mut ObjectMeta) {
        Self::remove_from(metadata);
        match self {
            Self::Shared(name) => {
                metadata.labels.insert(LABEL_SHARED_SECRET.to_owned(), name.clone());
            }
            Self::Vault(path) => path.write_to(&mut metadata.annotations),
        }
    }

    /// Makes `metadata` name no source.
    pub fn remove_from(metadata: &mut ObjectMeta) {
        metadata.labels.remove(LABEL_SHARED_SECRET);
        for key in vault::ANNOTATIONS {
            metadata.annotations.remove(key);
        }
    }
}

impl fmt::Display for Source {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Shared(name) => write!(f, "shared secret {name}"),
            Self::Vault(path) => write!(f, "Vault secret {path}"),
        }
    }
}

/// Returns true if a secret has a source both before and after an update. Only the server then writes its values.
fn keeps_following(old: &ProjectSecret, new: &ProjectSecret) -> bool {
    Source::of(&old.metadata).is_some() && Source::of(&new.metadata).is_some()
}

/// Keeps the values from a source if an update has none, as when a manifest is applied again.
pub fn keep_values(old: &ProjectSecret, new: &mut ProjectSecret) {
    if new.spec.data.is_empty() && keeps_following(old, new) {
        new.spec.data.clone_from(&old.spec.data);
    }
}

/// Validates the source of a project secret, and rejects a change of the values that it provides.
pub fn validate(old: Option<&ProjectSecret>, new: &ProjectSecret) -> Option<Cause> {
    let source = match Source::parse(&new.metadata) {
        Ok(source) => source?,
        Err(cause) => return Some(cause),
    };

    let changes_values = old.is_some_and(|old| keeps_following(old, new) && old.spec.data != new.spec.data);
    changes_values.then(|| {
        let message = format!(
            "Forbidden: the values come from {source}; change them there and leave this field out, or first run \
             `hanse secret unfollow {}`",
            new.name()
        );
        Cause::forbidden("spec.data", message)
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::{Value, json};

    fn secret(metadata: &Value, data: Value) -> ProjectSecret {
        crate::json::decode(&json!({ "metadata": metadata, "spec": { "data": data } })).unwrap()
    }

    fn shared(name: &str) -> Value {
        json!({ "labels": { LABEL_SHARED_SECRET: name } })
    }

    #[test]
    fn source_is_read_from_the_metadata_or_rejected() {
        let in_vault = json!({ vault::ANNOTATION_MOUNT: "kv", vault::ANNOTATION_PATH: "db" });
        let mut both = shared("mail");
        both["annotations"] = in_vault.clone();

        for (metadata, expected) in [
            (json!({ "annotations": in_vault }), Ok(Some("Vault secret kv/db"))),
            (
                json!({ "annotations": { vault::ANNOTATION_MOUNT: "kv" } }),
                Err(vault::ANNOTATION_PATH),
            ),
            (both, Err(LABEL_SHARED_SECRET)),
            (json!({}), Ok(None)),
            (shared("mail"), Ok(Some("shared secret mail"))),
            (shared(""), Err(LABEL_SHARED_SECRET)),
            (shared("Mail"), Err(LABEL_SHARED_SECRET)),
        ] {
            let parsed = Source::parse(&secret(&metadata, json!({})).metadata);
            match expected {
                Ok(text) => assert_eq!(parsed.unwrap().map(|source| source.to_string()).as_deref(), text),
                Err(key) => assert!(parsed.unwrap_err().field.contains(key), "{metadata}"),
            }
        }
    }

    #[test]
    fn values_cannot_be_changed_while_a_source_provides_them() {
        let none = json!({});
        let mail = shared("mail");
        let stored = json!({ "a": "YQ==" });
        let other = json!({ "a": "Yg==" });
        for (before, after, written, expected) in [
            (&mail, &mail, &none, Some(&stored)),
            (&mail, &mail, &stored, Some(&stored)),
            (&mail, &mail, &other, None),
            (&mail, &none, &other, Some(&other)),
            (&none, &mail, &other, Some(&other)),
            (&none, &none, &none, Some(&none)),
        ] {
            let old = secret(before, stored.clone());
            let mut new = secret(after, written.clone());
            keep_values(&old, &mut new);

            let admitted = validate(Some(&old), &new).is_none().then(|| json!(new.spec.data));
            assert_eq!(admitted.as_ref(), expected, "{before} {after} {written}");
        }
    }
}

//! A project's connection to HashiCorp Vault, and the annotations that name a secret there
//! (docs/guides/secret-sources.md#follow-a-secret-in-vault).

use crate::duration::parse_duration;
use crate::meta::is_default;
use crate::name::check_subdomain;
use crate::status::Cause;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::fmt;
use std::ops::RangeInclusive;
use std::time::Duration;

/// Annotation of a project secret with the version of the KV engine: `kv1`, or `kv2`, which is the default.
pub const ANNOTATION_VERSION: &str = "loft.sh/vault-kv-version";
/// Annotation of a project secret with the path at which the KV engine is mounted.
pub const ANNOTATION_MOUNT: &str = "loft.sh/vault-kv-mount-path";
/// Annotation of a project secret with the path of the secret within the KV engine.
pub const ANNOTATION_PATH: &str = "loft.sh/vault-kv-secret-path";
/// All annotations that name a secret in Vault.
pub const ANNOTATIONS: [&str; 3] = [ANNOTATION_VERSION, ANNOTATION_MOUNT, ANNOTATION_PATH];

const DEFAULT_INTERVAL: Duration = Duration::from_secs(60);
const INTERVALS: RangeInclusive<Duration> = Duration::from_secs(10)..=Duration::from_secs(3600);
/// Maximum length of an address, a namespace or a path, in bytes.
const MAX_TEXT_BYTES: usize = 512;
/// The punctuation that a segment of a path may have. None of it needs an escape in a URL or a header.
const PATH_PUNCTUATION: &str = "-_.~@+=:,";

/// The Vault from which the project's secrets can take their values.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", default)]
pub struct VaultSpec {
    /// If false, Vault is not read, and the secrets keep their values.
    #[serde(skip_serializing_if = "is_default")]
    pub enabled: bool,
    /// URL of Vault without a path, such as `https://vault.example.com:8200`.
    #[serde(skip_serializing_if = "is_default")]
    pub address: String,
    /// Namespace of Vault Enterprise.
    #[serde(skip_serializing_if = "is_default")]
    pub namespace: String,
    /// How the servers authenticate.
    #[serde(skip_serializing_if = "is_default")]
    pub auth: VaultAuth,
    /// Time between two reads of a secret, from `10s` to `1h`. The default is `1m`.
    #[serde(skip_serializing_if = "is_default")]
    pub sync_interval: String,
    /// CA certificates of Vault, in PEM. The default is the servers' system trust store.
    #[serde(skip_serializing_if = "is_default")]
    pub ca_certificates: String,
}

/// The credentials for Vault.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", default)]
pub struct VaultAuth {
    /// Where the token is stored.
    #[serde(skip_serializing_if = "is_default")]
    pub token_secret_ref: TokenSecretRef,
}

/// A value of a Kubernetes Secret in the project's namespace. Unlike a project secret, the project's users cannot read
/// it.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub struct TokenSecretRef {
    /// Name of the Secret.
    #[serde(skip_serializing_if = "is_default")]
    pub name: String,
    /// Key of the value. The default is `token`.
    #[serde(skip_serializing_if = "is_default")]
    pub key: String,
}

impl TokenSecretRef {
    /// Returns the key of the value.
    pub fn key(&self) -> &str {
        if self.key.is_empty() { "token" } else { &self.key }
    }
}

impl VaultSpec {
    /// Returns the settings if the integration is enabled.
    pub fn if_enabled(&self) -> Option<&Self> {
        self.enabled.then_some(self)
    }

    /// Returns the time between two reads of a secret.
    pub fn interval(&self) -> Duration {
        self.valid_interval().unwrap_or(DEFAULT_INTERVAL)
    }

    fn valid_interval(&self) -> Option<Duration> {
        parse_duration(&self.sync_interval).filter(|interval| INTERVALS.contains(interval))
    }

    /// Returns the URL at which the secret at `path` is read.
    pub fn url(&self, path: &VaultPath) -> String {
        let address = self.address.trim_end_matches('/');
        let VaultPath { version, mount, path } = path;
        match version {
            KvVersion::V1 => format!("{address}/v1/{mount}/{path}"),
            KvVersion::V2 => format!("{address}/v1/{mount}/data/{path}"),
        }
    }

    /// Returns the errors of an enabled integration. The server also checks the destination and the certificates.
    pub fn validate(&self) -> Vec<Cause> {
        let mut errors = Vec::new();
        let mut reject = |field: &str, reason: &str| {
            errors.push(Cause::invalid(
                format!("spec.vault.{field}"),
                format!("Invalid value: {reason}"),
            ));
        };

        if !is_address(&self.address) {
            reject(
                "address",
                "must be a URL without a path, such as https://vault.example.com:8200",
            );
        }
        if !self.namespace.is_empty() && clean_path(&self.namespace).is_none() {
            reject("namespace", &path_rule());
        }
        if check_subdomain(&self.auth.token_secret_ref.name).is_err() {
            reject(
                "auth.tokenSecretRef.name",
                "must name the Secret in the project's namespace that has the token",
            );
        }
        if !self.sync_interval.is_empty() && self.valid_interval().is_none() {
            reject("syncInterval", "must be a duration from 10s to 1h");
        }
        errors
    }
}

/// Returns true if `address` has only a scheme, a host and a port. Otherwise it could point a read at any URL.
fn is_address(address: &str) -> bool {
    let Some(("http" | "https", authority)) = address.trim_end_matches('/').split_once("://") else {
        return false;
    };
    let is_valid_char = |c: char| c.is_ascii_alphanumeric() || "-_.:[]".contains(c);
    address.len() <= MAX_TEXT_BYTES && authority.chars().all(is_valid_char)
}

/// Returns `path` without its outer slashes, if it can be appended to a URL as it is.
fn clean_path(path: &str) -> Option<&str> {
    let is_valid_char = |c: char| c.is_ascii_alphanumeric() || PATH_PUNCTUATION.contains(c);
    let is_segment = |segment: &str| !matches!(segment, "" | "." | "..") && segment.chars().all(is_valid_char);

    let trimmed = path.trim_matches('/');
    (path.len() <= MAX_TEXT_BYTES && trimmed.split('/').all(is_segment)).then_some(trimmed)
}

fn path_rule() -> String {
    format!(
        "must be a path of at most {MAX_TEXT_BYTES} bytes, whose parts have only letters, digits and \
         {PATH_PUNCTUATION:?}, and are not '.' or '..'"
    )
}

/// Version of Vault's key-value secrets engine.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum KvVersion {
    /// The engine without versions.
    V1,
    /// The engine with versions, of which the latest is read.
    V2,
}

/// The location of a secret in Vault.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct VaultPath {
    /// Version of the engine.
    pub version: KvVersion,
    /// Path at which the engine is mounted.
    pub mount: String,
    /// Path of the secret within the engine.
    pub path: String,
}

impl VaultPath {
    /// Returns the location that the annotations of a secret name, if it has any of [`ANNOTATIONS`].
    pub(super) fn parse(annotations: &BTreeMap<String, String>) -> Result<Option<Self>, Cause> {
        if !ANNOTATIONS.iter().any(|key| annotations.contains_key(*key)) {
            return Ok(None);
        }

        let invalid = |key: &str, reason: &str| {
            Cause::invalid(
                format!("metadata.annotations[{key}]"),
                format!("Invalid value: {reason}"),
            )
        };
        let version = match annotations.get(ANNOTATION_VERSION).map(String::as_str) {
            Some("kv1") => KvVersion::V1,
            Some("kv2") | None => KvVersion::V2,
            Some(_) => return Err(invalid(ANNOTATION_VERSION, "must be kv1 or kv2")),
        };

        let path_in = |key: &str| {
            let path = annotations.get(key).and_then(|path| clean_path(path));
            path.map(str::to_owned).ok_or_else(|| invalid(key, &path_rule()))
        };
        Ok(Some(Self {
            version,
            mount: path_in(ANNOTATION_MOUNT)?,
            path: path_in(ANNOTATION_PATH)?,
        }))
    }

    /// Sets the annotations that name this location.
    pub(super) fn write_to(&self, annotations: &mut BTreeMap<String, String>) {
        let version = match self.version {
            KvVersion::V1 => "kv1",
            KvVersion::V2 => "kv2",
        };
        annotations.insert(ANNOTATION_VERSION.to_owned(), version.to_owned());
        annotations.insert(ANNOTATION_MOUNT.to_owned(), self.mount.clone());
        annotations.insert(ANNOTATION_PATH.to_owned(), self.path.clone());
    }
}

impl fmt::Display for VaultPath {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}/{}", self.mount, self.path)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    #[test]
    fn settings_are_validated() {
        for (patch, expected) in [
            (json!({}), None),
            (
                json!({ "address": "http://[::1]:8200/", "namespace": "a/b/", "syncInterval": "1h" }),
                None,
            ),
            (json!({ "address": "" }), Some("address")),
            (json!({ "address": "https://" }), Some("address")),
            (json!({ "address": "https://host/metadata?" }), Some("address")),
            (json!({ "address": "https://user@host" }), Some("address")),
            (json!({ "namespace": "a\r\nb" }), Some("namespace")),
            (json!({ "syncInterval": "9s" }), Some("syncInterval")),
            (json!({ "syncInterval": "often" }), Some("syncInterval")),
            (
                json!({ "auth": { "tokenSecretRef": { "name": "" } } }),
                Some("auth.tokenSecretRef.name"),
            ),
        ] {
            let mut spec = json!({ "address": "https://vault", "auth": { "tokenSecretRef": { "name": "vault" } } });
            crate::json::merge(&mut spec, &patch);

            let errors = crate::json::decode::<VaultSpec>(&spec).unwrap().validate();
            let field = errors
                .first()
                .map(|cause| cause.field.trim_start_matches("spec.vault."));
            assert_eq!(field, expected, "{patch}");
        }
    }

    #[test]
    fn annotations_cannot_leave_their_mount_or_add_a_query() {
        let vault = VaultSpec {
            address: "https://vault/".to_owned(),
            ..VaultSpec::default()
        };
        for (version, mount, path, expected) in [
            (
                "kv2",
                "secret/",
                "/shop/db",
                Some("https://vault/v1/secret/data/shop/db"),
            ),
            ("kv1", "team/kv", "db", Some("https://vault/v1/team/kv/db")),
            ("2", "secret", "db", None),
            ("kv2", "", "db", None),
            ("kv2", "secret", "../../sys/mounts", None),
            ("kv2", "secret", "%2e%2e/x", None),
            ("kv2", "secret", "db?version=1", None),
        ] {
            let keys = ANNOTATIONS.map(str::to_owned).into_iter();
            let annotations = BTreeMap::from_iter(keys.zip([version, mount, path].map(str::to_owned)));
            let url = VaultPath::parse(&annotations)
                .ok()
                .flatten()
                .map(|path| vault.url(&path));
            assert_eq!(url.as_deref(), expected, "{version} {mount} {path}");
        }
    }
}

//! Rejects the annotations in Hanse's domain that would have no effect.

use crate::kinds::{self, KindName};
use crate::status::Cause;
use crate::tenants::settings;
use serde_json::json;
use std::collections::BTreeMap;

/// Prefixes of the annotations that Hanse reserves.
const PREFIXES: [&str; 2] = ["hanse.dev/", "limits.hanse.dev/"];
/// Maximum number of errors for one object.
const MAX_ERRORS: usize = 20;
/// The kinds that are checked.
const CHECKED: &[KindName] = &[
    kinds::APP_INSTANCES,
    kinds::CLUSTERS,
    kinds::NODE_CLAIMS,
    kinds::NODE_PROVIDERS,
    kinds::PROJECT_SECRETS,
    kinds::PROJECTS,
    kinds::SPACE_INSTANCES,
    kinds::SPACE_TEMPLATES,
    kinds::TEAMS,
    kinds::USERS,
    kinds::VIRTUAL_CLUSTER_INSTANCES,
    kinds::VIRTUAL_CLUSTER_TEMPLATES,
    kinds::WEBHOOKS,
];

/// Returns an error for each annotation in Hanse's domain that an object of `kind` cannot be stored with.
pub fn validate(kind: &KindName, annotations: &BTreeMap<String, String>) -> Vec<Cause> {
    if !CHECKED.contains(kind) {
        return Vec::new();
    }

    let unknown = || {
        format!(
            "Forbidden: unknown annotation; settings are fields, which `kubectl explain {}.spec` lists",
            kind.plural
        )
    };

    let error = |(key, text): (&String, &String)| {
        let message = match key.strip_prefix(settings::ANNOTATION_PREFIX) {
            Some(name) => settings::read(name, &json!(text)).err().unwrap_or_else(unknown),
            None if PREFIXES.iter().any(|prefix| key.starts_with(prefix)) => unknown(),
            None => return None,
        };
        Some(Cause::invalid(format!("metadata.annotations[{key}]"), message))
    };
    annotations.iter().filter_map(error).take(MAX_ERRORS).collect()
}

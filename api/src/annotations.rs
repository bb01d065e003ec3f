//! Rejects the annotations in Hanse's domain that would have no effect.

use crate::access::grantors::ANNOTATION_GRANTORS;
use crate::kinds::{self, KindName};
use crate::status::Cause;
use crate::tenants::settings;
use serde_json::json;
use std::collections::BTreeMap;

/// Prefix of the annotations that Hanse interprets.
const PREFIX: &str = "hanse.dev/";
/// Maximum number of errors for one object.
const MAX_ERRORS: usize = 20;

/// Returns the annotations with [`PREFIX`] that an object of `kind` may be stored with, if the kind is checked.
fn known(kind: &KindName) -> Option<&'static [&'static str]> {
    use crate::tenants::rollout;
    match *kind {
        kinds::VIRTUAL_CLUSTER_INSTANCES | kinds::SPACE_INSTANCES => {
            Some(&[ANNOTATION_GRANTORS, crate::tenants::encryption::ANNOTATION_ROTATE])
        }
        kinds::VIRTUAL_CLUSTER_TEMPLATES => Some(&[
            rollout::ANNOTATION_BATCH_SIZE,
            rollout::ANNOTATION_DEADLINE,
            rollout::ANNOTATION_MAX_FAILURES,
            rollout::ANNOTATION_PAUSED,
            rollout::ANNOTATION_RESUME,
        ]),
        kinds::PROJECTS => Some(&[ANNOTATION_GRANTORS]),
        kinds::SPACE_TEMPLATES | kinds::CLUSTERS => Some(&[]),
        _ => None,
    }
}

/// Returns an error for each annotation in Hanse's domain that an object of `kind` cannot be stored with.
pub fn validate(kind: &KindName, annotations: &BTreeMap<String, String>) -> Vec<Cause> {
    let Some(known) = known(kind) else { return Vec::new() };
    let unknown = || {
        format!(
            "Forbidden: unknown annotation; settings are fields, which `kubectl explain {}.spec` lists",
            kind.plural
        )
    };

    let error = |(key, text): (&String, &String)| {
        let message = match key.strip_prefix(settings::ANNOTATION_PREFIX) {
            Some(name) => settings::read(name, &json!(text)).err().unwrap_or_else(unknown),
            None if key.starts_with(PREFIX) && !known.contains(&key.as_str()) => unknown(),
            None => return None,
        };
        Some(Cause::invalid(format!("metadata.annotations[{key}]"), message))
    };
    annotations.iter().filter_map(error).take(MAX_ERRORS).collect()
}

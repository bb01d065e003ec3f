//! Rules for deleting tenant clusters and for restoring them (docs/design/tenants.md#deletion).
//!
//! - [`auto`]: deletion after inactivity, and its warnings.
//! - [`grace_period`]: the sleep of a space before such a deletion.
//! - [`project`]: what is kept of a deleted project.
//! - [`retention`]: what is kept of a deleted tenant cluster, and how many are kept.

pub mod auto;
pub mod grace_period;
pub mod project;
pub mod retention;

use super::config::TenantConfig;
use crate::kinds::ANNOTATION_NON_DELETABLE;
use crate::meta::ObjectMeta;

/// Returns the way to lift the deletion protection of a tenant cluster, or `None` if it is not protected.
pub fn protection(meta: &ObjectMeta, config: &TenantConfig) -> Option<String> {
    if meta
        .annotations
        .get(ANNOTATION_NON_DELETABLE)
        .is_some_and(|value| value == "true")
    {
        return Some(format!("remove the annotation {ANNOTATION_NON_DELETABLE} first"));
    }
    let remedy = "set deletion.prevent to false in its vcluster.yaml or its template first";
    config.prevent_deletion.then(|| remedy.to_owned())
}

//! Admission of owner references, like Kubernetes' `OwnerReferencesPermissionEnforcement`.
//!
//! A reference can get an object deleted, and a blocking reference can delay the deletion of its owner. The permission
//! to update an object grants neither.

use super::object::{meta_str, name};
use crate::authz::AuthzContext;
use crate::kinds::{KINDS, Kind};
use hanse_api::kinds::KindName;
use hanse_api::ownership::{OwnerReference, owners};
use hanse_api::status::Status;
use serde_json::Value;

/// Returns the kind that `reference` names, if this API serves it.
pub(crate) fn kind_of(reference: &OwnerReference) -> Option<&'static dyn Kind> {
    let (group, version) = reference.group_version();
    KINDS.iter().copied().find(|kind| {
        let names = kind.names();
        (names.group, names.version, names.kind) == (group, version, reference.kind.as_str())
    })
}

/// Requires `delete` on the object to change its owner references, and `update` on an owner's finalizers to add a
/// blocking reference to it.
pub(crate) async fn admit(
    authz_context: AuthzContext<'_>,
    kind: &KindName,
    old: Option<&Value>,
    new: &Value,
) -> Result<(), Box<Status>> {
    let old_refs = old.map(|old| owners(&old["metadata"])).unwrap_or_default();
    let new_refs = owners(&new["metadata"]);
    if old_refs == new_refs {
        return Ok(());
    }
    let namespace = meta_str(new, "namespace");
    if old.is_some() {
        authz_context
            .require("delete", kind, None, (namespace, Some(name(new))))
            .await?;
    }
    let newly_blocks = |r: &&OwnerReference| r.blocks() && !old_refs.iter().any(|h| h.uid == r.uid && h.blocks());
    for reference in new_refs.iter().filter(newly_blocks) {
        // An owner of a kind that is not served here cannot be blocked.
        let Some(owner) = kind_of(reference).map(|kind| kind.names()) else {
            continue;
        };
        let namespace = if owner.namespaced { namespace } else { "" };
        let owner_name = (namespace, Some(reference.name.as_str()));
        authz_context
            .require("update", owner, Some("finalizers"), owner_name)
            .await?;
    }
    Ok(())
}

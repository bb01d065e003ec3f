//! Admission of owner references, like Kubernetes' `OwnerReferencesPermissionEnforcement`.
//!
//! A reference can get an object deleted, and a blocking reference can delay the deletion of its owner. The permission
//! to update an object grants neither.

use crate::object::{self, meta_str, name};
use crate::served_kinds::ServedKinds;
use crate::server::ApiServer;
use hanse_api::access::{Principal, Target};
use hanse_api::kinds::KindName;
use hanse_api::ownership::{OwnerReference, owners};
use hanse_api::status::ApiResult;
use serde_json::Value;

/// Requires `delete` on the object to change its owner references, and `update` on an owner's finalizers to add a
/// blocking reference to it.
pub(crate) async fn admit(
    server: &ApiServer,
    principal: &Principal,
    kind: &KindName,
    old: Option<&Value>,
    new: &Value,
) -> ApiResult<()> {
    let old_refs = old.map(|old| owners(object::meta(old))).unwrap_or_default();
    let new_refs = owners(object::meta(new));
    if old_refs == new_refs {
        return Ok(());
    }

    let namespace = meta_str(new, "namespace");
    if old.is_some() {
        let object = object_target(kind, None, namespace, name(new));
        server.access.authorize(principal, &["delete"], &object).await?;
    }

    let was_blocking = |uid: &String| old_refs.iter().any(|old| old.uid == *uid && old.blocks());
    let newly_blocks = |reference: &&OwnerReference| reference.blocks() && !was_blocking(&reference.uid);
    for reference in new_refs.iter().filter(newly_blocks) {
        // An owner of a kind that is not served here cannot be blocked.
        let Some(owner) = kind_of(server.backend.served_kinds, reference) else {
            continue;
        };
        let namespace = if owner.namespaced { namespace } else { "" };
        let finalizers = object_target(owner, Some("finalizers"), namespace, &reference.name);
        server.access.authorize(principal, &["update"], &finalizers).await?;
    }
    Ok(())
}

/// Returns the kind that `reference` names, if this API serves it.
fn kind_of(served_kinds: &ServedKinds, reference: &OwnerReference) -> Option<&'static KindName> {
    let (group, version) = reference.group_version();
    let mut all = served_kinds.kinds.iter().map(|kind| kind.names());
    all.find(|names| (names.group, names.version, names.kind) == (group, version, reference.kind.as_str()))
}

fn object_target<'a>(kind: &KindName, subresource: Option<&'a str>, namespace: &'a str, name: &'a str) -> Target<'a> {
    Target::Resource {
        group: kind.group,
        resource: kind.plural,
        subresource,
        namespace: Some(namespace).filter(|namespace| !namespace.is_empty()),
        name: Some(name),
    }
}

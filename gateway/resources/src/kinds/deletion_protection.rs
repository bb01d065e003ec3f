//! Deletion protection, which users turn on with an annotation.

use hanse_api::kinds::{ANNOTATION_NON_DELETABLE, KindName};
use hanse_api::status::Status;
use hanse_apiserver::object;
use serde_json::Value;

/// Rejects the deletion of an object that has the deletion protection annotation.
pub(crate) fn check_deletion_protection(kind: &KindName, object: &Value) -> Result<(), Box<Status>> {
    if object["metadata"]["annotations"][ANNOTATION_NON_DELETABLE] != "true" {
        return Ok(());
    }
    let reason = format!("it is protected against deletion; remove the annotation {ANNOTATION_NON_DELETABLE} first");
    let name = object::name(object);
    Err(Box::new(Status::forbidden(kind.group, kind.plural, name, &reason)))
}

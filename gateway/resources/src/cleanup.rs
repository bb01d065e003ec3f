//! The API server's interface to the garbage collector, which runs outside the gateway: the table of kinds, and the
//! admission of deletions.

use crate::context::Context;
use crate::kinds::SERVED_KINDS;
use crate::kinds::dispatch::api_server;
use hanse_api::ownership::{Propagation, ServedKind};
use hanse_api::status::{ApiResult, Reason, Status};
use hanse_apiserver::handlers::delete::{self, DeleteOptions, ObjectRef};
use hanse_apiserver::kind::Kind;
use hanse_state::objects::{ObjectKey, Op};

/// Returns all kinds that the management API serves.
pub fn served_kinds() -> Vec<ServedKind> {
    let describe = |kind: &&dyn Kind| ServedKind {
        names: *kind.names(),
        stored_as: *kind.stored_as(),
        is_deletable: is_deletable(*kind),
    };
    SERVED_KINDS.kinds.iter().map(describe).collect()
}

fn is_deletable(kind: &dyn Kind) -> bool {
    kind.info().verbs.contains(&"delete") && !kind.info().is_alias
}

/// Admits the deletion of a stored object by the system itself, and returns the operations for the caller to commit.
///
/// # Errors
///
/// Returns an error if the object does not exist, has another revision, or may not be deleted.
pub async fn prepare_delete(
    context: &Context,
    key: &ObjectKey,
    revision: Option<i64>,
    policy: Propagation,
) -> ApiResult<Vec<Op>> {
    let mut kinds = SERVED_KINDS.kinds.iter().copied();
    let Some(kind) = kinds.find(|kind| is_deletable(*kind) && *kind.stored_as() == key.kind) else {
        let message = format!("{} cannot be deleted", key.kind.plural);
        return Err(Box::new(Status::new(Reason::BadRequest, message)));
    };

    let object_ref = ObjectRef {
        kind,
        namespace: &key.namespace,
        name: &key.name,
    };
    let options = DeleteOptions {
        resource_version: revision.map(|revision| revision.to_string()),
        policy: Some(policy),
        ..DeleteOptions::default()
    };
    let (_, ops) = delete::prepare(&api_server(context), object_ref, &options, None).await?;
    Ok(ops)
}

#[cfg(test)]
mod tests {
    use super::*;
    use hanse_api::kinds::EVENTS;
    use std::collections::BTreeSet;

    #[test]
    fn no_stored_kind_is_watched_twice() {
        let mut kinds = served_kinds();
        kinds.retain(|kind| kind.is_deletable && kind.stored_as != EVENTS);
        let stored: BTreeSet<String> = kinds.iter().map(|kind| format!("{:?}", kind.stored_as)).collect();
        assert_eq!(stored.len(), kinds.len());
        assert!(kinds.iter().any(|kind| kind.names.plural == "virtualclusterinstances"));
        assert!(!kinds.iter().any(|kind| kind.names.plural == "namespaces"));
    }
}

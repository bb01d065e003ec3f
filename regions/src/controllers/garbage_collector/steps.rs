//! Reconciles one object for the garbage collector.
//!
//! Reads the object's current state and applies the verdict. Each write is a transaction that is conditional on the
//! revision that was read, so concurrent or interrupted collectors are harmless.

use super::contents;
use super::graph::{NodeInfo, ObjectId, PartialObject};
use crate::apiserver::backend::{Backend, registry_error};
use crate::apiserver::delete::{self, DeleteOptions, ObjectRef};
use crate::apiserver::{object, owners};
use crate::kinds::Kind;
use hanse_api::kinds::{FINALIZER_CONTENTS, PROJECTS};
use hanse_api::ownership::{
    DeletionState, FINALIZER_FOREGROUND, FINALIZER_ORPHAN, GcAction, GcInput, OwnerReference, OwnerState, Propagation,
    decide_action, owners as owners_of, policy_of,
};
use hanse_api::status::{Reason, Status};
use hanse_state::objects::ObjectError;
use serde_json::Value;

/// Maximum number of attempts at an update that conflicts with other writers.
const MAX_ATTEMPTS: usize = 5;

/// An object to reconcile.
pub(super) struct Job {
    pub(super) kind: &'static dyn Kind,
    pub(super) id: ObjectId,
    pub(super) info: NodeInfo,
    /// The collected kinds, indexed by `ObjectId::kind`.
    pub(super) kinds: &'static [&'static dyn Kind],
}

impl Job {
    fn location(&self) -> ObjectRef<'_> {
        location_of(self.kind, &self.id)
    }
}

fn location_of<'a>(kind: &'static dyn Kind, id: &'a ObjectId) -> ObjectRef<'a> {
    ObjectRef {
        kind,
        namespace: &id.namespace,
        name: &id.name,
    }
}

/// Decides what to do with the object and does it. The caller retries on error.
pub(super) async fn reconcile(backend: &Backend, job: &Job) -> Result<(), Box<Status>> {
    let location = job.location();
    let (stored, object) = match location.read(backend).await {
        Ok(found) => found,
        Err(status) if status.reason == Reason::NotFound => return Ok(()),
        Err(status) => return Err(status),
    };
    if object::meta_str(&object, "uid") != job.info.uid {
        return Ok(());
    }
    let finalizers = object::finalizers(&object);
    let stage = DeletionState::new(object::is_terminating(&object), finalizers.iter().copied());
    if stage != job.info.stage {
        // The index is stale. The object is queued again when the index catches up.
        return Ok(());
    }
    if is_terminating_project(job.kind, &object) && contents::delete_contents(backend, location.name).await? {
        update(backend, location, &job.info.uid, |o| {
            remove_finalizer(o, FINALIZER_CONTENTS)
        })
        .await?;
    }
    let references = owners_of(&object["metadata"]);
    let mut owners = Vec::with_capacity(references.len());
    if stage == DeletionState::Live {
        for reference in &references {
            let state = owner_state(backend, location.namespace, reference).await?;
            owners.push((reference.uid.clone(), state));
        }
    }
    let verdict = decide_action(&GcInput {
        stage,
        policy: policy_of(finalizers),
        owners: &owners,
        has_dependents: job.info.has_dependents,
        is_blocked: job.info.is_blocked,
        in_cycle: job.info.in_cycle,
    });
    let uid = &job.info.uid;
    match verdict {
        GcAction::Keep => Ok(()),
        GcAction::RemoveOwners(owner_uids) => {
            update(backend, location, uid, |o| remove_owner_references(o, &owner_uids))
                .await
                .map(drop)
        }
        GcAction::RemoveFinalizer => update(backend, location, uid, |o| remove_finalizer(o, FINALIZER_FOREGROUND))
            .await
            .map(drop),
        GcAction::Orphan => orphan(backend, job).await,
        GcAction::Delete { policy, unblock } => {
            let revision = if unblock {
                update(backend, location, uid, unblock_owners).await?
            } else {
                Some(stored.revision)
            };
            match revision {
                Some(revision) => remove(backend, location, uid, revision, policy).await,
                None => Ok(()),
            }
        }
    }
}

/// Returns true for a terminating project that waits for its contents to be deleted.
fn is_terminating_project(kind: &dyn Kind, object: &Value) -> bool {
    kind.names() == &PROJECTS
        && object::is_terminating(object)
        && object::finalizers(object).contains(&FINALIZER_CONTENTS)
}

/// Reads the current state of an owner from the store.
async fn owner_state(
    backend: &Backend,
    namespace: &str,
    reference: &OwnerReference,
) -> Result<OwnerState, Box<Status>> {
    let Some(kind) = owners::kind_of(reference) else {
        return Ok(OwnerState::Unknown);
    };
    let namespace = match (kind.names().namespaced, namespace) {
        // A cluster-scoped object cannot have a namespaced owner.
        (true, "") => return Ok(OwnerState::Unknown),
        (true, namespace) => namespace,
        (false, _) => "",
    };
    let Some(key) = kind.key(namespace, &reference.name) else {
        return Ok(OwnerState::Absent);
    };
    let stored = match backend.objects.get(&key).await {
        Ok(Some(stored)) => stored,
        Ok(None) | Err(ObjectError::InvalidKey(_)) => return Ok(OwnerState::Absent),
        Err(error) => return Err(registry_error(&error)),
    };
    let Ok(seen) = serde_json::from_slice::<PartialObject>(&stored.value) else {
        return Ok(OwnerState::Unknown);
    };
    Ok(match seen.metadata.stage() {
        _ if seen.metadata.uid != reference.uid => OwnerState::Absent,
        DeletionState::WaitingForDependents => OwnerState::WaitingForDependents,
        DeletionState::Live | DeletionState::OrphaningDependents | DeletionState::Terminating => OwnerState::Present,
    })
}

async fn remove(
    backend: &Backend,
    location: ObjectRef<'_>,
    uid: &str,
    revision: i64,
    policy: Propagation,
) -> Result<(), Box<Status>> {
    let options = DeleteOptions {
        uid: Some(uid.to_owned()),
        resource_version: Some(revision.to_string()),
        policy: Some(policy),
        dry_run: false,
    };
    match delete::remove(backend, location, &options, None).await {
        Ok(_) => {
            let (kind, namespace, name) = (location.kind.names().kind, location.namespace, location.name);
            tracing::info!(
                kind,
                namespace,
                name,
                ?policy,
                "deleted an object because its owners were deleted"
            );
            Ok(())
        }
        Err(status) if status.reason == Reason::NotFound => Ok(()),
        Err(status) => Err(status),
    }
}

/// Removes the owner reference from every dependent, then removes the owner's orphan finalizer.
async fn orphan(backend: &Backend, job: &Job) -> Result<(), Box<Status>> {
    let owner_uids = [job.info.uid.clone()];
    for dependent in &job.info.dependents {
        let Some(kind) = job.kinds.get(dependent.kind) else {
            continue;
        };
        let location = location_of(*kind, dependent);
        let uid = match location.read(backend).await {
            Ok((_, object)) => object::meta_str(&object, "uid").to_owned(),
            Err(status) if status.reason == Reason::NotFound => continue,
            Err(status) => return Err(status),
        };
        update(backend, location, &uid, |o| remove_owner_references(o, &owner_uids)).await?;
    }
    update(backend, job.location(), &job.info.uid, |o| {
        remove_finalizer(o, FINALIZER_ORPHAN)
    })
    .await?;
    Ok(())
}

/// Applies `edit` to an object and stores the result, retrying on conflicts. `edit` returns true if it changed
/// anything.
///
/// Returns the object's resulting revision, or `None` if the object no longer exists.
async fn update(
    backend: &Backend,
    location: ObjectRef<'_>,
    uid: &str,
    edit: impl Fn(&mut Value) -> bool,
) -> Result<Option<i64>, Box<Status>> {
    for _ in 0..MAX_ATTEMPTS {
        let (stored, mut object) = match location.read(backend).await {
            Ok(found) => found,
            Err(status) if status.reason == Reason::NotFound => return Ok(None),
            Err(status) => return Err(status),
        };
        if object::meta_str(&object, "uid") != uid {
            return Ok(None);
        }
        if !edit(&mut object) {
            return Ok(Some(stored.revision));
        }
        let op = location.write_op(backend, &stored, &object)?;
        match backend.objects.commit(vec![op]).await {
            Ok(revision) => return Ok(Some(revision)),
            Err(ObjectError::PreconditionFailed { .. }) => {}
            Err(error) => return Err(registry_error(&error)),
        }
    }
    Err(crate::apiserver::conflict(location.kind, location.name))
}

/// Retains the items of a `metadata` list for which `keep` returns true, and removes the list if it becomes empty.
/// Returns true if any item was removed.
fn retain(object: &mut Value, list: &str, keep: impl Fn(&Value) -> bool) -> bool {
    let meta = object::meta_mut(object);
    let Some(items) = meta.get_mut(list).and_then(Value::as_array_mut) else {
        return false;
    };
    let before = items.len();
    items.retain(keep);
    let changed = items.len() != before;
    if items.is_empty() {
        meta.remove(list);
    }
    changed
}

fn remove_owner_references(object: &mut Value, owner_uids: &[String]) -> bool {
    let is_removed = |reference: &Value| owner_uids.iter().any(|uid| reference["uid"] == uid.as_str());
    retain(object, "ownerReferences", |reference| !is_removed(reference))
}

fn remove_finalizer(object: &mut Value, finalizer: &str) -> bool {
    object::is_terminating(object) && retain(object, "finalizers", |f| f != finalizer)
}

fn unblock_owners(object: &mut Value) -> bool {
    let references = object.pointer_mut("/metadata/ownerReferences");
    let references = references.and_then(Value::as_array_mut).into_iter().flatten();
    let mut changed = false;
    for reference in references.filter(|r| r["blockOwnerDeletion"] == true) {
        reference["blockOwnerDeletion"] = false.into();
        changed = true;
    }
    changed
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    #[test]
    fn removing_last_item_removes_the_list() {
        let reference = |uid: &str| json!({ "uid": uid, "blockOwnerDeletion": true });
        let mut object =
            json!({ "metadata": { "ownerReferences": [reference("a"), reference("b")], "finalizers": ["orphan"] } });
        assert!(remove_owner_references(&mut object, &["a".into()]));
        assert!(!remove_owner_references(&mut object, &["a".into()]));
        assert!(unblock_owners(&mut object) && !unblock_owners(&mut object));
        assert_eq!(
            object["metadata"]["ownerReferences"],
            json!([{ "uid": "b", "blockOwnerDeletion": false }])
        );
        assert!(remove_owner_references(&mut object, &["b".into()]));
        assert!(
            !remove_finalizer(&mut object, "orphan"),
            "the object is not terminating"
        );
        object["metadata"]["deletionTimestamp"] = "now".into();
        assert!(remove_finalizer(&mut object, "orphan"));
        assert_eq!(object, json!({ "metadata": { "deletionTimestamp": "now" } }));
    }
}

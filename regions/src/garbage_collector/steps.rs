//! The steps of the garbage collector.
//!
//! Each step reads its object again, and does nothing if the graph was out of date. The object is queued again when
//! the graph catches up.

use std::time::Duration;

use hanse_api::access::limits::UNDELETE_SECONDS;
use hanse_api::event::Notice;
use hanse_api::kinds::{DELETED_PROJECTS, FINALIZER_CONTENTS, InProject, PROJECTS};
use hanse_api::name::{project_namespace, project_of_namespace};
use hanse_api::ownership::{
    DeletionState, FINALIZER_FOREGROUND, FINALIZER_ORPHAN, GcAction, GcInput, OwnerReference, OwnerState, ServedKind,
    decide_action, may_wait_for, owners, policy_of,
};
use hanse_api::status::Reason;
use hanse_api::tenants::deletion::project;
use hanse_api::{ObjectMeta, json};
use hanse_controller::limits::project_limits;
use hanse_controller::{StepCtx, StepError, StepOutcome};
use hanse_state::objects::{Conflict, ObjectError, ObjectKey, Op, retry_on_conflict};
use serde_json::Value;

use super::api_server::ApiServer;
use super::graph::{KnownOwner, PartialObject};
use super::project_contents::{delete_contents, has_contents};

/// An action on one object, and the state of the object that it was planned for.
#[derive(Debug)]
pub struct Step {
    pub(super) key: ObjectKey,
    pub(super) uid: String,
    pub(super) state: DeletionState,
    pub(super) action: Action,
}

/// The effect of a [`Step`].
#[derive(Debug)]
pub(super) enum Action {
    /// Reads the owners whose state is not `known`. Deletes the object if none remains, and otherwise removes the stale
    /// references.
    CheckOwners {
        known: Vec<KnownOwner>,
        has_dependents: bool,
        in_cycle: bool,
    },
    /// Removes the references to the object from these dependents, and then its orphan finalizer.
    Orphan(Vec<ObjectKey>),
    /// Removes the object's foreground finalizer.
    FinishForeground,
    /// Deletes the contents of a project, and removes its contents finalizer if none remain.
    DeleteContents,
    /// Records an event about a project.
    Report(Notice),
}

/// Executes `step`. `kinds` are the kinds that `api_server` serves.
pub(super) async fn execute(
    ctx: &StepCtx,
    api_server: &dyn ApiServer,
    kinds: &[ServedKind],
    step: &Step,
) -> Result<StepOutcome, StepError> {
    let object = JsonObject::read(ctx, &step.key).await?;
    let Some(object) = object.filter(|object| object.uid() == step.uid && object.state() == step.state) else {
        return Ok(StepOutcome::Converged);
    };

    match &step.action {
        Action::CheckOwners {
            known,
            has_dependents,
            in_cycle,
        } => {
            let mut states = Vec::new();
            for reference in owners(&object.value["metadata"]) {
                let state = match known.iter().find(|(owner, _)| *owner == reference) {
                    Some((_, Some(state))) => *state,
                    _ => read_owner_state(ctx, kinds, &step.key.namespace, &reference).await?,
                };
                states.push((reference.uid, state));
            }

            let action = decide_action(&GcInput {
                stage: step.state,
                policy: policy_of(finalizers(&object.value)),
                owners: &states,
                has_dependents: *has_dependents,
                is_blocked: false,
                in_cycle: *in_cycle,
            });
            collect(ctx, api_server, object, action).await
        }
        Action::Orphan(dependents) => {
            for dependent in dependents {
                orphan(ctx, step, dependent).await?;
            }
            finalize(ctx, step, FINALIZER_ORPHAN).await
        }
        Action::FinishForeground => object.update(ctx, |o| remove_finalizer(o, FINALIZER_FOREGROUND)).await,
        Action::DeleteContents => empty_project(ctx, api_server, kinds, step).await,
        Action::Report(notice) => {
            let about = ObjectMeta {
                name: step.key.name.clone(),
                uid: step.uid.clone(),
                ..ObjectMeta::default()
            };
            let notices = std::slice::from_ref(notice);
            let ops = ctx.events().record(step.key.kind, &about, notices).await?;
            ctx.commit(ops).await
        }
    }
}

/// Removes the references to the step's object from a dependent. One that keeps changing and may not delay the deletion
/// keeps them, and is collected after its owner.
async fn orphan(ctx: &StepCtx, step: &Step, key: &ObjectKey) -> Result<(), StepError> {
    let owner_uids = std::slice::from_ref(&step.uid);
    let attempt = || async move {
        match JsonObject::read(ctx, key).await? {
            Some(dependent) => dependent.update(ctx, |o| remove_owner_references(o, owner_uids)).await,
            None => Ok(StepOutcome::Converged),
        }
    };

    match retry_on_conflict(attempt).await {
        Err(error) if error.is_conflict() && !may_wait_for(&step.key.kind, &step.key.namespace, &key.namespace) => {
            tracing::warn!(dependent = %key, owner = %step.key, "cannot orphan a dependent that keeps changing");
            Ok(())
        }
        result => result.map(drop),
    }
}

/// Empties a terminating project, or a deleted one that is being purged. If the former has something to restore, a
/// `DeletedProject` takes its place in the same commit, so that its name is never free while that exists.
async fn empty_project(
    ctx: &StepCtx,
    api_server: &dyn ApiServer,
    kinds: &[ServedKind],
    step: &Step,
) -> Result<StepOutcome, StepError> {
    let name = &step.key.name;
    let namespace = project_namespace(name);
    // A purge reads no limits, so that it also works for a record that cannot be decoded.
    let period = if step.key.kind == DELETED_PROJECTS {
        Duration::ZERO
    } else {
        Duration::from_secs(project_limits(ctx, &namespace).await?.limits.get(&UNDELETE_SECONDS))
    };

    let is_purge = period.is_zero();
    let (kept, deleted): (Vec<&ServedKind>, Vec<&ServedKind>) = kinds
        .iter()
        .partition(|kind| !is_purge && kind.stored_as.traits.project == InProject::Kept);
    if !delete_contents(ctx, api_server, &deleted, name).await? {
        return Ok(StepOutcome::Converged);
    }

    let Some(mut object) = JsonObject::read(ctx, &step.key)
        .await?
        .filter(|object| object.uid() == step.uid)
    else {
        return Ok(StepOutcome::Converged);
    };
    if !remove_finalizer(&mut object.value, FINALIZER_CONTENTS) {
        return Ok(StepOutcome::Converged);
    }

    let is_kept = !is_purge && (project::is_configured(&object.value) || has_contents(ctx, &kept, &namespace).await?);
    let mut record = project::record(&object.value, ctx.clock.wall(), period);
    record.metadata.uid = ctx.rng.uuid();
    let uptime_seconds = hanse_controller::uptime::read(&ctx.objects).await?;
    record.spec.expires_uptime_seconds = uptime_seconds.saturating_add(period.as_secs());

    let mut ops = vec![object.into_op()];
    let key = ObjectKey::new(&DELETED_PROJECTS, "", name);
    // The record exists if another finalizer has held the project, and it was deleted again.
    if is_kept && JsonObject::read(ctx, &key).await?.is_none() {
        ops.push(Op::put(key, &record, None)?);
    }
    ctx.commit(ops).await
}

/// Carries out the decision about an object that is not being deleted yet.
async fn collect(
    ctx: &StepCtx,
    api_server: &dyn ApiServer,
    object: JsonObject,
    action: GcAction,
) -> Result<StepOutcome, StepError> {
    let (policy, unblock) = match action {
        GcAction::Delete { policy, unblock } => (policy, unblock),
        GcAction::RemoveOwners(uids) => return object.update(ctx, |o| remove_owner_references(o, &uids)).await,
        GcAction::Keep | GcAction::Orphan | GcAction::RemoveFinalizer => return Ok(StepOutcome::Converged),
    };
    let key = object.key.clone();
    let mut revision = object.revision;
    if unblock && let StepOutcome::Committed(commit) = object.update(ctx, unblock_owners).await? {
        revision = commit.revision;
    }
    match api_server.prepare_delete(&key, Some(revision), policy).await {
        Ok(ops) if ops.is_empty() => Ok(StepOutcome::Converged),
        Ok(ops) => ctx.commit(ops).await,
        Err(status) if status.reason == Reason::NotFound => Ok(StepOutcome::Converged),
        Err(status) => Err(StepError::Rejected(status)),
    }
}

/// Removes `finalizer` from the latest version of the step's object.
async fn finalize(ctx: &StepCtx, step: &Step, finalizer: &str) -> Result<StepOutcome, StepError> {
    match JsonObject::read(ctx, &step.key).await? {
        Some(object) if object.uid() == step.uid => object.update(ctx, |o| remove_finalizer(o, finalizer)).await,
        _ => Ok(StepOutcome::Converged),
    }
}

/// Returns the key of the object that `reference` names, or the owner's state if it names none. `namespace` is that of
/// the dependent.
pub(super) fn locate_owner(
    kinds: &[ServedKind],
    namespace: &str,
    reference: &OwnerReference,
) -> Result<ObjectKey, OwnerState> {
    let (group, version) = reference.group_version();
    let wanted = (group, version, reference.kind.as_str());
    let kind = kinds
        .iter()
        .find(|kind| (kind.names.group, kind.names.version, kind.names.kind) == wanted);
    // A cluster-scoped object cannot have a namespaced owner.
    let Some(kind) = kind.filter(|kind| !kind.names.namespaced || !namespace.is_empty()) else {
        return Err(OwnerState::Unknown);
    };
    storage_key(kind, namespace, &reference.name).ok_or(OwnerState::Absent)
}

/// Reads the current state of an owner from the store. `namespace` is that of the dependent.
async fn read_owner_state(
    ctx: &StepCtx,
    kinds: &[ServedKind],
    namespace: &str,
    reference: &OwnerReference,
) -> Result<OwnerState, StepError> {
    let key = match locate_owner(kinds, namespace, reference) {
        Ok(key) => key,
        Err(state) => return Ok(state),
    };
    let stored = match ctx.objects.get(&key).await {
        Ok(Some(stored)) => stored,
        Ok(None) | Err(ObjectError::InvalidKey(_)) => return Ok(OwnerState::Absent),
        Err(error) => return Err(StepError::Management(error)),
    };
    let owner = json::from_slice::<PartialObject>(&stored.value);
    Ok(owner.map_or(OwnerState::Unknown, |owner| {
        owner.metadata.identity().owner_state(reference)
    }))
}

/// Returns the key of the stored object that clients call `name`, or `None` if no such object can exist.
fn storage_key(kind: &ServedKind, namespace: &str, name: &str) -> Option<ObjectKey> {
    if kind.names.plural == "namespaces" {
        // A namespace is a view of its project.
        return Some(ObjectKey::new(&PROJECTS, "", project_of_namespace(name)?));
    }
    let namespace = if kind.stored_as.namespaced { namespace } else { "" };
    Some(ObjectKey::new(&kind.stored_as, namespace, name))
}

/// A stored object of any kind. Only its metadata is edited, so sealed fields stay sealed.
struct JsonObject {
    key: ObjectKey,
    revision: i64,
    value: Value,
}

impl JsonObject {
    async fn read(ctx: &StepCtx, key: &ObjectKey) -> Result<Option<Self>, StepError> {
        let Some(stored) = ctx.objects.get(key).await? else {
            return Ok(None);
        };
        // The graph does not track an undecodable object either.
        let Ok(value) = hanse_api::json::parse_stored(&stored.value) else {
            return Ok(None);
        };
        Ok(Some(Self {
            key: key.clone(),
            revision: stored.revision,
            value,
        }))
    }

    fn uid(&self) -> &str {
        self.value["metadata"]["uid"].as_str().unwrap_or_default()
    }

    fn state(&self) -> DeletionState {
        DeletionState::new(is_terminating(&self.value), finalizers(&self.value))
    }

    /// Applies `edit`, which returns true if it changed anything, and commits the change. A terminating object is
    /// deleted when it has no finalizers left.
    async fn update(mut self, ctx: &StepCtx, edit: impl FnOnce(&mut Value) -> bool) -> Result<StepOutcome, StepError> {
        if !edit(&mut self.value) {
            return Ok(StepOutcome::Converged);
        }
        ctx.commit(vec![self.into_op()]).await
    }

    fn into_op(self) -> Op {
        let key = self.key;
        let expected = self.revision;
        if is_terminating(&self.value) && finalizers(&self.value).is_empty() {
            Op::Delete { key, expected }
        } else {
            let value = self.value.to_string().into();
            Op::Update { key, value, expected }
        }
    }
}

fn is_terminating(object: &Value) -> bool {
    !object["metadata"]["deletionTimestamp"].is_null()
}

fn finalizers(object: &Value) -> Vec<&str> {
    let items = object["metadata"]["finalizers"].as_array();
    items.into_iter().flatten().filter_map(Value::as_str).collect()
}

/// Retains the items of a `metadata` list for which `keep` returns true, and removes the list if it becomes empty.
/// Returns true if any item was removed.
fn retain(object: &mut Value, list: &str, keep: impl Fn(&Value) -> bool) -> bool {
    let Some(meta) = object.get_mut("metadata").and_then(Value::as_object_mut) else {
        return false;
    };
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
    is_terminating(object) && retain(object, "finalizers", |f| f != finalizer)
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

//! Owner references and cascading deletion.
//!
//! These pure functions implement the rules of the Kubernetes API server and garbage collector
//! (`metav1.OwnerReference`, `DeleteOptions`). The garbage collector gathers their inputs and carries out
//! their decisions.

use crate::kinds::{Control, KindName};
use crate::name::project_of_namespace;
use crate::status::Cause;
use serde::{Deserialize, Serialize};
use serde_json::Value;
use std::collections::HashSet;

pub use hanse_meta::object::OwnerReference;

/// Finalizer that delays an object's deletion until its dependents are deleted.
pub const FINALIZER_FOREGROUND: &str = "foregroundDeletion";
/// Finalizer that delays an object's deletion until its dependents are orphaned.
pub const FINALIZER_ORPHAN: &str = "orphan";
/// Maximum number of owners per object. The garbage collector looks up each of them.
pub const MAX_OWNERS: usize = 64;
/// Field path used in validation errors.
const FIELD_PATH: &str = "metadata.ownerReferences";

/// Returns the owner references in `metadata`. Malformed entries are skipped, since validation rejects them on write.
pub fn owners(metadata: &Value) -> Vec<OwnerReference> {
    let items = metadata["ownerReferences"].as_array().map(Vec::as_slice);
    let read = |item: &Value| crate::json::decode(item).ok();
    items.unwrap_or_default().iter().filter_map(read).collect()
}

/// Returns true if a dependent in `dependent_namespace` may delay the deletion of an owner of `kind` in `namespace`. A
/// cluster-scoped object has the empty namespace.
///
/// A project's members can keep a dependent for as long as they like, so it may delay only what is theirs.
pub fn may_wait_for(kind: &KindName, namespace: &str, dependent_namespace: &str) -> bool {
    kind.traits.control != Control::Owned
        && project_of_namespace(namespace) == project_of_namespace(dependent_namespace)
}

/// Deletion propagation policy.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Propagation {
    /// Dependents are deleted after the owner.
    Background,
    /// Dependents are deleted before the owner.
    Foreground,
    /// Dependents are kept, and their references to the owner are removed.
    Orphan,
}

impl Propagation {
    /// Parses a `DeleteOptions.propagationPolicy` value.
    pub fn parse(name: &str) -> Option<Self> {
        match name {
            "Background" => Some(Self::Background),
            "Foreground" => Some(Self::Foreground),
            "Orphan" => Some(Self::Orphan),
            _ => None,
        }
    }
}

fn is_policy(finalizer: &str) -> bool {
    finalizer == FINALIZER_FOREGROUND || finalizer == FINALIZER_ORPHAN
}

/// Returns the finalizers that an object has after a delete request. Without a policy, the object's existing finalizer
/// decides. Without either, dependents are deleted in the background.
pub fn finalizers_for(existing: &[&str], policy: Option<Propagation>) -> Vec<String> {
    let own = existing.iter().copied().find(|f| is_policy(f));
    let wanted = match policy {
        Some(Propagation::Background) => None,
        Some(Propagation::Foreground) => Some(FINALIZER_FOREGROUND),
        Some(Propagation::Orphan) => Some(FINALIZER_ORPHAN),
        None => own,
    };

    let policies: Vec<&str> = existing.iter().copied().filter(|f| is_policy(f)).collect();
    if wanted.is_some_and(|wanted| policies == [wanted]) || (wanted.is_none() && policies.is_empty()) {
        return existing.iter().map(|f| (*f).to_owned()).collect();
    }
    let others = existing.iter().copied().filter(|f| !is_policy(f));
    others.chain(wanted).map(str::to_owned).collect()
}

/// Validates `metadata.ownerReferences`, and returns all errors with Kubernetes' messages.
pub fn validate(references: &Value) -> Vec<Cause> {
    let invalid = |part: &str, message: String| Cause::invalid(format!("{FIELD_PATH}{part}"), message);
    let items = match references {
        Value::Null => return Vec::new(),
        Value::Array(items) => items,
        _ => return vec![invalid("", "Invalid value: must be a list of references".into())],
    };
    if items.len() > MAX_OWNERS {
        return vec![invalid(
            "",
            format!("Too many: {}: must have at most {MAX_OWNERS} items", items.len()),
        )];
    }

    let mut causes = Vec::new();
    let mut read = Vec::with_capacity(items.len());
    for item in items {
        match OwnerReference::deserialize(item) {
            Ok(reference) if item.is_object() => read.push(reference),
            Ok(_) => causes.push(invalid("", "Invalid value: each must be an object".into())),
            Err(error) => causes.push(invalid("", format!("Invalid value: {error}"))),
        }
    }

    for reference in &read {
        causes.extend(validate_reference(reference, &invalid));
    }

    let name = |reference: &OwnerReference| format!("{}/{}", reference.kind, reference.name);
    let mut controllers = read.iter().filter(|r| r.controller == Some(true));
    if let Some(first) = controllers.next().map(name) {
        for more in controllers {
            let message = format!(
                "Invalid value: {}: Only one reference can have Controller set to true. Found \"true\" in references for \
                 {first} and {}",
                to_json(&read),
                name(more)
            );
            causes.push(invalid("", message));
        }
    }
    causes
}

/// Serializes `value` as JSON, with the fields in Kubernetes' order.
fn to_json(value: &impl Serialize) -> String {
    serde_json::to_string(value).unwrap_or_default()
}

fn validate_reference(reference: &OwnerReference, invalid: &dyn Fn(&str, String) -> Cause) -> Vec<Cause> {
    let mut causes = Vec::new();
    let (group, version) = reference.group_version();
    if version.is_empty() {
        let message = format!("Invalid value: {:?}: version must not be empty", reference.api_version);
        causes.push(invalid(".apiVersion", message));
    }

    let texts = [
        ("kind", &reference.kind),
        ("name", &reference.name),
        ("uid", &reference.uid),
    ];
    for (key, text) in texts {
        if text.is_empty() {
            causes.push(invalid(
                &format!(".{key}"),
                "Invalid value: \"\": must not be empty".into(),
            ));
        }
    }

    if (group, version, reference.kind.as_str()) == ("", "v1", "Event") {
        let message = format!(
            "Invalid value: {}: /v1, Kind=Event is disallowed from being an owner",
            to_json(reference)
        );
        causes.push(invalid("", message));
    }
    causes
}

/// Removes exact duplicates from `references` and returns their UIDs.
pub fn deduplicate(references: &mut Vec<Value>) -> Vec<String> {
    let mut seen = HashSet::new();
    let mut duplicates = Vec::new();
    references.retain(|item| {
        let is_new = seen.insert(item.to_string());
        if !is_new {
            duplicates.push(item["uid"].as_str().unwrap_or_default().to_owned());
        }
        is_new
    });
    duplicates
}

/// Deletion state of an object, as it affects its dependents.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum DeletionState {
    /// Deletion was not requested.
    #[default]
    Live,
    /// Deletion waits for the dependents to be orphaned.
    OrphaningDependents,
    /// Deletion waits for the dependents to be deleted.
    WaitingForDependents,
    /// Deletion waits for other finalizers.
    Terminating,
}

impl DeletionState {
    /// Derives the state from the object's finalizers and from whether its deletion was requested.
    pub fn new<'a>(deleting: bool, finalizers: impl IntoIterator<Item = &'a str>) -> Self {
        if !deleting {
            return Self::Live;
        }
        let mut stage = Self::Terminating;
        for finalizer in finalizers {
            match finalizer {
                FINALIZER_ORPHAN => return Self::OrphaningDependents,
                FINALIZER_FOREGROUND => stage = Self::WaitingForDependents,
                _ => {}
            }
        }
        stage
    }
}

/// State of an object's owner.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum OwnerState {
    /// The owner exists ("solid" in the Kubernetes garbage collector).
    Present,
    /// The owner exists and is waiting for its dependents to be deleted.
    WaitingForDependents,
    /// No object has that name, or it has a different UID.
    Absent,
    /// The kind is unknown or the reference cannot be resolved. The owner may exist.
    Unknown,
}

/// A kind that the management API serves, as the garbage collector sees it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ServedKind {
    /// Names that clients and owner references use.
    pub names: KindName,
    /// Kind under which the objects are stored.
    pub stored_as: KindName,
    /// True if objects can be deleted, and this kind is not an alias of another.
    pub is_deletable: bool,
}

/// Inputs to the garbage collection decision for one object.
#[derive(Clone, Debug)]
pub struct GcInput<'a> {
    /// Deletion state of the object.
    pub stage: DeletionState,
    /// Propagation policy that the object's finalizers request.
    pub policy: Option<Propagation>,
    /// UID and state of each owner.
    pub owners: &'a [(String, OwnerState)],
    /// True if the object has dependents.
    pub has_dependents: bool,
    /// True if a dependent blocks the object's deletion.
    pub is_blocked: bool,
    /// True if a dependent is itself waiting for its dependents, which may indicate a cycle.
    pub in_cycle: bool,
}

/// Action that the garbage collector takes on an object.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum GcAction {
    /// Do nothing.
    Keep,
    /// Remove the references to the owners with these UIDs.
    RemoveOwners(Vec<String>),
    /// Delete the object.
    Delete {
        /// Propagation policy for its dependents.
        policy: Propagation,
        /// If true, first clear `blockOwnerDeletion` on its owner references, to break a possible cycle.
        unblock: bool,
    },
    /// Orphan the dependents, then remove the finalizer.
    Orphan,
    /// Remove the foreground finalizer, because all blocking dependents are deleted.
    RemoveFinalizer,
}

/// Decides what the garbage collector does with an object.
pub fn decide_action(input: &GcInput<'_>) -> GcAction {
    match input.stage {
        DeletionState::OrphaningDependents => return GcAction::Orphan,
        DeletionState::WaitingForDependents if input.is_blocked => return GcAction::Keep,
        DeletionState::WaitingForDependents => return GcAction::RemoveFinalizer,
        // Deletion is already in progress and completes when the finalizers are removed.
        DeletionState::Terminating => return GcAction::Keep,
        DeletionState::Live => {}
    }

    let uids = |wanted: &[OwnerState]| {
        let of_state = input.owners.iter().filter(|(_, state)| wanted.contains(state));
        of_state.map(|(uid, _)| uid.clone()).collect::<Vec<String>>()
    };
    let any = |state: OwnerState| input.owners.iter().any(|(_, s)| *s == state);
    if input.owners.is_empty() || any(OwnerState::Unknown) {
        return GcAction::Keep;
    }

    if any(OwnerState::Present) {
        // Removing the reference to a waiting owner unblocks that owner's deletion.
        let stale = uids(&[OwnerState::Absent, OwnerState::WaitingForDependents]);
        return if stale.is_empty() {
            GcAction::Keep
        } else {
            GcAction::RemoveOwners(stale)
        };
    }

    if any(OwnerState::WaitingForDependents) && input.has_dependents {
        return GcAction::Delete {
            policy: Propagation::Foreground,
            unblock: input.in_cycle,
        };
    }
    GcAction::Delete {
        policy: input.policy.unwrap_or(Propagation::Background),
        unblock: false,
    }
}

/// Returns the propagation policy that an object's finalizers request.
pub fn policy_of<'a>(finalizers: impl IntoIterator<Item = &'a str>) -> Option<Propagation> {
    let mut policy = None;
    for finalizer in finalizers {
        match finalizer {
            FINALIZER_ORPHAN => return Some(Propagation::Orphan),
            FINALIZER_FOREGROUND => policy = Some(Propagation::Foreground),
            _ => {}
        }
    }
    policy
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    #[test]
    fn policies_become_finalizers() {
        use Propagation::{Background, Foreground, Orphan};
        for (existing, policy, want) in [
            (vec![], None, vec![]),
            (vec!["x"], Some(Background), vec!["x"]),
            (vec!["x"], Some(Foreground), vec!["x", "foregroundDeletion"]),
            (
                vec!["foregroundDeletion", "x"],
                Some(Foreground),
                vec!["foregroundDeletion", "x"],
            ),
            (vec!["foregroundDeletion", "x"], Some(Orphan), vec!["x", "orphan"]),
            (vec!["orphan", "x"], None, vec!["orphan", "x"]),
            (vec!["orphan", "x"], Some(Background), vec!["x"]),
        ] {
            assert_eq!(finalizers_for(&existing, policy), want, "{existing:?} {policy:?}");
        }
    }

    #[test]
    fn references_are_validated_as_in_kubernetes() {
        let good = json!([
            { "apiVersion": "v1", "kind": "A", "name": "a", "uid": "1", "controller": true },
            { "apiVersion": "g/v1", "kind": "B", "name": "b", "uid": "2", "blockOwnerDeletion": true },
        ]);
        assert_eq!(validate(&good), []);
        assert_eq!(validate(&Value::Null), []);
        let fields = |bad: Value| validate(&bad).into_iter().map(|f| f.field).collect::<Vec<_>>();
        let empty = json!([{ "apiVersion": "a/b/c" }]);
        let named = |part: &str| format!("metadata.ownerReferences.{part}");
        assert_eq!(fields(empty), ["apiVersion", "kind", "name", "uid"].map(named));
        let whole = ["metadata.ownerReferences"];
        assert_eq!(fields(json!({})), whole);
        assert_eq!(fields(json!(["x"])), whole);
        assert_eq!(
            fields(json!([{ "apiVersion": "v1", "kind": 5, "name": "a", "uid": "1" }])),
            whole
        );
        assert_eq!(
            fields(json!([{ "apiVersion": "v1", "kind": "Event", "name": "a", "uid": "1" }])),
            whole
        );
        let controllers =
            |kind: &str| json!({ "apiVersion": "v1", "kind": kind, "name": "n", "uid": kind, "controller": true });
        let two = validate(&json!([controllers("A"), controllers("B")]));
        assert!(two[0].message.ends_with("for A/n and B/n"), "{two:?}");
        assert_eq!(fields(Value::Array(vec![controllers("A"); MAX_OWNERS + 1])), whole);
    }

    #[test]
    fn duplicate_references_are_removed() {
        let a = json!({ "uid": "1", "name": "a" });
        let b = json!({ "uid": "1", "name": "b" });
        let mut references = vec![a.clone(), b.clone(), a.clone()];
        assert_eq!(deduplicate(&mut references), ["1"]);
        assert_eq!(references, [a, b]);
    }

    fn gc_input(owners: &[(String, OwnerState)]) -> GcInput<'_> {
        GcInput {
            stage: DeletionState::Live,
            policy: None,
            owners,
            has_dependents: false,
            is_blocked: false,
            in_cycle: false,
        }
    }

    fn named(states: &[OwnerState]) -> Vec<(String, OwnerState)> {
        states.iter().enumerate().map(|(n, s)| (n.to_string(), *s)).collect()
    }

    #[test]
    fn object_without_remaining_owner_is_deleted() {
        use OwnerState::{Absent, Present, Unknown, WaitingForDependents};
        let background = GcAction::Delete {
            policy: Propagation::Background,
            unblock: false,
        };
        for (states, want) in [
            (vec![], GcAction::Keep),
            (vec![Present], GcAction::Keep),
            (vec![Absent], background.clone()),
            (vec![Absent, Absent], background.clone()),
            (vec![WaitingForDependents], background.clone()),
            (
                vec![Present, Absent, WaitingForDependents],
                GcAction::RemoveOwners(vec!["1".into(), "2".into()]),
            ),
            // An owner in an unknown state may exist.
            (vec![Absent, Unknown], GcAction::Keep),
        ] {
            assert_eq!(decide_action(&gc_input(&named(&states))), want, "{states:?}");
        }
    }

    #[test]
    fn foreground_deletion_propagates_and_breaks_cycles() {
        let owners = named(&[OwnerState::WaitingForDependents]);
        let foreground = |unblock| GcAction::Delete {
            policy: Propagation::Foreground,
            unblock,
        };
        let deep = GcInput {
            has_dependents: true,
            ..gc_input(&owners)
        };
        assert_eq!(decide_action(&deep), foreground(false));
        let cycle = GcInput { in_cycle: true, ..deep };
        assert_eq!(decide_action(&cycle), foreground(true));
    }

    #[test]
    fn terminating_object_ignores_its_owners() {
        let owners = named(&[OwnerState::Absent]);
        let at = |stage, is_blocked| {
            decide_action(&GcInput {
                stage,
                is_blocked,
                ..gc_input(&owners)
            })
        };
        assert_eq!(at(DeletionState::Terminating, false), GcAction::Keep);
        assert_eq!(at(DeletionState::WaitingForDependents, true), GcAction::Keep);
        assert_eq!(
            at(DeletionState::WaitingForDependents, false),
            GcAction::RemoveFinalizer
        );
        assert_eq!(at(DeletionState::OrphaningDependents, false), GcAction::Orphan);
    }

    #[test]
    fn own_finalizer_selects_the_propagation_policy() {
        let owners = named(&[OwnerState::Absent]);
        let with_finalizer = GcInput {
            policy: policy_of(["x", FINALIZER_ORPHAN]),
            ..gc_input(&owners)
        };
        let want = GcAction::Delete {
            policy: Propagation::Orphan,
            unblock: false,
        };
        assert_eq!(decide_action(&with_finalizer), want);
        assert_eq!(DeletionState::new(true, ["x"]), DeletionState::Terminating);
        assert_eq!(
            DeletionState::new(true, ["x", FINALIZER_FOREGROUND]),
            DeletionState::WaitingForDependents
        );
        assert_eq!(
            DeletionState::new(true, [FINALIZER_FOREGROUND, FINALIZER_ORPHAN]),
            DeletionState::OrphaningDependents
        );
        assert_eq!(DeletionState::new(false, [FINALIZER_ORPHAN]), DeletionState::Live);
    }
}

//! Decides which objects of the past are restored, in which order, and what happens to those that exist.

use super::manifest;
use super::object::{Format, Metadata, Object};
use bytes::Bytes;
use hanse_api::services::namespace_restore::Outcome;
use hanse_api::tenants::config::objects::APPLIED_LABEL;
use hanse_api::tenants::secret_sync::LABEL_PROJECT_SECRET;
use hanse_state::pb::KeyValue;
use serde::Deserialize;
use std::collections::{BTreeMap, BTreeSet};

/// Length of the longest chain of owners that is restored in order. What depends on a longer one needs a repetition.
const MAX_OWNER_DEPTH: usize = 8;
/// Prefix of the labels of the Secrets that the platform creates, such as the Helm releases of apps.
const PLATFORM_LABEL_PREFIX: &str = "hanse.dev/";

/// An object of the past.
pub(super) struct Item {
    pub(super) object: Object,
    /// The resource in its storage key. It stands in for discovery if the kind is no longer served.
    pub(super) stored_resource: String,
    /// The reason why it is not restored.
    pub(super) left_out: Option<&'static str>,
}

/// The objects that a namespace had.
pub(super) struct Plan {
    /// The Namespace itself.
    pub(super) namespace: Object,
    /// Its contents. An item needs only those of earlier waves.
    pub(super) waves: Vec<Vec<Item>>,
    /// True if some values could not be decoded.
    pub(super) has_unreadable: bool,
}

/// The groups in which objects are restored, in order.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Stage {
    /// What bindings, tokens and pods refer to.
    Identities,
    /// What pods need, and what restricts them.
    Configuration,
    /// A pod gets the addresses of the Services that exist when it starts.
    Services,
    /// Workloads, custom resources and all other kinds.
    Workloads,
    /// A new quota rejects all objects until its controller has counted them.
    Quotas,
}

impl Stage {
    fn of(object: &Object) -> Self {
        match object.group_kind() {
            ("", "ServiceAccount") | ("rbac.authorization.k8s.io", "Role") => Self::Identities,
            ("", "ConfigMap" | "LimitRange" | "PersistentVolumeClaim" | "Secret")
            | ("networking.k8s.io", "NetworkPolicy")
            | ("rbac.authorization.k8s.io", "RoleBinding") => Self::Configuration,
            ("", "Service") => Self::Services,
            ("", "ResourceQuota") => Self::Quotas,
            _ => Self::Workloads,
        }
    }
}

impl Plan {
    /// Returns the plan for the `keys` of `namespace`, or `None` if that did not exist.
    pub(super) fn new(namespace: &str, keys: Vec<KeyValue>) -> Option<Self> {
        let mut own = None;
        let mut items = Vec::new();
        let mut has_unreadable = false;
        for stored in keys {
            match Object::decode(&stored.value)
                .filter(is_supported)
                .map(without_stateful_set)
            {
                None => has_unreadable = true,
                Some(object) if object.group_kind() == ("", "Namespace") && object.metadata.name == namespace => {
                    own = Some(object);
                }
                Some(object) if object.metadata.namespace == namespace => items.push(Item {
                    stored_resource: stored_resource(&stored.key),
                    left_out: reason_to_leave_out(&object),
                    object,
                }),
                Some(_) => {}
            }
        }

        leave_out_managed_endpoints(&mut items);
        Some(Self {
            namespace: own?,
            waves: waves(items),
            has_unreadable,
        })
    }
}

/// Returns false for a built-in object that an API server with other flags has stored as JSON. The rules for Secrets,
/// Jobs and others read protobuf, and must not be bypassed.
fn is_supported(object: &Object) -> bool {
    object.format == Format::Protobuf || !matches!(object.group(), "" | "batch")
}

/// Removes a StatefulSet from the owners of a volume claim, so that the claim is restored first, with its old volume.
/// The StatefulSet would create one with an empty volume. It adopts a claim that exists.
fn without_stateful_set(mut object: Object) -> Object {
    if object.group_kind() == ("", "PersistentVolumeClaim") {
        object
            .metadata
            .owner_references
            .retain(|owner| owner.kind != "StatefulSet");
    }
    object
}

/// Returns the resource in a key of the form `.../RESOURCE/NAMESPACE/NAME`.
fn stored_resource(key: &[u8]) -> String {
    let resource = key.rsplit(|byte| *byte == b'/').nth(2);
    String::from_utf8_lossy(resource.unwrap_or_default()).into_owned()
}

fn reason_to_leave_out(object: &Object) -> Option<&'static str> {
    let metadata = &object.metadata;
    let has_controller = metadata.owner_references.iter().any(|owner| owner.controller);
    if metadata.is_deleting {
        Some("it was being deleted")
    } else if has_controller && manifest::volume_name(object).is_some() {
        Some("its controller recreates it, but not with its old volume")
    } else if has_controller {
        Some("its controller recreates it")
    } else if is_of_platform(object) {
        Some("Hanse manages it")
    } else if object.group_kind() == ("coordination.k8s.io", "Lease") {
        Some("its holder recreates it")
    } else if manifest::has_finished(object) {
        Some("it had finished, and would run again")
    } else {
        None
    }
}

fn is_of_platform(object: &Object) -> bool {
    let labels = &object.metadata.labels;
    let has_platform_label = labels.keys().any(|name| name.starts_with(PLATFORM_LABEL_PREFIX));
    labels.contains_key(APPLIED_LABEL) || (object.group_kind() == ("", "Secret") && has_platform_label)
}

/// Leaves out the Endpoints of the Services that have a selector. Unlike EndpointSlices, they name no owner.
fn leave_out_managed_endpoints(items: &mut [Item]) {
    let services = items.iter().filter(|item| manifest::selects_pods(&item.object));
    let names: BTreeSet<String> = services.map(|item| item.object.metadata.name.clone()).collect();

    for item in items {
        if item.object.group_kind() == ("", "Endpoints") && names.contains(&item.object.metadata.name) {
            item.left_out = Some("its controller recreates it");
        }
    }
}

/// Orders `items` by stage, except that an object follows its owners, whose new UIDs it needs.
fn waves(items: Vec<Item>) -> Vec<Vec<Item>> {
    let mut depths: BTreeMap<String, usize> = BTreeMap::new();
    for _ in 0..=MAX_OWNER_DEPTH {
        let mut next = BTreeMap::new();
        for item in &items {
            let metadata = &item.object.metadata;
            let owners = metadata.owner_references.iter();
            let deepest_owner = owners.filter_map(|owner| depths.get(&owner.uid)).max();
            next.insert(metadata.uid.clone(), deepest_owner.map_or(0, |depth| depth + 1));
        }
        depths = next;
    }

    let mut waves: BTreeMap<(usize, Stage), Vec<Item>> = BTreeMap::new();
    for item in items {
        let depth = depths.get(&item.object.metadata.uid).copied().unwrap_or_default();
        waves.entry((depth, Stage::of(&item.object))).or_default().push(item);
    }
    waves.into_values().collect()
}

/// What decides about an object, apart from its own past and present.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Circumstances {
    /// True if the caller has asked to replace the objects that differ.
    pub(super) overwrite: bool,
    /// True if the kind has the subresource `status`.
    pub(super) has_status: bool,
    /// True if the namespace of the past was deleted, even if there is another with its name.
    pub(super) is_new_namespace: bool,
}

/// The next step for an object.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Step {
    /// Create it.
    Create,
    /// Replace the current object, and report this outcome.
    Replace(Outcome),
    /// Change nothing, and report this outcome.
    Keep(Outcome),
    /// Report that the current object has to be gone first.
    AwaitDeletion,
}

/// Returns the step for an object that was `past` and is `current`.
pub(super) fn step(past: &Object, current: Option<&Object>, circumstances: Circumstances) -> Step {
    let Some(current) = current else {
        return Step::Create;
    };

    if current.metadata.is_deleting {
        Step::AwaitDeletion
    } else if is_never_replaced(past)
        || is_never_replaced(current)
        || manifest::is_same(past, current, circumstances.has_status)
    {
        Step::Keep(Outcome::Unchanged)
    } else if circumstances.is_new_namespace && is_blank_default_account(current) {
        // A controller creates it in every new namespace, usually before the restore does.
        Step::Replace(Outcome::Create)
    } else if circumstances.overwrite {
        Step::Replace(Outcome::Overwrite)
    } else {
        Step::Keep(Outcome::Differs)
    }
}

/// Returns true for an object that is bound to what it has started or received, so that its past cannot replace it.
fn is_never_replaced(object: &Object) -> bool {
    match object.group_kind() {
        ("", "PersistentVolumeClaim" | "Pod") | ("batch", "Job") => true,
        ("", "Secret") => {
            let is_synced = object.metadata.labels.contains_key(LABEL_PROJECT_SECRET);
            is_synced || manifest::is_token(object) || is_of_platform(object)
        }
        _ => manifest::finite_status(object).is_some(),
    }
}

fn is_blank_default_account(object: &Object) -> bool {
    let blank = Object {
        metadata: Metadata::default(),
        body: Bytes::new(),
        ..object.clone()
    };
    let is_default_account = object.group_kind() == ("", "ServiceAccount") && object.metadata.name == "default";
    is_default_account && object.is_equivalent(&blank, false)
}

/// How a restored volume claim gets a volume.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Binding {
    /// Its old volume is free for it.
    Old,
    /// Its old volume was retained, and still has the UID of the deleted claim.
    Released,
    /// Its old volume is gone, is about to be, or belongs to another claim.
    New,
}

/// The fields of a PersistentVolume that decide its [`Binding`].
#[derive(Debug, Default, Deserialize)]
#[serde(default)]
pub(super) struct Volume {
    pub(super) metadata: VolumeMetadata,
    spec: VolumeSpec,
}

#[derive(Debug, Default, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub(super) struct VolumeMetadata {
    pub(super) resource_version: String,
    deletion_timestamp: Option<String>,
}

#[derive(Debug, Default, Deserialize)]
#[serde(rename_all = "camelCase", default)]
struct VolumeSpec {
    claim_ref: Option<ClaimRef>,
    persistent_volume_reclaim_policy: String,
}

/// The claim that a volume is bound to or, without a UID, reserved for.
#[derive(Debug, Default, Deserialize)]
#[serde(default)]
struct ClaimRef {
    namespace: String,
    name: String,
    uid: Option<String>,
}

/// Returns the binding of a missing `claim`, given the PersistentVolume that it had, as that is now.
pub(super) fn binding(claim: &Metadata, volume: &Volume) -> Binding {
    if volume.metadata.deletion_timestamp.is_some() {
        return Binding::New;
    }

    let Some(holder) = &volume.spec.claim_ref else {
        return Binding::Old;
    };
    if holder.namespace != claim.namespace || holder.name != claim.name {
        return Binding::New;
    }

    if holder.uid.is_none() {
        Binding::Old
    } else if volume.spec.persistent_volume_reclaim_policy == "Retain" {
        Binding::Released
    } else {
        Binding::New
    }
}

//! The three-way merge of one object. An object or a field that is absent is `null`.
//!
//! The base is the last version that both registries have seen. A write to one registry stores the version of the other
//! as the new base, in the same commit, so no change is ever applied twice.

use std::collections::BTreeSet;

use hanse_api::access::grantors::Grantors;
use hanse_api::event::Event;
use hanse_api::kinds::CLUSTERS;
use hanse_api::tenants::sleep::{SleepStatus, SleepTransition, SleepType, annotations};
use hanse_api::{Timestamp, json};
use serde_json::{Value, json};

use super::kinds::Rule;

/// The fields that only the management group writes under [`Rule::MergedStatus`]. They are large, so bases lack them.
const DESIRED: [&[&str]; 3] = [&["spec"], &["status", "virtualCluster"], &["metadata", "managedFields"]];
/// The fields of `status.sleep` that a sleep or a wake changes together.
const SLEEP_FIELDS: [&str; 7] = [
    "sleepingSince",
    "sleepType",
    "forcedUntil",
    "transition",
    "watchers",
    "lastWake",
    "history",
];
/// Annotation of an event: the UID and the count of the regional event that was last added to it.
const ANNOTATION_COUNTED: &str = "hanse.dev/counted";

/// The three versions of an object or of one of its fields.
#[derive(Clone, Copy)]
pub(super) struct Versions<'a> {
    pub(super) base: &'a Value,
    pub(super) management: &'a Value,
    pub(super) region: &'a Value,
}

impl<'a> Versions<'a> {
    fn map(self, select: impl Fn(&'a Value) -> &'a Value) -> Self {
        Self {
            base: select(self.base),
            management: select(self.management),
            region: select(self.region),
        }
    }
}

/// What to store in one registry, in one commit.
#[derive(Default)]
pub(super) struct Writes {
    pub(super) object: Option<Value>,
    pub(super) base: Option<Value>,
}

/// Returns the writes to the region, and those to the management group, which must come second. With `overwrite`, the
/// region's version does not count.
pub(super) fn plan(rule: Rule, versions: Versions<'_>, overwrite: bool, now: Timestamp) -> [Writes; 2] {
    let Versions {
        base,
        management,
        region,
    } = versions;
    let merged = if overwrite {
        management.clone()
    } else {
        merge(rule, versions, now)
    };
    let (mut down, mut up) = (Writes::default(), Writes::default());
    let is_current = merged == *management || rule == Rule::DownWithoutStatus;
    if rule == Rule::Event {
        down.object = is_current.then_some(Value::Null);
    } else if merged != *region || is_current {
        down.object = (merged != *region).then(|| merged.clone());
        down.base = Some(as_base(rule, management)).filter(|new| new != base);
    }
    if !is_current {
        up.base = Some(as_base(rule, &merged)).filter(|new| new != down.base.as_ref().unwrap_or(base));
        up.object = Some(merged);
    }
    [down, up]
}

fn as_base(rule: Rule, object: &Value) -> Value {
    match rule {
        _ if object.is_null() => Value::Null,
        Rule::Down | Rule::DownWithoutStatus | Rule::Up | Rule::Event => Value::Null,
        Rule::HandedOver => json!({}),
        Rule::Merged => object.clone(),
        Rule::MergedStatus => with_fields(object.clone(), &Value::Null, &DESIRED),
    }
}

fn with_fields(mut object: Value, source: &Value, paths: &[&[&str]]) -> Value {
    paths.iter().for_each(|path| copy_field(&mut object, source, path));
    object
}

pub(super) fn copy_field(target: &mut Value, source: &Value, path: &[&str]) {
    let Some((name, rest)) = path.split_first() else {
        target.clone_from(source);
        return;
    };
    let mut field = target.get_mut(*name).map(Value::take).unwrap_or_default();
    copy_field(&mut field, &source[*name], rest);
    match (target.as_object_mut(), field) {
        (Some(fields), Value::Null) => fields.retain(|other, _| other != name),
        (Some(fields), field) => fields.extend([((*name).to_owned(), field)]),
        (None, Value::Null) => {}
        (None, field) => *target = Value::from_iter([(*name, field)]),
    }
}

fn is_same(a: &Value, b: &Value) -> bool {
    !a.is_null() && !b.is_null() && a["metadata"]["uid"] == b["metadata"]["uid"]
}

pub(super) fn merge(rule: Rule, versions: Versions<'_>, now: Timestamp) -> Value {
    let Versions {
        base,
        management,
        region,
    } = versions;
    match (rule, is_same(management, region)) {
        (Rule::Down, _) | (Rule::DownWithoutStatus | Rule::MergedStatus, false) => management.clone(),
        (Rule::DownWithoutStatus, true) => with_fields(management.clone(), region, &[&["status"]]),
        (Rule::HandedOver, _) if region.is_null() && base.is_null() => management.clone(),
        (Rule::Up | Rule::HandedOver, _) => region.clone(),
        (Rule::Event, _) => add_event(management, region),
        (Rule::MergedStatus, true) => {
            let [ours, theirs] = &[management, region].map(|object| as_base(rule, object));
            let merged = merge_object(Versions {
                base,
                management: ours,
                region: theirs,
            });
            confirm_handover(with_fields(merged, management, &DESIRED))
        }
        (Rule::Merged, true) => merge_object(versions),
        (Rule::Merged, false) if is_same(base, region) => {
            let finalizers = versions.map(|object| &object["metadata"]["finalizers"]);
            if items(finalizers.region)
                .iter()
                .all(|name| items(finalizers.base).contains(name))
            {
                return management.clone();
            }
            // The copy was deleted before it got the finalizer, so the region has a machine to release.
            let mut deleted = region.clone();
            json::merge(&mut deleted, &json!({ "metadata": { "deletionTimestamp": now } }));
            deleted
        }
        (Rule::Merged, false) if region.is_null() && !is_same(base, management) => management.clone(),
        (Rule::Merged, false) => region.clone(),
    }
}

/// Sets `status.store.autonomous` of a tenant cluster that the region has, and clears it after a recall.
fn confirm_handover(mut object: Value) -> Value {
    let delegation = &object["status"]["store"]["delegation"];
    if delegation.is_object() {
        let autonomous = delegation["recalledAt"].is_null().then_some(true);
        json::merge(
            &mut object,
            &json!({ "status": { "store": { "autonomous": autonomous } } }),
        );
    }
    object
}

/// Adds the occurrences of a regional event that the management group has not counted yet.
fn add_event(management: &Value, region: &Value) -> Value {
    let [total, added] =
        [management, region].map(|event| json::decode::<Event>(event).ok().filter(|_| event.is_object()));
    // Both registries report the health of hosts.
    let Some(mut event) = added.filter(|event| event.involved_object.kind != CLUSTERS.kind) else {
        return management.clone();
    };
    let (uid, count) = (event.metadata.uid.clone(), event.count);
    if let Some(total) = total.filter(|total| total.involved_object == event.involved_object) {
        let counted = total.metadata.annotations.get(ANNOTATION_COUNTED);
        let counted = counted.and_then(|text| text.strip_prefix(uid.as_str())?.trim().parse::<i64>().ok());
        let added = count.saturating_sub(counted.unwrap_or(0));
        event.repeat(total, added);
    }
    let counted = format!("{uid} {count}");
    event
        .metadata
        .annotations
        .insert(ANNOTATION_COUNTED.to_owned(), counted);
    json!(event)
}

fn merge_object(versions: Versions<'_>) -> Value {
    let Versions {
        base,
        management,
        region,
    } = versions;
    if management == base || region == base {
        return merge_field(&[], versions, false);
    }
    let [before, requested, actual] = [base, management, region]
        .map(|object| json::decode::<SleepStatus>(&object["status"]["sleep"]).unwrap_or_default());
    let Some(is_granted) = grants_request(&before, &requested, &actual) else {
        return merge_field(&[], versions, false);
    };
    let (mut merged, winner) = (
        merge_field(&[], versions, is_granted),
        if is_granted { management } else { region },
    );
    copy_sleep(&mut merged, winner);
    // The request may assume that the control plane has stopped.
    if is_granted && !actual.is_stopped() {
        let transition = requested
            .sleeping_since
            .map_or(SleepTransition::Restarting, |_| SleepTransition::Stopping);
        json::merge(
            &mut merged,
            &json!({ "status": { "sleep": { "transition": transition } } }),
        );
    }
    merged
}

/// Copies what a sleep or a wake changes together, apart from the conditions.
pub(super) fn copy_sleep(target: &mut Value, source: &Value) {
    for name in SLEEP_FIELDS {
        copy_field(target, source, &["status", "sleep", name]);
    }
    for name in ["phase", "online", "reason", "message"] {
        copy_field(target, source, &["status", name]);
    }
    for name in annotations::STATE {
        copy_field(target, source, &["metadata", "annotations", name]);
    }
}

/// Returns whether the sleep state of the copy replaces that of the region, or `None` if neither has slept or woken.
fn grants_request(before: &SleepStatus, requested: &SleepStatus, actual: &SleepStatus) -> Option<bool> {
    let woken = |sleep: &SleepStatus| sleep.last_wake.as_ref().map(|wake| wake.time);
    let state = |sleep: &SleepStatus| (sleep.sleeping_since, sleep.sleep_type, sleep.forced_until, woken(sleep));
    let time = |sleep: &SleepStatus| sleep.sleeping_since.max(woken(sleep));
    match (state(requested) != state(before), state(actual) != state(before)) {
        (false, false) => None,
        (true, true) => Some(match (requested.sleep_type, actual.sleep_type) {
            (None, None) => false,
            // Nothing that the region did later would have ended such a sleep.
            (Some(SleepType::ForcedDuration), _) | (Some(_), Some(_)) => true,
            _ => time(requested) >= time(actual),
        }),
        (is_requested, _) => Some(is_requested),
    }
}

fn items(list: &Value) -> &[Value] {
    list.as_array().map_or(&[], Vec::as_slice)
}

/// Merges the field at `path`. `is_granted` is true if the copy's sleep or wake takes effect.
fn merge_field(path: &[&str], versions: Versions<'_>, is_granted: bool) -> Value {
    let Versions {
        base,
        management,
        region,
    } = versions;
    let time = |value: &Value| json::decode::<Timestamp>(value).ok();
    let takes_copy = match path {
        _ if management == base || management == region => false,
        _ if region == base => true,
        []
        | ["metadata" | "spec" | "status"]
        | ["metadata", "annotations" | "labels"]
        | [
            "status",
            "sleep" | "placement" | "store" | "deletion" | "unavailableForProjects",
        ] => {
            let objects = [management, region].into_iter().filter_map(Value::as_object);
            let names = BTreeSet::from_iter(objects.flat_map(|fields| fields.keys().map(String::as_str)));
            let fields = names.into_iter().map(|name| {
                let path = Vec::from_iter(path.iter().copied().chain([name]));
                (
                    name,
                    merge_field(&path, versions.map(|object| &object[name]), is_granted),
                )
            });
            return fields.filter(|(_, value)| !value.is_null()).collect();
        }
        ["status", "conditions"] => return merge_list(versions, |item| &item["type"], is_granted),
        ["status", "quarantined"] => return merge_list(versions, |item| &item["claimUID"], false),
        ["metadata", "finalizers"] => return merge_list(versions, |item| item, false),
        ["status", "grantors"] => {
            let decode = |value: &Value| json::decode::<Grantors>(value).unwrap_or_default();
            return json!(Grantors::merge(&decode(base), &decode(management), &decode(region)));
        }
        ["status", "sleep", "lastActivity"] => time(management) > time(region),
        ["spec", "epoch"] => management.as_u64() > region.as_u64(),
        ["metadata", ..]
        | ["spec", "power"]
        | ["status", "store" | "restore" | "deletion" | "snapshots", ..]
        | ["status", "placement", "requestedCluster" | "lossConfirmed"] => true,
        _ => false,
    };
    Value::clone(if takes_copy { management } else { region })
}

/// Merges a list by the `key` of each item. An item changes as a whole.
fn merge_list(versions: Versions<'_>, key: fn(&Value) -> &Value, prefers_copy: bool) -> Value {
    let find = |list: &Value, item: &Value| items(list).iter().find(|other| key(other) == key(item)).cloned();
    let added = items(versions.management)
        .iter()
        .filter(|item| find(versions.region, item).is_none());
    let merged = items(versions.region).iter().chain(added).filter_map(|item| {
        let [base, copy, own] = [versions.base, versions.management, versions.region].map(|list| find(list, item));
        if copy != base && (own == base || prefers_copy) {
            copy
        } else {
            own
        }
    });
    merged.collect()
}

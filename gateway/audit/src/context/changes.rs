//! Describes an update: the action that it amounts to, and the fields that it changes.

use hanse_api::audit_event::{ACTION, AuditEvent, CHANGES, FieldChange};
use hanse_api::json;
use hanse_api::kinds::{
    BACKUP_SCHEDULES, CLUSTER_ACCESSES, CLUSTER_ROLE_TEMPLATES, GPU_RESERVATIONS, KindName, PLACEMENT_POLICIES,
    PRICE_LISTS, PROJECTS, REGIONS, SPACE_INSTANCES, STORE_GROUPS, TEAMS, USERS, VIRTUAL_CLUSTER_INSTANCES,
};
use hanse_api::tenants::VirtualClusterInstance;
use hanse_api::tenants::config::TenantConfig;
use serde_json::Value;
use std::collections::BTreeSet;

/// Maximum size of the annotation. A longer list loses its values and nested paths, and then its last entries.
const MAX_BYTES: usize = 3000;
/// Maximum number of characters in a path or a value.
const MAX_CHARS: usize = 300;
/// Maximum number of fields in one list.
const MAX_FIELDS: usize = 50;
/// Number of segments in the paths of the fields whose values are recorded.
const PUBLIC_DEPTH: usize = 6;
/// Number of segments in all other paths. Below that are the keys of maps, which a template can render from a password.
const DEPTH: usize = 2;
/// Fields of `metadata` that every write changes.
const ROUTINE_FIELDS: [&str; 3] = ["generation", "managedFields", "resourceVersion"];
/// The fields of `spec` whose values are recorded, because they hold only names, amounts and permissions.
const PUBLIC_FIELDS: [(KindName, &str); 11] = [
    (
        PROJECTS,
        "access allowedClusters allowedNodeProfiles allowedNodeTypes allowedTemplates defaultNodeProfile displayName \
         limits members onLostAccess owner placementPolicy quotas requireTemplate residency",
    ),
    (TEAMS, "access clusterRoles displayName groups limits owner users"),
    (USERS, "access clusterRoles disabled groups limits owner suspendedBy"),
    (CLUSTER_ACCESSES, "clusters"),
    (CLUSTER_ROLE_TEMPLATES, "management"),
    (STORE_GROUPS, "class learner region voters"),
    (REGIONS, "drain leaderPreference"),
    (GPU_RESERVATIONS, "end gpus model project start"),
    (
        PLACEMENT_POLICIES,
        "allowedRegions backingStore discardVolumes failback failover preferredRegions",
    ),
    (
        BACKUP_SCHEDULES,
        "historyHours maxBackups retentionDays schedule snapshotDays snapshotHours timezone",
    ),
    (PRICE_LISTS, "controlPlaneHour cpuHour currency gpuHour memoryGiBHour"),
];

/// Adds the action and the changed fields to the event of an update from `old` to `new`.
pub(super) fn annotate(event: &mut AuditEvent, kind: &KindName, old: &Value, new: &Value) {
    if [VIRTUAL_CLUSTER_INSTANCES, SPACE_INSTANCES].contains(kind)
        && let (Ok(old), Ok(new)) = (json::decode(old), json::decode(new))
        && let Some(action) = action(&old, &new)
    {
        event.annotate(ACTION, action);
    }

    let public = PUBLIC_FIELDS.iter().find(|(public, _)| public == kind);
    let mut changes = changed_fields(old, new, public.map_or("", |(_, fields)| fields));
    let encode = |changes: &[FieldChange]| serde_json::json!(changes).to_string();
    let fits = |changes: &[FieldChange]| changes.len() <= MAX_FIELDS && encode(changes).len() <= MAX_BYTES;
    // First leave out the values, and then the last fields.
    if !fits(&changes) {
        changes = changed_fields(old, new, "");
    }
    while !fits(&changes) {
        changes.truncate(changes.len().min(MAX_FIELDS + 1).saturating_sub(2));
        changes.push(FieldChange {
            path: "...".to_owned(),
            ..FieldChange::default()
        });
    }

    if !changes.is_empty() {
        event.annotate(CHANGES, encode(&changes));
    }
}

/// Returns the name of the command that has this effect on a tenant cluster or a space.
fn action(old: &VirtualClusterInstance, new: &VirtualClusterInstance) -> Option<&'static str> {
    let target = &new.status.placement.requested_cluster;
    let has_new_target = !target.is_empty() && *target != old.status.placement.requested_cluster;
    let was_asleep = old.status.is_asleep();
    let is_asleep = new.status.is_asleep();

    if old.spec.owner != new.spec.owner {
        Some("transfer")
    } else if old.spec.access != new.spec.access || old.spec.extra_access_rules != new.spec.extra_access_rules {
        Some("share")
    } else if has_new_target || old.spec.cluster_ref.cluster != new.spec.cluster_ref.cluster {
        Some("move")
    } else if versions(old) != versions(new) {
        Some("upgrade")
    } else if is_asleep && !was_asleep {
        Some("sleep")
    } else if was_asleep && !is_asleep {
        Some("wake")
    } else {
        None
    }
}

/// Returns the requested versions of the template, of Kubernetes and of the chart.
fn versions(instance: &VirtualClusterInstance) -> [Option<String>; 3] {
    let inline = instance.spec.template.as_deref();
    let config = inline.map(TenantConfig::parse).unwrap_or_default();
    let chart = inline.map(|definition| &definition.helm_release.chart.version);
    [
        instance
            .spec
            .template_ref
            .as_ref()
            .map(|template| template.version.clone()),
        config.requested_version(instance).map(str::to_owned),
        instance.spec.settings.chart_version.as_ref().or(chart).cloned(),
    ]
    .map(|version| version.filter(|version| !version.is_empty()))
}

/// Returns the changed fields, those of `spec` first. `public` lists the fields of `spec` that get their values.
fn changed_fields(old: &Value, new: &Value, public: &str) -> Vec<FieldChange> {
    let mut changes = Vec::new();
    let mut sections = Vec::from_iter(changed_keys(old, new));
    sections.sort_by_key(|section| *section != "spec");
    for section in sections {
        let old = &old[section];
        let new = &new[section];
        if !matches!(section, "spec" | "metadata" | "status") {
            walk(&mut changes, section, [old, new], 0, false);
            continue;
        }
        for field in changed_keys(old, new).filter(|field| section != "metadata" || !ROUTINE_FIELDS.contains(field)) {
            let is_public = section == "spec" && public.split_whitespace().any(|name| name == field);
            let path = format!("{section}.{field}");
            let depth = if is_public { PUBLIC_DEPTH - DEPTH } else { 0 };
            walk(&mut changes, &path, [&old[field], &new[field]], depth, is_public);
        }
    }
    changes
}

fn changed_keys<'a>(old: &'a Value, new: &'a Value) -> impl Iterator<Item = &'a str> {
    let keys = [old, new].into_iter().filter_map(Value::as_object).flatten();
    let keys = BTreeSet::from_iter(keys.map(|(key, _)| key.as_str()));
    keys.into_iter().filter(move |key| old[*key] != new[*key])
}

/// Adds the change at `path`, or those of its fields up to `depth` levels below it.
fn walk(changes: &mut Vec<FieldChange>, path: &str, [old, new]: [&Value; 2], depth: usize, is_public: bool) {
    if changes.len() > MAX_FIELDS {
        return;
    }
    if depth > 0 && [old, new].iter().all(|value| value.is_object() || value.is_null()) {
        for key in changed_keys(old, new) {
            walk(
                changes,
                &format!("{path}.{key}"),
                [&old[key], &new[key]],
                depth - 1,
                is_public,
            );
        }
        return;
    }
    let shown = |value, other| is_public.then(|| value_text(value, other)).flatten();
    changes.push(FieldChange {
        path: shortened(path),
        old: shown(old, new),
        new: shown(new, old),
    });
}

/// Returns `value` as text. Of a list, that has only the items that `other` lacks.
fn value_text(value: &Value, other: &Value) -> Option<String> {
    let text = match value {
        Value::Null => return None,
        Value::String(text) => text.clone(),
        Value::Array(items) => {
            let common = BTreeSet::from_iter(other.as_array().into_iter().flatten().map(Value::to_string));
            let own = items.iter().map(Value::to_string).filter(|item| !common.contains(item));
            own.reduce(|all, item| all + ", " + &item)?
        }
        value => value.to_string(),
    };
    Some(shortened(&text))
}

fn shortened(text: &str) -> String {
    match text.char_indices().nth(MAX_CHARS) {
        Some((end, _)) => format!("{}...", &text[..end]),
        None => text.to_owned(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use hanse_api::kinds::{CONFIG_MAPS, NODE_PROVIDERS};
    use serde_json::json;

    fn described(kind: &KindName, old: &Value, new: &Value) -> AuditEvent {
        let mut event = AuditEvent::default();
        annotate(&mut event, kind, old, new);
        event
    }

    #[test]
    fn only_public_fields_have_values() {
        let object = |text: &str, users: &[&str]| {
            json!({
                "metadata": { "labels": { text: text }, "generation": users.len() }, "data": { text: text },
                "spec": { "quotas": { "project": { "pods": users.len() } }, "members": users, "other": { text: text } },
            })
        };
        let old = object("c4n4ry", &["a", "b"]);
        let new = object("c4n4ry2", &["b", "c", "d"]);
        let listed = |kind| Vec::from_iter(described(kind, &old, &new).changes().iter().map(ToString::to_string));
        let hidden = ["spec.members", "spec.other", "spec.quotas", "data", "metadata.labels"];
        for kind in [&NODE_PROVIDERS, &CONFIG_MAPS, &VIRTUAL_CLUSTER_INSTANCES] {
            assert_eq!(listed(kind), hidden);
        }
        let members = r#"spec.members: "a" -> "c", "d""#;
        let pods = "spec.quotas.project.pods: 2 -> 3";
        assert_eq!(
            listed(&PROJECTS),
            [members, "spec.other", pods, "data", "metadata.labels"]
        );
        assert!(
            PUBLIC_FIELDS
                .iter()
                .all(|(kind, _)| !kind.traits.sealed && !kind.traits.secret)
        );
    }

    #[test]
    fn many_changes_are_bounded_and_hide_no_other_field() {
        let many = serde_json::Map::from_iter((0..1000).map(|n| (format!("{n:\u{1}>400}"), json!(n))));
        let new = json!({ "spec": { "quotas": many, "requireTemplate": { "disabled": true } } });
        let event = described(&PROJECTS, &json!({}), &new);
        assert_eq!(
            event.annotation(CHANGES),
            r#"[{"path":"spec.quotas"},{"path":"spec.requireTemplate"}]"#
        );
        let event = described(&PROJECTS, &json!({}), &json!({ "spec": many }));
        assert!(event.annotation(CHANGES).len() <= MAX_BYTES);
        assert_eq!(event.changes().pop().unwrap().path, "...");
    }

    #[test]
    fn updates_of_a_tenant_cluster_are_named() {
        let plain = json!({ "metadata": {} });
        let with = |section: &str, value: Value| json!({ "metadata": {}, section: value });
        let asleep = with(
            "status",
            json!({ "sleep": { "sleepingSince": "2030-01-01T00:00:00Z" } }),
        );
        let values = |values: &str| with("spec", json!({ "template": { "helmRelease": { "values": values } } }));
        for (old, new, expected) in [
            (&plain, asleep.clone(), "sleep"),
            (&asleep, plain.clone(), "wake"),
            (
                &plain,
                with("status", json!({ "placement": { "requestedCluster": "us" } })),
                "move",
            ),
            (
                &plain,
                with("spec", json!({ "templateRef": { "version": "1.1.0" } })),
                "upgrade",
            ),
            (
                &plain,
                values("controlPlane: {distro: {k8s: {version: v1.34.0}}}"),
                "upgrade",
            ),
            (&plain, with("spec", json!({ "owner": { "user": "bob" } })), "transfer"),
            (
                &plain,
                with("spec", json!({ "extraAccessRules": [{ "users": ["bob"] }] })),
                "share",
            ),
            (&plain, values("sleep: {}"), ""),
        ] {
            let event = described(&VIRTUAL_CLUSTER_INSTANCES, old, &new);
            assert_eq!(event.annotation(ACTION), expected, "{new}");
        }
    }
}

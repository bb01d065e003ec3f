//! API discovery: `/api`, `/apis` and the paths below them, in the legacy and the aggregated format.

use crate::negotiation::ResponseFormat;
use crate::served_kinds::ServedKinds;
use serde_json::{Value, json};

/// Media type of aggregated discovery.
pub(crate) const AGGREGATED_MEDIA_TYPE: &str = "application/json;g=apidiscovery.k8s.io;v=v2;as=APIGroupDiscoveryList";

/// Returns the discovery document at `path`, if there is one.
pub fn document(served_kinds: &ServedKinds, path: &str, form: ResponseFormat) -> Option<Value> {
    let parts: Vec<&str> = path.split('/').filter(|p| !p.is_empty()).collect();
    match (parts.as_slice(), form) {
        (["api"], ResponseFormat::Discovery) => Some(aggregated(served_kinds, &[""])),
        (["apis"], ResponseFormat::Discovery) => Some(aggregated(served_kinds, &served_kinds.groups())),
        (["api"], _) => Some(json!({ "kind": "APIVersions", "versions": ["v1"], "serverAddressByClientCIDRs": [] })),
        (["apis"], _) => {
            let groups: Vec<Value> = served_kinds.groups().into_iter().map(group).collect();
            Some(json!({ "kind": "APIGroupList", "apiVersion": "v1", "groups": groups }))
        }
        (["api", "v1"], _) => Some(resources(served_kinds, "", "v1")),
        (["apis", name], _) if served_kinds.groups().contains(name) => {
            let mut group = group(name);
            group["kind"] = "APIGroup".into();
            group["apiVersion"] = "v1".into();
            Some(group)
        }
        (["apis", name, version @ "v1"], _) if served_kinds.groups().contains(name) => {
            Some(resources(served_kinds, name, version))
        }
        ([], _) => Some(json!({ "paths": paths(served_kinds) })),
        _ => None,
    }
}

fn paths(served_kinds: &ServedKinds) -> Vec<String> {
    let mut paths: Vec<String> = ["/api", "/api/v1", "/apis", "/openapi/v2", "/openapi/v3", "/version"]
        .map(str::to_owned)
        .into();
    paths.extend(
        served_kinds
            .groups()
            .into_iter()
            .flat_map(|g| [format!("/apis/{g}"), format!("/apis/{g}/v1")]),
    );
    paths.sort();
    paths
}

fn group(name: &str) -> Value {
    let version = json!({ "groupVersion": format!("{name}/v1"), "version": "v1" });
    json!({ "name": name, "versions": [version], "preferredVersion": version })
}

fn resources(served_kinds: &ServedKinds, group: &str, version: &str) -> Value {
    let mut list = Vec::new();
    for kind in served_kinds.kinds_of(group) {
        let names = kind.names();
        list.push(json!({
            "name": names.plural, "singularName": kind.info().singular(),
            "namespaced": names.namespaced, "kind": names.kind,
            "verbs": kind.info().verbs, "shortNames": kind.info().short_names, "categories": kind.info().categories,
        }));

        let entry = |sub: &str, kind: &str, verbs: &[&str]| {
            json!({
                "name": format!("{}/{sub}", names.plural), "singularName": "", "namespaced": names.namespaced, "kind": kind,
                "verbs": verbs,
            })
        };
        if kind.info().has_status {
            list.push(entry("status", names.kind, STATUS_VERBS));
        }
        for subresource in kind.subresources() {
            list.push(entry(subresource.name, subresource.kind, subresource.verbs));
        }
    }

    list.extend(served_kinds.special_resources(group).map(|s| {
        json!({ "name": s.plural, "singularName": s.singular, "namespaced": false, "kind": s.kind, "verbs": s.verbs })
    }));

    let group_version = if group.is_empty() {
        version.to_owned()
    } else {
        format!("{group}/{version}")
    };
    json!({ "kind": "APIResourceList", "apiVersion": "v1", "groupVersion": group_version, "resources": list })
}

/// Verbs of `/status`.
pub const STATUS_VERBS: &[&str] = &["get", "patch", "update"];

fn aggregated(served_kinds: &ServedKinds, groups: &[&str]) -> Value {
    let items: Vec<Value> = groups.iter().map(|g| aggregated_group(served_kinds, g)).collect();
    json!({ "kind": "APIGroupDiscoveryList", "apiVersion": "apidiscovery.k8s.io/v2", "metadata": {}, "items": items })
}

fn aggregated_group(served_kinds: &ServedKinds, group: &str) -> Value {
    let gvk = |kind: &str| json!({ "group": group, "version": "v1", "kind": kind });
    let entry = |name: &str, kind: &str, verbs: &[&str]| {
        let response_kind = gvk(kind);
        json!({ "subresource": name, "responseKind": response_kind, "verbs": verbs })
    };

    let mut resources = Vec::new();
    for kind in served_kinds.kinds_of(group) {
        let names = kind.names();
        let mut subresources = Vec::new();
        for subresource in kind.subresources() {
            subresources.push(entry(subresource.name, subresource.kind, subresource.verbs));
        }
        if kind.info().has_status {
            subresources.push(entry("status", names.kind, STATUS_VERBS));
        }

        resources.push(json!({
            "resource": names.plural,
            "responseKind": gvk(names.kind),
            "scope": if names.namespaced { "Namespaced" } else { "Cluster" },
            "singularResource": kind.info().singular(),
            "verbs": kind.info().verbs,
            "shortNames": kind.info().short_names,
            "categories": kind.info().categories,
            "subresources": subresources,
        }));
    }

    resources.extend(served_kinds.special_resources(group).map(|s| {
        json!({
            "resource": s.plural, "responseKind": gvk(s.kind), "scope": "Cluster", "singularResource": s.singular,
            "verbs": s.verbs,
        })
    }));

    let metadata = if group.is_empty() {
        json!({})
    } else {
        json!({ "name": group })
    };
    json!({ "metadata": metadata, "versions": [{ "version": "v1", "resources": resources, "freshness": "Current" }] })
}

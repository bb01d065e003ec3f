//! API discovery: `/api`, `/apis` and the paths below them, in the legacy and the aggregated format.

use crate::negotiation::ResponseFormat;
use crate::served_kinds::ServedKinds;
use serde_json::{Value, json};

/// Media type of aggregated discovery.
pub(crate) const AGGREGATED_MEDIA_TYPE: &str = "application/json;g=apidiscovery.k8s.io;v=v2;as=APIGroupDiscoveryList";

/// Returns the discovery document at `path`, if there is one.
pub fn document(registry: &ServedKinds, path: &str, form: ResponseFormat) -> Option<Value> {
    let parts: Vec<&str> = path.split('/').filter(|p| !p.is_empty()).collect();
    match (parts.as_slice(), form) {
        (["api"], ResponseFormat::Discovery) => Some(aggregated(registry, &[""])),
        (["apis"], ResponseFormat::Discovery) => Some(aggregated(registry, &registry.groups())),
        (["api"], _) => Some(json!({ "kind": "APIVersions", "versions": ["v1"], "serverAddressByClientCIDRs": [] })),
        (["apis"], _) => {
            let groups: Vec<Value> = registry.groups().into_iter().map(group).collect();
            Some(json!({ "kind": "APIGroupList", "apiVersion": "v1", "groups": groups }))
        }
        (["api", "v1"], _) => Some(resources(registry, "", "v1")),
        (["apis", name], _) if registry.groups().contains(name) => {
            let mut group = group(name);
            group["kind"] = "APIGroup".into();
            group["apiVersion"] = "v1".into();
            Some(group)
        }
        (["apis", name, version @ "v1"], _) if registry.groups().contains(name) => {
            Some(resources(registry, name, version))
        }
        ([], _) => Some(json!({ "paths": paths(registry, ) })),
        _ => None,
    }
}

fn paths(registry: &ServedKinds) -> Vec<String> {
    let mut paths: Vec<String> = ["/api", "/api/v1", "/apis", "/openapi/v2", "/openapi/v3", "/version"]
        .map(str::to_owned)
        .into();
    paths.extend(
        registry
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

fn resources(registry: &ServedKinds, group: &str, version: &str) -> Value {
    let mut list = Vec::new();
    for kind in registry.kinds_of(group) {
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
        list.extend(kind.subresources().iter().map(|s| entry(s.name, s.kind, s.verbs)));
    }
    list.extend(registry.special_resources(group).map(|s| {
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

fn aggregated(registry: &ServedKinds, groups: &[&str]) -> Value {
    let items: Vec<Value> = groups.iter().map(|g| aggregated_group(registry, g)).collect();
    json!({ "kind": "APIGroupDiscoveryList", "apiVersion": "apidiscovery.k8s.io/v2", "metadata": {}, "items": items })
}

fn aggregated_group(registry: &ServedKinds, group: &str) -> Value {
    let gvk = |kind: &str| json!({ "group": group, "version": "v1", "kind": kind });
    let mut resources = Vec::new();
    for kind in registry.kinds_of(group) {
        let names = kind.names();
        let sub = |name: &str, response_kind: &str, verbs: &[&str]| json!({ "subresource": name, "responseKind": gvk(response_kind), "verbs": verbs });
        let mut subresources: Vec<Value> = kind
            .subresources()
            .iter()
            .map(|s| sub(s.name, s.kind, s.verbs))
            .collect();
        if kind.info().has_status {
            subresources.push(sub("status", names.kind, STATUS_VERBS));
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
    resources.extend(registry.special_resources(group).map(|s| {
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

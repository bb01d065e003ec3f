//! Verbs and kinds for access reviews. A kind is resolved by its short name or through API discovery.

use crate::client::ManagementClient;
use crate::error::{Error, Result};
use crate::suggest;
use futures::future::join_all;
use hanse_api::kinds::{
    CLUSTER_ACCESSES, CLUSTER_ROLE_TEMPLATES, CLUSTERS, IDENTITIES, KindName, OIDC_CLIENTS, PROJECT_SECRETS, PROJECTS,
    REGIONS, SERVERS, SHARED_SECRETS, STORAGE_ACCESS_KEYS, TEAMS, USERS, VIRTUAL_CLUSTER_INSTANCES,
    VIRTUAL_CLUSTER_TEMPLATES,
};
use serde::Deserialize;
use serde_json::Value;

/// Kinds that have a short name.
const KINDS: &[(&str, &KindName)] = &[
    ("tenant", &VIRTUAL_CLUSTER_INSTANCES),
    ("template", &VIRTUAL_CLUSTER_TEMPLATES),
    ("project", &PROJECTS),
    ("cluster", &CLUSTERS),
    ("user", &USERS),
    ("team", &TEAMS),
    ("role", &CLUSTER_ROLE_TEMPLATES),
    ("key", &STORAGE_ACCESS_KEYS),
    ("region", &REGIONS),
    ("server", &SERVERS),
    ("secret", &PROJECT_SECRETS),
    ("sharedsecret", &SHARED_SECRETS),
    ("clusteraccess", &CLUSTER_ACCESSES),
    ("identity", &IDENTITIES),
    ("client", &OIDC_CLIENTS),
];

/// Verbs that a permission can grant.
const VERBS: &[&str] = &[
    "get",
    "list",
    "watch",
    "create",
    "update",
    "patch",
    "delete",
    "deletecollection",
    "use",
    "bind",
    "escalate",
    "impersonate",
];

/// Maximum number of API groups queried during discovery.
const MAX_GROUPS: usize = 50;
/// Root path of the management API.
const API_ROOT: &str = "/kubernetes/management";

/// A resource type, as named in an access review.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Resource {
    pub(super) group: String,
    pub(super) version: String,
    pub(super) plural: String,
    pub(super) namespaced: bool,
}

impl Resource {
    fn from_kind(kind: &KindName) -> Self {
        Self {
            group: kind.group.to_owned(),
            version: kind.version.to_owned(),
            plural: kind.plural.to_owned(),
            namespaced: kind.namespaced,
        }
    }
}

/// Rejects an unknown verb.
pub(super) fn check_verb(verb: &str) -> Result<()> {
    if VERBS.contains(&verb) {
        return Ok(());
    }
    Err(unknown_name("verb", verb, VERBS))
}

fn unknown_name(noun: &str, input: &str, valid: &[&str]) -> Error {
    let suggestion = suggest::did_you_mean(input, valid);
    let all = format!("the {noun}s are: {}", valid.join(", "));
    let hint = suggestion.map_or(all.clone(), |suggestion| format!("{suggestion} {all}"));
    Error::usage(format!("there is no {noun} {input:?}")).with_hint(hint)
}

/// Resolves `name` among the kinds that have a short name.
pub(super) fn find_builtin(name: &str) -> Option<Resource> {
    let query = name.to_ascii_lowercase();
    let matches = |(short, kind): &&(&str, &KindName)| {
        query == *short
            || query == format!("{short}s")
            || query == kind.plural
            || query == kind.kind.to_ascii_lowercase()
    };
    KINDS.iter().find(matches).map(|(_, kind)| Resource::from_kind(kind))
}

/// `metav1.APIResource`.
#[derive(Clone, Debug, Default, Deserialize)]
#[serde(rename_all = "camelCase", default)]
struct DiscoveredResource {
    name: String,
    singular_name: String,
    kind: String,
    namespaced: bool,
    short_names: Vec<String>,
}

impl DiscoveredResource {
    fn has_name(&self, query: &str, group: &str) -> bool {
        query == self.name
            || query == self.singular_name
            || query == self.kind.to_ascii_lowercase()
            || self.short_names.iter().any(|short| short == query)
            || query.split_once('.') == Some((self.name.as_str(), group))
    }
}

/// Resolves a kind by name. If it is unknown, the error suggests similar names.
pub(super) async fn find(management: &ManagementClient, name: &str) -> Result<Resource> {
    if let Some(builtin) = find_builtin(name) {
        return Ok(builtin);
    }
    let query = name.to_ascii_lowercase();
    let discovered = discover(management).await;
    for (group_version, resource) in &discovered {
        let (group, version) = group_version.split_once('/').unwrap_or(("", group_version));
        if resource.has_name(&query, group) {
            return Ok(Resource {
                group: group.to_owned(),
                version: version.to_owned(),
                plural: resource.name.clone(),
                namespaced: resource.namespaced,
            });
        }
    }
    let mut names: Vec<&str> = KINDS.iter().map(|(short, _)| *short).collect();
    for (_, resource) in &discovered {
        if find_builtin(&resource.name).is_none() && !names.contains(&resource.name.as_str()) {
            names.push(&resource.name);
        }
    }
    Err(unknown_name("kind", name, &names))
}

/// Returns all resources from API discovery, each with its group and version. Groups that cannot be fetched are
/// skipped.
async fn discover(management: &ManagementClient) -> Vec<(String, DiscoveredResource)> {
    let groups: Value = management.fetch(&format!("{API_ROOT}/apis")).await.unwrap_or_default();
    let groups = groups["groups"].as_array().map(Vec::as_slice).unwrap_or_default();
    let versions = groups
        .iter()
        .filter_map(|group| group["versions"][0]["groupVersion"].as_str());
    let roots = versions
        .take(MAX_GROUPS)
        .map(|version| format!("{API_ROOT}/apis/{version}"));
    let roots: Vec<String> = std::iter::once(format!("{API_ROOT}/api/v1")).chain(roots).collect();
    let lists = join_all(roots.iter().map(|root| management.fetch::<Value>(root))).await;
    let mut all = Vec::new();
    for list in lists.into_iter().flatten() {
        let version = list["groupVersion"].as_str().unwrap_or_default();
        let items = list["resources"].as_array().map(Vec::as_slice).unwrap_or_default();
        let items = items
            .iter()
            .filter_map(|item| DiscoveredResource::deserialize(item).ok());
        // Skip subresources.
        let items = items.filter(|item| !item.name.contains('/'));
        all.extend(items.map(|item| (version.to_owned(), item)));
    }
    all
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn unknown_verb_or_kind_gets_suggestions() {
        assert!(check_verb("use").is_ok());
        let error = check_verb("crate").unwrap_err();
        assert_eq!(error.to_string(), "there is no verb \"crate\"");
        assert!(
            error
                .hint()
                .unwrap()
                .starts_with("did you mean create? the verbs are: get, ")
        );
        assert!(check_verb("*").is_err());
        let names = ["tenant", "configmaps"];
        let error = unknown_name("kind", "tenat", &names);
        assert_eq!(
            error.hint(),
            Some("did you mean tenant? the kinds are: tenant, configmaps")
        );
    }

    #[test]
    fn kinds_are_found_by_any_name() {
        for name in ["tenant", "tenants", "virtualclusterinstances", "VirtualClusterInstance"] {
            assert_eq!(find_builtin(name).unwrap().plural, "virtualclusterinstances", "{name}");
        }
        let lease = DiscoveredResource {
            name: "leases".into(),
            singular_name: "lease".into(),
            kind: "Lease".into(),
            short_names: vec!["ls".into()],
            ..DiscoveredResource::default()
        };
        for name in ["leases", "lease", "ls", "leases.coordination.k8s.io"] {
            assert!(lease.has_name(name, "coordination.k8s.io"), "{name}");
        }
        assert!(!lease.has_name("leases.apps", "coordination.k8s.io"));
    }
}

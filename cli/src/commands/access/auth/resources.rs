//! Verbs and kinds for access reviews. A kind is resolved by its short name or through API discovery.

use crate::client::ManagementClient;
use crate::suggest;
use futures::future::join_all;
use hanse_api::kinds::{
    CLUSTER_ACCESSES, CLUSTER_ROLE_TEMPLATES, CLUSTERS, IDENTITIES, KindName, OIDC_CLIENTS, PROJECT_SECRETS, PROJECTS,
    REGIONS, SERVERS, SHARED_SECRETS, STORAGE_ACCESS_KEYS, TEAMS, USERS, VIRTUAL_CLUSTER_INSTANCES,
    VIRTUAL_CLUSTER_TEMPLATES,
};
use hanse_local::error::{Error, Result};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::{APIGroupList, APIResource, APIResourceList};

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

fn has_name(resource: &APIResource, query: &str, group: &str) -> bool {
    query == resource.name
        || query == resource.singular_name
        || query == resource.kind.to_ascii_lowercase()
        || resource.short_names.iter().flatten().any(|short| short == query)
        || query.split_once('.') == Some((resource.name.as_str(), group))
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
        if has_name(resource, &query, group) {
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
async fn discover(management: &ManagementClient) -> Vec<(String, APIResource)> {
    let list: APIGroupList = management.fetch(&format!("{API_ROOT}/apis")).await.unwrap_or_default();

    let mut roots = vec![format!("{API_ROOT}/api/v1")];
    let versions = list.groups.iter().filter_map(|group| group.versions.first());
    for version in versions.take(MAX_GROUPS) {
        roots.push(format!("{API_ROOT}/apis/{}", version.group_version));
    }
    let lists = join_all(roots.iter().map(|root| management.fetch::<APIResourceList>(root))).await;

    let mut all = Vec::new();
    for list in lists.into_iter().flatten() {
        // Skip subresources.
        let items = list.resources.into_iter().filter(|item| !item.name.contains('/'));
        all.extend(items.map(|item| (list.group_version.clone(), item)));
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
        let lease = APIResource {
            name: "leases".into(),
            singular_name: "lease".into(),
            kind: "Lease".into(),
            short_names: Some(vec!["ls".into()]),
            ..APIResource::default()
        };
        for name in ["leases", "lease", "ls", "leases.coordination.k8s.io"] {
            assert!(has_name(&lease, name, "coordination.k8s.io"), "{name}");
        }
        assert!(!has_name(&lease, "leases.apps", "coordination.k8s.io"));
    }
}

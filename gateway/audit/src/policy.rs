//! Audit policy: rules that select which requests are audited, and in how much detail. They have the form of an
//! `audit.k8s.io/v1` Policy, and the first matching rule applies.
//!
//! A rule can raise or lower the default level (see [`super`]), with two exceptions. A change to a management API
//! object always has an event at `Metadata` level or higher, because it is committed together with its link in the
//! chain. The bodies of secret resources are never recorded.

pub use hanse_api::audit_event::{AuditLevel, AuditStage};
use hanse_api::kinds::{self, KindName, LOFT_GROUP, STORAGE_GROUP};
use hanse_apiserver::request_info::RequestInfo;
use hanse_apiserver::served_kinds::ServedKinds;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use std::sync::Arc;

/// Subresources of any kind whose bodies are never recorded.
const SECRET_SUBRESOURCES: &[&str] = &[
    "accesskey",
    "agentconfig",
    "enrolmenttoken",
    "kubeconfig",
    "nodetoken",
    "profile",
    "token",
];

/// Default of `audit.proxied_events_per_minute`.
pub(crate) const DEFAULT_PROXIED_EVENTS_PER_MINUTE: u32 = 120;

/// Target API of a request. The names are those of vCluster Platform.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub enum AuditTarget {
    /// The management API.
    Management,
    /// The API of a connected cluster.
    Cluster,
    /// The API of a tenant cluster.
    ProjectVCluster,
    /// The namespace of a space.
    ProjectSpace,
}

/// Resources of one API group, like `GroupResources` in `audit.k8s.io/v1`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields, default, rename_all = "camelCase")]
pub struct AuditResources {
    /// API group. Empty means the core group.
    pub group: String,
    /// Resource patterns: `pods`, `pods/log`, `pods/*`, `*/log` or `*`. An empty list matches all resources.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub resources: Vec<String>,
    /// Object names. An empty list matches all objects.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub resource_names: Vec<String>,
}

/// An audit rule, like `PolicyRule` in `audit.k8s.io/v1`. A request matches if it matches every list. An empty list
/// matches all requests.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields, rename_all = "camelCase")]
pub struct AuditRule {
    /// Level at which matching requests are recorded.
    pub level: AuditLevel,
    /// Names of authenticated users, before impersonation.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub users: Vec<String>,
    /// Groups. The user must be in at least one of them.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub user_groups: Vec<String>,
    /// Verbs, such as `get` or `create`.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub verbs: Vec<String>,
    /// Namespaces. The empty string matches cluster-scoped resources. If set, only resource requests match.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub namespaces: Vec<String>,
    /// Non-resource paths. A trailing `*` matches any suffix. If set, only non-resource requests match.
    #[serde(default, rename = "nonResourceURLs", skip_serializing_if = "Vec::is_empty")]
    pub non_resource_urls: Vec<String>,
    /// Target APIs.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub request_targets: Vec<AuditTarget>,
    /// Connected clusters whose API is the target.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub clusters: Vec<String>,
    /// Stages for which no event is recorded.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub omit_stages: Vec<AuditStage>,
    /// Resources. If set, only requests for these resources match.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub resources: Vec<AuditResources>,
}

impl AuditRule {
    /// Validates the rule and returns the key and message of each error.
    pub fn validate(&self) -> Vec<(&'static str, &'static str)> {
        let mut errors = Vec::new();

        let has_resources = !self.resources.is_empty() || !self.namespaces.is_empty();
        if has_resources && !self.non_resource_urls.is_empty() {
            errors.push((
                "nonResourceURLs",
                "cannot be combined with resources or namespaces: use two rules",
            ));
        }

        let is_valid_url =
            |url: &String| url == "*" || url.starts_with('/') && !url.trim_end_matches('*').contains('*');
        if !self.non_resource_urls.iter().all(is_valid_url) {
            errors.push((
                "nonResourceURLs",
                "must be * or start with /, and may contain * only at the end",
            ));
        }

        let has_only_names = |rule: &AuditResources| !rule.resource_names.is_empty() && rule.resources.is_empty();
        if self.resources.iter().any(has_only_names) {
            errors.push(("resources.resourceNames", "requires resources to be set"));
        }
        errors
    }

    fn matches(&self, request: &RequestAttributes<'_>) -> bool {
        let has = |list: &[String], text: &str| list.is_empty() || list.iter().any(|one| one == text);
        let in_group = self.user_groups.is_empty() || self.user_groups.iter().any(|g| request.groups.contains(g));
        let target = request
            .target
            .is_some_and(|target| self.request_targets.contains(&target));
        has(&self.users, request.user)
            && in_group
            && has(&self.verbs, request.verb)
            && (self.request_targets.is_empty() || target)
            && has(&self.clusters, request.cluster)
            && self.matches_resource_or_path(request)
    }

    fn matches_resource_or_path(&self, request: &RequestAttributes<'_>) -> bool {
        if !self.resources.is_empty() || !self.namespaces.is_empty() {
            return request.info.is_some_and(|info| {
                let namespace = self.namespaces.is_empty() || self.namespaces.contains(&info.namespace);
                let resource = self.resources.is_empty() || self.resources.iter().any(|r| r.matches_request(info));
                info.is_resource && namespace && resource
            });
        }
        let resource = request.info.is_some_and(|info| info.is_resource);
        self.non_resource_urls.is_empty()
            || !resource && self.non_resource_urls.iter().any(|url| matches_path(url, request.path))
    }
}

impl AuditResources {
    fn matches_request(&self, info: &RequestInfo) -> bool {
        let full_name = if info.subresource.is_empty() {
            info.resource.clone()
        } else {
            format!("{}/{}", info.resource, info.subresource)
        };
        let matches = |pattern: &String| match pattern.split_once('/') {
            _ if *pattern == full_name || pattern == "*" => true,
            Some(("*", part)) => !part.is_empty() && part == info.subresource,
            Some((resource, "*")) => resource == info.resource,
            _ => false,
        };
        let named = self.resource_names.is_empty() || self.resource_names.contains(&info.name);
        self.group == info.group && named && (self.resources.is_empty() || self.resources.iter().any(matches))
    }
}

/// Returns true if `path` matches `pattern`. Only a trailing `*` is a wildcard.
fn matches_path(pattern: &str, path: &str) -> bool {
    match pattern.strip_suffix('*') {
        Some(prefix) => path.starts_with(prefix),
        None => path == pattern,
    }
}

/// Attributes of a request that rules match on.
#[derive(Clone, Copy, Debug)]
pub(crate) struct RequestAttributes<'a> {
    /// The kinds of the management API.
    pub(crate) served_kinds: &'a ServedKinds,
    pub(crate) user: &'a str,
    pub(crate) groups: &'a [String],
    pub(crate) verb: &'a str,
    /// `None` for requests that are not API requests, such as logins.
    pub(crate) target: Option<AuditTarget>,
    /// Name of the connected cluster, if its API is the target.
    pub(crate) cluster: &'a str,
    pub(crate) info: Option<&'a RequestInfo>,
    /// Path relative to the root of the target API.
    pub(crate) path: &'a str,
}

impl RequestAttributes<'_> {
    /// Returns true if bodies may be recorded. Proxied bodies are streamed, and auditing them is left to the upstream
    /// API server.
    fn may_record_bodies(&self) -> bool {
        let secret = |info: &RequestInfo| is_secret(self.served_kinds, &info.group, &info.resource, &info.subresource);
        self.target == Some(AuditTarget::Management) && !self.info.is_some_and(secret)
    }
}

/// Returns true if the bodies of a management API resource are never recorded, regardless of the rules.
fn is_secret(served_kinds: &ServedKinds, group: &str, resource: &str, subresource: &str) -> bool {
    let kind = served_kinds.kinds.iter().find(|kind| {
        let names = kind.names();
        (names.group, names.plural) == (group, resource)
    });
    // The storage group serves the same objects.
    let group = if group == STORAGE_GROUP { LOFT_GROUP } else { group };
    kinds::find(group, resource).is_some_and(|kind| kind.traits.secret)
        || SECRET_SUBRESOURCES.contains(&subresource)
        || kind.is_some_and(|kind| kind.info().secret_field.is_some())
}

/// Returns true if objects of a kind are never recorded, regardless of the rules, because they are secret or not
/// served.
pub(crate) fn is_hidden(served_kinds: &ServedKinds, kind: &KindName) -> bool {
    let served = served_kinds.kinds.iter().any(|served| served.stored_as() == kind);
    !served || is_secret(served_kinds, kind.group, kind.plural, "")
}

/// Level and omitted stages of the rule that matched a request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct RuleMatch<'a> {
    pub(crate) level: AuditLevel,
    omit_stages: &'a [AuditStage],
}

impl RuleMatch<'_> {
    /// Returns true if an event is recorded at `stage`.
    pub(crate) fn records_stage(&self, stage: AuditStage) -> bool {
        self.level > AuditLevel::None && !self.omit_stages.contains(&stage)
    }
}

/// The audit rules of an installation. Cheap to clone.
#[derive(Clone, Debug, Default)]
pub struct AuditPolicy {
    rules: Arc<[AuditRule]>,
    pub(crate) max_body: usize,
    /// `None` selects the default.
    proxied_events_per_minute: Option<u32>,
}

impl AuditPolicy {
    /// Creates a policy from validated rules and the maximum size of a recorded body in bytes.
    pub(crate) fn new(rules: Vec<AuditRule>, max_body: usize) -> Self {
        Self {
            rules: rules.into(),
            max_body,
            proxied_events_per_minute: None,
        }
    }

    /// Sets the budget of each account for events about proxied requests.
    pub(crate) const fn with_proxied_events_per_minute(mut self, events: u32) -> Self {
        self.proxied_events_per_minute = Some(events);
        self
    }

    /// Returns the budget of each account for events about proxied requests.
    pub(crate) fn proxied_events_per_minute(&self) -> u32 {
        self.proxied_events_per_minute
            .unwrap_or(DEFAULT_PROXIED_EVENTS_PER_MINUTE)
    }

    /// Returns true if there are no rules.
    pub fn is_empty(&self) -> bool {
        self.rules.is_empty()
    }

    /// Returns the result of the first matching rule, if any.
    pub(crate) fn match_request(&self, request: &RequestAttributes<'_>) -> Option<RuleMatch<'_>> {
        let rule = self.rules.iter().find(|rule| rule.matches(request))?;
        let max_level = if request.may_record_bodies() {
            AuditLevel::RequestResponse
        } else {
            AuditLevel::Metadata
        };
        Some(RuleMatch {
            level: rule.level.min(max_level),
            omit_stages: &rule.omit_stages,
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use hanse_api::kinds::{PROJECT_SECRETS, SECRETS, SHARED_SECRETS};
    use hanse_apiserver::kind::{Kind, KindInfo};
    use hanse_apiserver::query::Query;
    use hanse_apiserver::request_info;
    use serde_json::{Value, json};

    fn policy(rules: Value) -> AuditPolicy {
        AuditPolicy::new(serde_json::from_value(rules).unwrap(), 1000)
    }

    /// A kind with a secret field.
    struct Secret(KindInfo);

    impl Kind for Secret {
        fn info(&self) -> &KindInfo {
            &self.0
        }
    }

    fn secret(names: &'static KindName) -> &'static dyn Kind {
        Box::leak(Box::new(Secret(KindInfo {
            secret_field: Some("data"),
            ..KindInfo::new(names)
        })))
    }

    fn level_at(policy: &AuditPolicy, target: AuditTarget, method: &str, path: &str) -> String {
        let info = request_info::parse(path, &method.parse().unwrap(), &Query::default()).unwrap();
        let served_kinds = ServedKinds {
            kinds: vec![secret(&PROJECT_SECRETS), secret(&SHARED_SECRETS), secret(&SECRETS)],
            special: &[],
        };
        let request = RequestAttributes {
            served_kinds: &served_kinds,
            user: "ann",
            groups: &["devs".to_owned()],
            verb: &info.verb,
            target: Some(target),
            cluster: if target == AuditTarget::Cluster { "eu" } else { "" },
            info: Some(&info),
            path,
        };
        policy
            .match_request(&request)
            .map_or("-".to_owned(), |rule_match| format!("{:?}", rule_match.level))
    }

    fn level(rules: Value, method: &str, path: &str) -> String {
        level_at(&policy(rules), AuditTarget::Management, method, path)
    }

    const POD: &str = "/api/v1/namespaces/a/pods/p";

    #[test]
    fn first_matching_rule_applies() {
        let rules = json!([
            { "level": "None", "verbs": ["get"], "users": ["ann"] },
            { "level": "Request", "verbs": ["get", "delete"] },
        ]);
        assert_eq!(level(rules.clone(), "GET", POD), "None");
        assert_eq!(level(rules.clone(), "DELETE", POD), "Request");
        assert_eq!(level(rules, "PUT", POD), "-");
        assert_eq!(level(json!([]), "GET", POD), "-");
        assert_eq!(
            level(json!([{ "level": "RequestResponse" }]), "GET", "/version"),
            "RequestResponse"
        );
    }

    #[test]
    fn rules_match_as_in_kubernetes() {
        let matches = |rule: Value, method: &str, path: &str| {
            let mut rule = rule;
            rule["level"] = "Metadata".into();
            level(json!([rule]), method, path) == "Metadata"
        };
        let core = |resources: &[&str]| json!({ "resources": [{ "group": "", "resources": resources }] });
        for (rule, method, path, want) in [
            (json!({ "users": ["ann"] }), "GET", POD, true),
            (json!({ "users": ["bob"] }), "GET", POD, false),
            (json!({ "userGroups": ["ops", "devs"] }), "GET", POD, true),
            (json!({ "userGroups": ["ops"] }), "GET", POD, false),
            (json!({ "verbs": ["list"] }), "GET", "/api/v1/pods", true),
            (json!({ "namespaces": ["a"] }), "GET", POD, true),
            (json!({ "namespaces": ["b"] }), "GET", POD, false),
            (json!({ "namespaces": [""] }), "GET", "/api/v1/nodes", true),
            (json!({ "namespaces": [""] }), "GET", "/version", false),
            (core(&["pods"]), "GET", POD, true),
            (core(&["pods"]), "GET", "/api/v1/namespaces/a/pods/p/log", false),
            (core(&["pods/log"]), "GET", "/api/v1/namespaces/a/pods/p/log", true),
            (core(&["pods/*"]), "GET", "/api/v1/namespaces/a/pods/p/log", true),
            (core(&["*/log"]), "GET", "/api/v1/namespaces/a/pods/p/log", true),
            (core(&["*/log"]), "GET", POD, false),
            (core(&["*"]), "GET", "/api/v1/namespaces/a/pods/p/log", true),
            (core(&[]), "GET", POD, true),
            (core(&[]), "GET", "/apis/apps/v1/deployments", false),
            (
                json!({ "resources": [{ "group": "apps" }] }),
                "GET",
                "/apis/apps/v1/deployments",
                true,
            ),
            (
                json!({ "resources": [{ "resources": ["pods"], "resourceNames": ["p"] }] }),
                "GET",
                POD,
                true,
            ),
            (
                json!({ "resources": [{ "resources": ["pods"], "resourceNames": ["q"] }] }),
                "GET",
                POD,
                false,
            ),
            (json!({ "nonResourceURLs": ["/version"] }), "GET", "/version", true),
            (
                json!({ "nonResourceURLs": ["/openapi*"] }),
                "GET",
                "/openapi/v3/apis",
                true,
            ),
            (json!({ "nonResourceURLs": ["/openapi"] }), "GET", "/openapi/v3", false),
            (json!({ "nonResourceURLs": ["*"] }), "GET", POD, false),
            (json!({ "requestTargets": ["Management"] }), "GET", POD, true),
            (json!({ "requestTargets": ["Cluster"] }), "GET", POD, false),
            (json!({ "clusters": ["eu"] }), "GET", POD, false),
        ] {
            assert_eq!(matches(rule.clone(), method, path), want, "{rule} {method} {path}");
        }
        let cluster = policy(json!([{ "level": "Metadata", "clusters": ["eu"], "requestTargets": ["Cluster"] }]));
        assert_eq!(level_at(&cluster, AuditTarget::Cluster, "GET", POD), "Metadata");
    }

    #[test]
    fn secret_and_proxied_bodies_are_never_recorded() {
        let all = policy(json!([{ "level": "RequestResponse" }]));
        let level_for = |target, path: &str| level_at(&all, target, "POST", path);
        let api = "/apis/management.loft.sh/v1";
        assert_eq!(
            level_for(AuditTarget::Management, &format!("{api}/projects")),
            "RequestResponse"
        );
        for secret in [
            format!("{api}/namespaces/p-a/projectsecrets"),
            format!("{api}/namespaces/p-a/virtualclusterinstances"),
            format!("{api}/namespaces/x/sharedsecrets"),
            format!("{api}/ownedaccesskeys"),
            format!("{api}/namespaces/p-a/virtualclusterinstances/v/kubeconfig"),
            format!("{api}/clusters/eu/accesskey"),
            "/apis/storage.loft.sh/v1/accesskeys".to_owned(),
            "/api/v1/namespaces/a/secrets".to_owned(),
        ] {
            assert_eq!(level_for(AuditTarget::Management, &secret), "Metadata", "{secret}");
        }
        assert_eq!(level_for(AuditTarget::ProjectVCluster, POD), "Metadata");
        assert_eq!(level_for(AuditTarget::Cluster, POD), "Metadata");
    }

    #[test]
    fn stages_can_be_omitted() {
        let rule_match = |level, omit_stages| RuleMatch { level, omit_stages };
        let omit_stages = [AuditStage::RequestReceived];
        assert!(!rule_match(AuditLevel::Metadata, &omit_stages).records_stage(AuditStage::RequestReceived));
        assert!(rule_match(AuditLevel::Metadata, &omit_stages).records_stage(AuditStage::ResponseComplete));
        assert!(!rule_match(AuditLevel::None, &[]).records_stage(AuditStage::ResponseComplete));
    }

    #[test]
    fn invalid_rules_are_rejected() {
        let errors = |rule: Value| serde_json::from_value::<AuditRule>(rule).unwrap().validate().len();
        assert_eq!(
            errors(json!({ "level": "None", "nonResourceURLs": ["/healthz*", "*"] })),
            0
        );
        assert_eq!(errors(json!({ "level": "None", "nonResourceURLs": ["/a*b"] })), 1);
        assert_eq!(
            errors(json!({ "level": "None", "nonResourceURLs": ["/x"], "namespaces": ["a"] })),
            1
        );
        assert_eq!(
            errors(json!({ "level": "None", "resources": [{ "resourceNames": ["a"] }] })),
            1
        );
        let unknown = json!({ "level": "None", "user": ["a"] });
        assert!(serde_json::from_value::<AuditRule>(unknown).is_err());
    }
}

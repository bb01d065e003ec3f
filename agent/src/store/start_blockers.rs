//! Keeps a tenant's own objects from blocking the start of its control plane (docs/design/isolation.md#repair).
//!
//! A starting API server writes the default objects that are missing, and so does the syncer of a vCluster. These
//! writes pass through the tenant's admission, and both programs exit if they keep failing. The responsible objects are
//! edited in the store, because the API is not available yet, or is itself what they block. If the agent cannot
//! reach the store, it makes the same edits through the starting API server, which uses the same encoding.

use super::key_space::KeySpace;
use hanse_api::fleet::intent::printable_prefix;
use hanse_api::tenants::protobuf::{METADATA, RawMessage, SPEC, STATUS, edit_object, encode};
use hanse_base::BoxError;
use hanse_base::supervisor::error_chain;
use hanse_k8s::{ApiClient, MAX_IDENTIFIER_CHARS};
use serde_json::Value;

/// Name of the match condition that exempts the control plane.
const EXEMPTION_NAME: &str = "hanse.dev/control-plane";
/// Its expression, which is false for the writes that a control plane needs in order to start. The last two users are
/// the syncer of a vCluster and the agent. Others can impersonate their names, but not their group.
const EXEMPTION: &str = "!(request.userInfo.username == 'system:apiserver' || \
    request.userInfo.username in ['system:kube-controller-manager', 'system:kube-scheduler', \
    'system:serviceaccount:kube-system:service-account-controller'] && \
    request.resource.resource in ['serviceaccounts', 'leases'] || \
    request.userInfo.username == 'kubernetes-super-admin' && 'system:masters' in request.userInfo.groups && \
    request.resource.resource in ['services', 'configmaps', 'subjectaccessreviews', 'tokenreviews'] || \
    request.userInfo.username == 'hanse:agent' && 'system:masters' in request.userInfo.groups && \
    request.resource.resource in ['apiservices', 'mutatingwebhookconfigurations', 'resourcequotas', \
    'validatingwebhookconfigurations'])";
/// The resources of those writes, by API group. An object whose rules match none of them is left as it is.
const WRITTEN_RESOURCES: [(&str, &[&str]); 10] = [
    (
        "",
        &[
            "configmaps",
            "namespaces",
            "resourcequotas",
            "serviceaccounts",
            "services",
        ],
    ),
    (
        "admissionregistration.k8s.io",
        &["mutatingwebhookconfigurations", "validatingwebhookconfigurations"],
    ),
    ("apiregistration.k8s.io", &["apiservices"]),
    ("authentication.k8s.io", &["tokenreviews"]),
    ("authorization.k8s.io", &["subjectaccessreviews"]),
    ("coordination.k8s.io", &["leases"]),
    (
        "flowcontrol.apiserver.k8s.io",
        &["flowschemas", "prioritylevelconfigurations"],
    ),
    ("networking.k8s.io", &["ipaddresses", "servicecidrs"]),
    (
        "rbac.authorization.k8s.io",
        &["clusterrolebindings", "clusterroles", "rolebindings", "roles"],
    ),
    ("scheduling.k8s.io", &["priorityclasses"]),
];
/// The namespaces in which a start creates objects.
const WRITTEN_NAMESPACES: [&str; 3] = ["default", "kube-public", "kube-system"];
/// The entries of a ResourceQuota that count those objects.
const WRITTEN_COUNTS: [&str; 5] = [
    "count/rolebindings.rbac.authorization.k8s.io",
    "count/roles.rbac.authorization.k8s.io",
    "count/serviceaccounts",
    "count/services",
    "services",
];
/// Maximum number of objects of one kind that are named.
const MAX_NAMED: usize = 4;
/// Maximum number of objects of one kind that are edited through the API.
const MAX_LISTED: usize = 1000;
const PROTOBUF: &str = "application/vnd.kubernetes.protobuf";

/// The APIServices of the stable APIs that kube-apiserver serves itself.
pub(crate) const BUILT_IN_API_SERVICES: [&str; 21] = [
    "v1.",
    "v1.admissionregistration.k8s.io",
    "v1.apiextensions.k8s.io",
    "v1.apps",
    "v1.authentication.k8s.io",
    "v1.authorization.k8s.io",
    "v1.autoscaling",
    "v1.batch",
    "v1.certificates.k8s.io",
    "v1.coordination.k8s.io",
    "v1.discovery.k8s.io",
    "v1.events.k8s.io",
    "v1.flowcontrol.apiserver.k8s.io",
    "v1.networking.k8s.io",
    "v1.node.k8s.io",
    "v1.policy",
    "v1.rbac.authorization.k8s.io",
    "v1.resource.k8s.io",
    "v1.scheduling.k8s.io",
    "v1.storage.k8s.io",
    "v2.autoscaling",
];

// Field numbers from the `generated.proto` files of k8s.io/api.
const NAME: u32 = 1;
const QUOTA_LIMITS: u32 = 1;
const MAP_KEY: u32 = 1;
const WEBHOOKS: u32 = 2;
const WEBHOOK_RULES: u32 = 3;
const VALIDATING_WEBHOOK_CONDITIONS: u32 = 11;
const MUTATING_WEBHOOK_CONDITIONS: u32 = 12;
const POLICY_PARAM_KIND: u32 = 1;
const POLICY_CONSTRAINTS: u32 = 2;
const POLICY_CONDITIONS: u32 = 6;
const CONSTRAINT_RULES: u32 = 3;
const CONSTRAINT_RULE_WITH_OPERATIONS: u32 = 2;
const RULE: u32 = 2;
const RULE_GROUPS: u32 = 1;
const RULE_RESOURCES: u32 = 3;
const CONDITION_EXPRESSION: u32 = 2;

/// The way to the objects of a tenant.
pub(crate) enum Objects {
    /// Its key space.
    Store(KeySpace),
    /// The kube-apiserver of a vCluster whose state is in its host. The edits themselves pass through admission, so
    /// those of webhooks and quotas may succeed only after those of policies.
    Api(ApiClient),
}

/// The objects of one kind, in one namespace if it has any.
struct Collection {
    /// The directory in the store.
    directory: String,
    /// The path in the API.
    path: String,
    /// The suffix of an object's path through which the edited part is written.
    subresource: &'static str,
    /// The encoding in the store.
    media_type: &'static str,
}

impl Collection {
    fn of_admission(resource: &str) -> Self {
        Self {
            directory: format!("/registry/{resource}"),
            path: format!("/apis/admissionregistration.k8s.io/v1/{resource}"),
            subresource: "",
            media_type: PROTOBUF,
        }
    }

    fn of_api_services() -> Self {
        Self {
            directory: "/registry/apiregistration.k8s.io/apiservices".to_owned(),
            path: "/apis/apiregistration.k8s.io/v1/apiservices".to_owned(),
            subresource: "",
            media_type: "application/json",
        }
    }

    fn of_quotas(namespace: &str) -> Self {
        Self {
            directory: format!("/registry/resourcequotas/{namespace}"),
            path: format!("/api/v1/namespaces/{namespace}/resourcequotas"),
            subresource: "/status",
            media_type: PROTOBUF,
        }
    }
}

impl Objects {
    /// Replaces each object for which `edit` returns another. One that fails does not hold up the others.
    async fn edit_all(
        &self,
        collection: Collection,
        mut edit: impl FnMut(&[u8]) -> Option<Vec<u8>>,
    ) -> Result<(), BoxError> {
        let api = match self {
            Self::Store(keys) => return Ok(keys.edit_all(&collection.directory, edit).await?),
            Self::Api(api) => api,
        };

        // An older release may not serve the kind.
        let listed = hanse_k8s::optional(api.list(&collection.path, MAX_LISTED).await)?;
        let mut outcome = Ok(());
        for object in listed.into_iter().flatten() {
            let path = format!("{}/{}{}", collection.path, object.name, collection.subresource);
            let edited = api.edit_encoded(&path, collection.media_type, &mut edit).await;
            outcome = outcome.and(edited);
        }
        Ok(outcome?)
    }
}

/// Does [`try_remove`] in a key space, and returns the objects that can still block a start.
///
/// A failure is only logged. The tenant can cause one, for example with a full store, and most starts need no edit.
pub(crate) async fn remove(keys: &KeySpace) -> Vec<String> {
    let mut blockers = Vec::new();
    if let Err(error) = Box::pin(try_remove(&Objects::Store(keys.clone()), &mut blockers)).await {
        let error = error_chain(&*error);
        tracing::warn!(
            tenant = keys.tenant,
            error,
            "cannot exempt a control plane from admission"
        );
    }
    blockers
}

/// Exempts the control plane from the webhooks, policies and quotas that match its writes, and takes the built-in APIs
/// back from APIServices that send them elsewhere. It is idempotent, and an API server may be running. A kind that
/// fails does not hold up the others.
///
/// Adds to `blockers` the objects that can still block a start: quotas, which a running controller manager puts back
/// into effect, and policies with parameters. If those are missing, a policy ignores its match conditions.
pub(crate) async fn try_remove(objects: &Objects, blockers: &mut Vec<String>) -> Result<(), BoxError> {
    let mut mutating_policies = Vec::new();
    let mut quotas = Vec::new();
    let outcomes = tokio::join!(
        objects.edit_all(Collection::of_admission("validatingwebhookconfigurations"), |stored| {
            exempt_from_webhooks(stored, VALIDATING_WEBHOOK_CONDITIONS)
        }),
        objects.edit_all(Collection::of_admission("mutatingwebhookconfigurations"), |stored| {
            exempt_from_webhooks(stored, MUTATING_WEBHOOK_CONDITIONS)
        }),
        objects.edit_all(Collection::of_api_services(), serve_locally),
        objects.edit_all(Collection::of_admission("validatingadmissionpolicies"), |stored| {
            exempt_from_policy(stored, "ValidatingAdmissionPolicy", blockers)
        }),
        objects.edit_all(Collection::of_admission("mutatingadmissionpolicies"), |stored| {
            exempt_from_policy(stored, "MutatingAdmissionPolicy", &mut mutating_policies)
        }),
        suspend_quotas(objects, &mut quotas),
    );

    blockers.append(&mut mutating_policies);
    blockers.append(&mut quotas);
    <[_; 6]>::from(outcomes).into_iter().collect()
}

/// Returns the remedy for a start that does not finish, given the `blockers` that [`remove`] has returned.
pub(crate) fn describe(blockers: &[String]) -> String {
    let blockers = blockers.join(" and ");
    format!("check {blockers}; `hanse tenant unblock` deletes a policy without the API server")
}

/// Returns the name of an object, for a message.
fn name_of(object: &RawMessage<'_>) -> Option<String> {
    let text = String::from_utf8_lossy(object.child(METADATA)?.get(NAME)?);
    Some(printable_prefix(&text, MAX_IDENTIFIER_CHARS))
}

/// Suspends the limits on the objects that a start creates, and adds the quotas that have such limits to `quotas`.
///
/// Admission enforces the limits in the status. The controller manager copies them from the spec again when it starts.
async fn suspend_quotas(objects: &Objects, quotas: &mut Vec<String>) -> Result<(), BoxError> {
    for namespace in WRITTEN_NAMESPACES {
        let edit = |stored: &[u8]| {
            edit_object(stored, |quota| {
                if quota.child(SPEC)?.all(QUOTA_LIMITS).any(limits_a_start) && quotas.len() < MAX_NAMED {
                    quotas.push(format!("ResourceQuota {namespace}/{}", name_of(&quota)?));
                }
                Some(quota.with(&[(STATUS, &without_limits_on_a_start(&quota.child(STATUS)?)?)]))
            })
        };
        objects.edit_all(Collection::of_quotas(namespace), edit).await?;
    }
    Ok(())
}

/// Returns true if an encoded entry of a quota's limits is one of [`WRITTEN_COUNTS`].
fn limits_a_start(entry: &[u8]) -> bool {
    let key = RawMessage::parse(entry).and_then(|entry| entry.get(MAP_KEY));
    WRITTEN_COUNTS.iter().any(|count| key == Some(count.as_bytes()))
}

/// Returns the `status` of a quota without those entries, or `None` if it has none.
fn without_limits_on_a_start(status: &RawMessage<'_>) -> Option<Vec<u8>> {
    if !status.all(QUOTA_LIMITS).any(limits_a_start) {
        return None;
    }
    let kept = status.all(QUOTA_LIMITS).filter(|entry| !limits_a_start(entry));
    let kept = Vec::from_iter(kept.map(|entry| (QUOTA_LIMITS, entry)));
    Some([status.without(&[QUOTA_LIMITS]), encode(&kept)].concat())
}

/// Returns a stored policy of the given `kind` with the exemption, or `None` if it does not need that. Adds it to
/// `with_parameters` if it can block a start nevertheless.
fn exempt_from_policy(stored: &[u8], kind: &str, with_parameters: &mut Vec<String>) -> Option<Vec<u8>> {
    edit_object(stored, |policy| {
        let spec = policy.child(SPEC).filter(policy_matches_a_start)?;
        if spec.get(POLICY_PARAM_KIND).is_some() && with_parameters.len() < MAX_NAMED {
            with_parameters.push(format!("the parameters of {kind} {}", name_of(&policy)?));
        }
        Some(policy.with(&[(SPEC, &with_exemption(&spec, POLICY_CONDITIONS)?)]))
    })
}

/// Returns a stored webhook configuration with the exemption in each webhook that needs it, or `None` if none does.
/// `conditions` is the number of a webhook's field `matchConditions`.
fn exempt_from_webhooks(stored: &[u8], conditions: u32) -> Option<Vec<u8>> {
    edit_object(stored, |configuration| {
        let mut edited = configuration.without(&[WEBHOOKS]);
        let mut has_changed = false;
        for unchanged in configuration.all(WEBHOOKS) {
            let webhook = RawMessage::parse(unchanged).filter(|found| found.all(WEBHOOK_RULES).any(matches_a_start));
            let exempted = webhook.and_then(|webhook| with_exemption(&webhook, conditions));
            has_changed |= exempted.is_some();
            edited.extend(encode(&[(WEBHOOKS, exempted.as_deref().unwrap_or(unchanged))]));
        }
        has_changed.then_some(edited)
    })
}

fn policy_matches_a_start(spec: &RawMessage<'_>) -> bool {
    let Some(constraints) = spec.child(POLICY_CONSTRAINTS) else {
        return false;
    };
    let rules = constraints.all(CONSTRAINT_RULES).filter_map(RawMessage::parse);
    rules
        .filter_map(|rule| rule.get(CONSTRAINT_RULE_WITH_OPERATIONS))
        .any(matches_a_start)
}

/// Returns true if an encoded `RuleWithOperations` names one of [`WRITTEN_RESOURCES`], or a subresource of it.
fn matches_a_start(rule_with_operations: &[u8]) -> bool {
    let Some(rule) = RawMessage::parse(rule_with_operations).and_then(|outer| outer.child(RULE)) else {
        return false;
    };
    let names = |field: u32, name: &str| {
        let mut patterns = rule
            .all(field)
            .filter_map(|text| text.split(|byte| *byte == b'/').next());
        patterns.any(|pattern| pattern == b"*" || pattern == name.as_bytes())
    };
    WRITTEN_RESOURCES.iter().any(|(group, resources)| {
        names(RULE_GROUPS, group) && resources.iter().any(|resource| names(RULE_RESOURCES, resource))
    })
}

/// Returns `message` with the exemption in its repeated field `conditions`, or `None` if it already has it. Any other
/// condition of the same name is replaced.
fn with_exemption(message: &RawMessage<'_>, conditions: u32) -> Option<Vec<u8>> {
    let mut kept = Vec::new();
    for encoded in message.all(conditions) {
        let condition = RawMessage::parse(encoded)?;
        if condition.get(CONDITION_EXPRESSION) == Some(EXEMPTION.as_bytes()) {
            return None;
        }
        if condition.get(NAME) != Some(EXEMPTION_NAME.as_bytes()) {
            kept.push((conditions, encoded));
        }
    }

    let exemption = encode(&[
        (NAME, EXEMPTION_NAME.as_bytes()),
        (CONDITION_EXPRESSION, EXEMPTION.as_bytes()),
    ]);
    kept.push((conditions, &exemption));
    Some([message.without(&[conditions]), encode(&kept)].concat())
}

/// Returns the stored APIService of a built-in API without its Service, or `None` for any other. Unlike the other
/// kinds, it is stored as JSON.
fn serve_locally(stored: &[u8]) -> Option<Vec<u8>> {
    let mut api_service: Value = serde_json::from_slice(stored).ok()?;
    let name = api_service["metadata"]["name"].as_str()?;
    if !BUILT_IN_API_SERVICES.contains(&name) {
        return None;
    }

    let spec = api_service.get_mut("spec")?.as_object_mut()?;
    spec.remove("service").filter(|service| !service.is_null())?;
    spec.remove("caBundle");
    spec.remove("insecureSkipTLSVerify");
    Some(api_service.to_string().into_bytes())
}

#[cfg(test)]
mod tests {
    use super::*;
    use hanse_api::tenants::protobuf::{ENVELOPE_OBJECT, MAGIC};
    use serde_json::json;

    const UNKNOWN_FIELD: (u32, &[u8]) = (999, b"from a later version");

    fn stored(object: &[(u32, &[u8])]) -> Vec<u8> {
        [MAGIC, &encode(&[(ENVELOPE_OBJECT, &encode(object))])].concat()
    }

    fn rule(group: &str, resource: &str) -> Vec<u8> {
        let rule = encode(&[(RULE_GROUPS, group.as_bytes()), (RULE_RESOURCES, resource.as_bytes())]);
        encode(&[(RULE, &rule)])
    }

    fn condition(name: &str, expression: &str) -> Vec<u8> {
        let condition = encode(&[(NAME, name.as_bytes()), (CONDITION_EXPRESSION, expression.as_bytes())]);
        encode(&[(VALIDATING_WEBHOOK_CONDITIONS, &condition)])
    }

    #[test]
    fn only_rules_for_the_writes_of_a_start_match() {
        for (group, resource, expected) in [
            ("*", "*", true),
            ("", "*/*", true),
            ("", "services", true),
            ("", "serviceaccounts/token", true),
            ("*", "clusterroles", true),
            ("", "pods", false),
            ("cert-manager.io", "*/*", false),
            ("serving.knative.dev", "services", false),
        ] {
            assert_eq!(matches_a_start(&rule(group, resource)), expected, "{group} {resource}");
        }
    }

    #[test]
    fn exemption_is_added_once_and_only_to_the_webhooks_that_need_it() {
        let for_pods = encode(&[(WEBHOOK_RULES, &rule("", "pods"))]);
        let for_all = |conditions: &[u8]| {
            let webhook = encode(&[UNKNOWN_FIELD, (WEBHOOK_RULES, &rule("*", "*"))]);
            let webhook = [webhook.as_slice(), &condition("own", "true"), conditions].concat();
            stored(&[UNKNOWN_FIELD, (WEBHOOKS, &webhook), (WEBHOOKS, &for_pods)])
        };
        let exempt = |stored: &[u8]| exempt_from_webhooks(stored, VALIDATING_WEBHOOK_CONDITIONS);
        let exempted = for_all(&condition(EXEMPTION_NAME, EXEMPTION));

        assert_eq!(exempt(&for_all(b"")), Some(exempted.clone()));
        assert_eq!(exempt(&exempted), None);
        assert_eq!(exempt(&for_all(&condition(EXEMPTION_NAME, "true"))), Some(exempted));
        assert_eq!(exempt(&stored(&[(WEBHOOKS, &for_pods)])), None);
    }

    #[test]
    fn quota_keeps_its_other_limits() {
        let status = |keys: &[&str]| {
            let entries = Vec::from_iter(keys.iter().map(|key| encode(&[(MAP_KEY, key.as_bytes())])));
            encode(&Vec::from_iter(
                entries.iter().map(|entry| (QUOTA_LIMITS, entry.as_slice())),
            ))
        };
        let suspend = |status: &[u8]| without_limits_on_a_start(&RawMessage::parse(status).unwrap());

        assert_eq!(suspend(&status(&["pods", "services"])), Some(status(&["pods"])));
        assert_eq!(suspend(&status(&["pods"])), None);
    }

    #[test]
    fn only_built_in_apis_are_taken_back() {
        let api_service = |name: &str, spec: &Value| {
            let object = json!({ "metadata": { "name": name }, "spec": spec });
            object.to_string().into_bytes()
        };
        let remote = json!({ "group": "apps", "insecureSkipTLSVerify": true, "service": { "name": "dead" } });
        let local = api_service("v1.apps", &json!({ "group": "apps" }));

        assert_eq!(serve_locally(&api_service("v1.apps", &remote)), Some(local.clone()));
        assert_eq!(serve_locally(&local), None);
        assert_eq!(serve_locally(&api_service("v1.example.com", &remote)), None);
    }
}

//! A tenant's admission webhooks and policies, where they get in the way of the platform
//! (docs/design/0073-tenant-repair.md).
//!
//! This module names the object that has rejected a request, finds webhooks that do not work, and lets an API server
//! that they keep from starting write its default objects.

use super::managed::RepairError;
use futures::future::join_all;
use hanse_api::fleet::intent::printable_prefix;
use hanse_k8s::{ApiClient, ApiError, MAX_IDENTIFIER_CHARS, Metadata, Resource, Selection, optional};
use serde::Deserialize;
use serde_json::{Value, json};
use std::collections::BTreeSet;
use std::fmt;
use std::ops::ControlFlow;

/// Maximum number of objects of one kind, and of webhooks of one object, that are examined. Others are ignored.
const MAX_OBJECTS: usize = 256;
const MAX_WEBHOOKS: usize = 32;
/// Maximum number of namespaces of webhooks in which the creation of a pod is tried.
const MAX_CHECKED_NAMESPACES: usize = 4;
/// Start of the samples that count the decisions of each admission plugin. The metric is stable.
const DECISIONS_METRIC: &str = "apiserver_admission_controller_admission_duration_seconds_count{";
/// Name of the match condition that exempts the control plane.
const EXEMPTION_NAME: &str = "hanse.dev/control-plane";
/// Its expression, which is false for the writes that a control plane needs in order to start. They include the agent's
/// patch of a webhook configuration, which a policy can reject. Others can impersonate the agent's name, but not its
/// group.
const EXEMPTION: &str = "!(request.userInfo.username == 'system:apiserver' || \
    request.userInfo.username in ['system:kube-controller-manager', 'system:kube-scheduler'] && \
    request.resource.resource in ['serviceaccounts', 'leases'] || \
    request.userInfo.username == 'hanse:agent' && 'system:masters' in request.userInfo.groups && \
    request.resource.resource in ['apiservices', 'mutatingwebhookconfigurations', 'validatingwebhookconfigurations'])";

/// A kind of object that configures admission.
pub(super) struct Kind {
    name: &'static str,
    /// The admission plugin that evaluates it.
    plugin: &'static str,
    /// Path of all its objects.
    pub(super) path: &'static str,
}

/// The kinds of webhook configurations.
pub(super) static WEBHOOK_KINDS: [Kind; 2] = [
    Kind {
        name: "MutatingWebhookConfiguration",
        plugin: "MutatingAdmissionWebhook",
        path: "/apis/admissionregistration.k8s.io/v1/mutatingwebhookconfigurations",
    },
    Kind {
        name: "ValidatingWebhookConfiguration",
        plugin: "ValidatingAdmissionWebhook",
        path: "/apis/admissionregistration.k8s.io/v1/validatingwebhookconfigurations",
    },
];
/// The kinds of admission policies. The version of the mutating one depends on that of Kubernetes.
static POLICY_KINDS: [Kind; 3] = [
    Kind {
        name: "ValidatingAdmissionPolicy",
        plugin: "ValidatingAdmissionPolicy",
        path: "/apis/admissionregistration.k8s.io/v1/validatingadmissionpolicies",
    },
    Kind {
        name: "MutatingAdmissionPolicy",
        plugin: "MutatingAdmissionPolicy",
        path: "/apis/admissionregistration.k8s.io/v1/mutatingadmissionpolicies",
    },
    Kind {
        name: "MutatingAdmissionPolicy",
        plugin: "MutatingAdmissionPolicy",
        path: "/apis/admissionregistration.k8s.io/v1beta1/mutatingadmissionpolicies",
    },
];

/// The fields that are decoded of a webhook configuration or a policy.
#[derive(Default, Deserialize)]
#[serde(default)]
struct Listed {
    metadata: Metadata,
    webhooks: Vec<ListedWebhook>,
    spec: Option<ListedPolicy>,
}

#[derive(Default, Deserialize)]
#[serde(rename_all = "camelCase", default)]
struct ListedPolicy {
    match_conditions: Vec<MatchCondition>,
}

#[derive(Default, Deserialize)]
#[serde(rename_all = "camelCase", default)]
struct ListedWebhook {
    name: String,
    failure_policy: String,
    client_config: ClientConfig,
    rules: Vec<Rule>,
    match_conditions: Vec<MatchCondition>,
}

#[derive(Default, Deserialize)]
struct ClientConfig {
    service: Option<Metadata>,
}

#[derive(Default, Deserialize)]
#[serde(default)]
struct Rule {
    resources: Vec<String>,
}

#[derive(Deserialize)]
struct MatchCondition {
    expression: String,
}

/// What is kept of a webhook configuration or a policy.
struct Configuration {
    kind: &'static Kind,
    name: String,
    webhooks: Vec<Webhook>,
    /// The strategic merge patch that adds the exemption, unless the object has it.
    exemption: Option<Value>,
}

struct Webhook {
    name: String,
    /// True if it may reject pods while it does not work.
    guards_pods: bool,
    /// The namespace of its Service, unless it has a URL.
    namespace: Option<String>,
}

impl fmt::Display for Configuration {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} {}", self.kind.name, self.name)
    }
}

impl Configuration {
    fn new(kind: &'static Kind, mut listed: Listed) -> Self {
        listed.webhooks.truncate(MAX_WEBHOOKS);
        for webhook in &mut listed.webhooks {
            webhook.name = printable_prefix(&webhook.name, MAX_IDENTIFIER_CHARS);
        }
        Self {
            kind,
            exemption: exemption(&listed),
            name: listed.metadata.name,
            webhooks: listed.webhooks.into_iter().map(Webhook::new).collect(),
        }
    }
}

impl Webhook {
    fn new(listed: ListedWebhook) -> Self {
        let mut resources = listed.rules.iter().flat_map(|rule| &rule.resources);
        let names_pods = resources.any(|resource| matches!(resource.as_str(), "pods" | "pods/*" | "*" | "*/*"));
        Self {
            guards_pods: names_pods && listed.failure_policy == "Fail",
            name: listed.name,
            namespace: listed.client_config.service.map(|service| service.namespace),
        }
    }
}

/// Returns the patch that adds the exemption to a policy, or to each webhook of a configuration, if any lacks it.
fn exemption(listed: &Listed) -> Option<Value> {
    let is_exempt = |conditions: &[MatchCondition]| conditions.iter().any(|found| found.expression == EXEMPTION);
    let conditions = json!([{ "name": EXEMPTION_NAME, "expression": EXEMPTION }]);

    if let Some(policy) = &listed.spec {
        return (!is_exempt(&policy.match_conditions)).then(|| json!({ "spec": { "matchConditions": conditions } }));
    }
    if listed.webhooks.iter().all(|hook| is_exempt(&hook.match_conditions)) {
        return None;
    }
    // The patch names all webhooks, because it also determines their order.
    let patch = |hook: &ListedWebhook| json!({ "name": hook.name, "matchConditions": conditions });
    Some(json!({ "webhooks": Vec::from_iter(listed.webhooks.iter().map(patch)) }))
}

async fn list(api: &ApiClient, kinds: &'static [Kind]) -> Result<Vec<Configuration>, ApiError> {
    let mut all = Vec::new();
    for kind in kinds {
        let limit = all.len() + MAX_OBJECTS;
        let keep = |listed: Listed| {
            all.push(Configuration::new(kind, listed));
            match all.len() < limit {
                true => ControlFlow::Continue(()),
                false => ControlFlow::Break(()),
            }
        };
        optional(api.for_each(&Selection::at(kind.path), keep).await)?;
    }
    Ok(all)
}

/// The webhook configurations of a tenant cluster.
#[derive(Default)]
pub(super) struct Webhooks(Vec<Configuration>);

impl Webhooks {
    pub(super) async fn read(api: &ApiClient) -> Result<Self, ApiError> {
        list(api, &WEBHOOK_KINDS).await.map(Self)
    }

    /// Returns the configuration of the webhook that an error message quotes after `prefix`.
    fn quoted(&self, message: &str, prefix: &str) -> Option<&Configuration> {
        let (_, rest) = message.split_once(prefix)?;
        let (name, _) = rest.strip_prefix('"')?.split_once('"')?;
        let has_webhook = |found: &&Configuration| found.webhooks.iter().any(|webhook| webhook.name == name);
        self.0.iter().find(has_webhook)
    }

    /// Describes `error` for the tenant's owners, if an object of the tenant has caused it.
    pub(super) fn blame(&self, error: &RepairError) -> Option<String> {
        let RepairError { object, reason, .. } = error;
        match self.quoted(reason, "webhook ") {
            Some(culprit) => Some(format!("{culprit} blocks the repair of {object}: {reason}")),
            // The API server names a policy or a quota itself.
            None => error.is_refusal.then(|| error.to_string()),
        }
    }

    /// Returns the namespaces in which a webhook that does not work would most likely reject pods.
    fn namespaces_to_check(&self) -> BTreeSet<&str> {
        let webhooks = self.0.iter().flat_map(|found| &found.webhooks);
        let mut namespaces = BTreeSet::new();
        for webhook in webhooks.filter(|webhook| webhook.guards_pods) {
            namespaces.insert("default");
            if namespaces.len() <= MAX_CHECKED_NAMESPACES {
                namespaces.extend(webhook.namespace.as_deref());
            }
        }
        namespaces
    }

    /// Returns true if a webhook can start or cease to block pods without a change of any configuration.
    pub(super) fn can_block_pods(&self) -> bool {
        !self.namespaces_to_check().is_empty()
    }

    /// Describes a webhook that rejects pods because it cannot be called. A dry run finds that out, so it covers every
    /// cause, from a missing pod to an expired certificate. A webhook that denies the pod works.
    pub(super) async fn find_broken(&self, api: &ApiClient) -> Option<String> {
        let mut checks = Vec::new();
        for namespace in self.namespaces_to_check() {
            checks.push(self.check(api, namespace));
        }
        join_all(checks).await.into_iter().flatten().next()
    }

    async fn check(&self, api: &ApiClient, namespace: &str) -> Option<String> {
        let pods = Resource::core("pods", true).collection(Some(namespace));
        let created = api.create(&format!("{pods}?dryRun=All"), &trial_pod()).await;
        let Err(ApiError::Rejected { message, .. }) = created else {
            return None;
        };
        let culprit = self.quoted(&message, "failed calling webhook ")?;
        Some(format!("{culprit} blocks new pods in namespace {namespace}: {message}"))
    }
}

/// Returns a pod that meets every Pod Security Standard, and so reaches the validating webhooks.
fn trial_pod() -> Value {
    let security = json!({
        "allowPrivilegeEscalation": false,
        "capabilities": { "drop": ["ALL"] },
        "runAsNonRoot": true,
        "seccompProfile": { "type": "RuntimeDefault" },
    });
    json!({
        "apiVersion": "v1",
        "kind": "Pod",
        "metadata": { "name": "hanse-webhook-check" },
        "spec": { "containers": [{ "name": "check", "image": "pause", "securityContext": security }] },
    })
}

/// Returns true if the API server's `metrics` show that the admission plugin has rejected a request.
fn has_rejected(metrics: &str, plugin: &str) -> bool {
    let label = format!("name=\"{plugin}\"");
    let mut samples = metrics.lines().filter_map(|line| line.strip_prefix(DECISIONS_METRIC));
    samples.any(|sample| sample.contains(&label) && sample.contains("rejected=\"true\""))
}

/// Exempts the control plane from each kind of webhook or policy that has rejected a request of a starting API server.
/// Returns the objects of those kinds.
///
/// A starting kube-apiserver passes its own writes of missing default objects through admission, and exits if they
/// keep failing. Kubernetes applies no webhook to these patches, and no policy to that of a policy.
pub(super) async fn exempt_control_plane(api: &ApiClient) -> Result<Vec<String>, ApiError> {
    let mut suspects = list(api, &POLICY_KINDS).await?;
    suspects.extend(list(api, &WEBHOOK_KINDS).await?);
    if suspects.is_empty() {
        return Ok(Vec::new());
    }

    match api.get_text("/metrics").await {
        Ok(metrics) => suspects.retain(|suspect| has_rejected(&metrics, suspect.kind.plugin)),
        // Many custom resources make the metrics too large, and then none of the objects can be ruled out.
        Err(ApiError::Malformed) => {}
        Err(error) => return Err(error),
    }

    for suspect in &suspects {
        let Some(patch) = &suspect.exemption else { continue };
        let path = format!("{}/{}", suspect.kind.path, suspect.name);
        // A policy that rejects this patch is exempted at the next attempt.
        let outcome = api.merge_lists(&path, patch).await;
        tracing::debug!(object = %suspect, ?outcome, "tried to exempt a control plane from admission");
    }
    Ok(suspects.iter().map(Configuration::to_string).collect())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn configuration(name: &str, webhook: &Value) -> Configuration {
        let listed = json!({ "metadata": { "name": name }, "webhooks": [webhook] });
        Configuration::new(&WEBHOOK_KINDS[1], serde_json::from_value(listed).unwrap())
    }

    #[test]
    fn only_errors_that_the_tenant_has_caused_are_blamed_on_it() {
        let webhooks = Webhooks(vec![
            configuration("other", &json!({ "name": "a.example.com" })),
            configuration("guard", &json!({ "name": "b.example.com" })),
        ]);
        let named = Some("ValidatingWebhookConfiguration guard blocks the repair of X");

        for (reason, is_refusal, expected) in [
            ("failed calling webhook \"b.example.com\": EOF", false, named),
            ("admission webhook \"b.example.com\" denied the request", true, named),
            ("ValidatingAdmissionPolicy 'p' denied", true, Some("cannot repair X")),
            ("etcdserver: request timed out", false, None),
        ] {
            let error = RepairError {
                object: "X".to_owned(),
                reason: reason.to_owned(),
                is_refusal,
            };
            let expected = expected.map(|start| format!("{start}: {reason}"));
            assert_eq!(webhooks.blame(&error), expected);
        }
    }

    #[test]
    fn pods_are_tried_only_if_a_webhook_fails_closed_on_them() {
        for (resource, failure_policy, expected) in [
            ("*", "Fail", &["default", "policy"][..]),
            ("pods", "Ignore", &[]),
            ("certificates", "Fail", &[]),
        ] {
            let webhook = json!({
                "failurePolicy": failure_policy,
                "clientConfig": { "service": { "namespace": "policy" } },
                "rules": [{ "resources": [resource] }],
            });
            let webhooks = Webhooks(vec![configuration("guard", &webhook)]);
            assert_eq!(Vec::from_iter(webhooks.namespaces_to_check()), expected);
        }
    }

    #[test]
    fn exemption_is_added_once_and_only_after_a_rejection() {
        let patch = configuration("guard", &json!({ "name": "a" })).exemption.unwrap();
        assert!(configuration("guard", &patch["webhooks"][0]).exemption.is_none());

        let metrics = format!(
            "{DECISIONS_METRIC}name=\"A\",rejected=\"false\"}} 9\n{DECISIONS_METRIC}name=\"B\",rejected=\"true\"}} 1\n"
        );
        assert!(!has_rejected(&metrics, "A"));
        assert!(has_rejected(&metrics, "B"));
    }
}

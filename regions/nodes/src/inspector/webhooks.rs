//! Finds the pods that serve a tenant's admission webhooks, and the webhooks that those pods depend on.
//!
//! The configurations are added first, then the namespaces and Services, and then the pods. Match conditions are not
//! evaluated, so a webhook that has some counts as if they were true.

use hanse_api::nodes::Labels;
use hanse_api::nodes::scheduling::{Operator, Requirement};
use hanse_api::tenants::loss::{Webhook, WebhookPod};
use prost::Message;
use serde::Deserialize;
use std::collections::BTreeMap;

/// Maximum number of webhooks, and of pods of each, that are examined. Others are ignored.
const MAX_WEBHOOKS: usize = 32;
const MAX_PODS: usize = 32;
/// Size in bytes above which a webhook's selectors or a Service's selector are ignored, along with the webhook.
const MAX_SELECTOR_BYTES: usize = 4096;

/// The webhooks that fail closed on new pods or nodes, and that have a Service.
#[derive(Default)]
pub(super) struct Webhooks(Vec<Entry>);

struct Entry {
    webhook: Webhook,
    service: ServiceReference,
    guards_pods: bool,
    namespace_selector: Vec<Requirement>,
    object_selector: Vec<Requirement>,
    /// The selector of its Service. Empty if that selects no pods.
    pod_selector: Labels,
    /// The positions of the webhooks that are called for pods in the namespace of its Service.
    namespace_guards: Vec<usize>,
}

impl Webhooks {
    pub(super) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    pub(super) fn add_validating(&mut self, name: &str, configuration: ValidatingConfiguration) {
        for webhook in configuration.webhooks {
            self.add(format!("ValidatingWebhookConfiguration {name}"), webhook);
        }
    }

    pub(super) fn add_mutating(&mut self, name: &str, configuration: MutatingConfiguration) {
        for webhook in configuration.webhooks {
            self.add(format!("MutatingWebhookConfiguration {name}"), webhook.into());
        }
    }

    fn add(&mut self, configuration: String, found: ValidatingWebhook) {
        let guards = |resource, scope| found.rules.iter().any(|rule| rule.covers_creation(resource, scope));
        let guards_pods = guards("pods", "Namespaced");
        let guards_nodes = guards("nodes", "Cluster");
        if found.failure_policy != "Fail" || !(guards_pods || guards_nodes) {
            return;
        }

        let size = found.namespace_selector.encoded_len()
            + found.object_selector.encoded_len()
            + found.client_config.encoded_len();
        if self.0.len() >= MAX_WEBHOOKS || size > MAX_SELECTOR_BYTES {
            return;
        }
        let Some(service) = found.client_config.service else {
            return;
        };

        let object_selector = found.object_selector.requirements();
        self.0.push(Entry {
            webhook: Webhook {
                configuration,
                // A selector that asks for a label is meant for objects that opt in.
                guards_nodes: guards_nodes && matches(&object_selector, &Labels::new()),
                pods: Vec::new(),
            },
            service,
            guards_pods,
            namespace_selector: found.namespace_selector.requirements(),
            object_selector,
            pod_selector: Labels::new(),
            namespace_guards: Vec::new(),
        });
    }

    pub(super) fn add_namespace(&mut self, name: &str, labels: &Labels) {
        if self.0.iter().all(|entry| entry.service.namespace != name) {
            return;
        }
        let is_guard =
            |index: &usize| self.0[*index].guards_pods && matches(&self.0[*index].namespace_selector, labels);
        let guards = Vec::from_iter((0..self.0.len()).filter(is_guard));

        for entry in self.0.iter_mut().filter(|entry| entry.service.namespace == name) {
            entry.namespace_guards.clone_from(&guards);
        }
    }

    /// Adds the Service with the name `namespace/name`.
    pub(super) fn add_service(&mut self, name: &str, service: &Service) {
        for entry in &mut self.0 {
            let reference = (entry.service.namespace.as_str(), entry.service.name.as_str());
            if name.split_once('/') == Some(reference) && service.encoded_len() <= MAX_SELECTOR_BYTES {
                entry.pod_selector.clone_from(&service.spec.selector);
            }
        }
    }

    /// Adds the pod with the name `namespace/name`.
    pub(super) fn add_pod(&mut self, name: &str, node: &str, labels: &Labels) {
        let (namespace, _) = name.split_once('/').unwrap_or_default();
        for index in 0..self.0.len() {
            let entry = &self.0[index];
            if !entry.is_served_by(namespace, labels) || entry.webhook.pods.len() >= MAX_PODS {
                continue;
            }

            let mut guards = entry.namespace_guards.clone();
            guards.retain(|guard| matches(&self.0[*guard].object_selector, labels));
            let node = node.to_owned();
            self.0[index].webhook.pods.push(WebhookPod { node, guards });
        }
    }

    pub(super) fn finish(self) -> Vec<Webhook> {
        self.0.into_iter().map(|entry| entry.webhook).collect()
    }
}

impl Entry {
    fn is_served_by(&self, namespace: &str, labels: &Labels) -> bool {
        let mut required = self.pod_selector.iter();
        self.service.namespace == namespace
            && !self.pod_selector.is_empty()
            && required.all(|(key, value)| labels.get(key) == Some(value))
    }
}

fn matches(selector: &[Requirement], labels: &Labels) -> bool {
    selector.iter().all(|requirement| requirement.matches(labels))
}

// These types declare only the fields of `k8s.io/api` that matter, for both protobuf and JSON.

#[derive(Message, Deserialize)]
#[serde(default)]
pub(super) struct ValidatingConfiguration {
    #[prost(message, repeated, tag = "2")]
    webhooks: Vec<ValidatingWebhook>,
}

#[derive(Message, Deserialize)]
#[serde(default)]
pub(super) struct MutatingConfiguration {
    #[prost(message, repeated, tag = "2")]
    webhooks: Vec<MutatingWebhook>,
}

#[derive(Message, Deserialize)]
#[serde(rename_all = "camelCase", default)]
struct ValidatingWebhook {
    #[prost(message, required, tag = "2")]
    client_config: ClientConfig,
    #[prost(message, repeated, tag = "3")]
    rules: Vec<RuleWithOperations>,
    #[prost(string, tag = "4")]
    failure_policy: String,
    #[prost(message, required, tag = "5")]
    namespace_selector: LabelSelector,
    #[prost(message, required, tag = "10")]
    object_selector: LabelSelector,
}

/// The same fields. The last one has another tag.
#[derive(Message, Deserialize)]
#[serde(rename_all = "camelCase", default)]
struct MutatingWebhook {
    #[prost(message, required, tag = "2")]
    client_config: ClientConfig,
    #[prost(message, repeated, tag = "3")]
    rules: Vec<RuleWithOperations>,
    #[prost(string, tag = "4")]
    failure_policy: String,
    #[prost(message, required, tag = "5")]
    namespace_selector: LabelSelector,
    #[prost(message, required, tag = "11")]
    object_selector: LabelSelector,
}

impl From<MutatingWebhook> for ValidatingWebhook {
    fn from(webhook: MutatingWebhook) -> Self {
        Self {
            client_config: webhook.client_config,
            rules: webhook.rules,
            failure_policy: webhook.failure_policy,
            namespace_selector: webhook.namespace_selector,
            object_selector: webhook.object_selector,
        }
    }
}

#[derive(Message, Deserialize)]
#[serde(default)]
struct ClientConfig {
    #[prost(message, optional, tag = "1")]
    service: Option<ServiceReference>,
}

#[derive(Message, Deserialize)]
#[serde(default)]
struct ServiceReference {
    #[prost(string, tag = "1")]
    namespace: String,
    #[prost(string, tag = "2")]
    name: String,
}

#[derive(Message, Deserialize)]
#[serde(default)]
struct RuleWithOperations {
    #[prost(string, repeated, tag = "1")]
    operations: Vec<String>,
    #[prost(message, required, tag = "2")]
    #[serde(flatten)]
    rule: Rule,
}

#[derive(Message, Deserialize)]
#[serde(rename_all = "camelCase", default)]
struct Rule {
    #[prost(string, repeated, tag = "1")]
    api_groups: Vec<String>,
    #[prost(string, repeated, tag = "3")]
    resources: Vec<String>,
    #[prost(string, tag = "4")]
    scope: String,
}

impl RuleWithOperations {
    /// Returns true if the rule matches the creation of an object of `resource`, which is in the core group.
    fn covers_creation(&self, resource: &str, scope: &str) -> bool {
        let covers = |pattern: &str, value: &str| pattern == "*" || pattern == value;
        let covers_resource = |pattern: &String| covers(pattern.trim_end_matches("/*"), resource);
        self.operations.iter().any(|operation| covers(operation, "CREATE"))
            && self.rule.api_groups.iter().any(|group| covers(group, ""))
            && self.rule.resources.iter().any(covers_resource)
            && covers(&self.rule.scope, scope)
    }
}

#[derive(Message, Deserialize)]
#[serde(rename_all = "camelCase", default)]
struct LabelSelector {
    #[prost(btree_map = "string, string", tag = "1")]
    match_labels: BTreeMap<String, String>,
    #[prost(message, repeated, tag = "2")]
    match_expressions: Vec<Expression>,
}

#[derive(Message, Deserialize)]
#[serde(default)]
struct Expression {
    #[prost(string, tag = "1")]
    key: String,
    #[prost(string, tag = "2")]
    operator: String,
    #[prost(string, repeated, tag = "3")]
    values: Vec<String>,
}

impl LabelSelector {
    fn requirements(self) -> Vec<Requirement> {
        let labels = self.match_labels.into_iter().map(|(key, value)| Requirement {
            key,
            operator: Operator::In,
            values: vec![value],
        });
        let expressions = self.match_expressions.into_iter().map(|expression| Requirement {
            operator: match expression.operator.as_str() {
                "NotIn" => Operator::NotIn,
                "Exists" => Operator::Exists,
                "DoesNotExist" => Operator::DoesNotExist,
                _ => Operator::In,
            },
            key: expression.key,
            values: expression.values,
        });
        labels.chain(expressions).collect()
    }
}

#[derive(Message, Deserialize)]
#[serde(default)]
pub(super) struct Service {
    #[prost(message, required, tag = "2")]
    spec: ServiceSpec,
}

#[derive(Message, Deserialize)]
#[serde(default)]
struct ServiceSpec {
    #[prost(btree_map = "string, string", tag = "2")]
    selector: BTreeMap<String, String>,
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::{Value, from_value, json};

    /// Returns whether a webhook with these fields guards nodes, and whether it guards its own pod.
    fn guarded(fields: &Value) -> (bool, bool) {
        let mut webhook = json!({
            "failurePolicy": "Fail",
            "clientConfig": { "service": { "namespace": "policy", "name": "guard" } },
            "rules": [{ "operations": ["CREATE"], "apiGroups": [""], "resources": ["pods"], "scope": "*" }],
        });
        for (name, value) in fields.as_object().unwrap() {
            webhook[name] = value.clone();
        }
        let label = |key: &str, value: &str| Labels::from([(key.to_owned(), value.to_owned())]);
        let service = from_value(json!({ "spec": { "selector": { "app": "guard" } } })).unwrap();

        let mut webhooks = Webhooks::default();
        webhooks.add_mutating("guard", from_value(json!({ "webhooks": [webhook] })).unwrap());
        webhooks.add_namespace("policy", &label("name", "policy"));
        webhooks.add_service("policy/guard", &service);
        webhooks.add_pod("policy/guard-1", "m1", &label("app", "guard"));
        webhooks.add_pod("policy/other", "m1", &label("app", "other"));
        webhooks.add_pod("default/guard-1", "m1", &label("app", "guard"));

        let Some(found) = webhooks.finish().pop() else {
            return (false, false);
        };
        assert_eq!(found.pods.len(), 1, "{fields}");
        (found.guards_nodes, found.pods[0].guards == [0])
    }

    #[test]
    fn rules_and_selectors_decide_what_a_webhook_guards() {
        let everything = json!([{ "operations": ["*"], "apiGroups": ["*"], "resources": ["*/*"], "scope": "*" }]);
        let deletions = json!([{ "operations": ["DELETE"], "apiGroups": ["*"], "resources": ["*"], "scope": "*" }]);
        let others = json!({ "matchExpressions": [{ "key": "name", "operator": "NotIn", "values": ["policy"] }] });
        let opt_in = json!({ "matchLabels": { "inject": "true" } });

        for (fields, expected) in [
            (json!({}), (false, true)),
            (json!({ "failurePolicy": "Ignore" }), (false, false)),
            (
                json!({ "clientConfig": { "url": "https://a.example" } }),
                (false, false),
            ),
            (json!({ "rules": deletions }), (false, false)),
            (json!({ "namespaceSelector": others }), (false, false)),
            (
                json!({ "rules": everything, "namespaceSelector": others }),
                (true, false),
            ),
            (json!({ "rules": everything, "objectSelector": opt_in }), (false, false)),
        ] {
            assert_eq!(guarded(&fields), expected, "{fields}");
        }
    }
}

//! A tenant's admission webhooks and policies, where they get in the way of the platform
//! (docs/design/isolation.md#repair).
//!
//! This module names the object that has rejected a request, and finds webhooks that do not work.

use futures::future::join_all;
use hanse_api::fleet::intent::printable_prefix;
use hanse_applier::ApplyError;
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

/// A kind of webhook configuration.
pub(super) struct Kind {
    name: &'static str,
    /// Path of all its objects.
    pub(super) path: &'static str,
}

/// The kinds of webhook configurations.
pub(super) static WEBHOOK_KINDS: [Kind; 2] = [
    Kind {
        name: "MutatingWebhookConfiguration",
        path: "/apis/admissionregistration.k8s.io/v1/mutatingwebhookconfigurations",
    },
    Kind {
        name: "ValidatingWebhookConfiguration",
        path: "/apis/admissionregistration.k8s.io/v1/validatingwebhookconfigurations",
    },
];

/// The fields that are decoded of a webhook configuration.
#[derive(Default, Deserialize)]
#[serde(default)]
struct Listed {
    metadata: Metadata,
    webhooks: Vec<ListedWebhook>,
}

#[derive(Default, Deserialize)]
#[serde(rename_all = "camelCase", default)]
struct ListedWebhook {
    name: String,
    failure_policy: String,
    client_config: ClientConfig,
    rules: Vec<Rule>,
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

/// What is kept of a webhook configuration.
struct Configuration {
    kind: &'static Kind,
    name: String,
    webhooks: Vec<Webhook>,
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

async fn list(api: &ApiClient) -> Result<Vec<Configuration>, ApiError> {
    let mut all = Vec::new();
    for kind in &WEBHOOK_KINDS {
        let limit = all.len() + MAX_OBJECTS;
        let keep = |listed: Listed| {
            all.push(Configuration::new(kind, listed));
            if all.len() < limit {
                ControlFlow::Continue(())
            } else {
                ControlFlow::Break(())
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
        list(api).await.map(Self)
    }

    /// Returns the configuration of the webhook that an error message quotes after `prefix`.
    fn quoted(&self, message: &str, prefix: &str) -> Option<&Configuration> {
        let (_, rest) = message.split_once(prefix)?;
        let (name, _) = rest.strip_prefix('"')?.split_once('"')?;
        let has_webhook = |found: &&Configuration| found.webhooks.iter().any(|webhook| webhook.name == name);
        self.0.iter().find(has_webhook)
    }

    /// Describes `error` for the tenant's owners, if an object of the tenant has caused it.
    pub(super) fn blame(&self, error: &ApplyError) -> Option<String> {
        let (code, reason) = error.rejection()?;
        let object = &error.object;
        match self.quoted(reason, "webhook ") {
            Some(culprit) => Some(format!("{culprit} blocks the repair of {object}: {}", cause(reason))),
            // The API server names a policy or a quota itself.
            None => matches!(code, 400 | 403 | 422).then(|| format!("cannot repair {object}: {reason}")),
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
        let cause = cause(&message);
        Some(format!("{culprit} blocks new pods in namespace {namespace}: {cause}"))
    }
}

/// Returns the response of the egress proxy if an error of the API server quotes one, or else the whole error. The
/// text before that response has a path on the host, and would leave no space for it in the agent's report.
fn cause(message: &str) -> &str {
    let Some((call, proxy_error)) = message.split_once(": proxy error from ") else {
        return message;
    };
    proxy_error.split_once(": ").map_or(call, |(_, response)| response)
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

        for (reason, code, expected) in [
            ("failed calling webhook \"b.example.com\": EOF", 500, named),
            ("admission webhook \"b.example.com\" denied the request", 400, named),
            ("ValidatingAdmissionPolicy 'p' denied", 422, Some("cannot repair X")),
            ("etcdserver: request timed out", 500, None),
        ] {
            let rejection = ApiError::Rejected {
                code,
                reason: String::new(),
                message: reason.to_owned(),
            };
            let error = ApplyError::named("apply", "X", rejection);
            let expected = expected.map(|start| format!("{start}: {reason}"));
            assert_eq!(webhooks.blame(&error), expected);
        }
    }

    #[test]
    fn error_of_the_egress_proxy_is_reduced_to_its_response() {
        let call = "failed calling webhook \"a.example.com\": Post \"https://[::1]:1/x\"";
        let denial = "403 egress denied: ask the operator";

        for (rest, expected) in [
            (
                format!(": proxy error from /run/egress while dialing [::1]:1, code 403: {denial}"),
                denial,
            ),
            (": proxy error from /run/egr".to_owned(), call),
            (String::new(), call),
        ] {
            assert_eq!(cause(&format!("{call}{rest}")), expected);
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
}

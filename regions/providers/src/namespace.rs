//! A client for the objects of a provider in one namespace of a connected cluster.

use crate::deps::ProviderDeps;
use crate::provider::{ClusterApi, OperationLog, ProviderError};
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use hanse_api::resources::NodeProvider;
use hanse_api::resources::node_provider::ProviderClusterRef;
use hanse_runtime::backoff::Backoff;
use hanse_runtime::clock::{SharedClock, timeout};
use percent_encoding::{NON_ALPHANUMERIC, utf8_percent_encode};
use serde_json::{Value, json};
use std::sync::Arc;
use std::time::Duration;

/// Label: UID of the NodeProvider. Unlike its name, it separates installations that share a namespace.
pub(crate) const PROVIDER_LABEL: &str = "hanse.dev/node-provider-uid";
/// Label: UID of the NodeClaim.
pub(crate) const CLAIM_LABEL: &str = "hanse.dev/node-claim-uid";

/// Time limit of one request.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(30);
/// Number of objects per page of a list, and maximum number of pages. A longer list is an error.
const PAGE_SIZE: usize = 100;
const MAX_PAGES: usize = 200;
/// Maximum number of characters of an API server's message in an error.
const MAX_MESSAGE_CHARS: usize = 400;
/// First and longest time between two reads of an object that is expected to change.
const POLL_INTERVAL: Backoff = Backoff::new(Duration::from_millis(100), Duration::from_secs(5));

/// A kind of object.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) struct Resource {
    /// Path of its API group and version.
    pub(crate) api: &'static str,
    pub(crate) plural: &'static str,
}

pub(crate) const SECRETS: Resource = Resource {
    api: "/api/v1",
    plural: "secrets",
};

pub(crate) struct Namespace {
    api: Arc<dyn ClusterApi>,
    clock: SharedClock,
    reference: ProviderClusterRef,
    provider_uid: String,
}

impl Namespace {
    pub(crate) fn new(provider: &NodeProvider, reference: &ProviderClusterRef, deps: &ProviderDeps) -> Self {
        Self {
            api: deps.clusters.clone(),
            clock: deps.clock.clone(),
            reference: reference.clone(),
            provider_uid: provider.metadata.uid.clone(),
        }
    }

    pub(crate) fn name(&self) -> &str {
        &self.reference.namespace
    }

    /// Returns the ID of the machine that an object in this namespace stands for.
    pub(crate) fn provider_id(&self, scheme: &str, object: &Value) -> String {
        format!("{scheme}://{}/{}/{}", self.reference.cluster, self.name(), name(object))
    }

    /// Returns the labels of a claim's objects.
    pub(crate) fn labels(&self, claim_uid: &str) -> Value {
        json!({ PROVIDER_LABEL: self.provider_uid, CLAIM_LABEL: claim_uid })
    }

    /// Returns a Secret that holds a claim's user data under `key`.
    pub(crate) fn user_data_secret(&self, claim_uid: &str, key: &str, user_data: &str) -> Value {
        json!({
            "apiVersion": "v1",
            "kind": "Secret",
            "metadata": { "name": object_name(claim_uid), "labels": self.labels(claim_uid) },
            "immutable": true,
            "data": { key: STANDARD.encode(user_data) },
        })
    }

    /// Returns the objects of one claim, or of all claims of this provider.
    pub(crate) async fn owned(&self, resource: Resource, claim_uid: Option<&str>) -> Result<Vec<Value>, ProviderError> {
        let claim = claim_uid.map(|uid| format!("={uid}")).unwrap_or_default();
        let selector = format!("{PROVIDER_LABEL}={},{CLAIM_LABEL}{claim}", self.provider_uid);
        self.list(resource, &selector).await
    }

    /// Returns the objects that match a label selector. A missing API is an error, and not an empty list.
    pub(crate) async fn list(&self, resource: Resource, selector: &str) -> Result<Vec<Value>, ProviderError> {
        let (mut objects, mut token) = (Vec::new(), String::new());
        for _ in 0..MAX_PAGES {
            let query = format!(
                "?limit={PAGE_SIZE}&labelSelector={}&continue={}",
                encode(selector),
                encode(&token)
            );
            let page = self.send("GET", resource, &query, None, &[]).await?.unwrap_or_default();
            let Some(items) = page["items"].as_array() else {
                return Err(self.failed(resource, "the response is not a list"));
            };
            objects.extend_from_slice(items);
            token = text(&page["metadata"]["continue"]).to_owned();
            if token.is_empty() {
                return Ok(objects);
            }
        }
        Err(self.failed(resource, "there are too many; spread them over several namespaces"))
    }

    /// Creates an object, unless one of its name exists.
    pub(crate) async fn create(&self, resource: Resource, object: Value) -> Result<(), ProviderError> {
        let query = "?fieldValidation=Strict";
        self.send("POST", resource, query, Some(object), &[409]).await.map(drop)
    }

    /// Applies a merge patch. Returns false if the object is gone, or no longer has the patch's `resourceVersion`.
    pub(crate) async fn patch(&self, resource: Resource, name: &str, patch: Value) -> Result<bool, ProviderError> {
        let path = format!("/{name}?fieldValidation=Strict");
        let response = self.send("PATCH", resource, &path, Some(patch), &[404, 409]).await?;
        Ok(response.is_some())
    }

    /// Starts the deletion of an object, if it exists.
    pub(crate) async fn delete(&self, resource: Resource, name: &str) -> Result<(), ProviderError> {
        let path = format!("/{name}");
        self.send("DELETE", resource, &path, None, &[404]).await.map(drop)
    }

    /// Sends a request, and returns the body of the response, or `None` if its status is one of `tolerated`.
    async fn send(
        &self,
        method: &str,
        resource: Resource,
        suffix: &str,
        body: Option<Value>,
        tolerated: &[u16],
    ) -> Result<Option<Value>, ProviderError> {
        let path = format!(
            "{}/namespaces/{}/{}{suffix}",
            resource.api,
            self.name(),
            resource.plural
        );
        let request = self.api.request(&self.reference.cluster, method, &path, body);
        let response = timeout(&*self.clock, REQUEST_TIMEOUT, request).await;
        let (status, body) = response.map_err(|elapsed| self.failed(resource, &elapsed.to_string()))??;
        if (200..300).contains(&status) {
            return Ok(Some(body));
        }
        if tolerated.contains(&status) {
            return Ok(None);
        }
        // A message about a Secret can quote its data.
        let field = if resource == SECRETS { "reason" } else { "message" };
        let message: String = text(&body[field]).chars().take(MAX_MESSAGE_CHARS).collect();
        let is_invalid = matches!(status, 400 | 422) || message.contains("denied the request");
        Err(match status {
            _ if is_invalid => ProviderError::Invalid(format!(
                "the cluster rejected a request for {}: {message}; correct the NodeProvider",
                resource.plural
            )),
            403 if message.contains("exceeded quota") => ProviderError::NoCapacity(message),
            401 | 403 => self.failed(resource, &format!("{message}; grant access to the cluster's agent")),
            404 => self.failed(resource, "not found; create the namespace, and install the operator"),
            _ => self.failed(resource, &format!("status {status}: {message}")),
        })
    }

    fn failed(&self, resource: Resource, problem: &str) -> ProviderError {
        let ProviderClusterRef { cluster, namespace } = &self.reference;
        let plural = resource.plural;
        ProviderError::Failed(format!(
            "cannot access {plural} in the namespace {namespace} of the cluster {cluster}: {problem}"
        ))
    }

    /// Starts to wait for an operator, for at most `limit`.
    pub(crate) fn poll(&self, limit: Duration, log: Arc<dyn OperationLog>) -> Poll {
        let now = self.clock.mono();
        Poll {
            clock: self.clock.clone(),
            log,
            deadline: now + limit,
            pauses: 0,
            state: String::new(),
            changed_at: now,
        }
    }
}

/// Paces the reads of an object, and logs the changes of its state.
pub(crate) struct Poll {
    clock: SharedClock,
    log: Arc<dyn OperationLog>,
    deadline: Duration,
    pauses: u32,
    state: String,
    changed_at: Duration,
}

impl Poll {
    /// Records the state, which is a sentence, and returns the time for which it has been the same.
    pub(crate) fn observe(&mut self, state: String) -> Duration {
        let now = self.clock.mono();
        if state != self.state {
            self.log.line(&state);
            (self.state, self.changed_at) = (state, now);
        }
        now.saturating_sub(self.changed_at)
    }

    /// Waits for the next read, or fails if the time is up.
    pub(crate) async fn pause(&mut self) -> Result<(), ProviderError> {
        if self.clock.mono() >= self.deadline {
            let message = format!("{}, and the time is up; check the operator in the cluster", self.state);
            return Err(ProviderError::Failed(message));
        }
        self.clock.sleep(POLL_INTERVAL.delay(self.pauses)).await;
        self.pauses += 1;
        Ok(())
    }
}

/// Returns the name of the objects that are created for a claim.
pub(crate) fn object_name(claim_uid: &str) -> String {
    format!("hanse-{claim_uid}")
}

pub(crate) fn name(object: &Value) -> &str {
    text(&object["metadata"]["name"])
}

/// Returns the UID of the claim that an object is labelled with.
pub(crate) fn claim_uid(object: &Value) -> &str {
    text(&object["metadata"]["labels"][CLAIM_LABEL])
}

/// Returns a string, or an empty one for any other value.
pub(crate) fn text(value: &Value) -> &str {
    value.as_str().unwrap_or_default()
}

/// Returns the items of a list, or none for any other value.
pub(crate) fn items(value: &Value) -> &[Value] {
    value.as_array().map_or(&[], Vec::as_slice)
}

/// Returns the strings that the items of a list have under `field`.
pub(crate) fn field_of_items(list: &Value, field: &str) -> Vec<String> {
    let values = items(list).iter().map(|item| text(&item[field]));
    values.filter(|value| !value.is_empty()).map(str::to_owned).collect()
}

fn encode(text: &str) -> String {
    utf8_percent_encode(text, NON_ALPHANUMERIC).to_string()
}

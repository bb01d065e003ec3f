//! A client for the objects of a provider in one namespace of a connected cluster.

use crate::deps::ProviderDeps;
use crate::provider::{ConnectionTest, OperationLog, ProviderError};
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use hanse_api::access::{GROUP_AUTHENTICATED, Principal};
use hanse_api::nodes::provider::ProviderClusterRef;
use hanse_api::nodes::{Labels, NodeProvider};
use hanse_base::backoff::Backoff;
use hanse_base::clock::SharedClock;
use hanse_k8s::{ApiClient, ApiError, Bounds, ClusterApi, Recipient, Selection};
use hanse_tunnel::Target;
use serde::Deserialize;
use serde::de::{DeserializeOwned, IgnoredAny};
use serde_json::{Value, json};
use std::ops::ControlFlow;
use std::sync::Arc;
use std::time::Duration;

/// Label: UID of the NodeProvider. Unlike its name, it separates installations that share a namespace.
pub(crate) const PROVIDER_LABEL: &str = "hanse.dev/node-provider-uid";
/// Label: UID of the NodeClaim.
pub(crate) const CLAIM_LABEL: &str = "hanse.dev/node-claim-uid";

/// The user that providers act as in a connected cluster. Its administrator grants this user what they need.
pub(crate) const PROVIDER_USER: &str = "hanse:node-provider";
/// Maximum size of a response in bytes.
const MAX_RESPONSE_BYTES: usize = 64 << 20;
const BOUNDS: Bounds = Bounds {
    timeout: Duration::from_secs(30),
    page_objects: 100,
    pages: 200,
    message_chars: 400,
};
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

/// The metadata that providers read.
#[derive(Default, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub(crate) struct Metadata {
    pub(crate) name: String,
    pub(crate) uid: String,
    pub(crate) resource_version: String,
    pub(crate) deletion_timestamp: Option<IgnoredAny>,
    pub(crate) labels: Labels,
    pub(crate) annotations: Labels,
}

impl Metadata {
    /// Returns the UID of the claim that the object is labelled with.
    pub(crate) fn claim_uid(&self) -> &str {
        self.labels.get(CLAIM_LABEL).map_or("", String::as_str)
    }
}

#[derive(Clone)]
pub(crate) struct Namespace {
    clusters: Arc<dyn ClusterApi>,
    clock: SharedClock,
    reference: ProviderClusterRef,
    provider_uid: String,
    is_dry_run: bool,
}

impl Namespace {
    pub(crate) fn new(provider: &NodeProvider, reference: &ProviderClusterRef, deps: &ProviderDeps) -> Self {
        Self {
            clusters: deps.clusters.clone(),
            clock: deps.clock.clone(),
            reference: reference.clone(),
            provider_uid: provider.metadata.uid.clone(),
            is_dry_run: false,
        }
    }

    /// Returns a client whose writes the cluster authorizes and admits, but does not store.
    pub(crate) fn dry_run(&self) -> Self {
        Self {
            is_dry_run: true,
            ..self.clone()
        }
    }

    /// Checks that `resources` can be listed, and that the Secret of a claim can be created and deleted.
    pub(crate) async fn test(&self, resources: &[Resource], test: &mut ConnectionTest) -> Result<(), ProviderError> {
        let ProviderClusterRef { cluster, namespace } = &self.reference;
        for resource in resources {
            test.begin(&format!("list {}", resource.plural));
            self.owned::<IgnoredAny>(*resource, Some(&test.uid)).await?;
            test.pass(&format!("the cluster {cluster} responds, has this API, and permits it"));
        }

        test.begin("create secrets");
        self.create(SECRETS, self.user_data_secret(&test.uid, "test", ""))
            .await?;
        test.pass(&format!(
            "the namespace {namespace} exists, and accepts a Secret in a dry run"
        ));

        test.begin("delete secrets");
        self.delete(SECRETS, &object_name(&test.uid)).await?;
        test.pass("it is permitted");
        Ok(())
    }

    pub(crate) fn name(&self) -> &str {
        &self.reference.namespace
    }

    /// Returns the ID of the machine that an object in this namespace stands for.
    pub(crate) fn provider_id(&self, scheme: &str, object: &Metadata) -> String {
        format!("{scheme}://{}/{}/{}", self.reference.cluster, self.name(), object.name)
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
    pub(crate) async fn owned<T: DeserializeOwned>(
        &self,
        resource: Resource,
        claim_uid: Option<&str>,
    ) -> Result<Vec<T>, ProviderError> {
        let claim = claim_uid.map(|uid| format!("={uid}")).unwrap_or_default();
        let selector = format!("{PROVIDER_LABEL}={},{CLAIM_LABEL}{claim}", self.provider_uid);
        self.list(resource, &selector).await
    }

    /// Returns the objects that match a label selector. A missing API is an error, and not an empty list.
    pub(crate) async fn list<T: DeserializeOwned>(
        &self,
        resource: Resource,
        selector: &str,
    ) -> Result<Vec<T>, ProviderError> {
        let selection = Selection::at(self.path(resource, "")).labels(selector);
        let mut objects = Vec::new();
        let keep = |object| {
            objects.push(object);
            ControlFlow::Continue(())
        };
        let listed = self.api().for_each(&selection, keep).await;
        listed.map(|()| objects).map_err(|error| self.explain(resource, error))
    }

    /// Creates an object, unless one of its name exists.
    pub(crate) async fn create(&self, resource: Resource, object: Value) -> Result<(), ProviderError> {
        let path = self.path(resource, self.write_options());
        match self.api().create(&path, &object).await {
            Ok(()) | Err(ApiError::Rejected { code: 409, .. }) => Ok(()),
            Err(error) => Err(self.explain(resource, error)),
        }
    }

    /// Applies a merge patch. Returns false if the object is gone, or no longer has the patch's `resourceVersion`.
    pub(crate) async fn patch(&self, resource: Resource, name: &str, patch: Value) -> Result<bool, ProviderError> {
        let path = self.path(resource, &format!("/{name}{}", self.write_options()));
        match self.api().merge(&path, &patch).await {
            Ok(()) => Ok(true),
            Err(ApiError::Rejected { code: 404 | 409, .. }) => Ok(false),
            Err(error) => Err(self.explain(resource, error)),
        }
    }

    /// Starts the deletion of an object, if it exists.
    pub(crate) async fn delete(&self, resource: Resource, name: &str) -> Result<(), ProviderError> {
        let path = self.path(resource, &format!("/{name}"));
        let options = json!({ "dryRun": self.is_dry_run.then_some(["All"]) });
        let deleted = self.api().delete_with(&path, &options).await;
        deleted.map_err(|error| self.explain(resource, error))
    }

    const fn write_options(&self) -> &'static str {
        if self.is_dry_run {
            "?fieldValidation=Strict&dryRun=All"
        } else {
            "?fieldValidation=Strict"
        }
    }

    fn path(&self, resource: Resource, suffix: &str) -> String {
        let Resource { api, plural } = resource;
        format!("{api}/namespaces/{}/{plural}{suffix}", self.name())
    }

    fn api(&self) -> ApiClient {
        let recipient = Recipient {
            cluster: self.reference.cluster.clone(),
            target: Target::Cluster,
            principal: Principal {
                user: PROVIDER_USER.to_owned(),
                groups: vec![GROUP_AUTHENTICATED.to_owned()],
                ..Principal::default()
            },
            max_response_bytes: MAX_RESPONSE_BYTES,
        };
        let mut api = recipient.client(self.clusters.clone(), self.clock.clone());
        api.bounds = BOUNDS;
        api
    }

    fn explain(&self, resource: Resource, error: ApiError) -> ProviderError {
        let (status, message) = match error {
            // A message about a Secret can quote its data.
            ApiError::Rejected { code, reason, .. } if resource == SECRETS => (code, reason),
            ApiError::Rejected { code, message, .. } => (code, message),
            ApiError::Unreachable { .. } => return ProviderError::Failed(error.to_string()),
            ApiError::TooManyPages => {
                return self.failed(resource, "there are too many; spread them over several namespaces");
            }
            error => return self.failed(resource, &error.to_string()),
        };

        let is_invalid = matches!(status, 400 | 422) || message.contains("denied the request");
        match status {
            _ if is_invalid => ProviderError::Invalid(format!(
                "the cluster rejected a request for {}: {message}; correct the NodeProvider",
                resource.plural
            )),
            403 if message.contains("exceeded quota") => ProviderError::NoCapacity(message),
            401 | 403 => self.failed(
                resource,
                &format!("{message}; grant it to the user {PROVIDER_USER} in a Role"),
            ),
            404 => self.failed(resource, "not found; create the namespace, and install the operator"),
            _ => self.failed(resource, &format!("status {status}: {message}")),
        }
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
            self.state = state;
            self.changed_at = now;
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

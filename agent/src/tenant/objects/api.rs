//! Requests to a tenant's API server. Its administrator can register webhooks and aggregated APIs, and so controls the
//! responses. `kube_client` bounds their size. This client also bounds their time, reads lists in pages, and decodes
//! only the fields that the caller needs.

use crate::kube_client::{Limits, TooLarge};
use crate::tenant::lines::Lines;
use futures::StreamExt;
use futures::stream::BoxStream;
use hanse_api::access::Principal;
use hanse_api::tenant_config::objects::ObjectId;
use hanse_runtime::clock::{SharedClock, timeout};
use http::Method;
use http::header::{ACCEPT, CONTENT_TYPE};
use kube::Client;
use kube::client::Body;
use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, utf8_percent_encode};
use serde::Deserialize;
use serde::de::{DeserializeOwned, IgnoredAny};
use serde_json::{Value, json};
use std::ops::ControlFlow;
use std::sync::Arc;
use std::time::Duration;

/// Label of every object that the agent applies.
pub(super) const APPLIED_LABEL: &str = "hanse.dev/applied";
/// Timeout of one request, and of the start of a watch.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(15);
/// Maximum size in bytes of one event of a watch.
const MAX_EVENT_BYTES: usize = Limits::TENANT.bytes;
/// Maximum number of objects in a page of a list.
const PAGE_OBJECTS: usize = 256;
/// Maximum number of pages of a list. A longer one fails.
const MAX_PAGES: usize = 10_000;
/// Number of characters that are kept of a name, UID or resource version. Those that the agent looks for are shorter.
pub(crate) const MAX_IDENTIFIER_CHARS: usize = 512;
/// Maximum number of characters that are kept of the API server's reason for a rejection.
const MAX_MESSAGE_CHARS: usize = 200;

const JSON: &str = "application/json";
const APPLY_PATCH: &str = "application/apply-patch+yaml";
const MERGE_PATCH: &str = "application/merge-patch+json";
const STRATEGIC_PATCH: &str = "application/strategic-merge-patch+json";
const METADATA: &str = "application/json;as=PartialObjectMetadata;g=meta.k8s.io;v=v1,application/json";
const METADATA_LIST: &str = "application/json;as=PartialObjectMetadataList;g=meta.k8s.io;v=v1,application/json";
/// Characters that are escaped in a segment of a path.
const ESCAPED: &AsciiSet = &NON_ALPHANUMERIC.remove(b'-').remove(b'.').remove(b'_');

/// The media type and the body of a request.
type Content<'a> = (&'a str, &'a Value);

/// A failed request.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub(crate) enum ApiError {
    #[error("{message} (status {code})")]
    Rejected { code: u16, message: String },
    #[error("the connection to the API server failed")]
    Connection,
    #[error("the API server did not respond in time")]
    Timeout,
    #[error("the API server's response is malformed or too large")]
    Malformed,
}

impl From<ApiError> for kube::Error {
    fn from(error: ApiError) -> Self {
        Self::Service(Box::new(error))
    }
}

/// Turns the error for an object that does not exist into `None`.
pub(crate) fn optional<T>(result: Result<T, ApiError>) -> Result<Option<T>, ApiError> {
    match result {
        Err(ApiError::Rejected { code: 404, .. }) => Ok(None),
        other => other.map(Some),
    }
}

/// The metadata that the agent reads.
#[derive(Debug, Default, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub(crate) struct Metadata {
    #[serde(deserialize_with = "identifier")]
    pub(crate) name: String,
    #[serde(deserialize_with = "identifier")]
    pub(super) namespace: String,
    #[serde(deserialize_with = "identifier")]
    pub(crate) uid: String,
    #[serde(deserialize_with = "identifier")]
    pub(crate) resource_version: String,
    pub(super) deletion_timestamp: Option<IgnoredAny>,
    pub(super) labels: Labels,
    pub(super) annotations: Annotations,
    pub(super) owner_references: Vec<OwnerReference>,
}

/// The annotations that the agent reads.
#[derive(Debug, Default, Deserialize)]
pub(super) struct Annotations {
    /// `true` lets the agent prune an object that may hold data.
    #[serde(rename = "hanse.dev/prune")]
    pub(super) prune: Option<String>,
}

#[derive(Debug, Deserialize)]
pub(super) struct OwnerReference {
    pub(super) uid: String,
}

fn identifier<'de, D: serde::Deserializer<'de>>(deserializer: D) -> Result<String, D::Error> {
    String::deserialize(deserializer).map(|text| text.chars().take(MAX_IDENTIFIER_CHARS).collect())
}

#[derive(Default, Deserialize)]
#[serde(rename_all = "camelCase", default)]
struct ListMetadata {
    resource_version: String,
    #[serde(rename = "continue")]
    next_page: String,
}

#[derive(Deserialize)]
struct Page<T> {
    #[serde(default)]
    metadata: ListMetadata,
    items: Option<Vec<T>>,
}

/// The labels that the agent reads.
#[derive(Debug, Default, Deserialize)]
pub(super) struct Labels {
    #[serde(rename = "hanse.dev/applied")]
    pub(super) applied: Option<IgnoredAny>,
}

#[derive(Deserialize)]
struct Object {
    metadata: Metadata,
}

/// An added, modified or deleted object.
#[derive(Debug)]
pub(super) struct Change {
    pub(super) metadata: Metadata,
    pub(super) is_deleted: bool,
}

/// The resource that serves a kind.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Resource {
    /// Path of its group and version.
    prefix: String,
    plural: String,
    pub(super) is_namespaced: bool,
}

impl Resource {
    /// Returns a resource of the core group.
    pub(crate) fn core(plural: &str, is_namespaced: bool) -> Self {
        Self {
            prefix: "/api/v1".to_owned(),
            plural: plural.to_owned(),
            is_namespaced,
        }
    }

    /// Returns the path of its objects in all namespaces.
    pub(crate) fn collection(&self) -> String {
        format!("{}/{}", self.prefix, self.plural)
    }

    /// Returns the path of one object.
    pub(crate) fn path(&self, namespace: &str, name: &str) -> String {
        let (prefix, plural, name) = (&self.prefix, &self.plural, utf8_percent_encode(name, ESCAPED));
        if self.is_namespaced {
            format!(
                "{prefix}/namespaces/{}/{plural}/{name}",
                utf8_percent_encode(namespace, ESCAPED)
            )
        } else {
            format!("{prefix}/{plural}/{name}")
        }
    }
}

/// The namespace to which a client is limited, and the identity that it impersonates there.
pub(crate) struct Confinement {
    pub(crate) namespace: String,
    pub(crate) identity: Principal,
}

impl Confinement {
    /// Returns true for a request that is sent with the agent's own identity. Quotas and limit ranges only restrict,
    /// and an identity that could write them could pass that permission on to users with a RoleBinding.
    fn is_exempt(&self, path: &str) -> bool {
        let rest = path.strip_prefix(&format!("/api/v1/namespaces/{}/", self.namespace));
        matches!(
            rest.and_then(|rest| rest.split(['/', '?']).next()),
            Some("resourcequotas" | "limitranges")
        )
    }
}

/// Client of the API server of one tenant or space.
#[derive(Clone)]
pub(crate) struct TenantApi {
    client: Client,
    pub(crate) clock: SharedClock,
    confinement: Option<Arc<Confinement>>,
}

impl TenantApi {
    pub(crate) const fn new(client: Client, clock: SharedClock) -> Self {
        Self {
            client,
            clock,
            confinement: None,
        }
    }

    /// Returns the client for the objects of a space.
    pub(crate) fn confined(self, confinement: Confinement) -> Self {
        Self {
            confinement: Some(Arc::new(confinement)),
            ..self
        }
    }

    /// Returns the namespace to which the client is limited, if any.
    pub(super) fn namespace(&self) -> Option<&str> {
        Some(&self.confinement.as_ref()?.namespace)
    }

    /// Returns the resource for the kind of `id`, or `None` if the API server does not serve it.
    pub(super) async fn discover(&self, id: &ObjectId) -> Result<Option<Resource>, ApiError> {
        #[derive(Deserialize)]
        struct Entry {
            name: String,
            kind: String,
            namespaced: bool,
        }
        #[derive(Deserialize)]
        struct Version {
            resources: Option<Vec<Entry>>,
        }
        let root = if id.group().is_empty() { "api" } else { "apis" };
        let prefix = format!("/{root}/{}", id.api_version);
        let version: Option<Version> = optional(self.get(&prefix).await)?;
        let mut entries = version.and_then(|version| version.resources).into_iter().flatten();
        // This also leaves out subresources, whose names contain a slash.
        let entry = entries.find(|entry| entry.kind == id.kind && hanse_api::name::check_label(&entry.name).is_ok());
        Ok(entry.map(|entry| Resource {
            prefix,
            plural: entry.name,
            is_namespaced: entry.namespaced,
        }))
    }

    pub(crate) async fn get<T: DeserializeOwned>(&self, path: &str) -> Result<T, ApiError> {
        self.call(Method::GET, path, JSON, None).await
    }

    pub(super) async fn get_metadata(&self, path: &str) -> Result<Metadata, ApiError> {
        let object: Object = self.call(Method::GET, path, METADATA, None).await?;
        Ok(object.metadata)
    }

    /// Lists at most `limit` objects at the path `collection`, which may have selectors in a query.
    pub(crate) async fn list(&self, collection: &str, limit: usize) -> Result<Vec<Metadata>, ApiError> {
        let mut found = Vec::new();
        let keep = |object: Object| {
            found.push(object.metadata);
            match found.len() < limit {
                true => ControlFlow::Continue(()),
                false => ControlFlow::Break(()),
            }
        };
        self.pages(collection, METADATA_LIST, keep).await?;
        Ok(found)
    }

    /// Passes the objects at `collection` to `visit` until it breaks, and returns the resource version of the list.
    /// Only one page is in memory, so the caller must bound what it keeps.
    pub(crate) async fn for_each<T: DeserializeOwned>(
        &self,
        collection: &str,
        visit: impl FnMut(T) -> ControlFlow<()>,
    ) -> Result<String, ApiError> {
        self.pages(collection, JSON, visit).await
    }

    async fn pages<T: DeserializeOwned>(
        &self,
        collection: &str,
        accept: &str,
        mut visit: impl FnMut(T) -> ControlFlow<()>,
    ) -> Result<String, ApiError> {
        let separator = if collection.contains('?') { '&' } else { '?' };
        let (mut limit, mut token) = (PAGE_OBJECTS, String::new());
        for _ in 0..MAX_PAGES {
            let path = format!("{collection}{separator}limit={limit}&continue={token}");
            let page: Page<T> = self.call(Method::GET, &path, accept, None).await?;
            let items = page.items.unwrap_or_default();
            // After a page that had to be reduced, a full one is unlikely to fit.
            limit = PAGE_OBJECTS.min(items.len() + items.len() / 4 + 1);
            if items.into_iter().try_for_each(&mut visit).is_break() || page.metadata.next_page.is_empty() {
                return Ok(page.metadata.resource_version);
            }
            token = utf8_percent_encode(&page.metadata.next_page, NON_ALPHANUMERIC).to_string();
        }
        Err(ApiError::Malformed)
    }

    /// Applies an object, and takes over the fields that it sets. Returns the object's resource version.
    pub(crate) async fn apply(&self, path: &str, body: &Value) -> Result<String, ApiError> {
        let path = format!("{path}?fieldManager=hanse&force=true");
        let object: Object = self
            .call(Method::PATCH, &path, METADATA, Some((APPLY_PATCH, body)))
            .await?;
        Ok(object.metadata.resource_version)
    }

    /// Sends a JSON merge patch (RFC 7386).
    pub(crate) async fn merge(&self, path: &str, patch: &Value) -> Result<(), ApiError> {
        let patched = self.call(Method::PATCH, path, JSON, Some((MERGE_PATCH, patch))).await;
        patched.map(|_object: IgnoredAny| ())
    }

    /// Sends a strategic merge patch, which keeps the entries of a list that it does not mention.
    pub(crate) async fn merge_lists(&self, path: &str, patch: &Value) -> Result<(), ApiError> {
        let patched = self
            .call(Method::PATCH, path, JSON, Some((STRATEGIC_PATCH, patch)))
            .await;
        patched.map(|_object: IgnoredAny| ())
    }

    /// Creates an object.
    pub(crate) async fn create(&self, path: &str, object: &Value) -> Result<(), ApiError> {
        let created = self.call(Method::POST, path, JSON, Some((JSON, object))).await;
        created.map(|_object: IgnoredAny| ())
    }

    /// Deletes an object, unless it has been replaced by another of the same name.
    pub(crate) async fn delete(&self, path: &str, uid: &str) -> Result<(), ApiError> {
        let options = json!({ "preconditions": { "uid": uid }, "propagationPolicy": "Background" });
        self.delete_with(path, &options).await
    }

    /// Deletes an object with the given `DeleteOptions`, if it exists.
    pub(crate) async fn delete_with(&self, path: &str, options: &Value) -> Result<(), ApiError> {
        let deleted: Result<IgnoredAny, ApiError> = self.call(Method::DELETE, path, JSON, Some((JSON, options))).await;
        optional(deleted).map(|_gone| ())
    }

    /// Starts a watch of whole objects. `path` includes the query.
    pub(crate) async fn watch_objects(&self, path: &str) -> Result<Lines<Body>, ApiError> {
        let started = timeout(&*self.clock, REQUEST_TIMEOUT, self.send(Method::GET, path, JSON, None)).await;
        Ok(Lines::new(started.unwrap_or(Err(ApiError::Timeout))?, MAX_EVENT_BYTES))
    }

    /// Starts a watch, of all objects or only of those with [`APPLIED_LABEL`]. The stream ends at the first error.
    pub(super) async fn watch(
        &self,
        resource: &Resource,
        only_applied: bool,
    ) -> Result<BoxStream<'static, Change>, ApiError> {
        let selector = if only_applied { APPLIED_LABEL } else { "" };
        let collection = match self.namespace() {
            Some(namespace) => format!("{}/namespaces/{namespace}/{}", resource.prefix, resource.plural),
            None => resource.collection(),
        };
        let path = format!("{collection}?watch=true&resourceVersion=0&labelSelector={selector}");
        let started = timeout(
            &*self.clock,
            REQUEST_TIMEOUT,
            self.send(Method::GET, &path, METADATA, None),
        )
        .await;
        let body = started.unwrap_or(Err(ApiError::Timeout))?;
        let changes = futures::stream::unfold(Lines::new(body, MAX_EVENT_BYTES), |mut lines| async move {
            let change = next_change(&mut lines).await?;
            Some((change, lines))
        });
        Ok(changes.boxed())
    }

    async fn call<T: DeserializeOwned>(
        &self,
        method: Method,
        path: &str,
        accept: &str,
        body: Option<Content<'_>>,
    ) -> Result<T, ApiError> {
        let exchange = async { read(self.send(method, path, accept, body).await?).await };
        let bytes = timeout(&*self.clock, REQUEST_TIMEOUT, exchange).await;
        serde_json::from_slice(&bytes.unwrap_or(Err(ApiError::Timeout))?)
            .map_err(|_may_quote_secret| ApiError::Malformed)
    }

    /// Sends a request, and returns the body of a successful response.
    async fn send(
        &self,
        method: Method,
        path: &str,
        accept: &str,
        body: Option<Content<'_>>,
    ) -> Result<Body, ApiError> {
        #[derive(Default, Deserialize)]
        struct Status {
            message: String,
        }
        let content_type = body.map_or(JSON, |(content_type, _)| content_type);
        let bytes = body.map(|(_, body)| body.to_string().into_bytes()).unwrap_or_default();
        let mut request = http::Request::builder().method(method).uri(path);
        if let Some(Confinement { identity, .. }) = self.confinement.as_deref().filter(|c| !c.is_exempt(path)) {
            request = request.header("impersonate-user", &identity.user);
            for group in &identity.groups {
                request = request.header("impersonate-group", group);
            }
        }
        let request = request
            .header(ACCEPT, accept)
            .header(CONTENT_TYPE, content_type)
            .body(Body::from(bytes));
        let request = request.map_err(|_invalid| ApiError::Malformed)?;
        let response = self.client.send(request).await.map_err(|error| match error {
            kube::Error::Service(cause) if cause.is::<TooLarge>() => ApiError::Malformed,
            _ => ApiError::Connection,
        })?;
        let code = response.status();
        if code.is_success() {
            return Ok(response.into_body());
        }
        let status: Status = serde_json::from_slice(&read(response.into_body()).await?).unwrap_or_default();
        let message = status.message.chars().take(MAX_MESSAGE_CHARS).collect();
        Err(ApiError::Rejected {
            code: code.as_u16(),
            message,
        })
    }
}

async fn read(body: Body) -> Result<bytes::Bytes, ApiError> {
    body.collect_bytes().await.map_err(|_failed| ApiError::Connection)
}

/// Reads the next event of a watch. Returns `None` if the watch has ended or failed.
async fn next_change(lines: &mut Lines<Body>) -> Option<Change> {
    #[derive(Deserialize)]
    struct Event {
        #[serde(rename = "type")]
        kind: String,
        object: Object,
    }
    let event: Event = serde_json::from_slice(&lines.next().await.ok()??).ok()?;
    (event.kind != "ERROR").then(|| Change {
        is_deleted: event.kind == "DELETED",
        metadata: event.object.metadata,
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use bytes::Bytes;
    use hanse_runtime::clock::testing::ManualClock;
    use http_body_util::StreamBody;
    use std::convert::Infallible;
    use std::sync::Arc;

    /// Returns a client whose responses consist of `chunks` times 64 KiB without a line break, and never end.
    fn hostile(chunks: usize) -> (TenantApi, Arc<ManualClock>) {
        let service = tower::service_fn(move |_request: http::Request<Body>| async move {
            let frame = || Ok::<_, Infallible>(http_body::Frame::data(Bytes::from(vec![b' '; 64 << 10])));
            let frames = futures::stream::repeat_with(frame)
                .take(chunks)
                .chain(futures::stream::pending());
            Ok::<_, Infallible>(http::Response::new(StreamBody::new(frames)))
        });
        let clock = Arc::new(ManualClock::new(hanse_api::Timestamp::default()));
        let client = crate::kube_client::bounded(Client::new(service, "default"), Limits::TENANT);
        (TenantApi::new(client, clock.clone()), clock)
    }

    #[tokio::test]
    async fn endless_response_is_cut_off() {
        let (api, _clock) = hostile(usize::MAX);
        assert_eq!(api.get_metadata("/api/v1/x").await.err(), Some(ApiError::Malformed));
        let mut changes = api.watch(&Resource::core("secrets", true), true).await.unwrap();
        assert!(changes.next().await.is_none());
    }

    #[tokio::test]
    async fn list_of_large_objects_is_complete_up_to_its_limit() {
        let api = TenantApi::new(
            crate::kube_client::tests::large_objects(30),
            Arc::new(ManualClock::default()),
        );
        for (limit, expected) in [(100, 30), (7, 7)] {
            let found = api.list("/api/v1/pods?labelSelector=a", limit).await.unwrap();
            assert!(
                found
                    .into_iter()
                    .map(|pod| pod.name)
                    .eq((0..expected).map(|n| n.to_string()))
            );
        }
    }

    #[tokio::test]
    async fn stalled_response_times_out() {
        let (api, clock) = hostile(1);
        let mut request = std::pin::pin!(api.get_metadata("/api/v1/x"));
        assert!(futures::poll!(&mut request).is_pending());
        clock.advance(REQUEST_TIMEOUT);
        assert_eq!(request.await.err(), Some(ApiError::Timeout));
    }

    #[test]
    fn name_cannot_leave_its_segment() {
        let path = Resource::core("secrets", true).path("a/b", "c?d=e#f");
        assert_eq!(path, "/api/v1/namespaces/a%2Fb/secrets/c%3Fd%3De%23f");
    }
}

//! Reads the past of a namespace for the gateway. The files of a snapshot that stays in a region are only there, so a
//! server of that region reads them, and sends the keys of the namespace over the Raft port.

use async_trait::async_trait;
use bytes::Bytes;
use futures::future::BoxFuture;
use futures::{FutureExt as _, TryFutureExt as _};
use hanse_api::Timestamp;
use hanse_api::fleet::Server;
use hanse_api::services::Snapshot;
use hanse_api::services::namespace_restore::MAX_BYTES;
use hanse_api::status::{ApiResult, Reason, Status};
use hanse_base::BoxError;
use hanse_consensus::{Node, NodeId};
use hanse_gateway::{Gateway, SnapshotReader};
use hanse_snapshots::NamespaceReader;
use hanse_state::pb::{KeyValue, RangeResponse};
use http::{HeaderMap, Response, StatusCode};
use http_body_util::{BodyExt as _, Full, Limited};
use prost::Message as _;
use serde::{Deserialize, Serialize};
use std::sync::{Arc, Weak};
use tonic::body::Body;

/// Name of the service on the Raft port. It responds to a [`Query`] in JSON with the keys as a [`RangeResponse`], or
/// else with 422 and a [`Status`] in JSON.
const SERVICE: &str = "namespace-read";
/// Maximum size of a message: the keys and values of the largest namespace, and their encoding.
const MAX_MESSAGE_BYTES: usize = MAX_BYTES + (1 << 20);

#[derive(Serialize, Deserialize)]
struct Query {
    snapshot: Snapshot,
    at: Option<Timestamp>,
    namespace: String,
}

/// Lets `gateway` and the other servers read namespaces from `local`, until the result is dropped.
pub(crate) fn serve(gateway: &Gateway, node: &Node, local: NamespaceReader) -> Arc<dyn SnapshotReader> {
    let reader = Arc::new(Reader {
        local,
        node: node.clone(),
    });

    // The node keeps its handlers, and the reader keeps the node.
    let weak = Arc::downgrade(&reader);
    node.serve_calls(SERVICE, move |request| {
        let response = respond(Weak::clone(&weak), collect(request.into_body()));
        response.unwrap_or_else(unavailable).boxed()
    });

    let reader: Arc<dyn SnapshotReader> = reader;
    gateway.serve_namespace_restores(&reader);
    reader
}

async fn respond(
    reader: Weak<Reader>,
    query: BoxFuture<'static, Result<Bytes, BoxError>>,
) -> Result<Response<Body>, BoxError> {
    let query = query.await?;
    let query: Box<Query> = serde_json::from_slice(&query)?;
    let reader = reader.upgrade().ok_or("the server is stopping")?;

    let result = Box::pin(reader.local.read(&query.snapshot, query.at, &query.namespace)).await;
    let (code, body) = match result {
        Ok(kvs) => {
            let keys = RangeResponse {
                kvs,
                ..RangeResponse::default()
            };
            (StatusCode::OK, keys.encode_to_vec())
        }
        Err(status) => (StatusCode::UNPROCESSABLE_ENTITY, serde_json::to_vec(&status)?),
    };

    let body = Body::new(Full::new(Bytes::from(body)));
    Ok(Response::builder().status(code).body(body)?)
}

fn unavailable(error: BoxError) -> Response<Body> {
    tonic::Status::unavailable(error.to_string()).into_http()
}

fn collect(body: Body) -> BoxFuture<'static, Result<Bytes, BoxError>> {
    let collected = Limited::new(body, MAX_MESSAGE_BYTES).collect();
    collected.map_ok(|collected| collected.to_bytes()).boxed()
}

struct Reader {
    local: NamespaceReader,
    node: Node,
}

impl Reader {
    /// Returns the IDs of the servers in `region`.
    async fn members_in(&self, region: &str) -> ApiResult<Vec<NodeId>> {
        let api = self.local.objects.api::<Server>().local();
        let is_there = |server: &Server| server.spec.region == region;
        let servers = api.select(is_there).await?;

        let mut members = self.node.members();
        members.retain(|_, member| servers.iter().any(|server| server.key.name == member.name));
        Ok(members.into_keys().collect())
    }

    /// Returns what the server `id` has read. The outer error means that another server may succeed.
    async fn ask(&self, id: NodeId, query: Bytes) -> Result<ApiResult<Vec<KeyValue>>, BoxError> {
        let body = Body::new(Full::new(query));
        let response = self.node.call_member(id, SERVICE, HeaderMap::new(), body).await?;
        if let Some(rejection) = tonic::Status::from_header_map(response.headers()) {
            return Err(rejection.into());
        }

        let has_keys = response.status() == StatusCode::OK;
        let message = collect(response.into_body()).await?;
        if has_keys {
            Ok(Ok(RangeResponse::decode(message)?.kvs))
        } else {
            Ok(Err(serde_json::from_slice(&message)?))
        }
    }
}

#[async_trait]
impl SnapshotReader for Reader {
    async fn read_namespace(
        &self,
        snapshot: &Snapshot,
        at: Option<Timestamp>,
        namespace: &str,
    ) -> ApiResult<Vec<KeyValue>> {
        let region = &snapshot.status.region;
        if region.is_empty() || *region == self.local.files.region {
            return self.local.read(snapshot, at, namespace).await;
        }

        let query = Query {
            snapshot: snapshot.clone(),
            at,
            namespace: namespace.to_owned(),
        };
        let query = Bytes::from(serde_json::json!(query).to_string());
        let members = self.members_in(region).await?;
        for id in members {
            match self.ask(id, query.clone()).boxed().await {
                Ok(result) => return result,
                Err(error) => tracing::warn!(id, %error, "a server has not read a namespace from a snapshot"),
            }
        }

        let message = format!(
            "nothing was restored: the snapshot is stored in region {region}, and no server there responds; check \
             `hanse status`, and try again"
        );
        Err(Box::new(Status::new(Reason::ServiceUnavailable, message)))
    }
}

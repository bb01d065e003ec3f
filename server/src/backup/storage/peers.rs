//! Calls between the servers about their storage, over the Raft port.

use super::rules;
use async_trait::async_trait;
use bytes::Bytes;
use futures::{FutureExt as _, StreamExt as _, TryStreamExt as _};
use hanse_api::fleet::Server;
use hanse_base::clock::SharedClock;
use hanse_base::supervisor::error_chain;
use hanse_consensus::Node;
use hanse_state::objects::{ObjectError, Objects};
use hanse_storage::built_in::{BuiltIn, Peers, Rule};
use hanse_storage::{Chunks, Peer, StorageError};
use http::{HeaderMap, Response};
use http_body::Frame;
use http_body_util::{BodyExt as _, Full, Limited, StreamBody};
use std::sync::Arc;
use tonic::body::Body;
use tonic::{Code, Status};

/// Name of the service for the files of the built-in storage.
const FILES_SERVICE: &str = "storage-files";
/// Maximum size of a request. The largest has the credentials and the CAs of two buckets.
const MAX_REQUEST_BYTES: usize = 1 << 20;

/// The servers of the installation, as one of them sees them.
pub(super) struct Members {
    pub(super) own: Peer,
    pub(super) node: Node,
    pub(super) objects: Objects,
    pub(super) clock: SharedClock,
}

impl Members {
    /// Returns this server, and the other members that have registered their region.
    pub(super) async fn list(&self) -> Result<Vec<Peer>, ObjectError> {
        let names = self.node.member_names();
        let is_other = |server: &Server| server.name() != self.own.name && names.contains(server.name());

        let mut servers = vec![self.own.clone()];
        for server in self.objects.api().local().select(is_other).await? {
            servers.push(Peer {
                name: server.key.name,
                region: server.object.spec.region,
            });
        }
        Ok(servers)
    }

    /// Sends `request` to `service` on another server.
    pub(super) async fn send(
        &self,
        server: &str,
        service: &'static str,
        request: Bytes,
    ) -> Result<Chunks<'static>, StorageError> {
        let mut members = self.node.members().into_iter();
        let Some((id, _)) = members.find(|(_, member)| member.name == server) else {
            return Err(StorageError::Unreachable(format!("server {server} is not a member")));
        };

        let body = Body::new(Full::new(request));
        let response = self.node.call_member(id, service, HeaderMap::new(), body).await;
        let response = response.map_err(from_status)?;
        match Status::from_header_map(response.headers()) {
            Some(rejection) => Err(from_status(rejection)),
            None => Ok(response.into_body().into_data_stream().map_err(from_status).boxed()),
        }
    }
}

#[async_trait]
impl Peers for Members {
    async fn servers(&self) -> Result<Vec<Peer>, StorageError> {
        self.list().await.map_err(unreadable)
    }

    async fn rules(&self, paths: &[String]) -> Result<Vec<Rule>, StorageError> {
        let rules = rules::read(&self.objects, paths, self.clock.wall());
        Box::pin(rules).await.map_err(unreadable)
    }

    async fn call(&self, server: &str, request: Bytes) -> Result<Chunks<'static>, StorageError> {
        self.send(server, FILES_SERVICE, request).await
    }
}

/// Serves the files of `built_in` to the other servers, for as long as it exists.
pub(super) fn serve_files(node: &Node, built_in: &Arc<BuiltIn>) {
    let built_in = Arc::downgrade(built_in);
    serve(node, FILES_SERVICE, move |request| {
        let built_in = built_in.upgrade();
        async move {
            let built_in = built_in.ok_or_else(stopping)?;
            built_in.serve(&request).await
        }
    });
}

/// Serves the requests of [`Members::send`] to `service` with `handle`.
pub(super) fn serve<F>(node: &Node, service: &'static str, handle: impl Fn(Bytes) -> F + Send + Sync + 'static)
where
    F: Future<Output = Result<Chunks<'static>, StorageError>> + Send + 'static,
{
    let handle = Arc::new(handle);
    node.serve_calls(service, move |request| {
        let handle = Arc::clone(&handle);
        let body = read_request(request.into_body());
        let exchange = async move {
            let request = body.await?;
            handle(request).await
        };
        exchange.map(respond).boxed()
    });
}

fn read_request(body: Body) -> futures::future::BoxFuture<'static, Result<Bytes, StorageError>> {
    let collected = Limited::new(body, MAX_REQUEST_BYTES).collect();
    let bytes = collected.map(|collected| match collected {
        Ok(collected) => Ok(collected.to_bytes()),
        Err(error) => Err(StorageError::Interrupted(error.to_string())),
    });
    bytes.boxed()
}

fn respond(outcome: Result<Chunks<'static>, StorageError>) -> Response<Body> {
    match outcome {
        Ok(chunks) => Response::new(Body::new(StreamBody::new(chunks.map_ok(Frame::data)))),
        Err(StorageError::NotFound) => Status::not_found("the server does not have the file").into_http(),
        Err(error) => Status::unavailable(error.to_string()).into_http(),
    }
}

fn from_status(status: Status) -> StorageError {
    match status.code() {
        Code::NotFound => StorageError::NotFound,
        _ => StorageError::Unreachable(status.message().to_owned()),
    }
}

fn unreadable(error: ObjectError) -> StorageError {
    StorageError::Interrupted(error_chain(&error))
}

pub(super) fn stopping() -> StorageError {
    StorageError::Unreachable("the server is stopping".into())
}

//! Calls between members on behalf of the layers above Raft: HTTP/2 exchanges with streaming bodies.
//!
//! They share the port and the authentication of Raft. Each named service has its own connections, so its data never
//! queues in front of a heartbeat or of another service.

use crate::transport::revocation::Caller;
use futures::future::BoxFuture;
use futures::{FutureExt as _, StreamExt as _};
use http::{HeaderMap, Method, Request, Response};
use http_body_util::{BodyStream, StreamBody};
use parking_lot::RwLock;
use std::collections::BTreeMap;
use std::convert::Infallible;
use std::sync::Arc;
use std::task::{Context, Poll};
use tonic::Status;
use tonic::body::Body;
use tonic::server::NamedService;
use tonic::transport::Channel;
use tower::ServiceExt as _;

/// HTTP/2 windows of a response and of its connection. It takes 512 stalled readers to block their lane.
pub(super) const WINDOWS: (u32, u32) = (2 << 20, 1 << 30);

type Handler = Arc<dyn Fn(Request<Body>) -> BoxFuture<'static, Response<Body>> + Send + Sync>;

/// The services of this server, by name. Clones share them.
#[derive(Clone, Default)]
pub(crate) struct CallHandlers(Arc<RwLock<BTreeMap<&'static str, Handler>>>);

impl CallHandlers {
    pub(crate) fn insert(&self, name: &'static str, handler: Handler) {
        self.0.write().insert(name, handler);
    }

    async fn serve(self, request: Request<Body>) -> Result<Response<Body>, Status> {
        let caller = request.extensions().get::<Caller>().cloned();
        let caller = caller.ok_or_else(|| Status::internal("the request has no caller identity"))?;
        caller.check()?;

        let name = request.uri().path().rsplit('/').next().unwrap_or_default();
        let handler = self.0.read().get(name).cloned();
        let handler = handler.ok_or_else(|| Status::unavailable("the server is starting"))?;

        // A stream can outlive the membership of its caller.
        Ok(handler(request).await.map(|body| {
            let frames = BodyStream::new(body).map(move |frame| caller.check().and(frame));
            Body::new(StreamBody::new(frames))
        }))
    }
}

impl NamedService for CallHandlers {
    const NAME: &'static str = "hanse.member.v1";
}

impl tower::Service<Request<Body>> for CallHandlers {
    type Response = Response<Body>;
    type Error = Infallible;
    type Future = BoxFuture<'static, Result<Response<Body>, Infallible>>;

    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<Result<(), Infallible>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, request: Request<Body>) -> Self::Future {
        let served = self.clone().serve(request);
        served
            .map(|served| Ok(served.unwrap_or_else(Status::into_http)))
            .boxed()
    }
}

/// Calls the service `name` at the other end of `channel`.
pub(crate) async fn call(
    channel: Channel,
    name: &str,
    headers: HeaderMap,
    body: Body,
) -> Result<Response<Body>, Status> {
    let path = format!("/{}/{name}", CallHandlers::NAME);
    let request = Request::builder().method(Method::POST).uri(path).body(body);
    let mut request = request.map_err(not_sent)?;
    *request.headers_mut() = headers;
    let response = channel.oneshot(request).await;
    response.map_err(|error| Status::from_error(error.into()))
}

/// Returns an error for which [`super::failed_before_send`] is true.
pub(crate) fn not_sent(cause: impl Into<hanse_base::BoxError>) -> Status {
    Status::from_error(Box::new(tonic::ConnectError(cause.into())))
}

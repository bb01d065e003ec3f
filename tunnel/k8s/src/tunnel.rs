//! The API servers of connected clusters and tenants, which a server reaches through the tunnel.

use std::sync::Arc;
use std::time::Duration;

use crate::client::{ApiClient, ApiError};
use crate::limits::{Limits, bounded};
use async_trait::async_trait;
use bytes::Bytes;
use hanse_api::access::Principal;
use hanse_base::BoxError;
use hanse_base::clock::SharedClock;
use hanse_base::rng::SharedRng;
use hanse_tunnel::assertion::{Claims, Signer};
use hanse_tunnel::{AgentHub, Body, RequestHead, Target, full_body};
use http::header::CONTENT_LENGTH;
use http::{Request, Response};

/// Lifetime of a request's assertion.
const ASSERTION_LIFETIME: Duration = Duration::from_secs(30);

/// The transport to the API servers behind agents. [`Recipient::client`] makes requests with it.
#[async_trait]
pub trait ClusterApi: Send + Sync {
    /// Sends a request, without any limit on the response.
    ///
    /// # Errors
    ///
    /// Returns an error if there is no response.
    async fn send(&self, to: &Recipient, request: Request<Bytes>) -> Result<Response<Body>, BoxError>;
}

/// A [`ClusterApi`] that reaches no cluster, for tests.
pub struct NoClusters;

#[async_trait]
impl ClusterApi for NoClusters {
    async fn send(&self, _: &Recipient, _: Request<Bytes>) -> Result<Response<Body>, BoxError> {
        Err("no cluster is connected".into())
    }
}

/// A [`ClusterApi`] that sends requests to the agents that are connected to this server.
pub struct TunnelClusterApi {
    /// The connected agents.
    pub hub: Arc<dyn AgentHub>,
    /// Signs the identity of each request.
    pub signer: Arc<Signer>,
    /// Source of time.
    pub clock: SharedClock,
    /// Source of request IDs.
    pub rng: SharedRng,
}

/// An API server behind an agent, and the identity to present to it.
pub struct Recipient {
    /// Connected cluster whose agent receives the request.
    pub cluster: String,
    /// The API server at that agent.
    pub target: Target,
    /// The identity that the agent impersonates.
    pub principal: Principal,
    /// Maximum size of a response in bytes.
    pub max_response_bytes: usize,
}

impl Recipient {
    /// Returns a client of this API server.
    pub fn client(self, clusters: Arc<dyn ClusterApi>, clock: SharedClock) -> ApiClient {
        let limits = Limits::of_size(self.max_response_bytes);
        let to = Arc::new(self);
        let service = tower::service_fn(move |request: Request<kube::client::Body>| {
            let clusters = clusters.clone();
            let to = to.clone();
            let (head, body) = request.into_parts();
            async move {
                let body = body.collect_bytes().await.map_err(|_| ApiError::Malformed)?;
                let response = clusters.send(&to, Request::from_parts(head, body)).await;
                response.map_err(|error| ApiError::Unreachable {
                    cluster: to.cluster.clone(),
                    problem: error.to_string(),
                })
            }
        });
        ApiClient::new(bounded(kube::Client::new(service, "default"), limits), clock)
    }
}

#[async_trait]
impl ClusterApi for TunnelClusterApi {
    async fn send(&self, to: &Recipient, request: Request<Bytes>) -> Result<Response<Body>, BoxError> {
        let request_id = self.rng.uuid();
        let assertion = self.signer.sign(&Claims {
            principal: to.principal.clone(),
            cluster: to.cluster.clone(),
            target: to.target.clone(),
            request_id: request_id.clone(),
            not_after: self.clock.wall().plus(ASSERTION_LIFETIME),
        })?;

        let (mut request, body) = request.into_parts();
        if !body.is_empty() {
            request.headers.insert(CONTENT_LENGTH, body.len().into());
        }

        let head = RequestHead {
            request_id,
            project: String::new(),
            target: to.target.clone(),
            assertion,
            method: request.method,
            path_and_query: request.uri.to_string().parse()?,
            headers: request.headers,
            upgrade: false,
        };
        Ok(self.hub.request(&to.cluster, head, full_body(body)).await?)
    }
}

//! The Kubernetes API of connected clusters, which providers reach through the tunnel.

use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use hanse_api::access::{GROUP_AUTHENTICATED, Principal};
use hanse_providers::{ClusterApi, ProviderError};
use hanse_runtime::BoxError;
use hanse_runtime::clock::{SharedClock, timeout};
use hanse_runtime::rng::SharedRng;
use hanse_tunnel::assertion::{Claims, Signer};
use hanse_tunnel::{AgentHub, RequestHead, Target, full_body};
use http::header::{ACCEPT, CONTENT_LENGTH, CONTENT_TYPE};
use http::{HeaderMap, HeaderValue, Method};
use http_body_util::{BodyExt, Limited};
use serde_json::Value;

/// The user that providers act as in a connected cluster. Its administrator grants this user what they need.
pub const PROVIDER_USER: &str = "hanse:node-provider";
/// Time limit of one request, and lifetime of its assertion.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(30);
/// Maximum size of a response in bytes.
const MAX_RESPONSE_BYTES: usize = 64 << 20;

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

impl TunnelClusterApi {
    /// Sends a JSON request or merge patch without a time limit, and returns the status code and body of the response.
    ///
    /// # Errors
    ///
    /// Returns an error if the agent is unreachable, or if the response is too large or malformed.
    pub async fn send(
        &self,
        to: &Recipient,
        method: &str,
        path: &str,
        body: Option<Value>,
    ) -> Result<(u16, Value), BoxError> {
        let (method, request_id) = (Method::from_bytes(method.as_bytes())?, self.rng.uuid());
        let assertion = self.signer.sign(&Claims {
            principal: to.principal.clone(),
            cluster: to.cluster.clone(),
            target: to.target.clone(),
            request_id: request_id.clone(),
            not_after: self.clock.wall().plus(REQUEST_TIMEOUT),
        })?;
        let body = body.map(|body| body.to_string()).unwrap_or_default();
        let mut headers = HeaderMap::new();
        headers.insert(ACCEPT, HeaderValue::from_static("application/json"));
        if !body.is_empty() {
            let content_type = match method == Method::PATCH {
                true => "application/merge-patch+json",
                false => "application/json",
            };
            headers.insert(CONTENT_TYPE, HeaderValue::from_static(content_type));
            headers.insert(CONTENT_LENGTH, HeaderValue::from(body.len()));
        }
        let head = RequestHead {
            request_id,
            target: to.target.clone(),
            assertion,
            method,
            path_and_query: path.parse()?,
            headers,
            upgrade: false,
        };
        let response = self.hub.request(&to.cluster, head, full_body(body)).await?;
        let status = response.status();
        let bytes = Limited::new(response.into_body(), to.max_response_bytes)
            .collect()
            .await?;
        match serde_json::from_slice(&bytes.to_bytes()) {
            Ok(body) => Ok((status.as_u16(), body)),
            // An API server answers in plain text for a group that it does not serve.
            Err(_) if !status.is_success() => Ok((status.as_u16(), Value::Null)),
            Err(error) => Err(error.into()),
        }
    }
}

#[async_trait]
impl ClusterApi for TunnelClusterApi {
    async fn request(
        &self,
        cluster: &str,
        method: &str,
        path_and_query: &str,
        body: Option<Value>,
    ) -> Result<(u16, Value), ProviderError> {
        let to = Recipient {
            principal: Principal {
                user: PROVIDER_USER.to_owned(),
                groups: vec![GROUP_AUTHENTICATED.to_owned()],
                ..Principal::default()
            },
            cluster: cluster.to_owned(),
            target: Target::Cluster,
            max_response_bytes: MAX_RESPONSE_BYTES,
        };
        let sending = self.send(&to, method, path_and_query, body);
        let problem = match timeout(self.clock.as_ref(), REQUEST_TIMEOUT, sending).await {
            Ok(Ok(response)) => return Ok(response),
            Ok(Err(error)) => error.to_string(),
            Err(elapsed) => elapsed.to_string(),
        };
        Err(ProviderError::Failed(format!(
            "no response from connected cluster {cluster}: {problem}; check that its agent is online"
        )))
    }
}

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
    /// Signs the identity of [`PROVIDER_USER`].
    pub signer: Arc<Signer>,
    /// Source of time.
    pub clock: SharedClock,
    /// Source of request IDs.
    pub rng: SharedRng,
}

impl TunnelClusterApi {
    async fn send(
        &self,
        cluster: &str,
        method: &str,
        path: &str,
        body: Option<Value>,
    ) -> Result<(u16, Value), BoxError> {
        let (method, request_id) = (Method::from_bytes(method.as_bytes())?, self.rng.uuid());
        let assertion = self.signer.sign(&Claims {
            principal: Principal {
                user: PROVIDER_USER.to_owned(),
                groups: vec![GROUP_AUTHENTICATED.to_owned()],
                ..Principal::default()
            },
            cluster: cluster.to_owned(),
            target: Target::Cluster,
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
            target: Target::Cluster,
            assertion,
            method,
            path_and_query: path.parse()?,
            headers,
            upgrade: false,
        };
        let response = self.hub.request(cluster, head, full_body(body)).await?;
        let status = response.status();
        let bytes = Limited::new(response.into_body(), MAX_RESPONSE_BYTES).collect().await?;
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
        let sending = self.send(cluster, method, path_and_query, body);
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

//! Webhook sink: posts events to an HTTPS endpoint as an `audit.k8s.io/v1` `EventList`, as the Kubernetes API server
//! does.

use super::{AuditSinkFiles, DELIVERY_TIMEOUT, Sink};
use crate::settings::WebhookSink;
use async_trait::async_trait;
use hanse_base::BoxError;
use hanse_base::clock::SharedClock;
use hanse_net::http_client::{Client, Limits, Trust};
use http::header::{AUTHORIZATION, CONTENT_TYPE, HeaderValue};
use http::{Request, Uri};
use serde_json::{Value, json};
use std::sync::Arc;

/// Limits of one delivery. The response body is discarded.
const LIMITS: Limits = Limits {
    timeout: DELIVERY_TIMEOUT,
    max_body_bytes: 1024 * 1024,
};

/// Client for a webhook endpoint.
pub(super) struct Webhook {
    url: Uri,
    authorization: Option<HeaderValue>,
    https: Client,
}

impl Webhook {
    pub(super) fn new(settings: &WebhookSink, files: &AuditSinkFiles, clock: SharedClock) -> Result<Self, BoxError> {
        let bearer = |token: &String| {
            let value = HeaderValue::try_from(format!("Bearer {}", token.trim()));
            let mut value = value.map_err(|_| "token_file: the token is not a valid header value".to_owned())?;
            value.set_sensitive(true);
            Ok::<_, String>(value)
        };
        let trust = Trust::pinned_or_system(files.ca.as_deref());
        Ok(Self {
            url: settings.url.parse().map_err(|e| format!("url: {e}"))?,
            authorization: files.token.as_ref().map(bearer).transpose()?,
            https: Client::new(&trust, DELIVERY_TIMEOUT, clock)?,
        })
    }

    async fn post(&self, events: &[Value]) -> Result<(), BoxError> {
        let list = json!({
            "apiVersion": "audit.k8s.io/v1",
            "kind": "EventList",
            "metadata": {},
            "items": events,
        });
        let mut request = Request::post(self.url.clone())
            .header(CONTENT_TYPE, "application/json")
            .body(list.to_string().into_bytes())?;
        if let Some(authorization) = &self.authorization {
            request.headers_mut().insert(AUTHORIZATION, authorization.clone());
        }
        let response = self.https.fetch(request, LIMITS).await.map_err(|e| e.reason)?;
        if response.status().is_success() {
            Ok(())
        } else {
            Err(format!("the endpoint responded with {}", response.status()).into())
        }
    }
}

/// Sink that posts to a webhook. Errors mention only the host, because the path of a webhook may be secret.
pub(super) struct WebhookWriter(pub(super) Arc<Webhook>);

#[async_trait]
impl Sink for WebhookWriter {
    async fn deliver(&mut self, events: &[Value]) -> Result<(), BoxError> {
        let host = self.0.url.host().unwrap_or_default();
        self.0
            .post(events)
            .await
            .map_err(|error| format!("{host}: {error}").into())
    }
}

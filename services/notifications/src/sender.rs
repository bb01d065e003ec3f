//! Signs and sends requests as the Standard Webhooks specification defines (<https://www.standardwebhooks.com/>).

use crate::outbox::Payload;
use aws_lc_rs::hmac;
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use hanse_api::services::webhook::{Webhook, WebhookAttempt};
use hanse_api::status::ApiResult;
use hanse_base::BoxError;
use hanse_base::clock::{SharedClock, timeout};
use hanse_net::http_client::{Client, Guard, GuardedClients, Url};
use hanse_state::objects::StoredObject;
use http::header::{CONTENT_TYPE, USER_AGENT};
use http::{Request, StatusCode};
use serde_json::Value;
use std::pin::Pin;
use std::sync::Arc;
use std::time::Duration;

/// Timeout for the lookup, the connection and the TLS handshake.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(10);
/// Timeout until the response's headers have arrived.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(15);
/// Maximum number of characters of an attempt's message. A TLS error can quote the receiver's certificate.
const MAX_MESSAGE_CHARS: usize = 512;

/// Returns a stored webhook with its secret, or the reason why nothing may be sent to it.
pub type Unseal = Box<dyn Fn(StoredObject) -> Pin<Box<dyn Future<Output = ApiResult<Value>> + Send>> + Send + Sync>;

/// Everything that is needed to send requests to one webhook.
pub(crate) struct Receiver {
    client: Arc<Client>,
    url: Url,
    keys: Vec<Vec<u8>>,
}

pub(crate) struct Sender {
    clients: GuardedClients,
    unseal: Unseal,
    clock: SharedClock,
}

impl Sender {
    pub(crate) fn new(guard: Guard, unseal: Unseal, clock: SharedClock) -> Self {
        Self {
            clients: GuardedClients::new(guard, CONNECT_TIMEOUT, Arc::clone(&clock)),
            unseal,
            clock,
        }
    }

    pub(crate) async fn receiver(&self, webhook: &StoredObject) -> Result<Receiver, BoxError> {
        let unsealed = (self.unseal)(webhook.clone()).await.map_err(|status| status.message)?;
        let Webhook { spec, .. } = hanse_api::json::decode(&unsealed)?;
        Ok(Receiver {
            client: self.clients.trusting(&spec.ca_certificates)?,
            url: Url::parse(&spec.url)?,
            keys: spec.secret.keys().ok_or("spec.secret is malformed")?,
        })
    }

    /// Sends one request. A receiver that could not be set up counts as a failed attempt.
    pub(crate) async fn attempt(&self, receiver: &Result<Receiver, BoxError>, payload: &Payload) -> WebhookAttempt {
        let result = match receiver {
            Ok(receiver) => self.post(receiver, payload).await.map_err(|error| error.to_string()),
            Err(error) => Err(error.to_string()),
        };
        WebhookAttempt {
            event_id: payload.id.clone(),
            event_type: payload.kind.clone(),
            time: self.clock.wall(),
            succeeded: result.as_ref().is_ok_and(StatusCode::is_success),
            message: match result {
                Ok(status) if status.is_redirection() => format!("HTTP {status}; redirects are not followed"),
                Ok(status) => format!("HTTP {status}"),
                Err(reason) => reason.chars().take(MAX_MESSAGE_CHARS).collect(),
            },
        }
    }

    /// Returns the status of the response. Its body is never read, so a webhook cannot be used to fetch data.
    async fn post(&self, receiver: &Receiver, payload: &Payload) -> Result<StatusCode, BoxError> {
        let body = serde_json::to_string(payload)?;
        let seconds = self.clock.wall().as_millis() / 1000;
        let signed = format!("{}.{seconds}.{body}", payload.id);
        let signatures: Vec<String> = receiver.keys.iter().map(|key| sign(key, &signed)).collect();

        let request = Request::post(receiver.url.as_str())
            .header(CONTENT_TYPE, "application/json")
            .header(USER_AGENT, format!("hanse/{}", hanse_base::version()))
            .header("webhook-id", &payload.id)
            .header("webhook-timestamp", seconds)
            .header("webhook-signature", signatures.join(" "))
            .body(body)?;
        let response = timeout(self.clock.as_ref(), REQUEST_TIMEOUT, receiver.client.send(request)).await??;
        Ok(response.status())
    }
}

fn sign(key: &[u8], content: &str) -> String {
    let tag = hmac::sign(&hmac::Key::new(hmac::HMAC_SHA256, key), content.as_bytes());
    format!("v1,{}", STANDARD.encode(tag))
}

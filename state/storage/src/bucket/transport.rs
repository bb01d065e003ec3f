//! Sends every request of `object_store`, including those for tokens, through Hanse's HTTP client.

use async_trait::async_trait;
use hanse_net::http_client::{Body, Client, FailureStage, Limits};
use object_store::ClientOptions;
use object_store::client::{
    HttpClient, HttpConnector, HttpError, HttpErrorKind, HttpRequest, HttpResponse, HttpService,
};
use std::fmt;
use std::sync::Arc;
use std::time::Duration;

/// Size of the parts in which files are uploaded and downloaded. With at most 10,000 parts, a file can have 78 GiB.
pub(super) const PART_BYTES: usize = 8 << 20;
/// Limits of one request. `object_store` itself would buffer a response of any size.
const LIMITS: Limits = Limits {
    timeout: Duration::from_secs(60),
    max_body_bytes: PART_BYTES,
};

#[derive(Clone)]
pub(super) struct Transport(pub(super) Arc<Client>);

impl fmt::Debug for Transport {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Transport")
    }
}

impl HttpConnector for Transport {
    fn connect(&self, _options: &ClientOptions) -> object_store::Result<HttpClient> {
        Ok(HttpClient::new(self.clone()))
    }
}

#[async_trait]
impl HttpService for Transport {
    async fn call(&self, request: HttpRequest) -> Result<HttpResponse, HttpError> {
        let request = request.map(Body::wrap);
        let response = self.0.fetch(request, LIMITS).await.map_err(|error| {
            // The kind decides whether `object_store` retries: never, always, or if the request is idempotent.
            let kind = match error.stage {
                FailureStage::Untrusted => HttpErrorKind::Unknown,
                FailureStage::Resolve | FailureStage::Refused | FailureStage::Connect | FailureStage::Handshake => {
                    HttpErrorKind::Connect
                }
                FailureStage::Exchange => HttpErrorKind::Interrupted,
            };
            HttpError::new(kind, error)
        })?;
        Ok(response.map(Into::into))
    }
}

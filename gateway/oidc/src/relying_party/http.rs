//! HTTP client for identity providers, in the form that the `openidconnect` crate expects.

use crate::error::ProviderConfigError;
use futures::FutureExt;
use futures::future::BoxFuture;
use hanse_base::clock::{SharedClock, timeout};
use hanse_net::http_client::{Client, Limits, Trust};
use http::{Request, StatusCode};
use openidconnect::{AsyncHttpClient, HttpRequest, HttpResponse};
use std::time::Duration;
use tokio::sync::Semaphore;

/// Timeout of one request, including the wait for a permit and connection setup.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(20);
/// Limits of one request. Key sets and user info responses are a few kilobytes.
const LIMITS: Limits = Limits {
    timeout: REQUEST_TIMEOUT,
    max_body_bytes: 1024 * 1024,
};
/// Maximum number of concurrent requests per provider. Further requests wait.
const MAX_CONCURRENT_REQUESTS: usize = 32;

/// Error from a request to a provider.
#[derive(Debug, thiserror::Error)]
#[error("{message}")]
pub(crate) struct HttpError {
    message: String,
    /// True if the provider has responded that it did not process the request.
    pub(crate) is_declined: bool,
}

impl<'c> AsyncHttpClient<'c> for ProviderHttpClient {
    type Error = HttpError;
    type Future = BoxFuture<'c, Result<HttpResponse, HttpError>>;

    fn call(&'c self, request: HttpRequest) -> Self::Future {
        self.send(request).boxed()
    }
}

/// HTTP client for one provider.
pub(crate) struct ProviderHttpClient {
    https: Client,
    clock: SharedClock,
    permits: Semaphore,
}

impl ProviderHttpClient {
    /// Creates a client that trusts the PEM certificates in `ca`, or the system roots.
    pub(crate) fn new(id: &str, ca: Option<&str>, clock: SharedClock) -> Result<Self, ProviderConfigError> {
        let https = Client::new(&Trust::pinned_or_system(ca), REQUEST_TIMEOUT, clock.clone());
        let https = https.map_err(|error| ProviderConfigError {
            id: id.to_owned(),
            reason: error.to_string(),
        })?;
        Ok(Self {
            https,
            clock,
            permits: Semaphore::new(MAX_CONCURRENT_REQUESTS),
        })
    }

    /// Fetches `url`.
    pub(crate) async fn get(&self, url: &str) -> Result<HttpResponse, String> {
        let request = Request::get(url).body(Vec::new()).map_err(|error| error.to_string())?;
        self.send(request).await.map_err(|error| error.to_string())
    }

    /// Sends one request. Errors never include the query or the body, which contain codes and secrets.
    ///
    /// A server error or a rate limit is an error whatever its body, so that it is never taken for a refusal.
    async fn send(&self, request: HttpRequest) -> Result<HttpResponse, HttpError> {
        let host = request.uri().host().unwrap_or_default().to_owned();
        let endpoint = format!("{host}{}", request.uri().path());
        let work = async {
            let _permit = self.permits.acquire().await.map_err(|e| e.to_string())?;
            self.https.fetch(request, LIMITS).await.map_err(|e| e.reason)
        };
        let result = timeout(self.clock.as_ref(), REQUEST_TIMEOUT, work).await;
        let result = result.unwrap_or_else(|elapsed| Err(elapsed.to_string()));
        let response = result.map_err(|reason| HttpError {
            message: format!("{endpoint}: {reason}"),
            is_declined: false,
        })?;

        let status = response.status();
        let is_declined = [StatusCode::TOO_MANY_REQUESTS, StatusCode::SERVICE_UNAVAILABLE].contains(&status);
        if is_declined || status.is_server_error() {
            let message = format!("{endpoint} responded with {status}");
            return Err(HttpError { message, is_declined });
        }
        Ok(response)
    }
}

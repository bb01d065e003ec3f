//! Builds the OTLP exporter from the environment variables of the OpenTelemetry specification.

use bytes::Bytes;
use hanse_base::BoxError;
use hanse_base::clock::SharedClock;
use hanse_crypto::pki;
use hanse_net::http_client::{Client, Limits, Trust, Url};
use http::{Request, Response};
use opentelemetry_http::{HttpClient, HttpError};
use opentelemetry_otlp::tonic_types::transport::ClientTlsConfig;
use opentelemetry_otlp::{SpanExporter, WithHttpConfig, WithTonicConfig};
use std::fmt;
use std::sync::Arc;
use std::time::Duration;
use tokio::runtime::Handle;

const HTTP_LIMITS: Limits = Limits {
    timeout: Duration::from_secs(10),
    max_body_bytes: 64 << 10,
};

/// Error in the environment variables that configure the export of traces.
#[derive(Debug, thiserror::Error)]
pub enum TraceConfigError {
    /// The endpoint is not a URL, or contains credentials.
    #[error("OTEL_EXPORTER_OTLP_ENDPOINT must be a URL without credentials, such as http://localhost:4318")]
    Endpoint,
    /// The protocol is not supported.
    #[error("OTEL_EXPORTER_OTLP_PROTOCOL is {0:?}; use \"http/protobuf\" or \"grpc\"")]
    Protocol(String),
    /// The file with the collector's CA certificate is not readable.
    #[error("cannot read the file in OTEL_EXPORTER_OTLP_CERTIFICATE")]
    Certificate(#[source] std::io::Error),
    /// The exporter rejected another setting.
    #[error("cannot export traces; check the OTEL_EXPORTER_OTLP_* variables")]
    Exporter(#[from] BoxError),
}

/// Returns the configured exporter, or `None` if tracing is off. The library reads the remaining variables itself.
pub(super) fn from_variables(
    variable: impl Fn(&str) -> Option<String>,
    clock: SharedClock,
) -> Result<Option<SpanExporter>, TraceConfigError> {
    let setting = |name: &str| {
        variable(&format!("OTEL_EXPORTER_OTLP_TRACES_{name}"))
            .or_else(|| variable(&format!("OTEL_EXPORTER_OTLP_{name}")))
    };

    let is_disabled = variable("OTEL_SDK_DISABLED").is_some_and(|value| value.eq_ignore_ascii_case("true"));
    let Some(endpoint) = setting("ENDPOINT").filter(|_| !is_disabled) else {
        return Ok(None);
    };

    let url = Url::parse(&endpoint).map_err(|_| TraceConfigError::Endpoint)?;
    // The library logs the URL when an export fails.
    if !matches!(url.scheme(), "http" | "https") || url.authority().contains('@') {
        return Err(TraceConfigError::Endpoint);
    }

    let ca = setting("CERTIFICATE").map(std::fs::read_to_string).transpose();
    let ca = ca.map_err(TraceConfigError::Certificate)?;
    Ok(Some(match setting("PROTOCOL").as_deref() {
        None | Some("http/protobuf") => http_exporter(&url, ca.as_deref(), clock)?,
        Some("grpc") => grpc_exporter(&url, ca.as_deref())?,
        Some(other) => return Err(TraceConfigError::Protocol(other.to_owned())),
    }))
}

fn grpc_exporter(url: &Url, ca: Option<&str>) -> Result<SpanExporter, BoxError> {
    let mut builder = SpanExporter::builder().with_tonic();
    if url.scheme() == "https" {
        let mut store = rustls::RootCertStore::empty();
        store.add_parsable_certificates(match ca {
            Some(pem) => pki::load_certs(pem)?,
            None => rustls_native_certs::load_native_certs().certs,
        });
        builder = builder.with_tls_config(ClientTlsConfig::new().trust_anchors(store.roots));
    }
    Ok(builder.build()?)
}

fn http_exporter(url: &Url, ca: Option<&str>, clock: SharedClock) -> Result<SpanExporter, BoxError> {
    // Plain HTTP has no certificate to verify, and must work on a machine without a trust store.
    let trust = match url.scheme() {
        "http" => Trust::Insecure,
        _ => Trust::pinned_or_system(ca),
    };
    let host = url.host_str().unwrap_or_default();
    let transport = HttpTransport {
        client: Arc::new(Client::for_download(&trust, HTTP_LIMITS.timeout, host, &[], clock)?),
        runtime: Handle::try_current()?,
    };
    Ok(SpanExporter::builder()
        .with_http()
        .with_http_client(transport)
        .build()?)
}

/// Sends the exporter's requests in the Tokio runtime, because the exporter runs on a plain thread.
struct HttpTransport {
    client: Arc<Client>,
    runtime: Handle,
}

impl fmt::Debug for HttpTransport {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("HttpTransport").finish_non_exhaustive()
    }
}

#[async_trait::async_trait]
impl HttpClient for HttpTransport {
    async fn send_bytes(&self, request: Request<Bytes>) -> Result<Response<Bytes>, HttpError> {
        let client = Arc::clone(&self.client);
        let exchange = self
            .runtime
            .spawn(async move { client.fetch(request, HTTP_LIMITS).await });
        Ok(exchange.await??.map(Bytes::from))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use hanse_base::clock::SystemClock;

    #[test]
    fn an_error_names_the_invalid_variable() {
        for (invalid, value) in [
            ("OTEL_EXPORTER_OTLP_ENDPOINT", "localhost:4317"),
            ("OTEL_EXPORTER_OTLP_ENDPOINT", "https://user:hunter2@localhost"),
            ("OTEL_EXPORTER_OTLP_PROTOCOL", "http/json"),
            ("OTEL_EXPORTER_OTLP_CERTIFICATE", "/nonexistent"),
        ] {
            let variables = [(invalid, value), ("OTEL_EXPORTER_OTLP_ENDPOINT", "https://localhost")];
            let variable = |name: &str| Some(variables.iter().find(|(key, _)| *key == name)?.1.to_owned());
            let error = from_variables(variable, SystemClock::shared()).unwrap_err().to_string();
            assert!(error.contains(invalid) && !error.contains("hunter2"), "{error}");
        }
    }
}

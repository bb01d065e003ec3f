//! Distributed tracing with OpenTelemetry (docs/guides/tracing.md).
//!
//! The trace context travels in a request's `traceparent` header (W3C Trace Context), also within a process. Each
//! [`Span`] reads its parent from the header and replaces the header with its own context. The tunnel and the relay
//! between servers therefore need no knowledge of traces. Until [`init`] finds an endpoint, spans do nothing.

mod exporter;

pub use exporter::TraceConfigError;

use hanse_base::clock::SharedClock;
use http::{HeaderMap, StatusCode};
use opentelemetry::propagation::TextMapPropagator;
use opentelemetry::trace::{SpanKind, Status, TraceContextExt, Tracer, TracerProvider};
use opentelemetry::{Context, KeyValue};
use opentelemetry_http::{HeaderExtractor, HeaderInjector};
use opentelemetry_sdk::Resource;
use opentelemetry_sdk::propagation::TraceContextPropagator;
use opentelemetry_sdk::trace::{SdkTracer, SdkTracerProvider};
use parking_lot::Mutex;
use std::fmt::Display;
use std::sync::OnceLock;

/// Maximum number of spans that a process records per second. Any client can ask for its requests to be sampled.
const MAX_SPANS_PER_SECOND: u32 = 1000;
/// Maximum length of an attribute or of `tracestate`, in bytes. Clients choose some of these values.
const MAX_VALUE_BYTES: usize = 512;
const TRACEPARENT: &str = "traceparent";
const TRACESTATE: &str = "tracestate";

/// The process's recorder. It is global for the same reason as the logger.
static RECORDER: OnceLock<Recorder> = OnceLock::new();

/// Starts the export of spans if `OTEL_EXPORTER_OTLP_ENDPOINT` or its variant for traces is set. `service` is the
/// default `service.name`, and `instance` is the `service.instance.id`. It must be called in a Tokio runtime.
///
/// # Errors
///
/// Fails if one of the `OTEL_EXPORTER_OTLP_*` variables is invalid. An unreachable collector is not an error.
pub fn init(service: &'static str, instance: &str, clock: SharedClock) -> Result<(), TraceConfigError> {
    let variable = |name: &str| std::env::var(name).ok().filter(|value| !value.is_empty());
    let Some(exporter) = exporter::from_variables(variable, clock.clone())? else {
        return Ok(());
    };

    let resource = Resource::builder()
        .with_service_name(variable("OTEL_SERVICE_NAME").unwrap_or_else(|| service.to_owned()))
        .with_attribute(KeyValue::new("service.instance.id", instance.to_owned()))
        .with_attribute(KeyValue::new("service.version", hanse_base::version()));
    let provider = SdkTracerProvider::builder()
        .with_resource(resource.build())
        .with_batch_exporter(exporter);
    RECORDER.get_or_init(|| Recorder::new(provider.build(), clock));
    tracing::info!("exporting traces with OTLP");
    Ok(())
}

/// Exports the remaining spans before the process exits. It waits for at most five seconds.
pub async fn shut_down() {
    let Some(recorder) = RECORDER.get() else { return };
    let outcome = tokio::task::spawn_blocking(|| recorder.provider.shutdown()).await;
    if !matches!(outcome, Ok(Ok(()))) {
        tracing::warn!(?outcome, "the last spans were not exported");
    }
}

/// One step of a request. It ends when it is finished or dropped.
#[derive(Debug)]
pub struct Span(Option<Context>);

impl Span {
    /// Starts the span of a request from a client. It begins a trace, unless `headers` continue one.
    pub fn entry(name: impl Display, headers: &mut HeaderMap) -> Self {
        Self(
            RECORDER
                .get()
                .and_then(|recorder| recorder.start(name, SpanKind::Server, headers)),
        )
    }

    /// Starts the span of a request from another Hanse process, if the request is part of a trace.
    pub fn server(name: &str, headers: &mut HeaderMap) -> Self {
        Self::child(name, SpanKind::Server, headers)
    }

    /// Starts the span of an outgoing request, if the request is part of a trace.
    pub fn client(name: &str, headers: &mut HeaderMap) -> Self {
        Self::child(name, SpanKind::Client, headers)
    }

    /// Starts the span of a wait within the request that has `headers`. Later spans do not become its children.
    pub fn internal(name: &str, headers: &HeaderMap) -> Self {
        Self::child(name, SpanKind::Internal, &mut headers.clone())
    }

    fn child(name: &str, kind: SpanKind, headers: &mut HeaderMap) -> Self {
        let recorder = RECORDER.get().filter(|_| headers.contains_key(TRACEPARENT));
        Self(recorder.and_then(|recorder| recorder.start(name, kind, headers)))
    }

    /// Adds an attribute. The value is formatted only if the span is recorded, and is truncated to 512 bytes.
    #[must_use]
    pub fn with(self, key: &'static str, value: impl Display) -> Self {
        if let Some(context) = &self.0 {
            let mut value = value.to_string();
            value.truncate(value.floor_char_boundary(MAX_VALUE_BYTES));
            context.span().set_attribute(KeyValue::new(key, value));
        }
        self
    }

    /// Ends the span with the status code of its response. Codes from 500 mark it as failed.
    pub fn finish(self, code: u16) {
        let Some(context) = &self.0 else { return };
        let span = context.span();
        span.set_attribute(KeyValue::new("http.response.status_code", i64::from(code)));
        if code >= StatusCode::INTERNAL_SERVER_ERROR.as_u16() {
            span.set_status(Status::error(""));
        }
    }
}

struct Recorder {
    provider: SdkTracerProvider,
    tracer: SdkTracer,
    clock: SharedClock,
    window: Mutex<Window>,
}

/// The spans that were recorded in the current second of the monotonic clock.
#[derive(Default)]
struct Window {
    second: u64,
    spans: u32,
}

impl Recorder {
    fn new(provider: SdkTracerProvider, clock: SharedClock) -> Self {
        Self {
            tracer: provider.tracer("hanse"),
            provider,
            clock,
            window: Mutex::default(),
        }
    }

    /// Starts a span and writes its context to `headers`. Returns `None` if the span is not recorded.
    fn start(&self, name: impl Display, kind: SpanKind, headers: &mut HeaderMap) -> Option<Context> {
        if !self.has_budget() {
            // Otherwise, the later steps would still record spans for a client that asks for them.
            headers.remove(TRACEPARENT);
            return None;
        }

        let state_bytes: usize = headers.get_all(TRACESTATE).iter().map(|value| value.len()).sum();
        if state_bytes > MAX_VALUE_BYTES {
            headers.remove(TRACESTATE);
        }

        let propagator = TraceContextPropagator::new();
        let parent = propagator.extract_with_context(&Context::new(), &HeaderExtractor(headers));
        let builder = self.tracer.span_builder(name.to_string()).with_kind(kind);
        let context = parent.with_span(builder.start_with_context(&self.tracer, &parent));
        propagator.inject_context(&context, &mut HeaderInjector(headers));
        if !context.span().is_recording() {
            return None;
        }
        self.window.lock().spans += 1;
        Some(context)
    }

    fn has_budget(&self) -> bool {
        let second = self.clock.mono().as_secs();
        let mut window = self.window.lock();
        if window.second < second {
            *window = Window { second, spans: 0 };
        }
        window.spans < MAX_SPANS_PER_SECOND
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use hanse_base::clock::testing::ManualClock;
    use hanse_base::clock::{Clock, SystemClock};
    use std::sync::Arc;
    use std::time::Duration;

    const TRACE_ID: &str = "0123456789abcdef0123456789abcdef";

    /// Starts a span for a request with these trace flags. Returns whether it is recorded, and the new headers.
    fn start(recorder: &Recorder, flags: &str) -> (bool, HeaderMap) {
        let mut headers = HeaderMap::new();
        let parent = format!("00-{TRACE_ID}-00000000000000aa-{flags}");
        headers.insert(TRACEPARENT, parent.parse().unwrap());
        (
            recorder.start("test", SpanKind::Server, &mut headers).is_some(),
            headers,
        )
    }

    #[test]
    fn a_client_cannot_force_more_spans_than_the_budget() {
        let clock = Arc::new(ManualClock::new(SystemClock::new().wall()));
        let recorder = Recorder::new(SdkTracerProvider::builder().build(), clock.clone());
        for _ in 0..MAX_SPANS_PER_SECOND {
            assert!(!start(&recorder, "00").0, "an unsampled request is free");
            assert!(start(&recorder, "01").0);
        }
        assert_eq!(start(&recorder, "01"), (false, HeaderMap::new()));
        clock.advance(Duration::from_secs(1));
        assert!(start(&recorder, "01").0);
    }

    #[test]
    fn an_invalid_parent_starts_a_new_trace() {
        let recorder = Recorder::new(SdkTracerProvider::builder().build(), SystemClock::shared());
        for (flags, continues) in [("01", true), ("xx", false)] {
            let (is_recorded, headers) = start(&recorder, flags);
            assert!(is_recorded);
            assert_eq!(headers[TRACEPARENT].to_str().unwrap().contains(TRACE_ID), continues);
        }
    }
}

//! gRPC server metrics by method and status code, under the same names as in etcd.
//!
//! Labels come from a fixed table and never from the request, so their cardinality is bounded and counting needs no
//! lock.

use super::Service;
use super::chunked_body::{ChunkedBody, ResponseBuffer};
use super::deadline::Deadline;
use super::grpc_errors::to_etcd_status;
use bytes::Bytes;
use hanse_state::store::Access;
use hanse_telemetry::metrics::{IntCounter, IntCounterVec, MetricFamily, collect, counter_vec};
use http_body::{Body as HttpBody, Frame, SizeHint};
use std::pin::Pin;
use std::sync::{Arc, OnceLock};
use std::task::{Context, Poll, ready};
use tonic::body::Body;
use tonic::server::NamedService;
use tonic::{Code, Status};

const UNARY: &str = "unary";
const SERVER_STREAM: &str = "server_stream";
const BIDI_STREAM: &str = "bidi_stream";

/// Service name, method name and RPC type of every counted method.
const METHODS: &[(&str, &str, &str)] = &[
    ("etcdserverpb.KV", "Range", UNARY),
    ("etcdserverpb.KV", "RangeStream", SERVER_STREAM),
    ("etcdserverpb.KV", "Put", UNARY),
    ("etcdserverpb.KV", "DeleteRange", UNARY),
    ("etcdserverpb.KV", "Txn", UNARY),
    ("etcdserverpb.KV", "Compact", UNARY),
    ("etcdserverpb.Watch", "Watch", BIDI_STREAM),
    ("etcdserverpb.Lease", "LeaseGrant", UNARY),
    ("etcdserverpb.Lease", "LeaseRevoke", UNARY),
    ("etcdserverpb.Lease", "LeaseKeepAlive", BIDI_STREAM),
    ("etcdserverpb.Lease", "LeaseTimeToLive", UNARY),
    ("etcdserverpb.Lease", "LeaseLeases", UNARY),
    ("etcdserverpb.Cluster", "MemberAdd", UNARY),
    ("etcdserverpb.Cluster", "MemberRemove", UNARY),
    ("etcdserverpb.Cluster", "MemberUpdate", UNARY),
    ("etcdserverpb.Cluster", "MemberList", UNARY),
    ("etcdserverpb.Cluster", "MemberPromote", UNARY),
    ("etcdserverpb.Maintenance", "Alarm", UNARY),
    ("etcdserverpb.Maintenance", "Status", UNARY),
    ("etcdserverpb.Maintenance", "Defragment", UNARY),
    ("etcdserverpb.Maintenance", "Hash", UNARY),
    ("etcdserverpb.Maintenance", "HashKV", UNARY),
    ("etcdserverpb.Maintenance", "Snapshot", SERVER_STREAM),
    ("etcdserverpb.Maintenance", "MoveLeader", UNARY),
    ("etcdserverpb.Maintenance", "Downgrade", UNARY),
    ("v3lockpb.Lock", "Lock", UNARY),
    ("v3lockpb.Lock", "Unlock", UNARY),
    ("v3electionpb.Election", "Campaign", UNARY),
    ("v3electionpb.Election", "Proclaim", UNARY),
    ("v3electionpb.Election", "Leader", UNARY),
    ("v3electionpb.Election", "Observe", SERVER_STREAM),
    ("v3electionpb.Election", "Resign", UNARY),
    ("grpc.health.v1.Health", "Check", UNARY),
    ("grpc.health.v1.Health", "Watch", SERVER_STREAM),
];

/// Names of the gRPC status codes, indexed by code.
const CODES: [&str; 17] = [
    "OK",
    "Canceled",
    "Unknown",
    "InvalidArgument",
    "DeadlineExceeded",
    "NotFound",
    "AlreadyExists",
    "PermissionDenied",
    "ResourceExhausted",
    "FailedPrecondition",
    "Aborted",
    "OutOfRange",
    "Unimplemented",
    "Internal",
    "Unavailable",
    "DataLoss",
    "Unauthenticated",
];

/// The series of one method. Each is created on first use, so methods and codes that never occur are not exported.
#[derive(Debug, Default)]
struct MethodCounters {
    started: OnceLock<IntCounter>,
    handled: [OnceLock<IntCounter>; CODES.len()],
}

/// Counters of gRPC calls. Several listeners can share one instance.
#[derive(Debug)]
pub struct GrpcMetrics {
    started: IntCounterVec,
    handled: IntCounterVec,
    /// Indexed like [`METHODS`].
    methods: Vec<MethodCounters>,
}

impl Default for GrpcMetrics {
    fn default() -> Self {
        Self {
            started: counter_vec(
                "grpc_server_started_total",
                "Number of RPCs started on the server.",
                &["grpc_service", "grpc_method", "grpc_type"],
            ),
            handled: counter_vec(
                "grpc_server_handled_total",
                "Number of RPCs completed on the server, by status code. Streams are counted when they end.",
                &["grpc_service", "grpc_method", "grpc_type", "grpc_code"],
            ),
            methods: METHODS.iter().map(|_| MethodCounters::default()).collect(),
        }
    }
}

impl GrpcMetrics {
    fn record_started(&self, method: usize) {
        let (service, name, kind) = METHODS[method];
        let series = || self.started.with_label_values(&[service, name, kind]);
        self.methods[method].started.get_or_init(series).inc();
    }

    fn record_handled(&self, method: usize, code: Code) {
        let (service, name, kind) = METHODS[method];
        let code = code as usize;
        if let Some(counter) = self.methods[method].handled.get(code) {
            let series = || self.handled.with_label_values(&[service, name, kind, CODES[code]]);
            counter.get_or_init(series).inc();
        }
    }

    /// Returns the metric families to export.
    pub fn metric_families(&self) -> Vec<MetricFamily> {
        collect(&[&self.started, &self.handled])
    }
}

/// Middleware that counts calls, enforces their deadlines and sends large responses in chunks.
#[derive(Clone)]
pub(super) struct Instrumented<S> {
    inner: S,
    service: Arc<Service>,
}

impl<S> Instrumented<S> {
    pub(super) fn new(inner: S, service: &Arc<Service>) -> Self {
        Self {
            inner,
            service: Arc::clone(service),
        }
    }

    /// Returns the buffer for the large messages of a response. Snapshots have their own limit.
    fn response_buffer(&self, method: usize, access: Option<&Access>) -> Option<ResponseBuffer> {
        let (_, _, kind) = METHODS.get(method).filter(|method| method.1 != "Snapshot")?;
        let pending = self.service.store.machine().pending_responses(access?)?;
        Some(ResponseBuffer {
            pending,
            is_unary: *kind == UNARY,
            clock: Arc::clone(&self.service.clock),
        })
    }
}

impl<S: NamedService> NamedService for Instrumented<S> {
    const NAME: &'static str = S::NAME;
}

fn method_index(path: &str) -> Option<usize> {
    let (service, method) = path.strip_prefix('/')?.split_once('/')?;
    METHODS.iter().position(|entry| (entry.0, entry.1) == (service, method))
}

impl<S> tower::Service<http::Request<Body>> for Instrumented<S>
where
    S: tower::Service<http::Request<Body>, Response = http::Response<Body>>,
    S::Future: Send + 'static,
{
    type Response = S::Response;
    type Error = S::Error;
    type Future = futures::future::BoxFuture<'static, Result<S::Response, S::Error>>;

    fn poll_ready(&mut self, context: &mut Context<'_>) -> Poll<Result<(), S::Error>> {
        self.inner.poll_ready(context)
    }

    fn call(&mut self, request: http::Request<Body>) -> Self::Future {
        let method = method_index(request.uri().path());
        let buffer = method.and_then(|method| self.response_buffer(method, request.extensions().get()));
        let deadline = Deadline::from_headers(request.headers(), &self.service.clock);
        let result = self.inner.call(request);
        let Some(method) = method else {
            return Box::pin(result);
        };

        let metrics = &self.service.grpc_metrics;
        metrics.record_started(method);
        let mut call = CallGuard {
            metrics: Some(Arc::clone(metrics)),
            method,
        };

        Box::pin(async move {
            let result = match deadline {
                Ok(deadline) => deadline.wait(result).await,
                Err(malformed) => Err(malformed),
            };
            let response = match result {
                Ok(response) => response?,
                Err(status) => {
                    call.end(status.code());
                    return Ok(status.into_http());
                }
            };

            // A trailers-only error response has its status in the headers.
            if let Some(status) = Status::from_header_map(response.headers()) {
                let translated = to_etcd_status(&status);
                call.end(translated.as_ref().unwrap_or(&status).code());
                return Ok(translated.map_or(response, Status::into_http));
            }

            Ok(response.map(|body| {
                let body = ChunkedBody::new(body, buffer);
                Body::new(InstrumentedBody { body, call })
            }))
        })
    }
}

/// A call in flight. If it is dropped before it ends, it is counted as cancelled.
struct CallGuard {
    metrics: Option<Arc<GrpcMetrics>>,
    method: usize,
}

impl CallGuard {
    fn end(&mut self, code: Code) {
        if let Some(metrics) = self.metrics.take() {
            metrics.record_handled(self.method, code);
        }
    }
}

impl Drop for CallGuard {
    fn drop(&mut self) {
        self.end(Code::Cancelled);
    }
}

struct InstrumentedBody {
    body: ChunkedBody,
    call: CallGuard,
}

impl HttpBody for InstrumentedBody {
    type Data = Bytes;
    type Error = Status;

    fn poll_frame(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Option<Result<Frame<Bytes>, Status>>> {
        let this = self.get_mut();
        let frame = ready!(Pin::new(&mut this.body).poll_frame(context));
        match &frame {
            Some(Ok(frame)) => {
                if let Some(status) = frame.trailers_ref().and_then(Status::from_header_map) {
                    this.call.end(status.code());
                }
            }
            Some(Err(status)) => this.call.end(status.code()),
            None => this.call.end(Code::Ok),
        }
        Poll::Ready(frame)
    }

    fn is_end_stream(&self) -> bool {
        self.body.is_end_stream()
    }

    fn size_hint(&self) -> SizeHint {
        self.body.size_hint()
    }
}

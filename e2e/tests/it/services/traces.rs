//! Traces of a running installation, received with the OpenTelemetry project's own OTLP definitions.

use anyhow::{Context, Result, ensure};
use bytes::Bytes;
use hanse_e2e::Installation;
use hanse_runtime::clock::SystemClock;
use hanse_runtime::pki::{Ca, LeafSpec};
use hanse_testkit::Run as _;
use hanse_testkit::blocking::eventually;
use opentelemetry_proto::tonic::collector::trace::v1::trace_service_server::{TraceService, TraceServiceServer};
use opentelemetry_proto::tonic::collector::trace::v1::{ExportTraceServiceRequest, ExportTraceServiceResponse};
use opentelemetry_proto::tonic::trace::v1::Span;
use prost::Message;
use std::net::Ipv4Addr;
use std::sync::{Arc, Mutex};
use tokio::net::TcpListener;
use tonic::transport::server::TcpIncoming;
use tonic::transport::{Identity, Server, ServerTlsConfig};

/// The received spans, each with a description of its resource.
#[derive(Clone, Default)]
struct Collector(Arc<Mutex<Vec<(String, Span)>>>);

impl Collector {
    fn add(&self, request: ExportTraceServiceRequest) {
        for batch in request.resource_spans {
            let resource = format!("{:?}", batch.resource);
            let spans = batch.scope_spans.into_iter().flat_map(|scope| scope.spans);
            self.0
                .lock()
                .unwrap()
                .extend(spans.map(|span| (resource.clone(), span)));
        }
    }

    fn find(&self, service: &str, name: &str, parent: &[u8]) -> Result<Span> {
        let spans = self.0.lock().unwrap();
        let mut own = spans.iter().filter(|(resource, _)| resource.contains(service));
        let found = own.find(|(_, span)| span.name == name && span.parent_span_id == parent);
        Ok(found.with_context(|| format!("no span {name:?}"))?.1.clone())
    }
}

#[tonic::async_trait]
impl TraceService for Collector {
    async fn export(
        &self,
        request: tonic::Request<ExportTraceServiceRequest>,
    ) -> tonic::Result<tonic::Response<ExportTraceServiceResponse>> {
        if request.metadata().get("api-key").is_none_or(|key| key != "key") {
            return Err(tonic::Status::unauthenticated("no key"));
        }
        self.add(request.into_inner());
        Ok(ExportTraceServiceResponse::default().into())
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_trace_follows_a_request_through_gateway_tunnel_and_agent() -> Result<()> {
    let (collector, listener) = (Collector::default(), TcpListener::bind("127.0.0.1:0").await?);
    let endpoint = format!("http://{}", listener.local_addr()?);
    let sink = collector.clone();
    let receive = move |body: Bytes| async move { sink.add(Message::decode(body).unwrap()) };
    let router = axum::Router::new().route("/v1/traces", axum::routing::post(receive));
    tokio::spawn(axum::serve(listener, router).into_future());
    let installation = Installation::new()?;
    let variables = [
        ("OTEL_EXPORTER_OTLP_ENDPOINT", endpoint.as_str()),
        ("OTEL_TRACES_SAMPLER", "parentbased_always_off"),
        ("OTEL_BSP_SCHEDULE_DELAY", "100"),
    ];
    installation.up_command("--regions=eu").envs(variables).run()?;
    let client = installation.client(&installation.create_tenant("a", "eu")?).await?;
    client.apiserver_version().await?;
    installation.hanse("sleep a")?;

    let request = http::Request::get("/api/v1/namespaces?labelSelector=canary")
        .header("traceparent", format!("00-{}-{}-01", "01".repeat(16), "02".repeat(8)));
    client.request_text(request.body(Vec::new())?).await?;

    eventually("the trace is complete", || {
        let gateway = collector.find("hanse-server", "gateway tenant", &[2; 8])?;
        collector.find("hanse-server", "wait for tenant", &gateway.span_id)?;
        let tunnel = collector.find("hanse-server", "tunnel", &gateway.span_id)?;
        let agent = collector.find("hanse-agent", "agent", &tunnel.span_id)?;
        ensure!(format!("{agent:?}").contains("IntValue(200)"), "{agent:?}");
        Ok(())
    })?;
    installation.finish()?;
    for (_, span) in collector.0.lock().unwrap().iter() {
        ensure!(span.trace_id == [1; 16], "an unsampled request was recorded: {span:?}");
        ensure!(!format!("{span:?}").contains("canary"), "the query was recorded");
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn a_stopping_server_exports_its_spans_over_grpc_with_tls() -> Result<()> {
    let installation = Installation::new()?;
    let now = SystemClock::shared().wall();
    let (ca, ca_file) = (Ca::generate("collector", 1, now)?, installation.scratch_path("ca.pem"));
    std::fs::write(&ca_file, ca.cert_pem())?;
    let spec = LeafSpec {
        common_name: "localhost".to_owned(),
        ips: vec![Ipv4Addr::LOCALHOST.into()],
        server: true,
        days: 1,
        ..LeafSpec::default()
    };
    let leaf = ca.issue(&spec, now)?;
    let tls = ServerTlsConfig::new().identity(Identity::from_pem(&leaf.cert, &leaf.key));
    let (collector, listener) = (Collector::default(), TcpListener::bind("127.0.0.1:0").await?);
    let endpoint = format!("https://{}", listener.local_addr()?);
    let service = TraceServiceServer::new(collector.clone());
    let router = Server::builder().tls_config(tls)?.add_service(service);
    tokio::spawn(router.serve_with_incoming(TcpIncoming::from(listener)));
    let variables = [
        ("OTEL_EXPORTER_OTLP_ENDPOINT", endpoint.as_str()),
        ("OTEL_EXPORTER_OTLP_PROTOCOL", "grpc"),
        ("OTEL_EXPORTER_OTLP_CERTIFICATE", ca_file.to_str().unwrap()),
        ("OTEL_EXPORTER_OTLP_HEADERS", "api-key=key"),
        ("OTEL_BSP_SCHEDULE_DELAY", "3600000"),
    ];
    installation.up_command("--regions=eu").envs(variables).run()?;
    installation.hanse("list")?;
    installation.hanse("down")?;
    collector.find("hanse-server", "gateway management", &[])?;
    installation.finish()
}

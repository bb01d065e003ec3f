//! Traces of a running installation, received with the OpenTelemetry project's own OTLP definitions.

use anyhow::{Result, ensure};
use bytes::Bytes;
use hanse_base::clock::SystemClock;
use hanse_crypto::pki::{Ca, LeafSpec};
use hanse_e2e::Installation;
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
pub struct Collector(Arc<Mutex<Vec<(String, Span)>>>);

impl Collector {
    /// Receives the spans of the shared installation until the test ends.
    pub async fn listen(installation: &Installation) -> Result<Self> {
        let collector = Self::default();
        let sink = collector.clone();
        let receive = move |body: Bytes| async move { sink.add(Message::decode(body).unwrap()) };
        let router = axum::Router::new().route("/v1/traces", axum::routing::post(receive));

        let listener = TcpListener::bind(installation.trace_address()).await?;
        tokio::spawn(axum::serve(listener, router).into_future());
        Ok(collector)
    }

    /// Checks that a trace follows the request of [`send_sampled_request`] through a wake, the tunnel and the agent,
    /// and that nothing else was recorded.
    pub fn check_trace_of_wake(&self) -> Result<()> {
        eventually("the complete trace", || {
            let gateway = self.find("hanse-server", "gateway tenant", &[vec![2; 8]])?;
            self.find("hanse-server", "wait for tenant", &ids(&gateway))?;
            let tunnel = self.find("hanse-server", "tunnel", &ids(&gateway))?;
            let agent = self.find("hanse-agent", "agent", &ids(&tunnel))?;
            ensure!(format!("{agent:?}").contains("IntValue(200)"), "{agent:?}");
            Ok(())
        })?;

        for (_, span) in self.0.lock().unwrap().iter() {
            ensure!(span.trace_id == [1; 16], "an unsampled request was recorded: {span:?}");
            ensure!(!format!("{span:?}").contains("canary"), "the query was recorded");
        }
        Ok(())
    }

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

    /// Returns the children of `parents` that have this service and name. Fails if there is none.
    fn find(&self, service: &str, name: &str, parents: &[Vec<u8>]) -> Result<Vec<Span>> {
        let mut spans = self.0.lock().unwrap().clone();
        spans.retain(|(resource, span)| {
            resource.contains(service) && span.name == name && parents.contains(&span.parent_span_id)
        });
        ensure!(!spans.is_empty(), "no span {name:?}");
        Ok(spans.into_iter().map(|(_, span)| span).collect())
    }
}

fn ids(spans: &[Span]) -> Vec<Vec<u8>> {
    spans.iter().map(|span| span.span_id.clone()).collect()
}

/// Sends a request that asks to be traced to a tenant cluster. It is repeated only if the gateway asks for that,
/// which it does when a wake takes long.
pub fn send_sampled_request(installation: &Installation, project: &str, tenant: &str) -> Result<()> {
    let parent = format!("00-{}-{}-01", "01".repeat(16), "02".repeat(8));
    let script = format!(
        r#"curl -sS --fail-with-body --cacert $HANSE_CA --oauth2-bearer $(cat access.key) \
           -H 'traceparent: {parent}' \
           "$HANSE_URL/kubernetes/project/{project}/virtualcluster/{tenant}/api/v1/namespaces?labelSelector=canary""#
    );

    let response = eventually("the end of the wake", || match installation.run(&script) {
        Err(error) if format!("{error:#}").contains("is waking; try again") => None,
        response => Some(response),
    })?;
    response.map(drop)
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

/// Tests that stop the server.
mod e2e_monitoring {
    use super::*;

    #[tokio::test(flavor = "multi_thread")]
    async fn a_stopping_server_exports_its_spans_over_grpc_with_tls() -> Result<()> {
        let installation = Installation::new()?;
        let now = SystemClock::shared().wall();
        let ca = Ca::generate("collector", 1, now)?;
        let ca_file = installation.scratch_path("ca.pem");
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
        let collector = Collector::default();
        let listener = TcpListener::bind("127.0.0.1:0").await?;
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
        collector.find("hanse-server", "gateway management", &[Vec::new()])?;
        installation.finish()
    }
}

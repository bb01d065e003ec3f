//! Traces that the OpenTelemetry Collector has received, decoded and written to a file.

use crate::e2e_integrations::service::Service;
use crate::services::traces::send_sampled_request;
use anyhow::{Context as _, Result, ensure};
use hanse_e2e::Installation;
use hanse_testkit::blocking::eventually;
use hanse_testkit::{Run as _, lease_port};
use serde_json::{Value, json};
use std::fs;

const TRACES_FILE: &str = "traces.json";

/// A span in the JSON encoding of OTLP.
#[derive(Debug)]
struct Span {
    resource: Value,
    fields: Value,
}

fn elements(list: &Value) -> impl Iterator<Item = &Value> {
    list.as_array().into_iter().flatten()
}

/// Returns the value of an attribute of a span or a resource. The encoding has integers as strings too.
fn attribute<'a>(owner: &'a Value, key: &str) -> Option<&'a str> {
    let value = &elements(&owner["attributes"]).find(|pair| pair["key"] == key)?["value"];
    value["stringValue"].as_str().or_else(|| value["intValue"].as_str())
}

fn read_spans(site: &Installation) -> Result<Vec<Span>> {
    let mut spans = Vec::new();
    for line in fs::read_to_string(site.scratch_path(TRACES_FILE))?.lines() {
        let request: Value = serde_json::from_str(line)?;
        for batch in elements(&request["resourceSpans"]) {
            let fields = elements(&batch["scopeSpans"]).flat_map(|scope| elements(&scope["spans"]));
            spans.extend(fields.map(|fields| Span {
                resource: batch["resource"].clone(),
                fields: fields.clone(),
            }));
        }
    }
    Ok(spans)
}

/// Returns the span with this name whose parent has the ID `parent`.
fn child<'a>(spans: &'a [Span], parent: &Value, name: &str) -> Result<&'a Span> {
    let is_wanted = |span: &&Span| span.fields["parentSpanId"] == *parent && span.fields["name"] == name;
    spans
        .iter()
        .find(is_wanted)
        .with_context(|| format!("no span {name:?} in {spans:?}"))
}

/// Checks the trace of [`send_sampled_request`] against docs/guides/tracing.md.
fn check_trace(spans: &[Span]) -> Result<()> {
    let gateway = child(spans, &json!("02".repeat(8)), "gateway tenant")?;
    let tunnel = child(spans, &gateway.fields["spanId"], "tunnel")?;
    let agent = child(spans, &tunnel.fields["spanId"], "agent")?;

    for (span, service, instance) in [
        (gateway, "hanse-server", "eu-1"),
        (tunnel, "hanse-server", "eu-1"),
        (agent, "hanse-agent", "eu"),
    ] {
        let is_as_documented = span.fields["traceId"] == "01".repeat(16)
            && attribute(&span.resource, "service.name") == Some(service)
            && attribute(&span.resource, "service.instance.id") == Some(instance)
            && attribute(&span.fields, "http.response.status_code") == Some("200");
        ensure!(is_as_documented, "{span:?}");
    }

    let path = attribute(&gateway.fields, "url.path");
    ensure!(
        path.is_some_and(|path| path.ends_with("/api/v1/namespaces")),
        "{gateway:?}"
    );
    ensure!(
        attribute(&gateway.fields, "http.request.method") == Some("GET"),
        "{gateway:?}"
    );
    ensure!(attribute(&tunnel.fields, "hanse.cluster") == Some("eu"), "{tunnel:?}");

    let audit_id = attribute(&gateway.fields, "hanse.audit_id").context("no audit ID")?;
    ensure!(
        attribute(&agent.fields, "hanse.audit_id") == Some(audit_id),
        "{agent:?}"
    );
    Ok(())
}

/// Exports traces with `protocol` to the collector's `receiver` for it.
fn check_export(protocol: &str, receiver: &str) -> Result<()> {
    let site = Installation::new()?;
    let port = lease_port();
    let config = json!({
        "receivers": { "otlp": { "protocols": { receiver: { "endpoint": format!("127.0.0.1:{port}") } } } },
        "exporters": { "file": { "path": TRACES_FILE } },
        "service": {
            "pipelines": { "traces": { "receivers": ["otlp"], "exporters": ["file"] } },
            "telemetry": { "metrics": { "level": "none" } },
        },
    });
    site.write("otelcol.json", config)?;
    site.add_tools(&["otelcol"])?;
    let collector = Service::start(&site, "otelcol", "otelcol --config file:otelcol.json")?;
    site.wait_for("grep 'Everything is ready' otelcol.log")?;

    site.up_command("--regions=eu")
        .env("OTEL_EXPORTER_OTLP_ENDPOINT", format!("http://127.0.0.1:{port}"))
        .env("OTEL_EXPORTER_OTLP_PROTOCOL", protocol)
        .run()?;
    site.create_tenant("work", "eu")?;
    site.run("cp h/pki/admin.key access.key")?;
    send_sampled_request(&site, "default", "work")?;
    eventually("the complete trace", || check_trace(&read_spans(&site)?))?;

    drop(collector);
    site.finish()
}

#[test]
fn collector_decodes_a_trace_over_http() -> Result<()> {
    check_export("http/protobuf", "http")
}

#[test]
fn collector_decodes_a_trace_over_grpc() -> Result<()> {
    check_export("grpc", "grpc")
}

//! An admission webhook that makes the host's API server refuse, fail or delay requests for the tenant's namespace.

use super::{NAME, apply};
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use hanse_base::clock::{Clock, SystemClock};
use hanse_crypto::pki::{Ca, LeafSpec, load_certs, load_key};
use http::{Request, Response};
use http_body_util::BodyExt;
use hyper::body::Incoming;
use hyper::server::conn::http1;
use hyper::service::service_fn;
use hyper_util::rt::TokioIo;
use serde_json::{Value, json};
use std::net::Ipv4Addr;
use std::sync::Arc;
use tokio::net::TcpListener;
use tokio::sync::watch;

/// What happens to the creation or update of an object of the given kind.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Fault {
    None,
    Status(&'static str, u16),
    /// The request hangs until the fault changes, and then fails.
    Hang(&'static str),
}

/// Starts and registers the webhook. The returned sender sets the fault.
pub(super) async fn start() -> watch::Sender<Fault> {
    let now = SystemClock::new().wall();
    let ca = Ca::generate(NAME, 1, now).unwrap();
    let spec = LeafSpec {
        common_name: "webhook".into(),
        ips: vec![Ipv4Addr::LOCALHOST.into()],
        server: true,
        days: 1,
        ..LeafSpec::default()
    };
    let leaf = ca.issue(&spec, now).unwrap();
    let tls = rustls::ServerConfig::builder_with_provider(rustls::crypto::aws_lc_rs::default_provider().into())
        .with_safe_default_protocol_versions()
        .unwrap()
        .with_no_client_auth();
    let tls = tls.with_single_cert(load_certs(&leaf.cert).unwrap(), load_key(&leaf.key).unwrap());
    let tls = tokio_rustls::TlsAcceptor::from(Arc::new(tls.unwrap()));
    let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).await.unwrap();
    let url = format!("https://{}", listener.local_addr().unwrap());
    let (sender, fault) = watch::channel(Fault::None);
    tokio::spawn(async move {
        while let Ok((stream, _)) = listener.accept().await {
            let (Ok(stream), fault) = (tls.accept(stream).await, fault.clone()) else {
                continue;
            };
            let service = service_fn(move |request| review(request, fault.clone()));
            tokio::spawn(http1::Builder::new().serve_connection(TokioIo::new(stream), service));
        }
    });
    let registration = json!({
        "apiVersion": "admissionregistration.k8s.io/v1", "kind": "ValidatingWebhookConfiguration",
        "metadata": {"name": NAME},
        "webhooks": [{
            "name": "faults.hanse.test", "admissionReviewVersions": ["v1"], "sideEffects": "None", "timeoutSeconds": 30,
            "clientConfig": {"url": url, "caBundle": STANDARD.encode(&ca.key_pair().cert)},
            "namespaceSelector": {"matchLabels": {"kubernetes.io/metadata.name": NAME}},
            "rules": [{
                "apiGroups": ["", "apps"], "apiVersions": ["v1"], "operations": ["CREATE", "UPDATE"],
                "resources": ["namespaces", "deployments", "statefulsets", "pods"],
            }],
        }],
    });
    apply("default", &registration);
    sender
}

async fn review(request: Request<Incoming>, mut fault: watch::Receiver<Fault>) -> hyper::Result<Response<String>> {
    let mut review: Value = serde_json::from_slice(&request.collect().await?.to_bytes()).unwrap();
    let request = review["request"].take();
    let current = *fault.borrow();
    let code = match current {
        Fault::Status(kind, code) if request["kind"]["kind"] == kind => code,
        Fault::Hang(kind) if request["kind"]["kind"] == kind => {
            fault.wait_for(|next| *next != current).await.unwrap();
            500
        }
        _ => 200,
    };
    let status = json!({"code": code, "message": format!("injected {code}")});
    review["response"] = json!({"uid": request["uid"], "allowed": code == 200, "status": status});
    // The API server reports a webhook that fails as its own internal error.
    let response = Response::builder().status(if code == 500 { 500 } else { 200 });
    Ok(response
        .header("content-type", "application/json")
        .body(review.to_string())
        .unwrap())
}

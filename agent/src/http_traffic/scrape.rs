//! Reads the metrics of the pods of ingress controllers.

use super::counts::{Round, Sample};
use crate::connected_cluster::host_namespace;
use bytes::Bytes;
use futures::future::join_all;
use hanse_base::BoxError;
use hanse_base::clock::timeout;
use hanse_k8s::{ApiClient, ApiError, Lines, Selection, optional};
use http::Request;
use http::header::HOST;
use http_body_util::Empty;
use hyper::client::conn::http1;
use hyper_util::rt::TokioIo;
use k8s_openapi::api::core::v1::{Namespace, Pod};
use std::net::SocketAddr;
use std::ops::ControlFlow;
use std::time::Duration;
use tokio::net::TcpStream;

/// Maximum number of pods that are read. Further ones count as a failure.
const MAX_PODS: usize = 64;
/// Timeout for reading one pod. It also bounds the number of lines.
const TIMEOUT: Duration = Duration::from_secs(5);
/// Maximum length of a line, in bytes. It can have a visitor's user agent, which Traefik limits to 1 MiB.
const MAX_LINE_BYTES: usize = 4 << 20;

struct Controller {
    uid: String,
    address: SocketAddr,
}

impl Controller {
    /// Returns `None` unless `pod` has an address, and a port with the name `metrics`.
    fn of(pod: Pod) -> Option<Self> {
        let containers = pod.spec?.containers.into_iter();
        let mut ports = containers.flat_map(|container| container.ports.unwrap_or_default());
        let port = ports.find(|port| port.name.as_deref() == Some("metrics"))?;
        Some(Self {
            uid: pod.metadata.uid?,
            address: SocketAddr::new(pod.status?.pod_ip?.parse().ok()?, port.container_port.try_into().ok()?),
        })
    }
}

/// Adds the running pods of `namespace` that match `selector` to `controllers`.
async fn find_controllers(
    api: &ApiClient,
    namespace: &str,
    selector: &str,
    controllers: &mut Vec<Controller>,
) -> Result<(), ApiError> {
    // A customer could forge the metrics of any site. The labels decide, because a site can name any namespace.
    let found: Option<Namespace> = optional(api.get(&format!("/api/v1/namespaces/{namespace}")).await)?;
    if found.is_none_or(|found| host_namespace::owner_uid(&found).is_some()) {
        return Ok(());
    }

    let pods = Selection::<Pod>::of(Some(namespace)).labels(selector);
    let pods = pods.with("fieldSelector", "status.phase=Running");
    let add = |pod: Pod| {
        controllers.extend(Controller::of(pod));
        if controllers.len() > MAX_PODS {
            ControlFlow::Break(())
        } else {
            ControlFlow::Continue(())
        }
    };
    api.for_each(&pods, add).await?;
    Ok(())
}

/// Reads the running pods in `namespaces` that match `selector`.
pub(super) async fn all(api: &ApiClient, namespaces: &[String], selector: &str) -> Round {
    let mut round = Round::default();
    let mut controllers: Vec<Controller> = Vec::new();
    for namespace in namespaces {
        if let Err(error) = find_controllers(api, namespace, selector, &mut controllers).await {
            tracing::warn!(namespace, %error, "cannot list the pods of ingress controllers");
            round.has_failed = true;
        }
    }
    round.has_failed |= controllers.len() > MAX_PODS;
    controllers.truncate(MAX_PODS);

    let mut reads = Vec::new();
    for controller in &controllers {
        reads.push(timeout(&*api.clock, TIMEOUT, Box::pin(read(controller.address))));
    }
    let results = join_all(reads).await;

    for (Controller { uid, address }, result) in controllers.into_iter().zip(results) {
        let result = result.unwrap_or_else(|_elapsed| Err("it did not respond in time".into()));
        if let Err(error) = &result {
            tracing::warn!(%address, %error, "cannot read the metrics of an ingress controller");
            round.has_failed = true;
        }
        round.samples.insert(uid, result.ok());
    }
    round
}

/// Connects to the pod itself. A proxy of the environment could not reach it.
async fn read(address: SocketAddr) -> Result<Sample, BoxError> {
    let stream = TokioIo::new(TcpStream::connect(address).await?);
    let (mut sender, connection) = http1::handshake::<_, Empty<Bytes>>(stream).await?;
    let request = Request::get("/metrics").header(HOST, address.to_string());
    let response = sender.send_request(request.body(Empty::new())?);

    let exchange = async { read_lines(response.await?).await };
    tokio::select! {
        result = exchange => result,
        Err(error) = connection => Err(error.into()),
    }
}

async fn read_lines(response: http::Response<hyper::body::Incoming>) -> Result<Sample, BoxError> {
    if !response.status().is_success() {
        return Err(format!("it responded with {}", response.status()).into());
    }

    let mut lines = Lines::new(response.into_body(), MAX_LINE_BYTES);
    let mut sample = Sample::default();
    while !sample.is_too_large() {
        match lines.next().await {
            Ok(Some(line)) => sample.add(&String::from_utf8_lossy(&line)),
            Ok(None) => return Ok(sample),
            Err(_) => return Err("its response is incomplete, or has a line that is too long".into()),
        }
    }
    Err("it has too many series".into())
}

//! Tests of the EndpointSlices against a real API server, and of the listener over real connections.

use super::listener::{self, Answer, Visitors};
use super::routes::Routes;
use super::scrape;
use super::slices::{Phase, Slices};
use crate::metrics::HttpTrafficMetrics;
use hanse_agent_testing::ApiServer;
use hanse_base::clock::SystemClock;
use hanse_k8s::ApiClient;
use hanse_shares::{Capacity, Holder, Meter, Pool};
use hanse_telemetry::metrics::Registry;
use hanse_testkit::eventually;
use serde_json::{Value, json};
use std::net::{Ipv4Addr, SocketAddr};
use std::sync::Arc;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpStream;

const SLICES: &str = "/apis/discovery.k8s.io/v1/namespaces/default/endpointslices";

/// Creates the Services `web`, `api`, `other` and `private`, and routes to one port of the first two.
async fn create_site(api: &ApiClient) {
    for name in ["web", "api", "other", "private"] {
        let ports = json!([{ "name": "http", "port": 80 }, { "name": "admin", "port": 81 }]);
        let service = json!({ "metadata": { "name": name }, "spec": { "ports": ports } });
        api.create("/api/v1/namespaces/default/services", &service)
            .await
            .unwrap();
    }

    let backend = json!({ "service": { "name": "web", "port": { "name": "http" } } });
    let paths = json!([{ "path": "/", "pathType": "Prefix", "backend": backend }]);
    let rules = json!([{ "host": "a.test" }, { "http": { "paths": paths } }]);
    let ingress = json!({ "metadata": { "name": "a" }, "spec": { "rules": rules } });
    let ingresses = "/apis/networking.k8s.io/v1/namespaces/default/ingresses";
    api.create(ingresses, &ingress).await.unwrap();

    let without_gateway_api = Routes::read(api, "default").await.unwrap();
    assert_eq!(without_gateway_api.backends.len(), 1);

    let schema = json!({ "openAPIV3Schema": { "type": "object", "x-kubernetes-preserve-unknown-fields": true } });
    let definition = json!({
        "metadata": {
            "name": "httproutes.gateway.networking.k8s.io",
            "annotations": { "api-approved.kubernetes.io": "unapproved, only for a test" },
        },
        "spec": {
            "group": "gateway.networking.k8s.io", "scope": "Namespaced",
            "names": { "plural": "httproutes", "kind": "HTTPRoute" },
            "versions": [{ "name": "v1", "served": true, "storage": true, "schema": schema }],
        },
    });
    let definitions = "/apis/apiextensions.k8s.io/v1/customresourcedefinitions";
    api.create(definitions, &definition).await.unwrap();

    let backends = json!([{ "name": "api", "port": 81 }, { "name": "other", "namespace": "b", "port": 80 }]);
    let route = json!({
        "apiVersion": "gateway.networking.k8s.io/v1", "kind": "HTTPRoute",
        "metadata": { "name": "a" }, "spec": { "rules": [{ "backendRefs": backends }] },
    });
    let routes = "/apis/gateway.networking.k8s.io/v1/namespaces/default/httproutes";
    let create = async || api.create(routes, &route).await;
    eventually("HTTPRoutes to be served", create).await.unwrap();
}

/// Does what Kubernetes' controller does for a pod of the Service `web`.
async fn set_pod(api: &ApiClient, is_ready: bool) {
    let slice = json!({
        "apiVersion": "discovery.k8s.io/v1", "kind": "EndpointSlice", "addressType": "IPv4",
        "metadata": { "name": "web-pods", "labels": { "kubernetes.io/service-name": "web" } },
        "endpoints": [{ "addresses": ["10.0.0.1"], "conditions": { "ready": is_ready } }],
    });
    api.apply(&format!("{SLICES}/web-pods"), &slice).await.unwrap();
}

/// Returns where the agent's slices lead, as in `web:http=192.0.2.1:16000`.
async fn redirections(api: &ApiClient) -> String {
    let list: Value = api.get(SLICES).await.unwrap();
    let mut found = Vec::new();
    for slice in list["items"].as_array().unwrap() {
        for port in slice["ports"].as_array().into_iter().flatten() {
            let service = &slice["metadata"]["labels"]["kubernetes.io/service-name"];
            let address = &slice["endpoints"][0]["addresses"][0];
            found.push(format!("{service}:{}={address}:{}", port["name"], port["port"]));
        }
    }
    found.join(" ").replace('"', "")
}

#[tokio::test]
async fn routed_services_lead_to_the_agent_from_the_sleep_until_their_pods_are_ready() {
    use Phase::{Asleep, Awake, Starting};
    let server = ApiServer::start().await;
    let api = &server.api;
    create_site(api).await;
    let routes = Routes::read(api, "default").await.unwrap();
    let slices = Slices {
        api,
        namespace: "default",
        site: "uid",
    };

    for (what, phase, is_ready, agent, redirected) in [
        ("a site that has not slept", Starting, false, "192.0.2.1:16000", ""),
        ("a pod that still runs", Asleep, true, "192.0.2.1:16000", "api:admin"),
        ("a sleep", Asleep, false, "192.0.2.1:16000", "api:admin web:http"),
        (
            "a new pod of the agent",
            Asleep,
            false,
            "192.0.2.2:16000",
            "api:admin web:http",
        ),
        ("a new port", Asleep, false, "192.0.2.2:16001", "api:admin web:http"),
        ("a wake", Starting, false, "192.0.2.2:16001", "api:admin web:http"),
        ("a ready pod", Starting, true, "192.0.2.2:16001", "api:admin"),
        ("a later crash", Starting, false, "192.0.2.2:16001", "api:admin"),
        ("a Service that never starts", Awake, false, "192.0.2.2:16001", ""),
        ("another sleep", Asleep, false, "192.0.2.2:16001", "api:admin web:http"),
        ("an agent without an address", Asleep, false, "", ""),
        ("its return", Asleep, false, "192.0.2.2:16001", "api:admin web:http"),
    ] {
        set_pod(api, is_ready).await;
        let plan = slices.plan(&routes, phase).await.unwrap();
        slices.apply(plan, agent.parse().ok()).await.unwrap();

        let expected = Vec::from_iter(redirected.split_whitespace().map(|port| format!("{port}={agent}")));
        assert_eq!(redirections(api).await, expected.join(" "), "{what}");
    }

    slices.withdraw().await.unwrap();
    assert_eq!(redirections(api).await, "");
    api.get_metadata(&format!("{SLICES}/web-pods")).await.unwrap();

    Box::pin(metrics_are_not_read_in_the_namespace_of_a_site(api)).await;
}

async fn metrics_are_not_read_in_the_namespace_of_a_site(api: &ApiClient) {
    for (name, labels, expected) in [
        ("proxy", json!({}), 1),
        ("site", json!({ "hanse.dev/owner-uid": "a" }), 0),
    ] {
        let namespace = json!({ "metadata": { "name": name, "labels": labels } });
        api.create("/api/v1/namespaces", &namespace).await.unwrap();

        let pods = format!("/api/v1/namespaces/{name}/pods");
        let container = json!({ "name": "a", "image": "a", "ports": [{ "name": "metrics", "containerPort": 1 }] });
        let metadata = json!({ "name": "a", "labels": { "app": "proxy" } });
        let pod = json!({ "metadata": metadata, "spec": { "containers": [container] } });
        api.create(&pods, &pod).await.unwrap();
        let status = json!({ "status": { "phase": "Running", "podIP": "127.0.0.1" } });
        api.merge(&format!("{pods}/a/status"), &status).await.unwrap();

        let round = scrape::all(api, &[name.to_owned()], "app=proxy").await;
        assert_eq!(round.samples.len(), expected, "{name}");
    }
}

/// Starts the listener of a site in the project `project`. All sites prefer the same port.
async fn listen(project: &str, connections: &Pool) -> (Arc<Visitors>, SocketAddr) {
    let requests = HttpTrafficMetrics::new(&Registry::new()).requests;
    let holder = Holder::project(project);
    let visitors = Arc::new(Visitors::new(
        SystemClock::shared(),
        connections.clone(),
        holder,
        requests,
    ));

    // Other tests lease these ports on 127.0.0.1.
    let listener = listener::bind(Ipv4Addr::new(127, 0, 0, 2).into(), "uid").await.unwrap();
    let address = listener.local_addr().unwrap();
    let serving = Arc::clone(&visitors);
    tokio::spawn(async move { serving.serve(&listener).await });
    (visitors, address)
}

async fn send(address: SocketAddr, bytes: &[u8]) -> TcpStream {
    let mut stream = TcpStream::connect(address).await.unwrap();
    stream.write_all(bytes).await.unwrap();
    stream
}

#[tokio::test]
async fn request_reaches_the_site_of_its_port_while_another_site_is_flooded() {
    let connections = Pool::new(Capacity::of(4), Meter::new("test"));
    let (flooded, flooded_address) = listen("a", &connections).await;
    let (visited, address) = listen("b", &connections).await;

    let mut idle = Vec::new();
    for _ in 0..16 {
        idle.push(send(flooded_address, b"GET").await);
    }
    let is_bounded = async || connections.meter().evictions.get() > 0 && connections.used() <= 4;
    eventually("connections to be evicted", is_bounded).await.unwrap();

    let mut stream = send(address, b"GET / HTTP/1.1\r\nHost: a\r\nUser-Agent: firefox\r\n\r\n").await;
    assert_eq!(Vec::from_iter(visited.next().await), ["firefox"]);
    visited.answer(Answer::Starting);
    let mut response = String::new();
    stream.read_to_string(&mut response).await.unwrap();
    for expected in ["HTTP/1.1 503", "retry-after: 3\r\n", "no-store", "is starting"] {
        assert!(response.contains(expected), "{response}");
    }

    // The beginning of a TLS handshake is the first request that the other site has had.
    let _stream = send(flooded_address, b"\x16\x03\x01\x00\x05hello").await;
    assert_eq!(Vec::from_iter(flooded.next().await), [""]);
}

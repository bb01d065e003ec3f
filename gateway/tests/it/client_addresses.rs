//! Tests that audit events and throttles use the address that a trusted proxy states, and no other.

use crate::fixture::{API, Client, DEMO, Fixture};
use crate::proxy::audit::event;
use hanse_gateway::{Rate, access_key};
use serde_json::json;
use tokio::io::AsyncWriteExt as _;
use tokio::net::{TcpListener, TcpSocket};

const BALANCER: &str = "127.0.0.2";
const REVERSE_PROXY: &str = "127.0.0.3";
const V1: &[u8] = b"PROXY TCP4 192.0.2.1 10.0.0.1 1 443\r\n";
const V2: &[u8] = b"\r\n\r\n\0\r\nQUIT\n\x21\x11\0\x0c\xc0\0\x02\x02\x0a\0\0\x01\0\x01\x01\xbb";

async fn start() -> Fixture {
    Fixture::with(|deps| {
        let trusted = json!({ "proxy_protocol": [BALANCER], "x_forwarded_for": [REVERSE_PROXY] });
        deps.trusted_proxies = serde_json::from_value(trusted).unwrap();
        deps.limits.logins.by_address = Rate {
            per_minute: 1,
            burst: 2,
        };
    })
    .await
}

/// Returns a client whose connections reach the gateway from `source`, and begin with `header`.
pub async fn relayed(client: Client, source: &'static str, header: &'static [u8]) -> Client {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let addr = listener.local_addr().unwrap();
    let gateway = client.addr;
    tokio::spawn(async move {
        while let Ok((mut incoming, _)) = listener.accept().await {
            let socket = TcpSocket::new_v4().unwrap();
            socket.bind(format!("{source}:0").parse().unwrap()).unwrap();
            let mut outgoing = socket.connect(gateway).await.unwrap();
            outgoing.write_all(header).await.unwrap();
            tokio::spawn(async move { tokio::io::copy_bidirectional(&mut incoming, &mut outgoing).await });
        }
    });
    Client { addr, ..client }
}

#[tokio::test]
async fn only_trusted_proxies_can_state_the_address() {
    let fixture = start().await;
    for (source, header, expected) in [
        (BALANCER, V1, "192.0.2.1"),
        (BALANCER, V2, "192.0.2.2"),
        (BALANCER, &b""[..], BALANCER),
        (REVERSE_PROXY, V1, "198.51.100.7"),
        ("127.0.0.1", V1, "127.0.0.1"),
        ("127.0.0.1", &b""[..], "127.0.0.1"),
    ] {
        let client = relayed(fixture.admin(), source, header).await;
        let forwarded = [("x-forwarded-for", "6.6.6.6, 198.51.100.7")];
        let request = client.request("GET", &format!("{DEMO}/api/v1/secrets"), &forwarded, "");
        let response = client.send(request).await;
        let id = response.headers["audit-id"].to_str().unwrap();
        let recorded = event(&fixture, |event| event["auditID"] == id).await;
        assert_eq!(recorded["sourceIPs"], json!([expected]));
        assert_eq!(fixture.agent.last().head.headers["x-forwarded-for"], expected);
    }
}

#[tokio::test]
async fn failures_of_one_client_do_not_throttle_another_behind_the_same_load_balancer() {
    let fixture = start().await;
    let wrong = fixture.client(Some(access_key("admin", "wrong")));
    let first = relayed(wrong.clone(), BALANCER, V1).await;
    let path = format!("{API}/projects");
    for code in [401, 401, 429] {
        first.get(&path).await.fails(code);
    }
    relayed(wrong, BALANCER, V2).await.get(&path).await.fails(401);
}

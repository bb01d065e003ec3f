//! Tests of protocol upgrades through the proxy.

use crate::fixture::{Client, DEMO, Fixture, plain, soon};
use hanse_api::kinds::{ACCESS_KEYS, TEAMS, VIRTUAL_CLUSTER_INSTANCES};
use hanse_gateway::access_key;
use hanse_testkit::eventually;
use hanse_tunnel::{TunnelIo, UpgradeOutcome};
use http::Response;
use hyper_util::rt::TokioIo;
use serde_json::{Value, json};
use tokio::io::{AsyncReadExt, AsyncWriteExt, DuplexStream};
use tokio::sync::mpsc;

pub(super) const EXEC: &str = "/api/v1/namespaces/a/pods/p/exec?command=sh";
pub(super) const WEBSOCKET: [(&str, &str); 5] = [
    ("connection", "Upgrade"),
    ("upgrade", "websocket"),
    ("sec-websocket-key", "dGhlIHNhbXBsZSBub25jZQ=="),
    ("sec-websocket-version", "13"),
    (
        "sec-websocket-protocol",
        "v5.channel.k8s.io, base64url.bearer.authorization.k8s.io.c2VjcmV0",
    ),
];

/// Makes the agent accept upgrades with the given response head. The test receives the other end of each stream.
pub fn switching(
    fixture: &Fixture,
    head: impl Fn() -> Response<()> + Send + Sync + 'static,
) -> mpsc::Receiver<DuplexStream> {
    let (sender, receiver) = mpsc::channel(4);
    fixture.agent.on_upgrade(move |_| {
        let (ours, theirs) = tokio::io::duplex(64 * 1024);
        sender.try_send(theirs).unwrap();
        UpgradeOutcome::Switched {
            response: head(),
            io: TunnelIo::new(ours),
        }
    });
    receiver
}

pub(super) fn granted(protocol: &'static str) -> Response<()> {
    Response::builder()
        .status(101)
        .header("connection", "Upgrade")
        .header("upgrade", protocol)
        .header("sec-websocket-accept", "s3pPLMBiTxaQ9kYGzzhZRbK+xOo=")
        .header("sec-websocket-protocol", "v5.channel.k8s.io")
        .header("set-cookie", "evil=1")
        .body(())
        .unwrap()
}

#[tokio::test]
async fn bytes_flow_both_ways_after_a_101() {
    let fixture = Fixture::start().await;
    let admin = fixture.admin();
    for (headers, protocol) in [
        (&WEBSOCKET[..], "websocket"),
        (
            &[
                ("connection", "Upgrade"),
                ("upgrade", "SPDY/3.1"),
                ("x-stream-protocol-version", "v4.channel.k8s.io"),
            ][..],
            "SPDY/3.1",
        ),
    ] {
        let mut ends = switching(&fixture, move || granted(protocol));
        let mut response = admin
            .open(admin.request("GET", &format!("{DEMO}{EXEC}"), headers, ""))
            .await;
        assert_eq!(response.status(), 101);
        assert_eq!(response.headers()["upgrade"], protocol);
        assert_eq!(response.headers()["sec-websocket-protocol"], "v5.channel.k8s.io");
        assert!(!response.headers().contains_key("set-cookie"));
        let seen = fixture.agent.last();
        assert!(seen.head.upgrade);
        assert_eq!(seen.head.headers["upgrade"], protocol);
        assert!(
            !format!("{:?}", seen.head.headers).contains("c2VjcmV0"),
            "the token in the subprotocol is not forwarded"
        );
        let mut pod = soon(ends.recv()).await.unwrap();
        let upgraded = soon(hyper::upgrade::on(&mut response)).await.unwrap();
        let mut client = TokioIo::new(upgraded);
        client.write_all(b"ls\n").await.unwrap();
        let mut buffer = [0; 3];
        soon(pod.read_exact(&mut buffer)).await.unwrap();
        assert_eq!(&buffer, b"ls\n");
        pod.write_all(b"file").await.unwrap();
        drop(pod);
        // All written bytes are delivered before the stream ends.
        let mut rest = Vec::new();
        client.shutdown().await.unwrap();
        soon(client.read_to_end(&mut rest)).await.unwrap();
        assert_eq!(rest, b"file");
    }
}

/// CVE-2018-1002105: after a failed upgrade, the connection must not reach the API server with the proxy's privileges.
#[tokio::test]
async fn failed_upgrade_returns_the_response_and_closes_the_connection() {
    let fixture = Fixture::start().await;
    let admin = fixture.admin();
    for code in [200, 400, 403, 500] {
        fixture
            .agent
            .on_upgrade(move |_| UpgradeOutcome::NotSwitched(plain(code, "no")));
        let mut stream = admin.tls(b"http/1.1").await;
        let token = admin.token.clone().unwrap();
        let request = format!(
            "GET {DEMO}{EXEC} HTTP/1.1\r\nHost: g\r\nAuthorization: Bearer {token}\r\nConnection: Upgrade\r\nUpgrade: websocket\r\n\
             Sec-WebSocket-Key: x\r\nSec-WebSocket-Version: 13\r\n\r\nGET /api/v1/secrets HTTP/1.1\r\nHost: g\r\n\r\n"
        );
        stream.write_all(request.as_bytes()).await.unwrap();
        let mut text = Vec::new();
        // The peer may close without a TLS `close_notify`.
        let _end = soon(stream.read_to_end(&mut text)).await;
        let text = String::from_utf8_lossy(&text);
        assert!(text.starts_with(&format!("HTTP/1.1 {code}")), "{text}");
        assert!(text.to_ascii_lowercase().contains("connection: close"), "{text}");
        assert_eq!(
            text.matches("HTTP/1.1").count(),
            1,
            "the pipelined request gets no response: {text}"
        );
    }
    assert_eq!(fixture.agent.count(), 4);
}

#[tokio::test]
async fn upgrade_to_an_unrequested_protocol_is_rejected() {
    let fixture = Fixture::start().await;
    let admin = fixture.admin();
    let bad: [fn() -> Response<()>; 3] = [
        || granted("h2c"),
        || Response::builder().status(101).body(()).unwrap(),
        || {
            Response::builder()
                .status(200)
                .header("connection", "Upgrade")
                .header("upgrade", "websocket")
                .body(())
                .unwrap()
        },
    ];
    for head in bad {
        let mut ends = switching(&fixture, head);
        admin
            .send(admin.request("GET", &format!("{DEMO}{EXEC}"), &WEBSOCKET, ""))
            .await
            .fails(502);
        let mut end = ends.recv().await.unwrap();
        assert_eq!(
            soon(end.read(&mut [0; 1])).await.unwrap_or(0),
            0,
            "the stream must be closed"
        );
    }
    fixture
        .agent
        .on_upgrade(|_| UpgradeOutcome::NotSwitched(plain(101, "")));
    admin
        .send(admin.request("GET", &format!("{DEMO}{EXEC}"), &WEBSOCKET, ""))
        .await
        .fails(502);
    let redirect = || {
        Response::builder()
            .status(302)
            .header("location", "https://evil/")
            .body(hanse_tunnel::empty_body())
            .unwrap()
    };
    fixture
        .agent
        .on_upgrade(move |_| UpgradeOutcome::NotSwitched(redirect()));
    admin
        .send(admin.request("GET", &format!("{DEMO}{EXEC}"), &WEBSOCKET, ""))
        .await
        .fails(502);
}

#[tokio::test]
async fn invalid_upgrades_are_not_forwarded() {
    let fixture = Fixture::start().await;
    let admin = fixture.admin();
    let exec = format!("{DEMO}{EXEC}");
    let h2c = [
        ("connection", "Upgrade, HTTP2-Settings"),
        ("upgrade", "h2c"),
        ("http2-settings", "AAMAAABkAAQ"),
    ];
    admin.send(admin.request("GET", &exec, &h2c, "")).await.fails(400);
    let two = [("connection", "Upgrade"), ("upgrade", "websocket, SPDY/3.1")];
    admin.send(admin.request("GET", &exec, &two, "")).await.fails(400);
    admin
        .send(admin.request("GET", &exec, &[("upgrade", "websocket")], ""))
        .await
        .fails(400);
    // Only streaming endpoints may be upgraded.
    for path in [
        "/version",
        "/api/v1/namespaces/a/secrets",
        "/api/v1/namespaces/a/pods/p/status",
    ] {
        admin
            .send(admin.request("GET", &format!("{DEMO}{path}"), &WEBSOCKET, ""))
            .await
            .fails(400);
    }
    let management = "/kubernetes/management/apis/management.loft.sh/v1/projects?watch=1";
    admin
        .send(admin.request("GET", management, &WEBSOCKET, ""))
        .await
        .fails(400);
    // Read access does not allow exec, although exec over WebSocket is a GET.
    let bob = fixture.bob();
    bob.send(bob.request("GET", &exec, &WEBSOCKET, "")).await.fails(403);
    bob.send(bob.request("GET", &format!("{DEMO}/api/v1/nodes/n/proxy/run/x"), &[], ""))
        .await
        .fails(403);
    assert_eq!(fixture.agent.count(), 0);
}

/// Opens a working shell, and returns the pod's end and the client's end.
async fn open_shell(fixture: &Fixture, client: &Client) -> (DuplexStream, TokioIo<hyper::upgrade::Upgraded>) {
    let mut ends = switching(fixture, || granted("websocket"));
    let mut response = client
        .open(client.request("GET", &format!("{DEMO}{EXEC}"), &WEBSOCKET, ""))
        .await;
    assert_eq!(response.status(), 101);
    let pod = soon(ends.recv()).await.unwrap();
    let client = TokioIo::new(soon(hyper::upgrade::on(&mut response)).await.unwrap());
    let mut shell = (pod, client);
    assert_open(&mut shell).await;
    shell
}

async fn assert_open((pod, client): &mut (DuplexStream, TokioIo<hyper::upgrade::Upgraded>)) {
    pod.write_all(b"$").await.unwrap();
    soon(client.read_exact(&mut [0; 1])).await.unwrap();
}

/// A session keeps the in-cluster permissions that it started with, so it must end when the user loses any of them.
#[tokio::test]
async fn shell_ends_when_its_role_is_lost() {
    let fixture = Fixture::start().await;
    let bob = fixture.bob();
    let rules = async |rules: Value| {
        let spec = json!({ "clusterRef": { "cluster": "eu" }, "extraAccessRules": rules });
        fixture.put(&VIRTUAL_CLUSTER_INSTANCES, "p-default", "demo", spec).await;
    };
    let role = |role: &str| json!({ "users": ["bob"], "clusterRole": role });
    rules(json!([role("edit")])).await;
    let mut open = open_shell(&fixture, &bob).await;
    rules(json!([role("edit"), role("view")])).await;
    // Sessions are re-authorized for the previous change before this one becomes visible.
    fixture.put(&TEAMS, "", "other", json!({ "users": ["bob"] })).await;
    eventually("bob to be in the team", async || {
        bob.get(&format!("{DEMO}/api/v1/pods")).await;
        let groups = fixture.agent.last().verified.claims.principal.groups;
        groups.iter().any(|group| group == "loft:team:other")
    })
    .await
    .unwrap();
    assert_open(&mut open).await;
    rules(json!([role("view")])).await;
    let (mut pod, mut client) = open;
    assert_eq!(soon(client.read(&mut [0; 1])).await.unwrap_or(0), 0);
    assert_eq!(soon(pod.read(&mut [0; 1])).await.unwrap_or(0), 0);
}

#[tokio::test]
async fn shell_ends_when_its_key_is_deleted() {
    let fixture = Fixture::start().await;
    for by_token in [false, true] {
        fixture.key("second", "admin").await;
        let mut client = fixture.client(Some(access_key("second", "second-secret")));
        if by_token {
            let scope = json!({ "virtualClusters": [{ "project": "default", "virtualCluster": "demo" }] });
            let path = "/kubernetes/management/apis/hanse.dev/v1/scopedtokens";
            let created = client.post(path, &json!({ "spec": { "scope": scope } })).await.ok();
            client.token = created["status"]["token"].as_str().map(str::to_owned);
        }
        let (mut pod, mut client) = open_shell(&fixture, &client).await;
        fixture.remove(&ACCESS_KEYS, "", "second").await;
        assert_eq!(soon(client.read(&mut [0; 1])).await.unwrap_or(0), 0);
        assert_eq!(soon(pod.read(&mut [0; 1])).await.unwrap_or(0), 0);
    }
}

//! Tests of audit sinks: webhooks (including their failures), files and syslog.

use super::oidc_fixture::{authority, leaf};
use crate::fixture::{API, Client, Fixture};
use crate::services::webhook_receiver::{Receiver, TOKEN};
use anyhow::ensure;
use hanse_api::audit::{Verifier, import};
use hanse_base::clock::SystemClock;
use hanse_base::supervisor::Supervisor;
use hanse_crypto::pki::{load_certs, load_key, sha256_hex};
use hanse_gateway::{AuditSink, AuditSinkFiles, AuditSinks, Gateway, GatewayDeps};
use hanse_telemetry::metrics::Registry;
use hanse_testkit::{TIMEOUT, eventually};
use serde_json::{Value, json};
use tokio::io::{AsyncBufReadExt as _, AsyncReadExt as _, BufReader};
use tokio::net::{TcpListener, UdpSocket, UnixDatagram};

const SINKS: &str = "/kubernetes/management/apis/hanse.dev/v1/auditsinks";

fn sinks(settings: Value, files: &AuditSinkFiles) -> AuditSinks {
    let settings: Vec<AuditSink> = serde_json::from_value(settings).unwrap();
    let with_files = settings.into_iter().map(|sink| (sink, files.clone())).collect();
    AuditSinks::new("eu-1", with_files, &SystemClock::shared()).unwrap()
}

async fn create_projects(client: &Client, prefix: &str, number: u64) {
    for n in 0..number {
        let project = json!({ "metadata": { "name": format!("{prefix}-{n}") } });
        client.post(&format!("{API}/projects"), &project).await.ok();
    }
}

/// Returns a metric of the sink from `/metrics`.
async fn metric(client: &Client, name: &str) -> u64 {
    let text = client.get("/metrics").await.text;
    assert!(!text.contains(TOKEN));
    let line = format!("hanse_audit_sink_{name}{{sink=\"siem\"}} ");
    let value = text.lines().find_map(|l| l.strip_prefix(&line)).unwrap_or_default();
    value.parse().unwrap_or_default()
}

async fn webhook() -> (Receiver, AuditSinks) {
    let ca = authority();
    let leaf = leaf(&ca);
    let chain = load_certs(&leaf.cert).unwrap();
    let key = load_key(&leaf.key).unwrap();
    let receiver = Receiver::start(hanse_gateway::tls_config(chain, key).unwrap().as_ref().clone()).await;
    let files = AuditSinkFiles {
        token: Some(format!("{TOKEN}\n")),
        ca: Some(ca.cert_pem().to_owned()),
    };
    let settings = json!([{ "name": "siem", "webhook": { "url": receiver.url() } }]);
    let sinks = sinks(settings, &files);
    (receiver, sinks)
}

/// Waits until the webhook has received the first `number` events in order.
async fn wait_for_events(receiver: &Receiver, number: u64) {
    eventually("the events", async || match receiver.state().in_order().unwrap() {
        all if all == number => Ok(()),
        some => Err(format!("{some} of {number}")),
    })
    .await
    .unwrap();
}

#[tokio::test]
async fn unreliable_webhook_receives_every_event_in_order() {
    let (mut receiver, sinks) = webhook().await;
    (receiver.state().reject, receiver.state().drop_ack) = (1, 1);
    let fixture = Fixture::with(|deps| deps.audit_sinks = sinks).await;
    let admin = fixture.admin();
    create_projects(&admin, "a", 5).await;
    wait_for_events(&receiver, 5).await;
    // The first events were not acknowledged, so they are sent again before any others.
    eventually("the retries", async || {
        match (
            metric(&admin, "failures_total").await,
            metric(&admin, "events_total").await,
        ) {
            (2.., 5) => Ok(()),
            (failures, delivered) => Err(format!("{failures} failures, {delivered} taken")),
        }
    })
    .await
    .unwrap();
    receiver.stop().await;
    let failed = metric(&admin, "failures_total").await;
    create_projects(&admin, "b", 5).await;
    eventually("the backlog", async || {
        let failures = metric(&admin, "failures_total").await;
        let lag = metric(&admin, "lag_events").await;
        ensure!(failures > failed && lag == 5, "{failures} failures, {lag} behind");
        Ok(())
    })
    .await
    .unwrap();
    receiver.restart().await;
    wait_for_events(&receiver, 10).await;
    eventually("the sink to catch up", async || {
        match metric(&admin, "lag_events").await {
            0 => Ok(()),
            lag => Err(format!("{lag} behind")),
        }
    })
    .await
    .unwrap();
    let cursor = admin.get(&format!("{SINKS}/siem")).await.ok();
    assert_eq!(cursor["spec"]["sequence"], 10);
    assert_eq!(
        (metric(&admin, "events_total").await, metric(&admin, "lost_total").await),
        (10, 0)
    );
    fixture.bob().get(SINKS).await.fails(403);
    admin.delete(&format!("{SINKS}/siem")).await.fails(405);
}

#[tokio::test]
async fn new_leader_resumes_and_concurrent_leaders_only_cause_duplicates() {
    let (receiver, sinks) = webhook().await;
    let mut saved_deps = None;
    // In a single process every gateway sees itself as the leader, so both feed the webhook concurrently.
    let fixture = Fixture::with(|deps| {
        deps.audit_sinks = sinks;
        saved_deps = Some(deps.clone());
    })
    .await;
    let other = |supervisor: &Supervisor| {
        Gateway::new(GatewayDeps {
            supervisor: supervisor.clone(),
            metrics: Registry::new(),
            ..saved_deps.clone().unwrap()
        })
    };
    let admin = fixture.admin();
    let mut created = 0;
    for round in 0..3 {
        let supervisor = Supervisor::default();
        let _server = other(&supervisor);
        receiver.state().drop_ack = 1;
        create_projects(&admin, &format!("r{round}"), 20).await;
        created += 20;
        // Stop the second gateway at an arbitrary point in its work.
        supervisor.shut_down(TIMEOUT).await;
    }
    wait_for_events(&receiver, created).await;
}

#[tokio::test]
async fn file_and_syslog_sinks_receive_events() {
    let dir = tempfile::tempdir().unwrap();
    let unix = UnixDatagram::bind(dir.path().join("log")).unwrap();
    let udp = UdpSocket::bind("127.0.0.1:0").await.unwrap();
    let tcp = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let file = dir.path().join("audit.log");
    let settings = json!([
        { "name": "disk", "file": { "path": file } },
        { "name": "unix", "syslog": { "address": format!("unix:{}/log", dir.path().display()) } },
        { "name": "udp", "syslog": { "address": format!("udp://{}", udp.local_addr().unwrap()) } },
        { "name": "tcp", "syslog": { "address": format!("tcp://{}", tcp.local_addr().unwrap()), "facility": 4 } },
    ]);
    let fixture = Fixture::with(|deps| deps.audit_sinks = sinks(settings, &AuditSinkFiles::default())).await;
    create_projects(&fixture.admin(), "a", 3).await;
    let lines = async || std::fs::read_to_string(&file).unwrap_or_default();
    eventually("the lines", async || match lines().await.lines().count() {
        3 => Ok(()),
        n => Err(format!("{n} lines")),
    })
    .await
    .unwrap();
    let mut verifier = Verifier::new(None, sha256_hex);
    for line in lines().await.lines() {
        let (link, event) = import(serde_json::from_str(line).unwrap()).unwrap();
        verifier.verify_event(&link, &event).unwrap();
    }
    assert_eq!(verifier.last().unwrap().sequence, 3);
    let mut buffer = vec![0; 64 * 1024];
    for n in 1..=3 {
        let read = tokio::time::timeout(TIMEOUT, unix.recv(&mut buffer))
            .await
            .unwrap()
            .unwrap();
        assert_syslog_message(&buffer[..read], 110, n);
    }
    for n in 1..=3 {
        let read = tokio::time::timeout(TIMEOUT, udp.recv(&mut buffer))
            .await
            .unwrap()
            .unwrap();
        assert_syslog_message(&buffer[..read], 110, n);
    }
    let frames = async {
        let mut stream = BufReader::new(tcp.accept().await.unwrap().0);
        for n in 1..=3 {
            let mut length = Vec::new();
            stream.read_until(b' ', &mut length).await.unwrap();
            let length: usize = std::str::from_utf8(&length).unwrap().trim().parse().unwrap();
            let mut message = vec![0; length];
            stream.read_exact(&mut message).await.unwrap();
            assert_syslog_message(&message, 38, n);
        }
    };
    tokio::time::timeout(TIMEOUT, frames).await.unwrap();
}

/// Asserts that `bytes` is an RFC 5424 message for event `number`.
fn assert_syslog_message(bytes: &[u8], priority: u8, number: u64) {
    let text = std::str::from_utf8(bytes).unwrap();
    let rest = text
        .strip_prefix(&format!("<{priority}>1 "))
        .unwrap_or_else(|| panic!("{text}"));
    let (head, event) = rest.split_at(rest.find('{').unwrap());
    assert!(head.ends_with(" eu-1 hanse - audit - "), "{head}");
    let event: Value = serde_json::from_str(event).unwrap();
    assert_eq!(event["annotations"]["audit.hanse.dev/sequence"], number.to_string());
}

//! Tests of sessions: authentication, replacement, and the loss of either end.

use super::relay::Relay;
use super::*;
use crate::error_code::Code;
use crate::identity::Protocol;
use crate::quic::Connector;
use http_body_util::BodyExt;

#[tokio::test]
async fn server_without_a_free_handshake_reports_overload() {
    let mut fixture = Fixture::new();
    fixture.settings.handshakes_max = 2;
    let server = fixture.server("s1");
    let connector = Connector::new(&fixture.pki.agent("eu").unwrap(), &fixture.settings, None).unwrap();
    let attempts = (0..4).map(|_| connector.connect("s1", &server.dial_address, Protocol::Control));
    let results = soon("the handshakes", futures::future::join_all(attempts)).await;
    assert!(
        results
            .into_iter()
            .filter_map(Result::err)
            .any(|error| error.is_overload())
    );
}

async fn foreign_and_mismatched_certificates_are_rejected(transport: Transport) {
    let fixture = Fixture::over(transport);
    let server = fixture.server("s1");
    let address = server.dial_address.clone();
    let other = TestPki::new(SystemClock::new().wall()).unwrap();
    let ours = fixture.pki.agent("eu").unwrap();
    let theirs = other.agent("eu").unwrap();
    let connect = async |credentials: Credentials, name: &str| {
        let connector = Connector::new(&credentials, &fixture.settings, None).unwrap();
        let conn = connector.connect(name, &address, Protocol::Control).await?;
        // The server verifies the client after the client's handshake has completed, so wait for the close.
        let ended = soon("verdict", conn.closed()).await;
        Err::<(), _>(TunnelError::lost("server", ended.message))
    };
    // Credentials of another installation: the client does not trust the server.
    let error = connect(theirs.clone(), "s1").await.unwrap_err();
    assert!(error.to_string().contains("BadSignature"), "{error}");
    // The client trusts the server, but presents a certificate of another installation.
    let forged = Credentials {
        ca: ours.ca.clone(),
        ..theirs
    };
    let error = connect(forged, "s1").await.unwrap_err();
    assert!(
        matches!(error, TunnelError::Lost { .. }) && error.to_string().contains("handshake failed"),
        "{error}"
    );
    // A server's certificate cannot be used as an agent's.
    let error = connect(fixture.pki.server("s2").unwrap(), "s1").await.unwrap_err();
    assert!(error.to_string().contains("must not connect as an agent"), "{error}");
    // The server is not the one that was dialed.
    let error = connect(ours, "s2").await.unwrap_err();
    assert!(matches!(error, TunnelError::Identity { .. }), "{error}");
    assert!(server.hub.sessions().is_empty());
    // Without a certificate, only enrolment is allowed: see `enrolment`.
}

async fn newest_agent_session_replaces_older_ones(transport: Transport) {
    let fixture = Fixture::over(transport);
    let server = fixture.server("s1");
    let responding_with = |name: &'static str| -> Handler {
        Box::new(move |_, _| Box::pin(async move { Response::new(full_body(name)) }))
    };
    let old = fixture.agent("eu", &[("s1", server.address)], responding_with("old"));
    server.wait_for_agents(&["eu"]).await;
    old.connected(2).await;
    let first = server.hub.sessions().remove(0).boot_id;
    let new = fixture.agent("eu", &[("s1", server.address)], responding_with("new"));
    new.connected(2).await;
    let mut changes = server.hub.changes();
    soon("take-over", async {
        while server
            .hub
            .sessions()
            .first()
            .is_none_or(|session| session.boot_id == first)
        {
            changes.changed().await.unwrap();
        }
    })
    .await;
    let response = soon("answer", server.hub.request("eu", request("/"), empty_body()))
        .await
        .unwrap();
    assert_eq!(response.into_body().collect().await.unwrap().to_bytes(), "new");
    // The old agent backs off instead of taking the session back at once.
    old.connected(0).await;
    assert_eq!(server.hub.sessions().len(), 1);
    server.hub.disconnect("eu");
    new.connected(0).await;
    new.connected(2).await;
}

async fn blocked_agent_is_disconnected_and_returns_when_it_is_unblocked(transport: Transport) {
    let fixture = Fixture::over(transport);
    let server = fixture.server("s1");
    let _agents = ["eu", "us"].map(|cluster| fixture.agent(cluster, &[("s1", server.address)], echo()));
    server.wait_for_agents(&["eu", "us"]).await;
    server
        .hub
        .block_agents(crate::BlockedAgents::Clusters(["us".to_owned()].into()));
    server.wait_for_agents(&["eu"]).await;
    server.hub.block_agents(crate::BlockedAgents::All);
    server.wait_for_agents(&[]).await;
    server.hub.block_agents(crate::BlockedAgents::None);
    server.wait_for_agents(&["eu", "us"]).await;
}

async fn intents_reach_the_agent_and_the_latest_wins(transport: Transport) {
    let fixture = Fixture::over(transport);
    let server = fixture.server("s1");
    assert!(!server.hub.send_intent("eu", Bytes::from_static(b"early")));
    let mut agent = fixture.agent("eu", &[("s1", server.address)], echo());
    server.wait_for_agents(&["eu"]).await;
    let large = Bytes::from(vec![1; 3 << 20]);
    assert!(server.hub.send_intent("eu", large.clone()));
    let (from, got) = soon("intent", agent.intents.recv()).await.unwrap();
    assert!(from == "s1" && got == large);
    for n in 0..100u32 {
        assert!(server.hub.send_intent("eu", Bytes::from(n.to_string())));
    }
    let mut last = Bytes::new();
    let mut seen = 0;
    while last != "99" {
        last = soon("intent", agent.intents.recv()).await.unwrap().1;
        seen += 1;
    }
    assert!(seen <= 100, "{seen}");
    assert!(server.hub.send_intent("eu", "whole".into()) && server.hub.send_regional_intent("eu", 2, "part".into()));
    for (source, intent) in [("s1", "whole"), ("s1/2", "part")] {
        let got = soon("intent", agent.intents.recv()).await.unwrap();
        assert_eq!(got, (source.to_owned(), Bytes::from(intent)));
    }
}

async fn reports_go_to_the_preferred_server_and_else_to_another(transport: Transport) {
    let mut fixture = Fixture::over(transport);
    let one = fixture.server("s1");
    let two = fixture.server("s2");
    let agent = fixture.agent("eu", &[("s1", one.address), ("s2", two.address)], echo());
    agent.connected(4).await;
    use crate::interface::Uplink;
    // No server accepts the report for group 0, which holds up no other.
    agent
        .dialer
        .report_to_registries([(0, "lost".into()), (2, "regional".into())].into());
    let got = soon("report", fixture.reports.recv()).await.unwrap();
    assert!(got.0 == "s2" && got.2 == "regional");
    agent.dialer.report(Bytes::from_static(b"a"));
    let got = soon("report", fixture.reports.recv()).await.unwrap();
    assert_eq!(got, ("s1".into(), "eu".into(), Bytes::from_static(b"a")));
    one.supervisor.shut_down(TIMEOUT).await;
    agent.dialer.report(Bytes::from_static(b"b"));
    let got = soon("report", fixture.reports.recv()).await.unwrap();
    assert_eq!(got, ("s2".into(), "eu".into(), Bytes::from_static(b"b")));
    // With no server left, the report is retained until one is available.
    two.supervisor.shut_down(TIMEOUT).await;
    agent.connected(0).await;
    agent.dialer.report(Bytes::from_static(b"c"));
    let address = two.address;
    drop(two);
    let _two = fixture.restart_server("s2", address).await;
    let got = soon("report", fixture.reports.recv()).await.unwrap();
    assert_eq!(got.2, "c");
}

async fn agents_reconnect_after_a_clean_restart(transport: Transport) {
    let fixture = Fixture::over(transport);
    let server = fixture.server_at("s1", leased_port(), echo_store("s1"));
    let agent = fixture.agent("eu", &[("s1", server.address)], echo());
    server.wait_for_agents(&["eu"]).await;
    agent.connected(2).await;
    server.supervisor.shut_down(TIMEOUT).await;
    assert!(
        server.supervisor.running().is_empty(),
        "{:?}",
        server.supervisor.running()
    );
    let rejected = server.hub.request("eu", request("/"), empty_body()).await.unwrap_err();
    assert!(matches!(rejected, TunnelError::Draining { .. }) && rejected.certainly_not_delivered());
    let address = server.address;
    drop(server);
    let again = fixture.restart_server("s1", address).await;
    again.wait_for_agents(&["eu"]).await;
    soon("answer", again.hub.request("eu", request("/"), empty_body()))
        .await
        .unwrap();
    agent.supervisor.shut_down(TIMEOUT).await;
    assert!(
        agent.supervisor.running().is_empty(),
        "{:?}",
        agent.supervisor.running()
    );
    again.wait_for_agents(&[]).await;
}

async fn agents_reconnect_after_a_crash(transport: Transport) {
    let fixture = Fixture::detecting_silence(transport);
    let credentials = fixture.pki.server("s1").unwrap();
    let server = fixture.server_of(credentials.clone());
    let relay = Relay::over(transport, server.address).await;
    let agent = fixture.agent("eu", &[("s1", relay.address)], echo());
    agent.connected(2).await;
    // The restarted server does not know the old connections, and sends stateless resets for them.
    let next = fixture.server_of(credentials);
    relay.redirect_to(next.address);
    let began = tokio::time::Instant::now();
    next.wait_for_agents(&["eu"]).await;
    let took = began.elapsed();
    println!("an agent was back {took:?} after a crashed server's successor listened");
    soon("answer", next.hub.request("eu", request("/"), empty_body()))
        .await
        .unwrap();
}

async fn request_to_an_unresponsive_agent_fails(transport: Transport) {
    let fixture = Fixture::detecting_silence(transport);
    let server = fixture.server("s1");
    let relay = Relay::over(transport, server.address).await;
    let agent = fixture.agent("eu", &[("s1", relay.address)], echo());
    server.wait_for_agents(&["eu"]).await;
    agent.connected(2).await;
    relay.cut();
    let began = tokio::time::Instant::now();
    let error = soon("failure", server.hub.request("eu", request("/"), empty_body()))
        .await
        .unwrap_err();
    let took = began.elapsed();
    assert!(
        matches!(error, TunnelError::Lost { .. }) && !error.certainly_not_delivered(),
        "{error}"
    );
    println!("agent silent: a request failed after {took:?}");
    server.wait_for_agents(&[]).await;
    let error = server.hub.request("eu", request("/"), empty_body()).await.unwrap_err();
    assert!(error.certainly_not_delivered());
}

async fn stream_limit_grows_with_use(transport: Transport) {
    let mut fixture = Fixture::over(transport);
    fixture.settings.request_streams = 8;
    let server = fixture.server("s1");
    let (arrived_in, mut arrived) = mpsc::channel(4096);
    let handler: Handler = Box::new(move |_, _| {
        arrived_in.try_send(()).unwrap();
        Box::pin(std::future::pending())
    });
    let _agent = fixture.agent("eu", &[("s1", server.address)], handler);
    server.wait_for_agents(&["eu"]).await;
    let waiting: Vec<_> = (0..100)
        .map(|_| {
            let hub = server.hub.clone();
            tokio::spawn(async move { hub.request("eu", request("/"), empty_body()).await.is_ok() })
        })
        .collect();
    for _ in &waiting {
        soon("all requests at the agent", arrived.recv()).await.unwrap();
    }
    for task in waiting {
        task.abort();
    }
}

async fn session_is_closed_on_a_protocol_violation(transport: Transport) {
    let fixture = Fixture::over(transport);
    let server = fixture.server("s1");
    let connector = Connector::new(&fixture.pki.agent("eu").unwrap(), &fixture.settings, None).unwrap();
    let conn = connector
        .connect("s1", &server.dial_address, Protocol::Control)
        .await
        .unwrap();
    let (mut send, _recv) = conn.open(0).await.unwrap();
    tokio::io::AsyncWriteExt::write_all(&mut send, b"GET / HTTP/1.1\r\n\r\n")
        .await
        .unwrap();
    let ended = soon("end", conn.closed()).await;
    assert_eq!(ended.code, Some(Code::Malformed), "{}", ended.message);
    assert!(server.hub.sessions().is_empty());
}

/// Returns the destination connection ID of a QUIC long-header packet (RFC 9000, section 17.2). Each connection attempt
/// uses a new one.
fn destination_id(packet: &[u8]) -> Option<&[u8]> {
    let length = usize::from(*packet.get(5)?);
    (packet[0] & 0x80 != 0).then(|| packet.get(6..6 + length)).flatten()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn unresponsive_server_is_redialed_after_the_dial_timeout() {
    let mut fixture = Fixture::over(Transport::Quic);
    fixture.settings.dial_timeout = Duration::from_millis(300);
    let never = Duration::from_secs(600);
    fixture.settings.handshake_timeout = never;
    (fixture.settings.control.idle, fixture.settings.store.idle) = (never, never);
    let silent = tokio::net::UdpSocket::bind(leased_port()).await.unwrap();
    let address = silent.local_addr().unwrap();
    let agent = fixture.agent("eu", &[("s1", address)], echo());
    // One attempt each for the control and the store connection, followed by new attempts.
    let mut attempts = std::collections::BTreeSet::new();
    let mut packet = [0; 2048];
    while attempts.len() < 4 {
        let length = soon("another attempt", silent.recv(&mut packet)).await.unwrap();
        attempts.extend(destination_id(&packet[..length]).map(<[u8]>::to_vec));
    }
    drop(silent);
    let server = fixture.server_at("s1", address, echo_store("s1"));
    server.wait_for_agents(&["eu"]).await;
    agent.connected(2).await;
}

async fn agent_follows_changes_to_the_server_list(transport: Transport) {
    let fixture = Fixture::over(transport);
    let one = fixture.server("s1");
    let two = fixture.server("s2");
    let mut agent = fixture.agent("eu", &[("s1", one.address)], echo());
    one.hub.set_members(Bytes::from_static(b"first"));
    assert_eq!(soon("list", agent.members.recv()).await.unwrap(), "first");
    one.hub.set_members(Bytes::from_static(b"second"));
    assert_eq!(soon("list", agent.members.recv()).await.unwrap(), "second");
    let follow = |all: Vec<(&str, SocketAddr)>, rejected: Option<String>| {
        let revoked_keys = rejected.into_iter().collect();
        let servers = Servers {
            revoked_keys,
            ..fixture.servers(&all)
        };
        agent.dialer.set_servers(servers)
    };
    let first = ("s1", one.address);
    let second = ("s2", two.address);
    follow(vec![first, second], None).unwrap();
    two.wait_for_agents(&["eu"]).await;
    follow(vec![second], None).unwrap();
    one.wait_for_agents(&[]).await;
    agent.connected(2).await;
    assert!(follow(Vec::new(), None).is_err(), "an empty server list is rejected");
    // The key of a removed server is rejected, even with a valid certificate.
    let key = |name: &str| {
        let own = fixture.pki.server(name).unwrap();
        let key = hanse_crypto::pki::cert_key_sha256(&own.chain[0]).unwrap();
        (own, key)
    };
    let (own, stolen) = key("s3");
    let thief = fixture.server_of(own);
    follow(vec![("s3", thief.address)], Some(stolen)).unwrap();
    agent.connected(0).await;
    let connector = Connector::new(&fixture.pki.agent("eu").unwrap(), &fixture.settings, None).unwrap();
    let address = thief.dial_address.clone();
    // The server is reachable, and its certificate would otherwise be accepted.
    let conn = soon("thief", connector.connect("s3", &address, Protocol::Control)).await;
    assert!(conn.is_ok());
    assert!(thief.hub.sessions().is_empty());
}

async fn revoked_agent_is_rejected_until_it_has_a_new_key(transport: Transport) {
    let fixture = Fixture::over(transport);
    let server = fixture.server("s1");
    let old = fixture.pki.agent("eu").unwrap();
    let new = fixture.pki.agent("eu").unwrap();
    let hash = |credentials: &Credentials| hanse_crypto::pki::cert_key_sha256(&credentials.chain[0]).unwrap();
    let agent = fixture.agent_with(old.clone(), &[("s1", server.address)], echo());
    let bystander = fixture.agent("us", &[("s1", server.address)], echo());
    agent.connected(2).await;
    bystander.connected(2).await;
    server.hub.set_agent_keys([("eu".to_owned(), hash(&old))].into());
    assert!(!*agent.dialer.revoked().borrow());
    server.hub.set_agent_keys([("eu".to_owned(), String::new())].into());
    let mut revoked = agent.dialer.revoked();
    soon("revocation notice", revoked.wait_for(|revoked| *revoked))
        .await
        .unwrap();
    server.wait_for_agents(&["us"]).await;
    server.hub.set_agent_keys([("eu".to_owned(), hash(&new))].into());
    assert!(agent.dialer.renew(&fixture.pki.agent("us").unwrap()).is_err());
    agent.dialer.renew(&new).unwrap();
    server.wait_for_agents(&["eu", "us"]).await;
    soon("good again", revoked.wait_for(|revoked| !*revoked)).await.unwrap();
    assert_eq!(bystander.dialer.connections().len(), 2, "other agents stay connected");
}

over_both_transports! {
    foreign_and_mismatched_certificates_are_rejected,
    newest_agent_session_replaces_older_ones,
    blocked_agent_is_disconnected_and_returns_when_it_is_unblocked,
    intents_reach_the_agent_and_the_latest_wins,
    reports_go_to_the_preferred_server_and_else_to_another,
    agents_reconnect_after_a_clean_restart,
    agents_reconnect_after_a_crash,
    request_to_an_unresponsive_agent_fails,
    stream_limit_grows_with_use,
    session_is_closed_on_a_protocol_violation,
    agent_follows_changes_to_the_server_list,
    revoked_agent_is_rejected_until_it_has_a_new_key,
}

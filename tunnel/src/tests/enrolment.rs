//! Tests of the enrolment of agents and servers.

use super::*;
use crate::enrol::{EnrolmentToken, JoiningServer, enrol, join};
use crate::identity::{ChainVerifier, Identity, Protocol, ServerTrust};
use crate::quic::{connect_to_enrol, connect_without_certificate};
use hanse_base::clock::SharedClock;
use hanse_crypto::pki::{self, LeafSpec};
use parking_lot::Mutex;
use std::collections::BTreeSet;

/// Starts a server that enrols the cluster `us` once per token.
fn enrolling(fixture: &Fixture) -> (ServerHandle, EnrolmentToken) {
    issuing(fixture, "hanse://agent/us")
}

/// Starts a server that issues one certificate with the identity `uri` per token, to any requester.
fn issuing(fixture: &Fixture, uri: &str) -> (ServerHandle, EnrolmentToken) {
    let uri = uri.to_owned();
    let ca = fixture.pki.authority();
    let pin = pki::sha256_hex(&fixture.pki.ca().unwrap());
    let token = EnrolmentToken::compose("id1", "secret", &pin).unwrap();
    let authority = pki::Ca::load(ca.cert_pem(), &ca.key_pair().key).unwrap();
    let good = token.text().to_owned();
    let used = Mutex::new(BTreeSet::new());
    let enrol = move |token: &str, csr: &str| {
        if token != good {
            return Err("unknown token".to_owned());
        }
        if !used.lock().insert(token.to_owned()) {
            return Err("the token was used already".to_owned());
        }
        let spec = LeafSpec {
            common_name: "us".into(),
            uris: vec![uri.clone()],
            client: true,
            days: 1,
            ..Default::default()
        };
        let cert_pem = authority
            .sign_csr(csr, &spec, SystemClock::new().wall())
            .map_err(|error| error.to_string())?;
        Ok(EnrolledAgent {
            cert_pem,
            ca_pem: authority.cert_pem().to_owned(),
            cluster: "us".into(),
        })
    };
    let events = TestServer {
        name: "s1".into(),
        handler: echo_store("s1"),
        reports: fixture.reports_in.clone(),
        enrol: Box::new(enrol),
    };
    let server = fixture
        .server_with(
            fixture.pki.server("s1").unwrap(),
            any_port(),
            Supervisor::default(),
            Arc::new(events),
        )
        .unwrap();
    (server, token)
}

fn clock() -> SharedClock {
    SystemClock::shared()
}

async fn token_enrols_exactly_one_agent(transport: Transport) {
    let fixture = Fixture::over(transport);
    let (server, token) = enrolling(&fixture);
    let address = server.dial_address.clone();
    let (key, _) = pki::generate_csr("x").unwrap();
    let enrolled = soon("enrolment", enrol(&address, &token, &key, &fixture.settings, &clock()))
        .await
        .unwrap();
    assert_eq!(enrolled.cluster, "us");
    let credentials = Credentials::from_pem(&enrolled.cert_pem, &key, &enrolled.ca_pem).unwrap();
    let _agent = fixture.agent_with(credentials, &[("s1", server.address)], echo());
    server.wait_for_agents(&["us"]).await;
    soon("answer", server.hub.request("us", request("/"), empty_body()))
        .await
        .unwrap();
    // The token has been used.
    let again = soon("refusal", enrol(&address, &token, &key, &fixture.settings, &clock()))
        .await
        .unwrap_err();
    assert!(again.to_string().contains("used already"), "{again}");
    let unknown = EnrolmentToken::compose("id2", "secret", token.ca_pin()).unwrap();
    let error = soon("refusal", enrol(&address, &unknown, &key, &fixture.settings, &clock()))
        .await
        .unwrap_err();
    assert!(matches!(error, TunnelError::EnrolmentRefused { .. }), "{error}");
}

async fn token_is_not_sent_to_a_server_of_another_ca(transport: Transport) {
    let fixture = Fixture::over(transport);
    let (server, token) = enrolling(&fixture);
    let other = pki::sha256_hex(&TestPki::new(SystemClock::new().wall()).unwrap().ca().unwrap());
    let wrong = EnrolmentToken::compose(token.id(), token.secret(), &other).unwrap();
    let (key, _) = pki::generate_csr("x").unwrap();
    let address = server.dial_address.clone();
    let error = soon("refusal", enrol(&address, &wrong, &key, &fixture.settings, &clock()))
        .await
        .unwrap_err();
    assert!(matches!(error, TunnelError::Connect { .. }), "{error}");
    // The real token still works, so it was never sent.
    soon("enrolment", enrol(&address, &token, &key, &fixture.settings, &clock()))
        .await
        .unwrap();
}

async fn client_without_certificate_can_only_enrol(transport: Transport) {
    let fixture = Fixture::over(transport);
    let (server, token) = enrolling(&fixture);
    let address = server.dial_address.clone();
    let conn = connect_to_enrol(&address, token.ca_pin(), &fixture.settings)
        .await
        .unwrap();
    let (mut send, _recv) = conn.open(0).await.unwrap();
    let mut hello = bytes::BytesMut::new();
    crate::frame::put(crate::frame::Kind::Hello, &[], &mut hello).unwrap();
    tokio::io::AsyncWriteExt::write_all(&mut send, &hello).await.unwrap();
    soon("end", conn.closed()).await;
    for protocol in [Protocol::Control, Protocol::Store] {
        let trust = ServerTrust::Authority(ChainVerifier::new(&fixture.pki.agent("eu").unwrap().ca).unwrap());
        let conn = connect_without_certificate(&address, trust, protocol, &fixture.settings)
            .await
            .unwrap();
        let ended = soon("end", conn.closed()).await;
        assert!(
            ended.message.contains("no client certificate was shown"),
            "{}",
            ended.message
        );
    }
    assert!(server.hub.sessions().is_empty());
}

async fn server_enrols_and_accepts_only_its_own_name(transport: Transport) {
    let fixture = Fixture::over(transport);
    let clock = clock();
    let limit = fixture.settings.handshake_timeout;
    let (key, _) = pki::generate_csr("x").unwrap();
    let newcomer = JoiningServer {
        name: "us-1".into(),
        description: Bytes::from_static(b"me"),
    };
    let (server, token) = issuing(&fixture, "hanse://server/us-1");
    let address = server.dial_address.clone();
    let joining = join(&address, &token, &key, &newcomer, &fixture.settings, limit, &clock);
    let admitted = soon("place", joining).await.unwrap();
    assert_eq!(
        (admitted.name.as_str(), &admitted.join_info[..]),
        ("us-1", &b"place of me"[..])
    );
    let credentials = Credentials::from_pem(&admitted.cert_pem, &key, &admitted.ca_pem).unwrap();
    assert_eq!(credentials.identity().unwrap(), Identity::Server("us-1".into()));
    for uri in ["hanse://server/us-2", "hanse://agent/us-1"] {
        let (server, token) = issuing(&fixture, uri);
        let address = server.dial_address.clone();
        let joining = join(&address, &token, &key, &newcomer, &fixture.settings, limit, &clock);
        let error = soon("place", joining).await.unwrap_err();
        assert!(matches!(error, TunnelError::Identity { .. }), "{uri}: {error}");
    }
    let (server, token) = issuing(&fixture, "hanse://server/us");
    let address = server.dial_address.clone();
    let error = soon("enrolment", enrol(&address, &token, &key, &fixture.settings, &clock)).await;
    assert!(matches!(error, Err(TunnelError::Identity { .. })), "{error:?}");
}

over_both_transports! {
    token_enrols_exactly_one_agent,
    token_is_not_sent_to_a_server_of_another_ca,
    client_without_certificate_can_only_enrol,
    server_enrols_and_accepts_only_its_own_name,
}

//! Tests of key pinning and of the renewal of agents' certificates.

use super::*;
use crate::identity::Identity;
use crate::interface::AgentAuthority;
use hanse_api::Timestamp;
use hanse_base::BoxError;
use hanse_crypto::pki::{Ca, cert_expiry, cert_key_sha256, load_certs};

const HOUR: Duration = Duration::from_secs(3600);

/// Server that has an authority for agents and serves nothing.
struct Authority(AgentAuthority);

#[async_trait]
impl ServerEvents for Authority {
    fn agent_authority(&self) -> Option<AgentAuthority> {
        Some(self.0.clone())
    }

    async fn report(&self, _cluster: &str, _report: Bytes) {}

    async fn store_call(&self, _cluster: &str, _head: StoreHead, _body: Body) -> Response<Body> {
        Response::new(empty_body())
    }

    async fn enrol(&self, _token: &str, _csr_pem: &str) -> Result<EnrolledAgent, BoxError> {
        Err("not here".into())
    }
}

fn key_of(credentials: &Credentials) -> String {
    cert_key_sha256(&credentials.chain[0]).unwrap()
}

/// Starts a server that renews certificates for an hour, until a day after their expiry.
fn renewing_server(fixture: &Fixture) -> ServerHandle {
    let pair = fixture.pki.authority().key_pair();
    let events = Arc::new(Authority(AgentAuthority {
        ca: Arc::new(Ca::load(&pair.cert, &pair.key).unwrap()),
        lifetime: HOUR,
        grace: HOUR * 24,
    }));
    let credentials = fixture.pki.server("s1").unwrap();
    fixture
        .server_with(credentials, any_port(), Supervisor::default(), events)
        .unwrap()
}

/// Returns credentials for the agent of `cluster` that expired `hours` ago.
fn expired_agent(fixture: &Fixture, cluster: &str, hours: i64) -> Credentials {
    let mut credentials = fixture.pki.agent(cluster).unwrap();
    let issued = Timestamp::from_millis(SystemClock::new().wall().as_millis() - (hours + 1) * 3_600_000);
    let pem = fixture
        .pki
        .authority()
        .renew(&credentials.chain[0], HOUR, issued)
        .unwrap();
    credentials.chain = load_certs(&pem).unwrap();
    credentials
}

async fn recently_expired_certificate_is_renewed_with_the_same_name_and_key(transport: Transport) {
    let fixture = Fixture::over(transport);
    let server = renewing_server(&fixture);
    let old = expired_agent(&fixture, "eu", 2);
    server.hub.set_agent_keys([("eu".to_owned(), key_of(&old))].into());
    let agent = fixture.agent_with(old.clone(), &[("s1", server.address)], echo());
    let mut certificates = agent.dialer.certificates();
    let pem = soon("renewal", certificates.wait_for(|pem| !pem.is_empty()))
        .await
        .unwrap()
        .clone();
    let new = load_certs(std::str::from_utf8(&pem).unwrap()).unwrap().remove(0);
    assert_eq!(Identity::from_cert(&new).unwrap(), Identity::Agent("eu".into()));
    assert_eq!(cert_key_sha256(&new).unwrap(), key_of(&old));
    assert!(cert_expiry(&new).unwrap() > SystemClock::new().wall());
}

async fn forged_revoked_and_long_expired_agents_get_no_session_and_no_certificate(transport: Transport) {
    let fixture = Fixture::over(transport);
    let server = renewing_server(&fixture);
    let real = fixture.pki.agent("eu").unwrap();
    let stale = expired_agent(&fixture, "stale", 25);
    let keys = [
        ("eu", key_of(&real)),
        ("stale", key_of(&stale)),
        ("revoked", String::new()),
    ];
    server
        .hub
        .set_agent_keys(keys.map(|(cluster, key)| (cluster.to_owned(), key)).into());
    let forged = ["eu", "never-enrolled", "revoked"].map(|cluster| expired_agent(&fixture, cluster, 0));
    for credentials in forged.into_iter().chain([stale]) {
        let agent = fixture.agent_with(credentials, &[("s1", server.address)], echo());
        soon("rejection", agent.dialer.revoked().wait_for(|revoked| *revoked))
            .await
            .unwrap();
        assert!(agent.dialer.certificates().borrow().is_empty());
    }
    assert!(server.hub.sessions().is_empty());
}

async fn agent_disconnects_from_a_server_with_another_key_and_ignores_a_removed_one(transport: Transport) {
    let fixture = Fixture::over(transport);
    let impostor = fixture.server("s1");
    let removed = fixture.server("s2");
    let agent = fixture.agent("eu", &[("s1", impostor.address), ("s2", removed.address)], echo());
    agent.connected(4).await;
    removed.wait_for_agents(&["eu"]).await;
    let servers = Servers {
        keys: [("s1".to_owned(), key_of(&fixture.pki.server("s1").unwrap()))].into(),
        ..fixture.servers(&[("s1", impostor.address)])
    };
    agent.dialer.set_servers(servers).unwrap();
    assert!(removed.hub.request("eu", request("/"), empty_body()).await.is_err());
    agent.connected(0).await;
    impostor.wait_for_agents(&[]).await;
}

over_both_transports! {
    recently_expired_certificate_is_renewed_with_the_same_name_and_key,
    forged_revoked_and_long_expired_agents_get_no_session_and_no_certificate,
    agent_disconnects_from_a_server_with_another_key_and_ignores_a_removed_one,
}

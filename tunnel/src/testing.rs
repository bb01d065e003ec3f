//! Test doubles for other crates: a tunnel without a network, and a test CA.

use crate::error::TunnelError;
use crate::identity::{Credentials, Identity};
use crate::interface::{AgentEvents, AgentHub, Body, ServerEvents, SessionInfo, UpgradeOutcome, Uplink, take_refusal};
use crate::wire::{RequestHead, StoreHead};
use async_trait::async_trait;
use bytes::Bytes;
use hanse_api::Timestamp;
use hanse_crypto::pki::{Ca, LeafSpec, PkiError};
use parking_lot::RwLock;
use rustls_pki_types::CertificateDer;
use std::collections::BTreeMap;
use std::fmt;
use std::net::{Ipv4Addr, SocketAddr};
use std::sync::Arc;
use tokio::sync::watch;

/// Server name that is passed to [`AgentEvents`].
pub const SERVER: &str = "loopback";

struct Agent {
    events: Arc<dyn AgentEvents>,
    info: SessionInfo,
    is_silent: bool,
    datagrams: u64,
}

/// An [`AgentHub`] that calls in-process agents directly.
pub struct LoopbackHub {
    agents: RwLock<BTreeMap<String, Agent>>,
    changes: watch::Sender<u64>,
    silenced: watch::Sender<()>,
}

impl fmt::Debug for LoopbackHub {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("LoopbackHub")
            .field("agents", &self.agents.read().len())
            .finish()
    }
}

impl Default for LoopbackHub {
    fn default() -> Self {
        Self::new()
    }
}

impl LoopbackHub {
    /// Creates a hub without agents.
    pub fn new() -> Self {
        Self {
            agents: RwLock::default(),
            changes: watch::Sender::new(0),
            silenced: watch::Sender::new(()),
        }
    }

    /// Connects the agent of `cluster`, replacing any earlier one.
    pub fn connect(&self, cluster: &str, events: Arc<dyn AgentEvents>) {
        let info = SessionInfo {
            cluster: cluster.to_owned(),
            connected_at: Timestamp::default(),
            remote: SocketAddr::from((Ipv4Addr::LOCALHOST, 1)),
            version: "test".into(),
            boot_id: "test".into(),
        };
        let agent = Agent {
            events,
            info,
            is_silent: false,
            datagrams: 0,
        };
        self.agents.write().insert(cluster.to_owned(), agent);
        self.changes.send_modify(|n| *n += 1);
    }

    /// Disconnects the agent of `cluster`.
    pub fn disconnect(&self, cluster: &str) {
        if self.agents.write().remove(cluster).is_some() {
            self.changes.send_modify(|n| *n += 1);
        }
    }

    /// Makes the agent of `cluster` show no activity while its session stays open, as in a network partition.
    pub fn silence(&self, cluster: &str) {
        if let Some(agent) = self.agents.write().get_mut(cluster) {
            agent.is_silent = true;
        }
        self.silenced.send_replace(());
    }

    fn agent(&self, cluster: &str) -> Result<Arc<dyn AgentEvents>, TunnelError> {
        let agents = self.agents.read();
        let agent = agents.get(cluster).map(|agent| Arc::clone(&agent.events));
        agent.ok_or_else(|| TunnelError::NotConnected {
            peer: Identity::Agent(cluster.to_owned()).to_string(),
        })
    }
}

#[async_trait]
impl AgentHub for LoopbackHub {
    async fn request(&self, cluster: &str, head: RequestHead, body: Body) -> Result<http::Response<Body>, TunnelError> {
        let mut response = self.agent(cluster)?.request(SERVER, head, body).await;
        take_refusal(&mut response).map_or(Ok(response), Err)
    }

    async fn upgrade(&self, cluster: &str, head: RequestHead) -> Result<UpgradeOutcome, TunnelError> {
        match self.agent(cluster)?.upgrade(SERVER, head).await {
            UpgradeOutcome::NotSwitched(mut response) => {
                take_refusal(&mut response).map_or(Ok(UpgradeOutcome::NotSwitched(response)), Err)
            }
            switched @ UpgradeOutcome::Switched { .. } => Ok(switched),
        }
    }

    fn send_intent(&self, cluster: &str, intent: Bytes) -> bool {
        match self.agent(cluster) {
            Ok(agent) => {
                agent.intent(SERVER, intent);
                true
            }
            Err(_not_connected) => false,
        }
    }

    fn send_regional_intent(&self, cluster: &str, group: u32, intent: Bytes) -> bool {
        self.agent(cluster)
            .map(|agent| agent.intent(&format!("{SERVER}/{group}"), intent))
            .is_ok()
    }

    fn sessions(&self) -> Vec<SessionInfo> {
        self.agents.read().values().map(|agent| agent.info.clone()).collect()
    }

    fn activity(&self) -> BTreeMap<String, u64> {
        let mut activity = BTreeMap::new();
        for (cluster, agent) in self.agents.write().iter_mut() {
            agent.datagrams += u64::from(!agent.is_silent);
            activity.insert(cluster.clone(), agent.datagrams);
        }
        activity
    }

    fn is_silent(&self, cluster: &str) -> bool {
        self.agents.read().get(cluster).is_none_or(|agent| agent.is_silent)
    }

    /// This hub has no clock, so a silent agent is lost at once.
    async fn wait_until_lost(&self, cluster: &str) {
        let mut changes = self.changes.subscribe();
        let mut silenced = self.silenced.subscribe();
        while !self.is_silent(cluster) {
            // This hub owns the senders, so neither fails.
            tokio::select! {
                biased;
                _changed = changes.changed() => {}
                _silenced = silenced.changed() => {}
            }
        }
    }

    fn changes(&self) -> watch::Receiver<u64> {
        self.changes.subscribe()
    }
}

/// An [`Uplink`] that calls an in-process server directly. The latest report is queued until
/// [`LoopbackUplink::deliver`] is called.
pub struct LoopbackUplink {
    cluster: String,
    events: Arc<dyn ServerEvents>,
    report: watch::Sender<Option<Bytes>>,
}

impl fmt::Debug for LoopbackUplink {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("LoopbackUplink")
            .field("cluster", &self.cluster)
            .finish_non_exhaustive()
    }
}

impl LoopbackUplink {
    /// Creates the uplink for the agent of `cluster`.
    pub fn new(cluster: &str, events: Arc<dyn ServerEvents>) -> Self {
        Self {
            cluster: cluster.to_owned(),
            events,
            report: watch::Sender::new(None),
        }
    }

    /// Delivers the latest report to the server. Returns false if there is no new report.
    pub async fn deliver(&self) -> bool {
        let report = self.report.send_replace(None);
        match report {
            Some(report) => {
                self.events.report(&self.cluster, report).await;
                true
            }
            None => false,
        }
    }

    /// Returns a receiver that is notified of each queued report.
    pub fn reports(&self) -> watch::Receiver<Option<Bytes>> {
        self.report.subscribe()
    }
}

#[async_trait]
impl Uplink for LoopbackUplink {
    async fn store_call(&self, head: StoreHead, body: Body) -> Result<http::Response<Body>, TunnelError> {
        let mut response = self.events.store_call(&self.cluster, head, body).await;
        take_refusal(&mut response).map_or(Ok(response), Err)
    }

    fn report(&self, report: Bytes) {
        self.report.send_replace(Some(report));
    }
}

/// Creates both ends of one agent's tunnel: a hub that calls `agent` as the agent of `cluster`, and an uplink that
/// calls `server`.
pub fn pair(
    cluster: &str,
    agent: Arc<dyn AgentEvents>,
    server: Arc<dyn ServerEvents>,
) -> (Arc<LoopbackHub>, Arc<LoopbackUplink>) {
    let hub = LoopbackHub::new();
    hub.connect(cluster, agent);
    (Arc::new(hub), Arc::new(LoopbackUplink::new(cluster, server)))
}

/// Certificate authority that issues credentials for tests.
#[derive(Debug)]
pub struct TestPki {
    ca: Ca,
    now: Timestamp,
}

impl TestPki {
    /// Creates a CA whose certificates are valid for 30 days from `now`.
    ///
    /// # Errors
    ///
    /// Returns an error if the CA cannot be generated.
    pub fn new(now: Timestamp) -> Result<Self, PkiError> {
        Ok(Self {
            ca: Ca::generate("hanse test", 30, now)?,
            now,
        })
    }

    /// Returns the CA.
    pub fn authority(&self) -> &Ca {
        &self.ca
    }

    /// Returns the CA certificate.
    ///
    /// # Errors
    ///
    /// Returns an error if the certificate cannot be parsed.
    pub fn ca(&self) -> Result<CertificateDer<'static>, PkiError> {
        Ok(hanse_crypto::pki::load_certs(self.ca.cert_pem())?.swap_remove(0))
    }

    /// Issues credentials for a server.
    ///
    /// # Errors
    ///
    /// Returns an error if the certificate cannot be issued.
    pub fn server(&self, name: &str) -> Result<Credentials, TunnelError> {
        self.issue(&Identity::Server(name.to_owned()))
    }

    /// Issues credentials for an agent.
    ///
    /// # Errors
    ///
    /// Returns an error if the certificate cannot be issued.
    pub fn agent(&self, cluster: &str) -> Result<Credentials, TunnelError> {
        self.issue(&Identity::Agent(cluster.to_owned()))
    }

    /// Issues credentials for the node of the claim with this UID.
    ///
    /// # Errors
    ///
    /// Returns an error if the certificate cannot be issued.
    pub fn node(&self, claim: &str) -> Result<Credentials, TunnelError> {
        self.issue(&Identity::Node(claim.to_owned()))
    }

    fn issue(&self, identity: &Identity) -> Result<Credentials, TunnelError> {
        let spec = LeafSpec {
            common_name: identity.to_string(),
            uris: vec![identity.uri()],
            client: true,
            server: matches!(identity, Identity::Server(_)),
            days: 30,
            ..Default::default()
        };
        let pair = self
            .ca
            .issue(&spec, self.now)
            .map_err(|error| TunnelError::credentials("issuing a test certificate")(error.to_string()))?;
        Credentials::from_pem(&pair.cert, &pair.key, self.ca.cert_pem())
    }
}

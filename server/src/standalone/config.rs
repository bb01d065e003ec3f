//! Configuration of `hanse store`, and the consensus settings and TLS material derived from it.

use super::members::id_from_hash;
use crate::VERSION;
use crate::error::ServerError;
use crate::files;
use hanse_api::Timestamp;
use hanse_api::fleet::intent::KeyPair;
use hanse_base::clock::SharedClock;
use hanse_consensus::{Member, NodeConfig, NodeId, Settings, TlsPem, Trust};
use hanse_crypto::pki::{Ca, LeafSpec, PkiError};
use hanse_crypto::revocation::RevocationList;
use hanse_etcd::ListenerTls;
use std::collections::BTreeMap;
use std::fmt;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

/// Common name of generated certificates.
const AUTO_NAME: &str = "hanse-store";
/// Lifetime of generated certificates in days. They are regenerated at every start.
const AUTO_DAYS: u32 = 3650;

/// TLS files for either the client or the peer side.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct TlsFiles {
    /// Certificate chain, in PEM format.
    pub cert: PathBuf,
    /// Private key, in PEM format.
    pub key: PathBuf,
    /// CA that signs callers' certificates. If `None`, callers need no certificate.
    pub ca: Option<PathBuf>,
    /// Revocation list of that CA, in DER or PEM format. It is reloaded when it changes.
    pub crl: Option<PathBuf>,
}

/// A listen address for clients.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Address {
    /// `host:port`.
    Port(String),
    /// Path of a Unix socket.
    Socket(PathBuf),
}

impl fmt::Display for Address {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Port(address) => f.write_str(address),
            Self::Socket(path) => write!(f, "{}", path.display()),
        }
    }
}

/// A listener for clients.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ClientListen {
    /// Address to listen on.
    pub address: Address,
    /// True if the listener uses TLS.
    pub tls: bool,
}

/// TLS mode for peer connections.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum PeerTls {
    /// Plaintext, for `http` URLs.
    Open,
    /// For `https` URLs without certificate files. Each member generates its certificate from a CA that is derived from
    /// the cluster token. This prevents eavesdropping, but any client that knows the token is accepted.
    Auto,
    /// For `https` URLs with certificates from one CA, issued for the hosts in the URLs.
    Files(TlsFiles),
}

/// Source of the certificate for client listeners with TLS.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ClientTls {
    /// Generated at each start for the listen addresses. Clients cannot verify it.
    Auto,
    /// Loaded from files.
    Files(TlsFiles),
}

/// Automatic compaction policy.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Compaction {
    /// No automatic compaction.
    #[default]
    Off,
    /// Compacts revisions older than this.
    Periodic(Duration),
    /// Keeps this number of revisions.
    Revision(i64),
}

/// One member in `initial-cluster`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct StorePeer {
    /// Member name.
    pub name: String,
    /// `host:port` of its peer URL.
    pub address: String,
}

/// Configuration of `hanse store`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct StoreConfig {
    /// This member's name.
    pub name: String,
    /// Directory for all of the member's data.
    pub data_dir: PathBuf,
    /// Cluster token, which distinguishes clusters.
    pub token: String,
    /// Initial members, including this one.
    pub members: Vec<StorePeer>,
    /// True to join a running cluster to which this member was added, instead of bootstrapping one.
    pub existing: bool,
    /// True to rejoin automatically under a new ID after data loss.
    pub rejoin: bool,
    /// True to reject adding or removing members shortly after a start. The quorum checks always apply.
    pub strict: bool,
    /// `host:port` to listen on for peers.
    pub peer_listen: String,
    /// TLS mode for peer connections.
    pub peer_tls: PeerTls,
    /// Listeners for clients.
    pub clients: Vec<ClientListen>,
    /// Additional listeners that serve only metrics and health checks.
    pub metrics: Vec<ClientListen>,
    /// Client URLs of this member that the cluster advertises.
    pub advertise: Vec<String>,
    /// Certificate for client listeners with TLS.
    pub client_tls: Option<ClientTls>,
    /// Heartbeat interval.
    pub heartbeat: Duration,
    /// Election timeout.
    pub election: Duration,
    /// Number of log entries between snapshots, after which older entries are purged.
    pub snapshot_every: u64,
    /// Interval between progress notifications to idle watches that request them.
    pub watch_progress_interval: Duration,
    /// Automatic compaction policy.
    pub compaction: Compaction,
    /// Maximum size of keys and their history in bytes, or `None` for no limit.
    pub quota: Option<u64>,
}

/// Derives the ID of an initial member from values that all initial members share. Members that are added later get a
/// random ID.
pub fn member_id(token: &str, peer: &StorePeer) -> NodeId {
    id_from_hash(&format!("{token}\n{}\n{}", peer.name, peer.address))
}

impl StoreConfig {
    pub(crate) fn node_config(&self, clock: &SharedClock) -> Result<NodeConfig, ServerError> {
        let members: BTreeMap<NodeId, Member> = self
            .members
            .iter()
            .map(|peer| {
                let member = Member {
                    name: peer.name.clone(),
                    address: peer.address.clone(),
                };
                (member_id(&self.token, peer), member)
            })
            .collect();
        let me = members.iter().find(|(_, member)| member.name == self.name);
        let id = me.map(|(id, _)| *id).unwrap_or_default();

        let (trust, tls) = self.peer_trust(clock.wall())?;
        let crl = match &self.peer_tls {
            PeerTls::Files(files) => files.crl.as_deref(),
            PeerTls::Open | PeerTls::Auto => None,
        };
        let revoked = revocations(crl, Some(tls.ca.as_str()), clock)?;

        Ok(NodeConfig {
            id,
            name: self.name.clone(),
            listen: self.peer_listen.clone(),
            data_dir: self.data_dir.join("raft"),
            tls,
            members,
            addresses: BTreeMap::new(),
            settings: Settings {
                revoked,
                ..self.settings(trust)
            },
            version: VERSION.to_owned(),
        })
    }

    fn peer_trust(&self, now: Timestamp) -> Result<(Trust, TlsPem), ServerError> {
        match &self.peer_tls {
            PeerTls::Open => {
                let none = TlsPem {
                    ca: String::new(),
                    cert: String::new(),
                    key: String::new(),
                };
                Ok((Trust::Open, none))
            }
            PeerTls::Auto => {
                let map_error = |error| ServerError::component("certificates for members", error);
                let ca = Ca::derive(AUTO_NAME, self.token.as_bytes(), AUTO_DAYS, now).map_err(map_error)?;
                let me = self.members.iter().find(|peer| peer.name == self.name);
                let leaf = generate_cert(&ca, me.map(|peer| peer.address.as_str()), now).map_err(map_error)?;
                let pem = TlsPem {
                    ca: ca.cert_pem().to_owned(),
                    cert: leaf.cert,
                    key: leaf.key,
                };
                Ok((Trust::Hosts, pem))
            }
            PeerTls::Files(files) => {
                let ca = match &files.ca {
                    Some(ca) => files::read_public("the peer CA certificate", ca)?,
                    None => String::new(),
                };
                let pem = TlsPem {
                    ca,
                    cert: files::read_public("the peer certificate", &files.cert)?,
                    key: files::read_public("the peer key", &files.key)?,
                };
                Ok((Trust::Hosts, pem))
            }
        }
    }

    /// Maps etcd's timing to consensus settings. A follower campaigns after `election_max` plus a random timeout, which
    /// totals 1 to 1.33 times etcd's election timeout. etcd's own range is 1 to 2 times.
    fn settings(&self, trust: Trust) -> Settings {
        Settings {
            heartbeat: self.heartbeat,
            heartbeat_timeout: self.election.max(Settings::default().heartbeat_timeout),
            snapshot_every: self.snapshot_every,
            keep_entries: self.snapshot_every,
            watch_progress_interval: self.watch_progress_interval,
            trust,
            ..Settings::with_election_timeouts(self.election / 3, self.election * 2 / 3)
        }
    }

    pub(crate) fn client_tls(&self, clock: &SharedClock) -> Result<Option<ListenerTls>, ServerError> {
        let files = match &self.client_tls {
            None => return Ok(None),
            Some(ClientTls::Auto) => {
                let map_error = |error| ServerError::component("certificates for clients", error);
                let now = clock.wall();
                let hosts = self.clients.iter().map(|listen| match &listen.address {
                    Address::Port(address) => address.as_str(),
                    Address::Socket(_) => "localhost",
                });

                let ca = Ca::generate(AUTO_NAME, AUTO_DAYS, now).map_err(map_error)?;
                let leaf = generate_cert(&ca, hosts, now).map_err(map_error)?;
                return Ok(Some(ListenerTls {
                    cert: leaf.cert + ca.cert_pem(),
                    key: leaf.key,
                    ca: None,
                    revoked: None,
                    renewing: None,
                }));
            }
            Some(ClientTls::Files(files)) => files,
        };

        let read_ca = |ca: &PathBuf| files::read_public("the client CA certificate", ca);
        let ca = files.ca.as_ref().map(read_ca).transpose()?;
        Ok(Some(ListenerTls {
            cert: files::read_public("the certificate for clients", &files.cert)?,
            key: files::read_public("the key for clients", &files.key)?,
            revoked: revocations(files.crl.as_deref(), ca.as_deref(), clock)?,
            renewing: None,
            ca,
        }))
    }
}

/// Loads the revocation list, if both it and a CA are configured. Without a CA, callers present no certificates.
fn revocations(
    file: Option<&Path>,
    ca_pem: Option<&str>,
    clock: &SharedClock,
) -> Result<Option<RevocationList>, ServerError> {
    let Some((file, ca_pem)) = file.zip(ca_pem) else {
        return Ok(None);
    };
    let list = RevocationList::open(file, ca_pem, Arc::clone(clock));
    list.map(Some)
        .map_err(|error| ServerError::component("the list of revoked certificates", error))
}

/// Issues a certificate for the hosts in `addresses`.
fn generate_cert<'a>(
    ca: &Ca,
    addresses: impl IntoIterator<Item = &'a str>,
    now: Timestamp,
) -> Result<KeyPair, PkiError> {
    let mut spec = LeafSpec {
        common_name: AUTO_NAME.to_owned(),
        client: true,
        server: true,
        days: AUTO_DAYS,
        ..LeafSpec::default()
    };
    for address in addresses {
        let host = address.rsplit_once(':').map_or(address, |(host, _)| host);
        match host.trim_matches(['[', ']']).parse() {
            Ok(ip) => spec.ips.push(ip),
            Err(_) => spec.dns.push(host.to_owned()),
        }
    }
    ca.issue(&spec, now)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn member_id_is_stable_and_differs_between_clusters() {
        let peer = StorePeer {
            name: "a".into(),
            address: "127.0.0.1:2380".into(),
        };
        assert_eq!(member_id("t", &peer), member_id("t", &peer));
        assert_ne!(member_id("t", &peer), member_id("u", &peer));
    }
}

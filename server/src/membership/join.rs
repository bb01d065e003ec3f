//! Adds a new server to an installation, using the tunnel's enrolment (`docs/design/servers.md`).
//!
//! [`request_join`] is the new server's side, and [`build_config`] turns the response into its configuration.
//! `JoinHandler` is the existing members' side: it binds the token to the new server's key, adds the server as a
//! learner that may vote once it has caught up, and signs its certificate. The response carries the CA key and the
//! encryption keys, so it must never be logged. The new server's own key is not sent.

use super::{shared_settings, voters};
use crate::VERSION;
use crate::config::{InitialClusterState, MemberConfig, ServerConfig, TlsConfig};
use crate::error::ServerError;
use crate::keys::keyring::{Keyring, SharedKeyring};
use bytes::Bytes;
use hanse_api::Timestamp;
use hanse_api::fleet::{Server, ServerSpec};
use hanse_api::name::check_label;
use hanse_base::BoxError;
use hanse_base::clock::{SharedClock, timeout};
use hanse_base::rng::SharedRng;
use hanse_base::supervisor::error_chain;
use hanse_consensus::{ConsensusError, Member, MembershipChange, MembershipRejection, Node};
use hanse_crypto::pki::Ca;
use hanse_gateway::Gateway;
use hanse_regions::servers::join::{JoinError, JoinReservation, MemberIds, certificate, parent_key, reserve, withdraw};
use hanse_state::objects::Objects;
use hanse_tunnel::enrol::{EnrolmentToken, JoiningServer};
use hanse_tunnel::{EnrolledServer, Settings, TunnelError};
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};
use std::collections::BTreeSet;
use std::fmt;
use std::net::{IpAddr, SocketAddr};
use std::path::{Path, PathBuf};
use std::time::Duration;

/// Maximum size of an encoded [`ServerDescription`].
const MAX_DESCRIPTION_BYTES: usize = 16 << 10;
/// Timeout for adding the member. It allows for two attempts at the membership change.
const ADD_MEMBER_TIMEOUT: Duration = Duration::from_secs(25);
/// Time that a new server waits for the response.
pub(super) const REQUEST_TIMEOUT: Duration = Duration::from_secs(30);
/// Number of IDs to try when other servers join concurrently.
const MAX_IDS: usize = 4;

/// Description that a new server sends with its join request.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ServerDescription {
    /// Server name. It may be empty in a preview, which then chooses one.
    pub name: String,
    /// Its region, or empty for that of the token.
    pub region: String,
    /// HTTPS base URL of its gateway.
    pub gateway: String,
    /// `host:port` of its Raft service.
    pub raft: String,
    /// `host:port` (UDP) of its tunnel endpoint.
    pub tunnel: String,
    /// Version of its binary.
    pub version: String,
}

/// The identity assigned to a new server, and the settings that it must share with the others.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct ServerAssignment {
    /// Its member ID.
    pub id: u64,
    /// Its region.
    pub region: String,
    /// All members, including the new one.
    pub members: Vec<MemberConfig>,
    /// The settings that all servers share, in the structure of the configuration file.
    pub settings: Value,
}

impl ServerAssignment {
    /// Returns the files that the inherited settings refer to. The administrator must copy them to the new server.
    pub fn files(&self) -> BTreeSet<PathBuf> {
        shared_settings::files(&self.settings)
    }
}

/// What a new server receives besides its certificate.
#[derive(Serialize, Deserialize)]
struct JoinResponse {
    assignment: ServerAssignment,
    keyring: Keyring,
}

/// Result of a successful join.
#[derive(Clone, Debug)]
pub struct JoinOutcome {
    /// The new server's certificate, in PEM format.
    pub cert_pem: String,
    /// The installation's CA and encryption keys.
    pub keyring: Keyring,
    /// The assigned identity and shared settings.
    pub assignment: ServerAssignment,
}

/// Sends a join request to the gateway at `url`. It may be retried with the same key and token.
///
/// # Errors
///
/// Returns an error if the token is invalid, the server is unreachable, or the request is rejected.
pub async fn request_join(
    url: &str,
    token: &str,
    key_pem: &str,
    mut description: ServerDescription,
    clock: &SharedClock,
) -> Result<JoinOutcome, ServerError> {
    let map_error = |error| ServerError::component("joining", error);
    let token = EnrolmentToken::parse(token).map_err(map_error)?;

    VERSION.clone_into(&mut description.version);
    let bytes = serde_json::to_vec(&description).map_err(|error| ServerError::component("joining", error))?;
    let newcomer = JoiningServer {
        name: description.name,
        description: Bytes::from(bytes),
    };

    let settings = Settings::default();
    let admitted = hanse_tunnel::join(url, &token, key_pem, &newcomer, &settings, REQUEST_TIMEOUT, clock).await;
    let admitted = admitted.map_err(map_error)?;

    // The decoder's message is left out, because it may quote a key.
    let JoinResponse { assignment, keyring } = serde_json::from_slice(&admitted.join_info).map_err(|_| {
        let reason = "cannot decode the response: use the same version of hanse as the other servers";
        ServerError::component("joining", reason)
    })?;
    Ok(JoinOutcome {
        assignment,
        keyring,
        cert_pem: admitted.cert_pem,
    })
}

/// Returns true if an error of [`request_join`] may go away when the same request is repeated. The message of a
/// rejection states its own remedy.
pub fn is_transient(error: &ServerError) -> bool {
    let cause = std::error::Error::source(error).and_then(|source| source.downcast_ref::<TunnelError>());
    cause.is_some_and(TunnelError::retryable)
}

/// Builds the configuration of a new server. It inherits the shared settings, and listens on `listen`, with the
/// ports of its advertised addresses.
///
/// # Errors
///
/// Returns an error if the response does not list this server, an address is invalid, or a setting is unknown.
pub fn build_config(
    assignment: &ServerAssignment,
    tls: TlsConfig,
    data_dir: &Path,
    listen: IpAddr,
) -> Result<ServerConfig, ServerError> {
    let missing = || ServerError::component("joining", "the response does not list this server as a member");
    let own = assignment
        .members
        .iter()
        .find(|m| m.id == assignment.id)
        .ok_or_else(missing)?;

    let bind = |address: &str| -> Result<SocketAddr, ServerError> {
        let (_, port) = host_and_port(address).map_err(|reason| ServerError::component("joining", reason))?;
        Ok((listen, port).into())
    };
    let gateway = own.gateway.strip_prefix("https://").unwrap_or_default();
    let utf8 = |paths: serde_json::Result<Value>| paths.map_err(|error| ServerError::component("joining", error));

    let own = json!({
        "name": own.name,
        "id": assignment.id,
        "region": assignment.region,
        "data_dir": utf8(serde_json::to_value(data_dir))?,
        "log_format": hanse_telemetry::logging::Format::Json,
        "tls": utf8(serde_json::to_value(tls))?,
        "gateway": { "listen": bind(gateway)? },
        "raft": { "listen": bind(&own.raft)?, "initial_cluster_state": InitialClusterState::Existing },
        "tunnel": { "listen": bind(&own.tunnel)? },
        "member": assignment.members,
    });

    shared_settings::inherit(&assignment.settings, own).map_err(|error| {
        let reason =
            format!("cannot inherit the settings ({error}): use the same version of hanse as the other servers");
        ServerError::component("joining", reason)
    })
}

/// Splits `host:port`. An IPv6 address is enclosed in brackets.
fn host_and_port(address: &str) -> Result<(&str, u16), String> {
    let bad = || format!("{address:?} is not of the form host:port");
    let (host, port) = address.rsplit_once(':').ok_or_else(bad)?;
    let port: u16 = port.parse().map_err(|_| bad())?;
    let host = host.strip_prefix('[').and_then(|h| h.strip_suffix(']')).unwrap_or(host);
    if port == 0 || host.is_empty() || host.contains(['/', ' ', '@']) {
        return Err(bad());
    }
    Ok((host, port))
}

/// Returns the host of an HTTPS base URL.
fn host_of(url: &str) -> Result<&str, String> {
    let bad = || format!("{url:?} is not of the form https://host:port");
    let rest = url.strip_prefix("https://").ok_or_else(bad)?;
    let rest = rest.strip_suffix('/').unwrap_or(rest);
    if rest.contains('/') {
        return Err(bad());
    }

    let with_port = rest
        .rsplit_once(':')
        .is_some_and(|(_, port)| port.parse::<u16>().is_ok());
    if with_port {
        host_and_port(rest).map(|(host, _)| host)
    } else {
        Ok(rest.trim_matches(['[', ']']))
    }
}

impl ServerDescription {
    /// Issues the server's certificate, which is valid for its own host and for that of `external_url`.
    pub(crate) fn certificate(
        &self,
        ca: &Ca,
        csr_pem: &str,
        external_url: &str,
        now: Timestamp,
    ) -> Result<String, BoxError> {
        let hosts = [host_of(&self.gateway)?, host_of(external_url)?].map(str::to_owned);
        Ok(certificate(ca, csr_pem, &self.name, &hosts, now)?)
    }

    /// Returns the part of a Server object that has its addresses.
    pub(super) fn addresses(&self) -> ServerSpec {
        ServerSpec {
            gateway: self.gateway.clone(),
            raft: self.raft.clone(),
            tunnel: self.tunnel.clone(),
            ..ServerSpec::default()
        }
    }

    pub(super) fn parse(bytes: &[u8]) -> Result<Self, String> {
        if bytes.len() > MAX_DESCRIPTION_BYTES {
            return Err("the server description is too long".to_owned());
        }

        let description: Self = hanse_api::json::from_slice(bytes)
            .map_err(|error| format!("cannot decode the server description: {error}"))?;

        for (field, label) in [("server name", &description.name), ("region", &description.region)] {
            if !label.is_empty() {
                check_label(label).map_err(|reason| format!("invalid {field} {label:?}: {reason}"))?;
            }
        }
        host_of(&description.gateway)?;
        host_and_port(&description.raft)?;
        host_and_port(&description.tunnel)?;
        Ok(description)
    }
}

/// Handles join requests from new servers.
pub(crate) struct JoinHandler {
    pub(crate) node: Node,
    pub(crate) objects: Objects,
    pub(crate) keyring: SharedKeyring,
    pub(crate) clock: SharedClock,
    pub(crate) rng: SharedRng,
    /// HTTPS base URL that clients use.
    pub(crate) external_url: String,
    /// The settings that a new server inherits.
    pub(crate) shared: Value,
}

impl fmt::Debug for JoinHandler {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("JoinHandler")
            .field("node", &self.node)
            .finish_non_exhaustive()
    }
}

impl JoinHandler {
    /// Adds the server that presents `token`. The error message is shown to its administrator.
    pub(crate) async fn admit(
        &self,
        ca: &Ca,
        gateway: &Gateway,
        token: &EnrolmentToken,
        csr_pem: &str,
        description: &[u8],
    ) -> Result<EnrolledServer, BoxError> {
        let description = ServerDescription::parse(description)?;
        if description.name.is_empty() {
            return Err("the server has no name".into());
        }

        let work = async {
            self.check_creator(gateway, token).await?;
            self.add_member(token, csr_pem, &description).await
        };
        let work = timeout(self.clock.as_ref(), ADD_MEMBER_TIMEOUT, work).await;
        let spec = work.map_err(|_| "the membership change timed out; retry the same command")??;

        let cert_pem = description.certificate(ca, csr_pem, &self.external_url, self.clock.wall())?;
        // Only a registered member receives the keys, so that every holder is listed and audited.
        let response = JoinResponse {
            assignment: self.build_assignment(&description, &spec).await?,
            keyring: self.keyring.current(),
        };

        tracing::info!(
            name = description.name,
            id = spec.id,
            region = spec.region,
            token_id = token.id(),
            key_sha256 = spec.key_sha256,
            "a server is joining, and receives the installation's keys"
        );
        Ok(EnrolledServer {
            cert_pem,
            ca_pem: ca.cert_pem().to_owned(),
            name: description.name,
            join_info: Bytes::from(serde_json::to_vec(&response)?),
        })
    }

    /// Fails unless the login or access key that created `token` still authenticates an administrator.
    pub(super) async fn check_creator(&self, gateway: &Gateway, token: &EnrolmentToken) -> Result<(), BoxError> {
        let Some(key) = parent_key(&self.objects, token.id(), token.secret()).await? else {
            return Ok(());
        };
        if gateway.is_admin_key(&key).await.map_err(|status| status.message)? {
            return Ok(());
        }
        Err(JoinError::ParentRevoked.into())
    }

    /// Returns the current and the former members, as this server knows them.
    pub(super) fn member_ids(&self) -> MemberIds {
        let members = self.node.members().into_iter();
        MemberIds {
            current: members.map(|(id, member)| (id, member.name)).collect(),
            removed: self.node.removed(),
        }
    }

    /// Registers the new server and adds it to the Raft membership.
    async fn add_member(
        &self,
        token: &EnrolmentToken,
        csr_pem: &str,
        description: &ServerDescription,
    ) -> Result<ServerSpec, BoxError> {
        let secret = format!("{}.{}", token.id(), token.secret());
        let desired = description.addresses();
        let request = JoinReservation {
            token: &secret,
            csr_pem,
            name: &description.name,
            region: &description.region,
            addresses: &desired,
        };

        let member = Member {
            name: description.name.clone(),
            address: description.raft.clone(),
        };

        for _ in 0..MAX_IDS {
            self.node.catch_up().await?;
            let membership = self.node.membership();
            let members = self.member_ids();

            let spec = reserve(&self.objects, &request, &members, self.rng.as_ref(), self.clock.wall()).await?;
            let change = match membership.members.get(&spec.id) {
                Some(info) if info.member.address == member.address => return Ok(spec),
                Some(_) => MembershipChange::Update {
                    id: spec.id,
                    address: member.address.clone(),
                },
                None => MembershipChange::Add {
                    id: spec.id,
                    member: member.clone(),
                    learner: voters::joins_as_learner(&self.node),
                },
            };

            let is_new = matches!(change, MembershipChange::Add { .. });
            match self.node.change_membership(change).await {
                Ok(()) => return Ok(spec),
                // Another server took this ID first. The next attempt gets a new one.
                Err(ConsensusError::ChangeRejected(MembershipRejection::IdUsed { .. })) => {}
                Err(error @ ConsensusError::ChangeRejected(_)) if is_new => {
                    self.withdraw_reservation(&description.name, spec.id).await;
                    return Err(error.into());
                }
                Err(error) => return Err(error.into()),
            }
        }
        Err("other servers joined at the same time; retry the same command".into())
    }

    /// Removes the entry of a rejected server, so that it is not mistaken for a member. The token remains valid for the
    /// same key.
    async fn withdraw_reservation(&self, name: &str, id: u64) {
        if let Err(error) = withdraw(&self.objects, name, id).await {
            tracing::warn!(
                name,
                error = error_chain(&error),
                "cannot remove the entry of a rejected server"
            );
        }
    }

    async fn build_assignment(
        &self,
        description: &ServerDescription,
        spec: &ServerSpec,
    ) -> Result<ServerAssignment, BoxError> {
        self.node.catch_up().await?;
        let registered = self.objects.api::<Server>().select(|_| true).await?;

        let mut members: Vec<MemberConfig> = Vec::new();
        for (id, member) in self.node.members() {
            let registered_spec = registered.iter().find(|server| server.metadata.name == member.name);
            let registered_spec = registered_spec.map(|server| server.spec.clone()).unwrap_or_default();
            members.push(MemberConfig {
                id,
                name: member.name,
                region: registered_spec.region,
                gateway: registered_spec.gateway,
                raft: member.address,
                tunnel: registered_spec.tunnel,
                key_sha256: Some(registered_spec.key_sha256).filter(|key| !key.is_empty()),
            });
        }

        let is_member = members
            .iter()
            .any(|member| member.id == spec.id && member.name == description.name);
        if !is_member {
            return Err("the server is no longer a member and may have been removed; create a new token".into());
        }

        Ok(ServerAssignment {
            id: spec.id,
            region: spec.region.clone(),
            members,
            settings: self.shared.clone(),
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use hanse_base::config::parse_text;

    /// Configuration of the server that responds to the join.
    const FIRST: &str = r#"
        name = "eu-1"
        id = 1
        region = "eu"
        data_dir = "first"
        tls = { ca = "a", ca_key = "b", cert = "c", key = "d", seal_key = "e" }
        certificates = { lifetime_seconds = 600 }
        raft = { listen = "127.0.1.1:8444", heartbeat_ms = 50, election_ms = 200 }
        tunnel = { listen = "127.0.1.1:8445" }
        store = { listen = "127.0.1.1:8446" }
        member = [{ id = 1, name = "eu-1", region = "eu", gateway = "g", raft = "r", tunnel = "t" }]
        oidc = [{ id = "corp", issuer = "https://id.example.com", client_id = "hanse", client_secret_file = "/s" }]
        [gateway]
        listen = "127.0.1.1:8443"
        external_url = "https://127.0.0.1:8443"
        password_logins = false
        session_ttl_seconds = 600
        [audit]
        keep_days = 7
        sink = [{ name = "siem", webhook = { url = "https://siem.example.com", token_file = "/t" } }]
    "#;

    fn description() -> ServerDescription {
        ServerDescription {
            name: "us-1".into(),
            region: "us".into(),
            gateway: "https://127.0.2.1:8443".into(),
            raft: "us.example.com:8444".into(),
            tunnel: "[::1]:8445".into(),
            version: String::new(),
        }
    }

    #[test]
    fn server_description_is_validated() {
        let read = |about: &ServerDescription| ServerDescription::parse(&serde_json::to_vec(about).unwrap());
        assert_eq!(read(&description()), Ok(description()));
        assert_eq!(host_of("https://hanse.example.com/"), Ok("hanse.example.com"));
        assert_eq!(host_of("https://[::1]:8443"), Ok("::1"));
        let bad: [fn(&mut ServerDescription); 7] = [
            |a| a.region = "-".into(),
            |a| a.name = "US".into(),
            |a| a.name = "../x".into(),
            |a| a.gateway = "http://a:1".into(),
            |a| a.gateway = "https://a:1/x".into(),
            |a| a.raft = "nowhere".into(),
            |a| a.tunnel = "h:0".into(),
        ];
        for change in bad {
            let mut description = description();
            change(&mut description);
            assert!(read(&description).is_err(), "{description:?}");
        }
        assert!(ServerDescription::parse(&vec![b' '; MAX_DESCRIPTION_BYTES + 1]).is_err());
    }

    #[test]
    fn joined_server_has_a_valid_config_with_all_shared_settings() {
        let first: ServerConfig = parse_text(FIRST, Path::new("first.toml")).unwrap();
        let description = description();
        let member = |id: u64, name: &str| MemberConfig {
            id,
            name: name.into(),
            region: "us".into(),
            gateway: description.gateway.clone(),
            raft: description.raft.clone(),
            tunnel: description.tunnel.clone(),
            key_sha256: None,
        };
        let mut assignment = ServerAssignment {
            id: 4,
            region: "us".into(),
            members: vec![member(1, "eu-1"), member(4, "us-1")],
            settings: shared_settings::extract(&first).unwrap(),
        };
        let tls = first.tls.clone();
        let listen = "127.0.2.1".parse().unwrap();
        let built = build_config(&assignment, tls.clone(), Path::new("data"), listen).unwrap();
        let text = toml::to_string(&built).unwrap();
        let read: ServerConfig = parse_text(&text, Path::new("server.toml")).unwrap();
        assert_eq!((read.id, read.raft.election_ms), (4, 200));
        assert_eq!(read.raft.initial_cluster_state, InitialClusterState::Existing);
        assert_eq!(read.tunnel.listen.to_string(), "127.0.2.1:8445");
        assert!(!read.gateway.password_logins && read.store.is_none());
        assert_eq!((&read.audit, &read.oidc), (&first.audit, &first.oidc));
        assert_eq!(shared_settings::extract(&read).unwrap(), assignment.settings);
        assert_eq!(assignment.files(), ["/s".into(), "/t".into()].into());
        assignment.members.pop();
        assert!(build_config(&assignment, tls, Path::new("data"), listen).is_err());
    }
}

//! Collects facts on a server's host, with the server's key in place of a login. It works whether or not the server
//! runs, and it neither opens the store nor leaves a file behind.

use super::{health, servers};
use crate::config::ServerConfig;
use crate::error::ServerError;
use crate::files;
use crate::keys::keyring::Keyring;
use crate::keys::member_keys::MemberKeySync;
use crate::keys::public_certificate;
use crate::membership::recovery::{self, server_config};
use hanse_api::fleet::MemberRole;
use hanse_api::fleet::diagnostics::facts::{Certificate, Check, Health, InstallationFacts, Problem};
use hanse_base::BoxError;
use hanse_base::clock::SharedClock;
use hanse_consensus::probe::{ProbeResponse, Prober};
use hanse_consensus::{ConsensusError, GROUPS, GroupId, Member, NodeId, Settings, TlsPem};
use hanse_crypto::pki::{cert_expiry, load_certs};
use std::collections::BTreeMap;
use std::fs::{self, File};
use std::io::{self, Write as _};
use std::net::{SocketAddr, TcpListener, UdpSocket};
use std::path::Path;
use std::time::Duration;

/// Number of syncs with which the disk of a stopped server is measured.
const TEST_SYNCS: usize = 100;
/// Time after which that measurement ends early.
const SYNC_TEST_TIMEOUT: Duration = Duration::from_secs(2);
const FIX_FILE: &str = "Correct the file, and run this command as the user that runs the server.";
const FIX_KEY_SERVICE: &str = "Start the KMS plugin, and check its log and its permissions. Until it works, a running \
                               server continues, but a stopped one cannot start.";

/// Returns a prober with the server's credentials, and the members that the server last knew.
pub(crate) fn peer_access(
    config: &ServerConfig,
    keyring: &Keyring,
    clock: &SharedClock,
) -> Result<(Prober, BTreeMap<NodeId, Member>), ServerError> {
    let members = MemberKeySync::open(config)?;
    let own = keyring.server_pair(&config.tls, clock.wall())?;

    let pem = TlsPem {
        ca: keyring.ca_pem(),
        cert: own.cert,
        key: own.key,
    };
    let settings = Settings {
        peer_keys: Some(members.peer_keys()),
        ..Settings::default()
    };
    let prober = Prober::new(&config.name, &pem, &settings, clock);
    let prober = prober.map_err(|error| ServerError::component("loading the server's certificate", error))?;

    let known = members.known_members().unwrap_or_else(|| config.initial_members());
    Ok((prober, known))
}

/// Asks the running server with this configuration for its role.
///
/// # Errors
///
/// Returns an error if its files are unusable, or it does not respond.
pub async fn own_role(
    config: &ServerConfig,
    keyring: &Keyring,
    clock: &SharedClock,
) -> Result<MemberRole, ServerError> {
    let (prober, mut members) = peer_access(config, keyring, clock)?;
    members.retain(|_, member| member.name == config.name);

    match prober.probe(&members).await.into_values().next() {
        Some(Ok(response)) => Ok(role_of(&response)),
        Some(Err(error)) => Err(ServerError::component("asking the server", error)),
        None => Ok(MemberRole::None),
    }
}

/// Returns the role of a server. Its vote counts only once both built-in groups have completed its promotion.
fn role_of(response: &ProbeResponse) -> MemberRole {
    let id = response.id;
    let membership = |group: GroupId| response.groups.get(&group).map(|state| &state.membership);
    let votes_in = |group| membership(group).is_some_and(|all| !all.joint && all.voters.contains(&id));

    match membership(GroupId::MANAGEMENT).filter(|all| all.members.contains_key(&id)) {
        None => MemberRole::None,
        Some(_) if GROUPS.into_iter().all(votes_in) => MemberRole::Voter,
        Some(all) if all.voters_and_promoting().contains(&id) => MemberRole::Promoting,
        Some(_) => MemberRole::Learner,
    }
}

/// Collects the facts from the host of the server that is configured at `path`. Errors are among these facts.
pub async fn collect(path: &Path, clock: &SharedClock) -> InstallationFacts {
    let mut facts = InstallationFacts::default();
    let Ok(mut config) = hanse_base::config::load::<ServerConfig>(path) else {
        // The error may quote the file, which must not reach a support bundle.
        facts.problems.push(Problem {
            check: Check::Configuration,
            message: format!(
                "{} is unreadable, or is not a valid server configuration",
                path.display()
            ),
            remedy: format!("Run `hanse config check {}` to see why.", path.display()),
        });
        return facts;
    };

    facts.observer.clone_from(&config.name);
    match files::check_recovery_complete(&config.data_dir).and_then(|()| recovery::read_record(&config.data_dir)) {
        Ok(Some(record)) => config = server_config::with_rejoin_record(config, &record),
        Ok(None) => {}
        Err(error) => facts
            .problems
            .push(Problem::new(Check::Configuration, &error, "Then start the server.")),
    }

    let keyring = match Keyring::load(&config.tls, clock).await {
        Ok(keyring) => keyring,
        Err(error) => {
            let is_key_service = matches!(error, ServerError::KeyService { .. });
            let remedy = if is_key_service { FIX_KEY_SERVICE } else { FIX_FILE };
            facts.problems.push(Problem::new(Check::Certificates, &error, remedy));
            return facts;
        }
    };
    if let Err(error) = probe_members(&config, &keyring, clock, &mut facts).await {
        facts.problems.push(Problem::new(Check::Certificates, &error, FIX_FILE));
    }

    let own = facts.servers.iter_mut().find(|server| server.name == config.name);
    if let Some(own) = own.filter(|own| own.raft.error.is_some()) {
        own.health = Some(inspect_host(&config, &keyring, clock, &mut facts.problems));
    }
    facts
}

async fn probe_members(
    config: &ServerConfig,
    keyring: &Keyring,
    clock: &SharedClock,
    facts: &mut InstallationFacts,
) -> Result<(), ServerError> {
    let (prober, mut members) = peer_access(config, keyring, clock)?;
    let mut probes = prober.probe(&members).await;
    let is_removed = probes
        .values()
        .flatten()
        .any(|response| response.removed.contains(&config.id));
    if is_removed {
        let error = ConsensusError::Removed { id: config.id };
        let remedy = "Empty its directory, and run `hanse server join`.";
        facts.problems.push(Problem::new(Check::Quorum, &error, remedy));
        return Ok(());
    }

    // The membership may have changed since this server stopped.
    if let Some(latest) = servers::latest_membership(&probes)
        && !latest.members.keys().eq(members.keys())
    {
        let current = latest.members.iter();
        members = current
            .map(|(id, info)| (*id, members.get(id).unwrap_or(&info.member).clone()))
            .collect();
        probes = prober.probe(&members).await;
    }

    facts.servers = servers::describe(&members, &probes, clock).await;
    Ok(())
}

/// Measures what a running server would report, and looks for reasons why it does not start.
fn inspect_host(config: &ServerConfig, keyring: &Keyring, clock: &SharedClock, problems: &mut Vec<Problem>) -> Health {
    let mut health = health::from_config(config);

    let mut check_port = |key: &str, address: SocketAddr, error: Option<io::Error>| {
        if let Some(error) = error {
            problems.push(Problem {
                check: Check::Ports,
                message: format!("cannot listen on {address} ({key}): {error}"),
                remedy: format!("Unless this server itself has the port (see `ss -tulpn`), free it or change {key}."),
            });
        }
    };
    let bind_tcp = |address: SocketAddr| TcpListener::bind(address).err();
    let bind_udp = |address: SocketAddr| UdpSocket::bind(address).err();

    check_port("gateway.listen", config.gateway.listen, bind_tcp(config.gateway.listen));
    check_port("raft.listen", config.raft.listen, bind_tcp(config.raft.listen));
    check_port("tunnel.listen", config.tunnel.listen, bind_udp(config.tunnel.listen));
    if let Some(store) = &config.store {
        check_port("store.listen", store.listen, bind_tcp(store.listen));
    }

    match measure_fsync(&config.data_dir, clock) {
        Ok(time) => health.fsync_p99_ms = Some(time.as_secs_f64() * 1000.0),
        Err(error) => problems.push(Problem {
            check: Check::Disk,
            message: format!("cannot write to {}: {error}", config.data_dir.display()),
            remedy: "Check that the volume is mounted, writable and owned by the server's user.".to_owned(),
        }),
    }

    if let Err(error) = read_expiries(config, keyring, &mut health) {
        problems.push(Problem::new(Check::Certificates, error.as_ref(), FIX_FILE));
    }
    health
}

/// Reads when the CA and the public certificate expire. The server renews its own certificate when it starts.
fn read_expiries(config: &ServerConfig, keyring: &Keyring, health: &mut Health) -> Result<(), BoxError> {
    let mut add = |role: &str, name: &str, expires| {
        health.certificates.insert(
            role.to_owned(),
            Certificate {
                name: name.to_owned(),
                expires,
            },
        );
    };
    if let Some(ca) = load_certs(&keyring.ca_pem())?.first() {
        add("ca", "installation", cert_expiry(ca)?);
    }
    if let (Some(cert), Some(key)) = (&config.tls.public_cert, &config.tls.public_key) {
        add("public", &config.name, public_certificate::inspect(cert, key)?.expires);
    }
    Ok(())
}

/// Returns the duration of the second slowest of a series of small synchronous writes in `dir`.
///
/// # Errors
///
/// Returns an error if a file cannot be created, written or synced there.
pub fn measure_fsync(dir: &Path, clock: &SharedClock) -> io::Result<Duration> {
    let path = dir.join(format!("fsync-test-{}", std::process::id()));
    let mut file = File::create_new(&path)?;
    fs::remove_file(&path)?;

    let mut times = Vec::new();
    let deadline = clock.mono() + SYNC_TEST_TIMEOUT;
    while times.len() < TEST_SYNCS && clock.mono() < deadline {
        let start = clock.mono();
        file.write_all(&[1; 4096])?;
        file.sync_data()?;
        times.push(clock.mono().saturating_sub(start));
    }

    times.sort();
    Ok(times.get(times.len().saturating_sub(2)).copied().unwrap_or_default())
}

//! The steps of `--install` that `server init`, `join` and `restore` share: the checks of a new server's machine, and
//! the start of the server and of its host.

use super::setup::{
    DEFAULT_DIR, HOST_TOKEN_LIFETIME, ServerDir, SetupArgs, host_registration, new_host_token, server_error,
};
use crate::app::App;
use crate::commands::fleet::agent_join::{self, AgentJoinArgs};
use crate::commands::fleet::install::service::{self, Phase, SERVER};
use crate::commands::fleet::install::{AGENT_DIR, Installer, SERVER_METRICS, checks};
use crate::output::progress::Step;
use crate::wait::{Progress, Wait};
use hanse_api::fleet::MemberRole;
use hanse_base::clock::timeout;
use hanse_base::config::{load, parse_text};
use hanse_base::supervisor::error_chain;
use hanse_local::error::{Error, ErrorClass, Result};
use hanse_local::files;
use hanse_local::ports::Protocol;
use hanse_server::ServerConfig;
use hanse_server::config::BootstrapCluster;
use hanse_server::diagnostics::local::own_role;
use hanse_server::diagnostics::ports;
use hanse_server::keys::keyring::Keyring;
use hanse_server::membership::join::ServerDescription;
use hanse_tunnel::EnrolmentToken;
use std::fs::Permissions;
use std::io::Write as _;
use std::net::SocketAddr;
use std::os::unix::fs::PermissionsExt as _;
use std::path::Path;
use std::time::Duration;
use tempfile::NamedTempFile;
use tokio::net::TcpListener;

/// The user and group of the server's unit.
const USER: &str = "hanse";
/// Header of the section of `server.toml` that registers the host.
const HOST_SECTION: &str = "[bootstrap.cluster]";
/// First port that needs no privilege.
const FIRST_UNPRIVILEGED_PORT: u16 = 1024;
/// Time limit for a connection to the machine's own address to arrive.
const ACCEPT_TIMEOUT: Duration = Duration::from_secs(3);
/// Time limit for the server to copy the data and to get its vote.
const START_TIMEOUT: Duration = Duration::from_secs(600);

/// Returns true if the command is going to enrol an agent on this machine.
pub(super) fn enrols_host(args: &SetupArgs) -> bool {
    !args.no_host && !agent_join::is_enrolled()
}

/// Returns the name of the installed server, or a placeholder. A missing or invalid configuration must not keep the
/// services from being removed.
pub(super) fn server_name() -> String {
    let path = Path::new(DEFAULT_DIR).join("server.toml");
    load::<ServerConfig>(&path).map_or_else(|_| "NAME".to_owned(), |config| config.name)
}

/// Checks that this process can install services, and that the machine can be the host that `args` ask for.
pub(super) fn prepare<'a>(app: &'a App, args: &SetupArgs) -> Result<Installer<'a>> {
    let installer = Installer::new(app)?;
    if enrols_host(args) {
        checks::host(app, args.install)?;
    }
    Ok(installer)
}

/// Checks the ports, the address and the disk of a new server. Returns a listener on its Raft port, with which other
/// servers can test that port.
pub(super) async fn check_machine(
    app: &App,
    args: &SetupArgs,
    dir: &ServerDir,
    server: &ServerDescription,
) -> Result<TcpListener> {
    let step = Step::start(app.output, &app.clock, "check this machine");
    for (port, protocol, purpose, flag) in [
        (args.gateway_port, Protocol::Tcp, "the gateway", "--gateway-port"),
        (args.raft_port, Protocol::Tcp, "Raft", "--raft-port"),
        (args.tunnel_port, Protocol::Udp, "the tunnel", "--tunnel-port"),
    ] {
        checks::free_port(
            SocketAddr::new(args.listen_address(), port),
            protocol,
            purpose,
            Some(flag),
        )?;
    }
    checks::free_port(SERVER_METRICS, Protocol::Tcp, "the server's metrics", None)?;
    checks::disk(app, dir.path())?;

    let listener = TcpListener::bind((args.listen_address(), args.raft_port)).await;
    let listener = listener.map_err(|error| Error::failed(format!("cannot listen on the Raft port: {error}")))?;
    check_own_address(app, &server.raft, &listener).await?;

    step.done("ports, address and disk");
    Ok(listener)
}

/// Checks that a connection to `address` arrives at `listener`. The machine's agent and CLI use that address too.
async fn check_own_address(app: &App, address: &str, listener: &TcpListener) -> Result<()> {
    let reason = match ports::tcp(address, &*app.clock).await.error {
        Some(reason) => reason,
        None => match timeout(&*app.clock, ACCEPT_TIMEOUT, listener.accept()).await {
            Ok(Ok(_connection)) => return Ok(()),
            Ok(Err(error)) => error.to_string(),
            Err(_elapsed) => "another machine has responded".to_owned(),
        },
    };
    let error = Error::usage(format!("{address} does not lead to this machine: {reason}"));
    Err(error.with_hint("check --address and its DNS record; behind NAT, give the name a local address in /etc/hosts"))
}

/// Checks that a repeated command describes the server that the machine already has.
pub(super) fn check_is_same_server(app: &App, existing: &ServerConfig, requested: &ServerDescription) -> Result<()> {
    let has_addresses = existing.own_member().is_some_and(|own| {
        own.gateway == requested.gateway && own.raft == requested.raft && own.tunnel == requested.tunnel
    });
    let ServerConfig { name, region, .. } = existing;
    let has_region = requested.region.is_empty() || requested.region == *region;
    if !has_addresses || !has_region {
        let gateway = own_gateway(existing);
        let message = format!("this machine is already the server {name} of region {region}, at {gateway}");
        return Err(Error::new(ErrorClass::Conflict, message).with_hint("use its --region, --address and ports"));
    }

    app.output.note(&format!(
        "this machine is already the server {name}; its configuration is unchanged"
    ));
    Ok(())
}

/// Returns the URL of the server's own gateway.
pub(super) fn own_gateway(config: &ServerConfig) -> &str {
    config.own_member().map_or("", |own| &own.gateway)
}

/// A server that runs as a service.
pub(super) struct InstalledServer {
    pub(super) config: ServerConfig,
    /// The installation's CA certificates, in PEM.
    pub(super) ca: String,
}

/// Installs and starts the server that is set up in `dir`, and then its host. Waits until both work.
pub(super) async fn start(
    app: &App,
    installer: &Installer<'_>,
    args: &SetupArgs,
    dir: &ServerDir,
) -> Result<InstalledServer> {
    let config: ServerConfig = load(&dir.config()).map_err(|error| Error::usage(error.to_string()))?;
    let keyring = Keyring::load(&config.tls, &app.clock).await.map_err(server_error)?;
    let ca = keyring.ca_pem();

    installer.install_program()?;
    create_user(app, dir).await?;
    installer.enable(SERVER, server_settings(&config)).await?;

    let mut step = Step::start(app.output, &app.clock, &format!("start the server {}", config.name));
    if enrols_host(args) && !is_host_registered(app, &config)? {
        // The server reads the section when it starts. It stops first, so that it never runs without having read it.
        SERVER.stop(app).await?;
        register_host(app, dir, &config.name, &ca)?;
    }
    if SERVER.state(app).await?.phase == Phase::Stopped {
        let owner = format!("{USER}:{USER}");
        service::run(app, "chown", &["-R", &owner, &dir.path().to_string_lossy()]).await?;
    }

    SERVER.start(app).await?;
    let outcome = Box::pin(wait_for_role(app, &mut step, &config, &keyring)).await?;
    step.done(outcome);

    if !args.no_host {
        Box::pin(start_host(app, installer, args, dir, &config)).await?;
    }
    Ok(InstalledServer { config, ca })
}

/// Creates the server's user, as the Debian package does.
async fn create_user(app: &App, dir: &ServerDir) -> Result<()> {
    if service::run(app, "id", &[USER]).await.is_ok() {
        return Ok(());
    }

    // With --force, the group of an interrupted attempt is no error.
    service::run(app, "/usr/sbin/groupadd", &["--system", "--force", USER]).await?;

    let home = format!("--home-dir={}", dir.path().display());
    let options = ["--system", "--gid", USER, &home, "--shell=/usr/sbin/nologin", USER];
    service::run(app, "/usr/sbin/useradd", &options).await.map(drop)
}

/// Returns what the server's unit needs for `config`.
fn server_settings(config: &ServerConfig) -> Option<&'static str> {
    let addresses = [config.gateway.listen, config.raft.listen, config.tunnel.listen];
    let needs_privilege = addresses.iter().any(|address| address.port() < FIRST_UNPRIVILEGED_PORT);
    needs_privilege.then_some("CapabilityBoundingSet=CAP_NET_BIND_SERVICE\nAmbientCapabilities=CAP_NET_BIND_SERVICE\n")
}

/// Waits until the server votes, or has joined as a learner. Returns a description of its role.
async fn wait_for_role(app: &App, step: &mut Step, config: &ServerConfig, keyring: &Keyring) -> Result<&'static str> {
    let has_role = async || -> Result<Progress<&'static str>> {
        let state = SERVER.require_running(app).await?;
        if state.phase != Phase::Active {
            let status = Some(state.status).filter(|status| !status.is_empty());
            let status = status.unwrap_or_else(|| "waiting for a majority of servers, and for the data".to_owned());
            return Ok(Progress::Polling(status));
        }

        Ok(match own_role(config, keyring, &app.clock).await {
            Ok(MemberRole::Voter) => Progress::Done("it votes"),
            Ok(MemberRole::Learner) => Progress::Done("it has the data, and votes if a voter is needed"),
            Ok(MemberRole::Promoting | MemberRole::None) => Progress::Polling("waiting for its vote".to_owned()),
            Err(error) => Progress::Polling(error_chain(&error)),
        })
    };

    let message = |waited: &str, status: &str| format!("the server is not ready after {waited}: {status}");
    let hint = "it keeps trying. Check that all servers reach each other's Raft port, see `journalctl -u \
                hanse-server`, and repeat this command";
    Wait::new(step, START_TIMEOUT, message).hint(hint).poll(has_role).await
}

/// Returns true if `config` has the token that an earlier attempt has left for the agent, and it is still valid.
fn is_host_registered(app: &App, config: &ServerConfig) -> Result<bool> {
    let token = files::read(&agent_join::token_file())?.and_then(|text| EnrolmentToken::parse(&text).ok());
    let needed_until = app.clock.wall().plus(START_TIMEOUT);

    let registration = token.zip(config.bootstrap.cluster.as_ref());
    Ok(registration.is_some_and(|(token, host)| token.id() == host.token_id && needed_until < host.token_expires))
}

/// Gives the agent a new token, and the server its hash. A machine that joins has no credential to create one with.
fn register_host(app: &App, dir: &ServerDir, name: &str, ca: &str) -> Result<()> {
    let token = new_host_token(app, ca)?;
    files::create_private_dir(Path::new(AGENT_DIR))?;
    files::write(&agent_join::token_file(), token.text().as_bytes(), files::PRIVATE)?;

    let expires = app.clock.wall().plus(HOST_TOKEN_LIFETIME);
    set_registration(&dir.config(), Some(&host_registration(name, &token, expires)))
}

/// Enrols the agent unless it has enrolled, and starts it.
async fn start_host(
    app: &App,
    installer: &Installer<'_>,
    args: &SetupArgs,
    dir: &ServerDir,
    config: &ServerConfig,
) -> Result<()> {
    if !agent_join::is_enrolled() {
        let join = AgentJoinArgs {
            url: own_gateway(config).to_owned(),
            token_file: Some(agent_join::token_file()),
            dir: AGENT_DIR.into(),
            region: Some(config.region.clone()),
            kube_tools: None,
            in_cluster: false,
            settings: None,
            start: false,
            install: args.install,
        };
        Box::pin(agent_join::join(app, &join)).await.map_err(|error| {
            // The user has chosen neither the URL nor the token.
            if error.kind() != ErrorClass::Unreachable {
                return error;
            }
            error.with_hint("the server is installed, and only its host is missing; repeat this command to continue")
        })?;
    }

    // Otherwise each start of the server would recreate the connected cluster after its deletion.
    set_registration(&dir.config(), None)?;
    installer.start_agent().await
}

/// Replaces or removes the registration of the host in the configuration at `path`, and keeps the other lines.
fn set_registration(path: &Path, host: Option<&BootstrapCluster>) -> Result<()> {
    let text = files::read_required(path)?;
    let changed = with_registration(&text, host)?;
    if changed == text {
        return Ok(());
    }

    parse_text::<ServerConfig>(&changed, path).map_err(|error| Error::usage(error.to_string()))?;
    replace_as_root(path, &changed).map_err(|error| Error::io("write", path, &error))?;
    files::sync_dir(path)
}

fn with_registration(text: &str, host: Option<&BootstrapCluster>) -> Result<String> {
    let mut changed = String::new();
    let mut is_in_section = false;
    for line in text.split_inclusive('\n') {
        if line.starts_with('[') {
            is_in_section = line.trim_end() == HOST_SECTION;
        }
        if !is_in_section {
            changed.push_str(line);
        }
    }

    let Some(host) = host else {
        return Ok(changed);
    };
    let fields = toml::to_string(host).map_err(|e| Error::failed(format!("cannot serialize the host: {e}")))?;
    Ok(format!("{}\n{HOST_SECTION}\n{fields}", changed.trim_end()))
}

/// Replaces a file in the directory of the server's user. The temporary file is created exclusively, because that user
/// could put a symbolic link in the place of one with a known name.
fn replace_as_root(path: &Path, text: &str) -> std::io::Result<()> {
    let mut file = NamedTempFile::new_in(path.with_file_name(""))?;
    file.write_all(text.as_bytes())?;
    file.as_file().set_permissions(Permissions::from_mode(files::PUBLIC))?;
    file.as_file().sync_all()?;
    file.persist(path)?;
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use hanse_api::Timestamp;

    #[test]
    fn registration_is_replaced_and_removed_without_changing_other_lines() {
        let host = |token_id: &str| BootstrapCluster {
            name: "eu-1".to_owned(),
            token_id: token_id.to_owned(),
            token_sha256: "ab".to_owned(),
            token_expires: Timestamp::from_millis(0),
        };
        let original = "# Edited.\n[bootstrap]\nadmin_key_id = 'a'\n\n[audit]\nkeep_days = 7\n";

        let first = with_registration(original, Some(&host("first"))).unwrap();
        let second = with_registration(&first, Some(&host("second"))).unwrap();
        let parsed: toml::Table = toml::from_str(&second).unwrap();
        assert_eq!(parsed["bootstrap"]["cluster"]["token_id"].as_str(), Some("second"));

        assert_eq!(with_registration(&second, None).unwrap(), original);
        let extended = with_registration(&format!("{second}[store]\n"), None).unwrap();
        assert_eq!(extended, format!("{original}[store]\n"));
    }
}

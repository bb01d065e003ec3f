//! `hanse server join`: joins an installation as a new server, and writes the server's files.

use crate::app::App;
use crate::error::{Error, ErrorClass, Result};
use crate::files;
use crate::output::progress::Step;
use crate::output::secret;
use clap::Args;
use hanse_api::name::check_label;
use hanse_runtime::pki;
use hanse_runtime::supervisor::error_chain;
use hanse_server::config::TlsConfig;
use hanse_server::join::{self, JoinOutcome, ServerDescription};
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};
use std::path::{Path, PathBuf};

/// Default port of a tunnel endpoint.
const TUNNEL_PORT: u16 = 8445;
/// Files that `join` writes to the server's directory.
const SERVER_FILES: [&str; 4] = ["ca.pem", "server.pem", "server-key.pem", "server.toml"];

/// Options of `server join`.
#[derive(Debug, Args)]
pub(crate) struct JoinArgs {
    /// Tunnel endpoint of a running server, as HOST or HOST:PORT (UDP, default port 8445)
    pub(crate) endpoint: String,
    /// Unique name of the new server
    #[arg(long, value_name = "NAME")]
    pub(crate) name: String,
    /// File with the join token (mode 0600), or - for standard input
    #[arg(long, value_name = "FILE")]
    pub(crate) token_file: PathBuf,
    /// Host name or IP address at which clients, servers and agents reach the new server
    #[arg(long, value_name = "HOST")]
    pub(crate) address: String,
    /// IP address to listen on [default: --address, or all interfaces if that is a host name]
    #[arg(long, value_name = "IP")]
    pub(crate) listen: Option<IpAddr>,
    /// TCP port of the gateway, for clients
    #[arg(long, value_name = "PORT", default_value_t = 8443)]
    pub(crate) gateway_port: u16,
    /// TCP port for Raft traffic between servers
    #[arg(long, value_name = "PORT", default_value_t = 8444)]
    pub(crate) raft_port: u16,
    /// UDP port for agent tunnels
    #[arg(long, value_name = "PORT", default_value_t = 8445)]
    pub(crate) tunnel_port: u16,
    /// Directory for the new server's configuration, key, certificate and data
    #[arg(long, value_name = "DIR")]
    pub(crate) dir: PathBuf,
    /// File with the installation's CA key, copied from a running server (tls.ca_key in its configuration)
    #[arg(long, value_name = "FILE")]
    pub(crate) ca_key: PathBuf,
    /// File with the installation's seal key, copied from a running server (tls.seal_key in its configuration)
    #[arg(long, value_name = "FILE")]
    pub(crate) seal_key: PathBuf,
    /// Start the server in the foreground after joining
    #[arg(long)]
    pub(crate) start: bool,
}

/// Joins the installation. Returns the path of the new configuration if `--start` is set.
pub(super) async fn join(app: &App, args: &JoinArgs) -> Result<Option<PathBuf>> {
    check_label(&args.name).map_err(|reason| Error::usage(format!("name {:?}: {reason}", args.name)))?;
    let dir = absolute(&args.dir)?;
    let server_dir = ServerDir(&dir);
    let config_file = server_dir.file(SERVER_FILES[3]);
    if config_file.exists() {
        let message = format!("{} exists: this server has already joined", config_file.display());
        let hint = format!("start it with `hanse server --config {}`", config_file.display());
        return Err(Error::new(ErrorClass::Conflict, message).with_hint(hint));
    }
    let ca_key = secret::from_file("the CA key", &args.ca_key)?;
    // The key's contents are checked later, against the join response.
    secret::check_file("the seal key", &args.seal_key)?;
    let token = if args.token_file == Path::new("-") {
        secret::from_stdin("the token")?
    } else {
        secret::from_file("the token", &args.token_file)?
    };
    files::create_dir(&dir, true)?;
    let key = server_dir.key()?;
    let mut step = Step::start(app.output, &app.clock, &format!("join as {}", args.name));
    let at = endpoint(&args.endpoint);
    step.set_status(&format!("contacting {at}"));
    let outcome = join::request_join(&at, token.trim(), &key, server_info(args), &app.clock).await;
    let retry_hint = "you can retry the same command with the same directory until the token expires";
    let joined = outcome.map_err(|e| {
        let error = Error::failed(error_chain(&e));
        if join::is_transient(&e) {
            error.with_hint(retry_hint)
        } else {
            error
        }
    })?;
    join::check_keys(&joined, &ca_key, &args.seal_key)
        .map_err(|e| Error::failed(error_chain(&e)).with_hint(retry_hint))?;
    server_dir.write(args, &joined)?;
    let assignment = &joined.assignment;
    step.done(&format!(
        "ID {}, region {}, {} members; it becomes a voter once it has caught up",
        assignment.id,
        assignment.region,
        assignment.members.len()
    ));
    for file in assignment.files().iter().filter(|file| !file.exists()) {
        app.output.note(&format!(
            "the inherited settings refer to {}: copy it from another server, or this one will not start",
            file.display()
        ));
    }
    if args.start {
        return Ok(Some(config_file));
    }
    app.output.note(&format!(
        "start it with `hanse server --config {}`, and follow its progress with `hanse server list`",
        config_file.display()
    ));
    Ok(None)
}

/// Directory of a joining server.
struct ServerDir<'a>(&'a Path);

impl ServerDir<'_> {
    fn file(&self, name: &str) -> PathBuf {
        self.0.join(name)
    }

    /// Returns the server's private key, reusing the one from an earlier attempt. It is written before the join request
    /// and never sent.
    fn key(&self) -> Result<String> {
        let path = self.file(SERVER_FILES[2]);
        if let Some(key) = files::read(&path)? {
            return Ok(key);
        }
        let pair = pki::generate_key_pair().map_err(|e| Error::failed(format!("cannot generate a key: {e}")))?;
        files::write(&path, pair.key.as_bytes(), files::PRIVATE)?;
        Ok(pair.key)
    }

    /// Writes the certificates and then the configuration, whose presence marks the join as complete.
    fn write(&self, args: &JoinArgs, joined: &JoinOutcome) -> Result<()> {
        let [ca, cert, key, config] = SERVER_FILES.map(|name| self.file(name));
        files::write(&ca, joined.ca_pem.as_bytes(), files::PUBLIC)?;
        files::write(&cert, joined.cert_pem.as_bytes(), files::PUBLIC)?;
        let tls = TlsConfig {
            ca,
            cert,
            key,
            ca_key: absolute(&args.ca_key)?,
            seal_key: absolute(&args.seal_key)?,
        };
        let any_address = IpAddr::V4(Ipv4Addr::UNSPECIFIED);
        let listen = args.listen.or_else(|| args.address.parse().ok()).unwrap_or(any_address);
        let server_config = join::build_config(joined, tls, &self.file("data"), listen);
        let server_config = server_config.map_err(|e| Error::failed(error_chain(&e)))?;
        let text = toml::to_string(&server_config)
            .map_err(|e| Error::failed(format!("cannot serialize the configuration: {e}")))?;
        let text = format!("# Written by `hanse server join`. Check it with `hanse config check FILE`.\n{text}");
        files::write(&config, text.as_bytes(), files::PUBLIC)
    }
}

fn server_info(args: &JoinArgs) -> ServerDescription {
    let host = match args.address.parse::<Ipv6Addr>() {
        Ok(ip) => format!("[{ip}]"),
        Err(_) => args.address.clone(),
    };
    ServerDescription {
        name: args.name.clone(),
        gateway: format!("https://{host}:{}", args.gateway_port),
        raft: format!("{host}:{}", args.raft_port),
        tunnel: format!("{host}:{}", args.tunnel_port),
        version: String::new(),
    }
}

/// Returns `host:port` of a tunnel endpoint, adding the default port if needed.
fn endpoint(at: &str) -> String {
    if let Ok(ip) = at.parse::<Ipv6Addr>() {
        return format!("[{ip}]:{TUNNEL_PORT}");
    }
    let has_port = at.rsplit_once(':').is_some_and(|(_, port)| port.parse::<u16>().is_ok());
    if has_port && !at.ends_with(']') {
        at.to_owned()
    } else {
        format!("{at}:{TUNNEL_PORT}")
    }
}

fn absolute(path: &Path) -> Result<PathBuf> {
    std::path::absolute(path).map_err(|e| Error::io("resolve", path, &e))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn endpoint_adds_default_port() {
        for (at, expected) in [
            ("eu.example.com", "eu.example.com:8445"),
            ("127.0.1.1:9", "127.0.1.1:9"),
            ("::1", "[::1]:8445"),
            ("[::1]:7", "[::1]:7"),
            ("[::1]", "[::1]:8445"),
        ] {
            assert_eq!(endpoint(at), expected);
        }
    }
}

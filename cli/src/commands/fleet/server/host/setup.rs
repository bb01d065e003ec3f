//! The flags and files that `hanse server init`, `join` and `restore` share.

use crate::app::App;
use crate::commands::fleet::install::{InstallArgs, SERVER_METRICS};
use clap::{Args, value_parser};
use hanse_api::Timestamp;
use hanse_api::name::{check_label, check_subdomain};
use hanse_base::config::{load, parse_text};
use hanse_base::supervisor::error_chain;
use hanse_crypto::pki;
use hanse_local::error::{Error, ErrorClass, Result};
use hanse_local::files;
use hanse_server::config::{BootstrapCluster, TlsConfig};
use hanse_server::keys::public_certificate;
use hanse_server::membership::founding::has_data;
use hanse_server::membership::join::{ServerAssignment, ServerDescription, build_config};
use hanse_server::{ServerConfig, ServerError};
use hanse_telemetry::metrics_endpoint::MetricsConfig;
use hanse_tunnel::EnrolmentToken;
use std::net::{IpAddr, Ipv4Addr};
use std::path::{Path, PathBuf};
use std::time::Duration;

/// The directory that the systemd unit uses.
pub(super) const DEFAULT_DIR: &str = "/var/lib/hanse";
/// Number of servers from which an installation tolerates the loss of one.
pub(super) const MIN_SERVERS: usize = 3;
/// Lifetime of the token of a server's own agent. It includes the time to set up load balancers and DNS.
pub(super) const HOST_TOKEN_LIFETIME: Duration = Duration::from_secs(24 * 3600);

/// Options that describe a new server.
#[derive(Clone, Debug, Args)]
pub(crate) struct SetupArgs {
    /// Unique name of the server [default: the region and the first unused number, such as eu-1]
    #[arg(long, value_name = "NAME")]
    pub(crate) name: Option<String>,
    /// DNS name or IP address at which clients, servers and agents reach this server (not a load balancer)
    #[arg(long, value_name = "HOST")]
    pub(crate) address: String,
    /// IP address to listen on [default: --address, or 0.0.0.0 if that is a DNS name]
    #[arg(long, value_name = "IP")]
    pub(crate) listen: Option<IpAddr>,
    /// TCP port of the gateway, for clients
    #[arg(long, value_name = "PORT", default_value_t = 8443, value_parser = value_parser!(u16).range(1..))]
    pub(crate) gateway_port: u16,
    /// TCP port for Raft traffic between servers
    #[arg(long, value_name = "PORT", default_value_t = 8444, value_parser = value_parser!(u16).range(1..))]
    pub(crate) raft_port: u16,
    /// UDP port for agent tunnels
    #[arg(long, value_name = "PORT", default_value_t = 8445, value_parser = value_parser!(u16).range(1..))]
    pub(crate) tunnel_port: u16,
    /// Directory for the server's configuration, keys and data
    #[arg(long, value_name = "DIR", default_value = DEFAULT_DIR)]
    pub(crate) dir: PathBuf,
    /// File with a certificate chain that browsers trust (reloaded when it changes)
    #[arg(long, value_name = "FILE", requires = "public_key")]
    pub(crate) public_cert: Option<PathBuf>,
    /// File with the private key of --public-cert
    #[arg(long, value_name = "FILE", requires = "public_cert")]
    pub(crate) public_key: Option<PathBuf>,
    /// Unix socket of a Kubernetes KMS v2 plugin, whose key service encrypts this server's keyring
    #[arg(long, value_name = "PATH")]
    pub(crate) kms_socket: Option<PathBuf>,
    /// Run the server in the foreground afterwards, and skip the setup if it has been done
    #[arg(long)]
    pub(crate) start: bool,
    #[command(flatten)]
    pub(crate) install: InstallArgs,
    /// Do not make this machine a host for tenant clusters, so that no agent runs as root beside the server's keys
    #[arg(long, requires = "install", conflicts_with = "partial_isolation")]
    pub(crate) no_host: bool,
}

impl SetupArgs {
    /// Validates the flags, and returns the description of the server. A name or region that is not given is empty.
    pub(super) fn describe(&self, region: Option<&str>) -> Result<ServerDescription> {
        for (flag, label) in [("--name", self.name.as_deref()), ("--region", region)] {
            if let Some(label) = label {
                check_label(label).map_err(|reason| Error::usage(format!("{flag} {label:?}: {reason}")))?;
            }
        }

        let host = url_host(&self.address).ok_or_else(|| {
            Error::usage(format!(
                "--address {:?} is not a host that others can reach",
                self.address
            ))
            .with_hint("use this machine's DNS name or IP address, without a scheme or port")
        })?;
        if self.gateway_port == self.raft_port {
            return Err(Error::usage("--gateway-port and --raft-port must differ"));
        }
        // A bad certificate must be reported before a token is spent.
        self.has_public_certificate_for(&host)?;
        Ok(ServerDescription {
            name: self.name.clone().unwrap_or_default(),
            region: region.unwrap_or_default().to_owned(),
            gateway: format!("https://{host}:{}", self.gateway_port),
            raft: format!("{host}:{}", self.raft_port),
            tunnel: format!("{host}:{}", self.tunnel_port),
            version: String::new(),
        })
    }

    /// Returns true if the gateway serves the public certificate at `host`.
    pub(super) fn has_public_certificate_for(&self, host: &str) -> Result<bool> {
        is_public_name(host, self.public_cert.as_deref(), self.public_key.as_deref())
    }

    /// Returns the IP address on which the server listens.
    pub(super) fn listen_address(&self) -> IpAddr {
        let listen = self.listen.or_else(|| self.address.parse().ok());
        listen.unwrap_or(IpAddr::V4(Ipv4Addr::UNSPECIFIED))
    }
}

/// Returns true if there is a public certificate, and it covers `host`.
pub(super) fn is_public_name(host: &str, cert: Option<&Path>, key: Option<&Path>) -> Result<bool> {
    let Some((cert, key)) = cert.zip(key) else {
        return Ok(false);
    };
    let pair = public_certificate::inspect(cert, key).map_err(|error| Error::usage(error_chain(&error)))?;
    Ok(pair.covers(host))
}

/// Generates the token of a server's own agent. `ca` begins with the certificate that signs.
pub(super) fn new_host_token(app: &App, ca: &str) -> Result<EnrolmentToken> {
    let certs = pki::load_certs(ca).map_err(|e| Error::failed(format!("cannot read the CA certificate: {e}")))?;
    let pin = certs.first().map(|cert| pki::sha256_hex(cert)).unwrap_or_default();
    EnrolmentToken::compose(&app.rng.uuid(), &app.rng.token(), &pin)
        .map_err(|e| Error::failed(format!("cannot create a token for the agent: {e}")))
}

/// Returns the section that makes a server create the connected cluster `name`, and accept `token` from its agent.
pub(super) fn host_registration(name: &str, token: &EnrolmentToken, expires: Timestamp) -> BootstrapCluster {
    BootstrapCluster {
        name: name.to_owned(),
        token_id: token.id().to_owned(),
        token_sha256: pki::sha256_hex(token.secret().as_bytes()),
        token_expires: expires,
    }
}

/// Returns `address` as the host of a URL, or `None` if it is neither a DNS name nor the IP address of one machine.
fn url_host(address: &str) -> Option<String> {
    match address.parse::<IpAddr>() {
        Ok(ip) if ip.is_unspecified() || ip.is_multicast() => None,
        Ok(IpAddr::V4(ip)) => Some(ip.to_string()),
        Ok(IpAddr::V6(ip)) => Some(format!("[{ip}]")),
        Err(_) if address.bytes().all(|byte| byte.is_ascii_digit() || byte == b'.') => None,
        Err(_) => Some(address.to_ascii_lowercase()).filter(|name| check_subdomain(name).is_ok()),
    }
}

/// Converts an error of the server library.
pub(super) fn server_error(error: ServerError) -> Error {
    Error::failed(error_chain(&error))
}

/// The directory of a server. Its configuration is written last, and marks the setup as complete.
#[derive(Clone, Debug)]
pub(crate) struct ServerDir(PathBuf);

impl ServerDir {
    /// Describes the directory at `path`, which need not exist.
    pub(crate) fn new(path: &Path) -> Result<Self> {
        files::absolute(path).map(Self)
    }

    /// Returns its absolute path.
    pub(crate) fn path(&self) -> &Path {
        &self.0
    }

    /// Returns the path of the configuration.
    pub(crate) fn config(&self) -> PathBuf {
        self.0.join("server.toml")
    }

    /// Returns the path of the CA certificate.
    pub(crate) fn ca(&self) -> PathBuf {
        self.0.join("ca.pem")
    }

    /// Returns the path of the first administrator's access key.
    pub(crate) fn admin_key(&self) -> PathBuf {
        self.0.join("admin.key")
    }

    /// Returns the path of the data directory.
    pub(crate) fn data(&self) -> PathBuf {
        self.0.join("data")
    }

    /// Returns the path of the hash of the token that the server has joined with. The first server has none.
    pub(super) fn token_hash(&self) -> PathBuf {
        self.0.join("join-token.sha256")
    }

    fn key(&self) -> PathBuf {
        self.0.join("server-key.pem")
    }

    /// Returns the configuration if the setup is complete. Fails if it belongs to a server other than `name`.
    pub(super) fn completed(&self, name: Option<&str>) -> Result<Option<ServerConfig>> {
        if !self.config().exists() {
            return Ok(None);
        }
        let config: ServerConfig = load(&self.config()).map_err(|error| Error::usage(error.to_string()))?;
        if name.is_some_and(|name| name != config.name) {
            let message = format!("{} already belongs to the server {}", self.0.display(), config.name);
            return Err(Error::new(ErrorClass::Conflict, message).with_hint("check --name, or choose another --dir"));
        }
        Ok(Some(config))
    }

    /// Returns true if it has the configuration, the key or the data of a server.
    pub(super) fn has_server_files(&self) -> bool {
        self.config().exists() || self.key().exists() || self.0.join("seal.key").exists() || has_data(&self.data())
    }

    /// Returns the error for a directory with data or keys that a new setup would make useless.
    pub(super) fn leftovers_error(&self) -> Error {
        let message = format!(
            "{} has the data or keys of a server, but no server.toml",
            self.0.display()
        );
        Error::new(ErrorClass::Conflict, message)
            .with_hint("repeat the command that was interrupted, restore server.toml, or use an empty directory")
    }

    /// Returns the private key of an earlier attempt, to which a token may be bound, or else a new one.
    pub(super) fn load_or_generate_key(&self) -> Result<String> {
        if let Some(key) = files::read(&self.key())? {
            return Ok(key);
        }
        let pair = pki::generate_key_pair().map_err(|e| Error::failed(format!("cannot generate a key: {e}")))?;
        Ok(pair.key)
    }

    /// Like [`Self::load_or_generate_key`], and keeps the key for the server.
    pub(super) fn store_key(&self) -> Result<String> {
        let key = self.load_or_generate_key()?;
        files::write(&self.key(), key.as_bytes(), files::PRIVATE)?;
        Ok(key)
    }

    /// Returns the paths of the keys and certificates of a server in this directory.
    pub(super) fn tls(&self, args: &SetupArgs) -> Result<TlsConfig> {
        Ok(TlsConfig {
            ca: self.ca(),
            ca_key: self.0.join("ca-key.pem"),
            cert: self.0.join("server.pem"),
            key: self.key(),
            seal_key: self.0.join("seal.key"),
            public_cert: args.public_cert.as_deref().map(files::absolute).transpose()?,
            public_key: args.public_key.as_deref().map(files::absolute).transpose()?,
            keyring: None,
            kms_socket: args.kms_socket.as_deref().map(files::absolute).transpose()?,
        })
    }

    /// Builds the configuration of a server in this directory.
    pub(super) fn build_config(&self, args: &SetupArgs, assignment: &ServerAssignment) -> Result<ServerConfig> {
        let config = build_config(assignment, self.tls(args)?, &self.data(), args.listen_address());
        Ok(ServerConfig {
            metrics: args.install.enabled.then_some(MetricsConfig {
                listen: SERVER_METRICS,
                token_file: None,
            }),
            ..config.map_err(server_error)?
        })
    }

    /// Writes the server's certificate, and then its configuration.
    pub(super) fn complete(&self, config: &ServerConfig, cert_pem: &str) -> Result<()> {
        let text = config_text(config)?;
        parse_text::<ServerConfig>(&text, &self.config()).map_err(|error| Error::usage(error.to_string()))?;
        files::write(&config.tls.cert, cert_pem.as_bytes(), files::PUBLIC)?;
        files::write(&self.config(), text.as_bytes(), files::PUBLIC)
    }

    /// Prints how to start the server.
    pub(super) fn print_start_command(&self, app: &App) -> Result<()> {
        if self.0 == Path::new(DEFAULT_DIR) {
            return app
                .output
                .line("\nTo start the server, repeat this command with --install.");
        }
        let config = self.config();
        app.output.line(&format!(
            "\nStart the server:\n  hanse server --config {}",
            config.display()
        ))
    }
}

/// Returns the contents of `server.toml`.
pub(super) fn config_text(config: &ServerConfig) -> Result<String> {
    let text =
        toml::to_string(config).map_err(|e| Error::failed(format!("cannot serialize the configuration: {e}")))?;
    Ok(format!(
        "# After editing, run `hanse config check FILE` and restart the server.\n{text}"
    ))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn address_is_a_dns_name_or_the_ip_address_of_one_machine() {
        for (address, host) in [
            ("EU.example.com", "eu.example.com"),
            ("10.0.0.1", "10.0.0.1"),
            ("::1", "[::1]"),
        ] {
            assert_eq!(url_host(address).as_deref(), Some(host));
        }
        for address in [
            "",
            "0.0.0.0",
            "::",
            "224.0.0.1",
            "10.0.0.256",
            "eu:8443",
            "https://eu",
            "a b",
        ] {
            assert_eq!(url_host(address), None, "{address}");
        }
    }
}

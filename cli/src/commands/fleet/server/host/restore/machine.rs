//! The machine on which an installation is restored. It takes the place of the kit's server, unless flags say
//! otherwise.

use super::RestoreArgs;
use crate::client::BaseUrl;
use crate::commands::fleet::install::SERVER_METRICS;
use crate::commands::fleet::server::host::install::own_gateway;
use crate::commands::fleet::server::host::setup::{ServerDir, SetupArgs};
use hanse_local::error::{Error, Result};
use hanse_server::ServerConfig;
use hanse_server::backup::restore::Identity;
use hanse_server::config::{BootstrapSection, InitialClusterState, MemberConfig};
use hanse_server::membership::founding::Founder;
use hanse_server::membership::join::ServerDescription;
use hanse_telemetry::metrics_endpoint::MetricsConfig;
use std::net::IpAddr;

pub(super) struct Machine {
    /// The flags with which `init` would describe it.
    pub(super) setup: SetupArgs,
    /// Its region and its addresses. The name is chosen later, from the backup.
    pub(super) server: ServerDescription,
    /// True if it has another address than the kit's server.
    pub(super) has_moved: bool,
}

/// Returns the flags with which `init` would describe the server that has `config`.
pub(super) fn setup_args(args: &RestoreArgs, config: &ServerConfig) -> Result<SetupArgs> {
    Ok(SetupArgs {
        name: None,
        address: BaseUrl::parse(own_gateway(config))?.host().to_owned(),
        listen: Some(config.raft.listen.ip()),
        gateway_port: config.gateway.listen.port(),
        raft_port: config.raft.listen.port(),
        tunnel_port: config.tunnel.listen.port(),
        dir: args.dir.clone(),
        public_cert: args.public_cert.clone(),
        public_key: args.public_key.clone(),
        kms_socket: args.kms_socket.clone(),
        start: args.start,
        install: args.install,
        no_host: args.no_host,
    })
}

impl Machine {
    /// Validates the flags. `lost` is the configuration in the kit.
    pub(super) fn new(args: &RestoreArgs, lost: &ServerConfig) -> Result<Self> {
        let mut setup = setup_args(args, lost)?;
        let moved_to = args.address.clone().filter(|address| *address != setup.address);
        let has_moved = moved_to.is_some();
        if let Some(address) = moved_to {
            setup.address = address;
            setup.listen = None;
        }
        setup.listen = args.listen.or(setup.listen);

        let region = args.region.as_deref().unwrap_or(&lost.region);
        let mut server = setup.describe(Some(region))?;
        if !has_moved {
            // The advertised ports may differ from those on which it listens.
            let own = lost.own_member();
            let own = own.ok_or_else(|| Error::failed("the recovery kit lacks the addresses of its server"))?;
            server.gateway.clone_from(&own.gateway);
            server.raft.clone_from(&own.raft);
            server.tunnel.clone_from(&own.tunnel);
        }

        Ok(Self {
            setup,
            server,
            has_moved,
        })
    }

    /// Turns the configuration from the kit into that of the only member, which is in `dir`.
    pub(super) fn configure(
        &self,
        mut config: ServerConfig,
        identity: &Identity,
        dir: &ServerDir,
    ) -> Result<ServerConfig> {
        let server = &self.server;
        if config.gateway.external_url == own_gateway(&config) {
            config.gateway.external_url.clone_from(&server.gateway);
        }
        move_listeners(&mut config, self.setup.listen_address());
        if self.setup.install.enabled && config.metrics.is_none() {
            config.metrics = Some(MetricsConfig {
                listen: SERVER_METRICS,
                token_file: None,
            });
        }
        config.raft.initial_cluster_state = InitialClusterState::Existing;

        Ok(ServerConfig {
            name: identity.name.clone(),
            id: identity.id,
            region: server.region.clone(),
            data_dir: dir.data(),
            tls: dir.tls(&self.setup)?,
            members: vec![MemberConfig {
                id: identity.id,
                name: identity.name.clone(),
                region: server.region.clone(),
                gateway: server.gateway.clone(),
                raft: server.raft.clone(),
                tunnel: server.tunnel.clone(),
                key_sha256: None,
            }],
            bootstrap: BootstrapSection::default(),
            ..config
        })
    }

    /// Describes the server with `config` for its certificate.
    pub(super) fn founder(&self, config: &ServerConfig) -> Founder {
        Founder {
            server: ServerDescription {
                name: config.name.clone(),
                ..self.server.clone()
            },
            external_url: config.gateway.external_url.clone(),
            election_ms: config.raft.election_ms,
        }
    }
}

/// Returns a warning if the external URL is not the address of the restored server, which has `config`.
///
/// The URL may be that of a load balancer or of a lost server. It is kept, because identity providers and clouds trust
/// it, and another machine may take that server's address.
pub(super) fn external_url_warning(config: &ServerConfig, dir: &ServerDir) -> Option<String> {
    let url = &config.gateway.external_url;
    (url != own_gateway(config)).then(|| {
        format!(
            "single sign-on, Argo CD and workload identity still use {url}, which is not this server's address. Make \
             it lead to a running server, or change gateway.external_url in {} and restart this server before others \
             join",
            dir.config().display()
        )
    })
}

/// Moves the listeners that have the IP address of the Raft port to `ip`. Those on other addresses stay there.
fn move_listeners(config: &mut ServerConfig, ip: IpAddr) {
    let old = config.raft.listen.ip();
    let mut listeners = vec![
        &mut config.gateway.listen,
        &mut config.raft.listen,
        &mut config.tunnel.listen,
    ];
    listeners.extend(config.store.as_mut().map(|store| &mut store.listen));
    listeners.extend(config.metrics.as_mut().map(|metrics| &mut metrics.listen));

    for listener in listeners.into_iter().filter(|listener| listener.ip() == old) {
        listener.set_ip(ip);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::commands::fleet::server::host::testing::server_config;
    use clap::{Args as _, Command, FromArgMatches as _};
    use std::path::Path;

    const LOST: &str = r#"
        name = "eu-2"
        id = 2
        gateway = { listen = "10.0.0.1:8443", external_url = "https://10.0.0.1:443", password_logins = false }
        raft = { listen = "10.0.0.1:8444" }
        tunnel = { listen = "10.0.0.1:8445" }
        metrics = { listen = "127.0.0.1:8447" }
        member = [
            { id = 1, name = "us-1", region = "us", gateway = "https://us", raft = "us:1", tunnel = "us:2" },
            { id = 2, name = "eu-2", region = "eu", gateway = "https://10.0.0.1:443", raft = "a:1", tunnel = "a:2" },
        ]
    "#;

    #[test]
    fn server_keeps_the_settings_and_the_addresses_that_no_flag_changes() {
        let identity = Identity {
            id: 7,
            name: "eu-2".to_owned(),
            is_from_kit: true,
        };
        for (flags, url, listen, region) in [
            ("", "https://10.0.0.1:443", "10.0.0.1:8443", "eu"),
            ("--address 10.0.0.1", "https://10.0.0.1:443", "10.0.0.1:8443", "eu"),
            ("--listen 0.0.0.0", "https://10.0.0.1:443", "0.0.0.0:8443", "eu"),
            ("--address 10.0.0.2", "https://10.0.0.2:8443", "10.0.0.2:8443", "eu"),
            ("--address ap --region ap", "https://ap:8443", "0.0.0.0:8443", "ap"),
        ] {
            let line = format!("restore --kit k {flags}");
            let matches = RestoreArgs::augment_args(Command::new("restore")).get_matches_from(line.split_whitespace());
            let args = RestoreArgs::from_arg_matches(&matches).unwrap();

            let mut lost = server_config(LOST);
            lost.tls.kms_socket = Some("/kms".into());

            let dir = ServerDir::new(Path::new("/new")).unwrap();
            let machine = Machine::new(&args, &lost).unwrap();
            let config = machine.configure(lost, &identity, &dir).unwrap();

            assert_eq!((own_gateway(&config), &*config.gateway.external_url), (url, url));
            assert_eq!(external_url_warning(&config, &dir), None);
            assert_eq!(config.gateway.listen.to_string(), listen);
            assert_eq!((config.id, &*config.region, config.members.len()), (7, region, 1));
            assert_eq!(config.metrics.unwrap().listen, SERVER_METRICS);
            assert!(!config.gateway.password_logins && config.tls.kms_socket.is_none());
        }
    }

    #[test]
    fn external_url_of_another_server_is_kept_with_a_warning() {
        let mut config = server_config(LOST);
        config.gateway.external_url = "https://us".to_owned();

        let dir = ServerDir::new(Path::new("/new")).unwrap();
        let warning = external_url_warning(&config, &dir).unwrap();
        assert!(warning.contains("still use https://us,"), "{warning}");
        assert!(warning.contains("/new/server.toml"), "{warning}");
    }
}

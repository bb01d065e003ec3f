//! `hanse node join`: enrolment, and the setup that follows from it.
//!
//! The key is stored before the first request, and a server accepts a token again from the key that used it. The
//! command can therefore be interrupted at any point and run again.

use crate::error::NodeError;
use crate::install::{Installer, find_program};
use crate::kubelet::{self, Machine};
use crate::state::{CA, CERT, DataDir, KEY, SERVERS, STATE, State};
use crate::supervise::run_user_commands;
use hanse_api::nodes::join::NodeBootstrap;
use hanse_api::nodes::setup::Containerd;
use hanse_base::backoff::Backoff;
use hanse_crypto::pki::generate_key_pair;
use hanse_tunnel::address::gateway_address;
use hanse_tunnel::{EnrolledNode, EnrolmentToken, Settings, TunnelDeps, TunnelError, enrol_node};
use std::path::{Path, PathBuf};
use std::time::Duration;

/// Minimum delay between two rounds of attempts.
const MIN_BACKOFF: Duration = Duration::from_millis(500);
/// Maximum delay between two rounds of attempts.
const MAX_BACKOFF: Duration = Duration::from_secs(10);

/// Options of [`join`].
#[derive(Clone, Debug)]
pub struct JoinOptions {
    /// The data directory.
    pub data_dir: PathBuf,
    /// Addresses of the servers: the `https://` URL of a gateway or a load balancer, or the `host:port` of a tunnel.
    pub servers: Vec<String>,
    /// The kubelet: a path, or a name on `PATH`. By default, a suitable one is found or installed.
    pub kubelet: Option<PathBuf>,
    /// Arguments of the kubelet, which follow the generated ones.
    pub kubelet_args: Vec<String>,
    /// True if systemd is to run the kubelet. Otherwise nothing is installed.
    pub systemd: bool,
    /// Time after which no new round of attempts begins. A new machine's network may take a while to come up.
    pub timeout: Duration,
}

/// Enrols the machine with `token`, sets it up, and returns the name of the node. If the machine has already joined
/// with this token, it gets the current settings.
///
/// # Errors
///
/// Returns an error if the machine is not supported or has joined with another token, if no server accepts the token in
/// time, or if a step of the setup fails.
pub async fn join(options: &JoinOptions, token: &str, deps: &TunnelDeps) -> Result<String, NodeError> {
    let token = EnrolmentToken::parse(token).map_err(NodeError::Enrolment)?;
    // These checks come before the token is used up.
    let kubelet = match &options.kubelet {
        Some(chosen) => Some(find_program(chosen)?),
        None if options.systemd => None,
        None => Some(find_program("kubelet").map_err(|_| NodeError::NoSystemd)?),
    };

    let dir = DataDir::new(&options.data_dir)?;
    dir.create(kubelet::DROP_IN_DIR)?;
    let _lock = dir.lock("join.lock")?;
    match dir.state() {
        Ok(state) if state.claim != token.id() => {
            return Err(NodeError::AlreadyJoined {
                name: state.name,
                data_dir: dir.root().to_owned(),
            });
        }
        Ok(_) | Err(NodeError::NotJoined(_)) => {}
        Err(error) => return Err(error),
    }

    let enrolled = enrol(options, &token, &load_or_generate_key(&dir)?, deps).await?;
    let node: NodeBootstrap = serde_json::from_slice(&enrolled.join_info)?;

    let setup = &node.setup;
    run_user_commands(&dir, "preInstallCommands", &setup.pre_install_commands, &*deps.clock).await?;
    let kubelet = match kubelet {
        Some(kubelet) if !options.systemd => {
            if !setup.containerd.is_disabled && setup.containerd != Containerd::default() {
                tracing::warn!("the pause image and the registry mirrors are applied only under systemd");
            }
            kubelet
        }
        chosen => {
            let installer = Installer {
                dir: &dir,
                node: &node,
                deps,
            };
            Box::pin(installer.run(chosen)).await?
        }
    };
    run_user_commands(&dir, "preJoinCommands", &setup.pre_join_commands, &*deps.clock).await?;

    let state = State {
        kubelet,
        url: options
            .servers
            .iter()
            .find(|server| gateway_address(server).is_ok())
            .cloned(),
        extra_args: options.kubelet_args.clone(),
        ..write_files(&dir, token.id(), &enrolled, node, options.systemd)?
    };
    dir.write(STATE, serde_json::to_vec_pretty(&state)?)?;
    Ok(state.name)
}

/// Writes the files of a node, and returns its state.
fn write_files(
    dir: &DataDir,
    claim: &str,
    enrolled: &EnrolledNode,
    node: NodeBootstrap,
    systemd: bool,
) -> Result<State, NodeError> {
    let machine = Machine {
        systemd,
        has_resolved: Path::new(kubelet::RESOLVED_CONF).exists(),
    };

    dir.write(CA, &enrolled.ca_pem)?;
    dir.write(CERT, &enrolled.cert_pem)?;
    dir.write(SERVERS, serde_json::to_vec(&node.servers)?)?;
    for (name, content) in kubelet::files(dir, &node, machine) {
        dir.write(name, content)?;
    }

    Ok(State {
        claim: claim.to_owned(),
        kubelet_args: kubelet::args(dir, &node, machine),
        name: node.name,
        post_join_commands: node.setup.post_join_commands,
        systemd,
        ..State::default()
    })
}

fn load_or_generate_key(dir: &DataDir) -> Result<String, NodeError> {
    if let Some(key) = dir.read_optional(KEY)? {
        return Ok(key);
    }
    let key = generate_key_pair().map_err(NodeError::Key)?.key;
    dir.write(KEY, &key)?;
    Ok(key)
}

/// Tries each server in turn, until one accepts or rejects the token, or the time is up.
async fn enrol(
    options: &JoinOptions,
    token: &EnrolmentToken,
    key: &str,
    deps: &TunnelDeps,
) -> Result<EnrolledNode, NodeError> {
    let settings = Settings::default();
    let began = deps.clock.mono();
    let mut backoff = Backoff::new(MIN_BACKOFF, MAX_BACKOFF);
    let mut last_error = TunnelError::NotConnected {
        peer: "any server".into(),
    };
    loop {
        for server in &options.servers {
            match enrol_node(server, token, key, &settings, &deps.clock).await {
                Ok(enrolled) => return Ok(enrolled),
                // Tokens are in the replicated store, so the other servers would reject this one too.
                Err(error) if !error.retryable() => return Err(NodeError::Enrolment(error)),
                Err(error) => {
                    tracing::warn!(server, %error, "cannot enrol at this server");
                    last_error = error;
                }
            }
        }

        if deps.clock.mono().saturating_sub(began) >= options.timeout {
            return Err(NodeError::Enrolment(last_error));
        }
        deps.clock.sleep(backoff.next(&*deps.rng)).await;
    }
}

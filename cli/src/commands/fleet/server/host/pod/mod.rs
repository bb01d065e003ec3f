//! `hanse server pod`: the command of the chart's StatefulSet (docs/design/servers.md#installation-on-kubernetes).
//!
//! - `release`: the values of the chart, and the decisions that follow from them.
//! - `records`: the ConfigMap and the Secrets that the first server of a release writes.

mod records;
mod release;

use super::init::{InitArgs, init};
use super::join::{JoinArgs, join};
use super::setup::ServerDir;
use crate::app::App;
use crate::signal;
use clap::{Args, Command};
use hanse_base::config::{load, parse_text};
use hanse_local::error::{Error, Result};
use hanse_local::files;
use hanse_server::ServerConfig;
use hanse_server::config::BootstrapCluster;
use records::Records;
use release::{NamespaceState, Release, Setup};
use std::fs::{self, Permissions};
use std::os::unix::fs::PermissionsExt as _;
use std::path::{Path, PathBuf};

/// The server's directory. It is below the root of the volume, whose mode belongs to the kubelet.
const DIR: &str = "/var/lib/hanse/server";
/// The values of the chart.
const RELEASE_FILE: &str = "/etc/hanse/release/release.json";
/// Directory with join tokens, under the names of their servers.
const TOKEN_DIR: &str = "/etc/hanse/join";
/// File in [`TOKEN_DIR`] with the token of the servers that have none of their own.
const SHARED_TOKEN_FILE: &str = "token";
/// File in [`DIR`] that exists once the records have been written.
const RECORDED_FILE: &str = "recorded";

/// Options of `server pod`.
#[derive(Debug, Args)]
pub(crate) struct PodArgs {
    /// Ordinal of the pod in its StatefulSet
    #[arg(long, value_name = "N")]
    index: usize,
    /// Wait instead of running the server, so that other commands can use its volume
    #[arg(long)]
    maintenance: bool,
}

/// Prepares the pod's volume, and returns the configuration with which to run the server.
pub(super) async fn prepare(app: &App, args: &PodArgs) -> Result<Option<PathBuf>> {
    files::create_private_dir(Path::new(DIR))?;
    remove_group_access().map_err(|e| Error::io("set permissions in", Path::new(DIR), &e))?;

    if args.maintenance {
        app.output
            .note("the server is stopped until the value maintenance is false");
        return signal::shutdown_signal().await.map(|()| None);
    }

    let release: Release = serde_json::from_str(&files::read_required(Path::new(RELEASE_FILE))?)
        .map_err(|e| Error::usage(format!("{RELEASE_FILE}: {e}")).with_hint("use the chart of the image's version"))?;
    let dir = ServerDir::new(Path::new(DIR))?;
    let records = Records::connect(app, &release.name)?;

    let path = dir.config();
    if files::read(&path)?.is_none() {
        set_up(app, &release, args.index, &records).await?;
    }

    let current: ServerConfig = load(&path).map_err(|e| Error::usage(e.to_string()))?;
    let mut config = release.configure(args.index, &current)?;
    if args.index == 0 {
        let recorded = Path::new(DIR).join(RECORDED_FILE);
        match write_records(&release, &dir, &records).await {
            Ok(cluster) => {
                config.bootstrap.cluster = cluster;
                files::write(&recorded, b"", files::PRIVATE)?;
            }
            // An installed server must start while the Kubernetes API is down.
            Err(error) if recorded.exists() => app.output.note(&format!("starting anyway: {error}")),
            Err(error) => return Err(error),
        }
    }

    let text =
        toml::to_string(&config).map_err(|e| Error::failed(format!("cannot serialize the configuration: {e}")))?;
    let text = format!("# Written at each start, from the values of the chart.\n{text}");
    parse_text::<ServerConfig>(&text, &path).map_err(release::invalid_config)?;
    files::write(&path, text.as_bytes(), files::PUBLIC)?;
    Ok(Some(path))
}

/// Runs `server init` or `server join` for an empty volume.
async fn set_up(app: &App, release: &Release, index: usize, records: &Records<'_>) -> Result<PathBuf> {
    let name = release.server_name(index);
    let address = release.address(index)?;
    let mut shared = vec![
        "--name",
        &name,
        "--region",
        &release.region,
        "--address",
        address,
        "--listen=0.0.0.0",
        "--dir",
        DIR,
        "--start",
    ];
    if let Some(socket) = &release.kms_socket {
        shared.extend(["--kms-socket", socket]);
    }

    let uid = &release.initial_namespace_uid;
    let namespace = if records.has_installation().await? {
        NamespaceState::Installed
    } else if !uid.is_empty() && records.namespace_uid().await? == *uid {
        NamespaceState::Initial
    } else {
        NamespaceState::Other
    };

    let mut token = format!("{TOKEN_DIR}/{name}");
    if !Path::new(&token).exists() {
        token = format!("{TOKEN_DIR}/{SHARED_TOKEN_FILE}");
    }

    match release.setup(index, Path::new(&token).exists(), namespace)? {
        Setup::Join => {
            let args: JoinArgs = parse(&shared, &[&release.join_url, "--token-file", &token])?;
            join(app, &args).await
        }
        Setup::Init => {
            if !release.external_url.is_empty() {
                shared.extend(["--external-url", &release.external_url]);
            }
            let args: InitArgs = parse(&shared, &[])?;
            init(app, &args)
                .await
                .map_err(|error| release.explain_init_error(error))
        }
    }
}

/// Parses the options of another command, so that its defaults and checks apply.
fn parse<T: Args>(shared: &[&str], own: &[&str]) -> Result<T> {
    let command = T::augment_args(Command::new("hanse").no_binary_name(true));
    let matches = command.try_get_matches_from(shared.iter().chain(own));
    let args = matches.and_then(|matches| T::from_arg_matches(&matches));
    args.map_err(|e| Error::usage(format!("the values of the chart are invalid: {e}")))
}

/// Records the installation, moves the administrator's key to its Secret, and returns the cluster to register.
async fn write_records(release: &Release, dir: &ServerDir, records: &Records<'_>) -> Result<Option<BootstrapCluster>> {
    let ca = files::read_required(&dir.ca())?;
    records.write_installation(&ca).await?;

    let admin_key = files::read(&dir.admin_key())?;
    let cluster = match &release.local_cluster {
        // The key exists only in a new installation, in which a token of an earlier one is useless.
        Some(name) => records.local_cluster(name, &ca, admin_key.is_some()).await?,
        None => None,
    };

    if let Some(key) = admin_key {
        records.write_admin_key(key.trim()).await?;
        files::remove(&dir.admin_key())?;
    }
    Ok(cluster)
}

/// Undoes `fsGroup` for the keys. Some volume drivers give the group access to all files at each mount.
fn remove_group_access() -> std::io::Result<()> {
    for entry in fs::read_dir(DIR)? {
        let entry = entry?;
        if entry.file_type()?.is_file() {
            fs::set_permissions(entry.path(), Permissions::from_mode(files::PRIVATE))?;
        }
    }
    Ok(())
}

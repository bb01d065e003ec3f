//! `hanse server restore`: restores a lost installation on a new machine
//! (docs/design/backups.md#restoring-an-installation).
//!
//! - `machine` derives the server's configuration from the kit and the flags.
//! - `losses` describes the plan.

mod losses;
mod machine;

use super::admin_key::AdminKey;
use super::init::{log_in_and_invite, print_next_steps};
use super::install;
use super::setup::{DEFAULT_DIR, ServerDir, server_error};
use crate::app::App;
use crate::commands::fleet::backup::{PassphraseArgs, is_encrypted, read_passphrase};
use crate::commands::fleet::install::InstallArgs;
use crate::commands::fleet::storage::AccessArgs;
use crate::confirm::ConfirmArgs;
use crate::output::progress::Step;
use crate::output::secret;
use clap::Args;
use hanse_api::fleet::storage::ExternalStorage;
use hanse_crypto::pki::sha256_hex;
use hanse_local::error::{Error, ErrorClass, Result};
use hanse_local::files;
use hanse_server::ServerConfig;
use hanse_server::backup::restore::{self as offline, Identity, LoadedBackup, Sources, Workspace};
use hanse_server::backup_file::Passphrase;
use hanse_server::keys::keyring::KeyringFile;
use hanse_server::kit::Kit;
use hanse_server::membership::founding;
use machine::Machine;
use std::net::IpAddr;
use std::path::{Path, PathBuf};

/// File in the server's directory with the hash of the kit and the name of the backup that it was restored from.
const ORIGIN_FILE: &str = "restored-from";
/// Directory in the server's directory for the files that the settings name.
const FILES_DIR: &str = "files";

/// Options of `server restore`.
#[derive(Debug, Args)]
pub(crate) struct RestoreArgs {
    /// File written by `hanse kit export`
    #[arg(long, value_name = "FILE")]
    kit: PathBuf,
    #[command(flatten)]
    passphrase: PassphraseArgs,
    /// The directory data/storage of a lost server, or a bucket in place of the kit's (can be repeated)
    #[arg(long, value_name = "DIR|URL")]
    storage: Vec<String>,
    #[command(flatten)]
    access: AccessArgs,
    /// Name of a scheduled backup [default: the newest complete one]
    #[arg(long, value_name = "NAME")]
    backup: Option<String>,
    /// File written by `hanse backup create`, to restore in place of a scheduled backup
    #[arg(long, value_name = "FILE", conflicts_with = "backup")]
    backup_file: Option<PathBuf>,
    /// File with the passphrase of --backup-file (mode 0600) [default: prompt]
    #[arg(long, value_name = "FILE", requires = "backup_file")]
    backup_passphrase_file: Option<PathBuf>,
    /// Accept a kit from before a rotation of the CA, after which all agents and nodes must enrol again
    #[arg(long)]
    allow_old_ca: bool,
    /// DNS name or IP address of this machine [default: that of the kit's server, at which agents look for it]
    #[arg(long, value_name = "HOST")]
    address: Option<String>,
    /// Region of this machine [default: that of the kit's server]
    #[arg(long, value_name = "NAME", requires = "address")]
    region: Option<String>,
    /// IP address to listen on [default: that of the kit's server, or with --address as for `init`]
    #[arg(long, value_name = "IP")]
    listen: Option<IpAddr>,
    /// Directory for the server's configuration, keys and data
    #[arg(long, value_name = "DIR", default_value = DEFAULT_DIR)]
    dir: PathBuf,
    /// File with a certificate chain that browsers trust (reloaded when it changes)
    #[arg(long, value_name = "FILE", requires = "public_key")]
    public_cert: Option<PathBuf>,
    /// File with the private key of --public-cert
    #[arg(long, value_name = "FILE", requires = "public_cert")]
    public_key: Option<PathBuf>,
    /// Unix socket of a Kubernetes KMS v2 plugin, whose key service encrypts this server's keyring
    #[arg(long, value_name = "PATH")]
    kms_socket: Option<PathBuf>,
    /// Run the server in the foreground afterwards
    #[arg(long)]
    pub(super) start: bool,
    #[command(flatten)]
    install: InstallArgs,
    /// Do not make this machine a host for tenant clusters, so that no agent runs as root beside the server's keys
    #[arg(long, requires = "install", conflicts_with = "partial_isolation")]
    no_host: bool,
    #[command(flatten)]
    confirm: ConfirmArgs,
}

impl RestoreArgs {
    /// Returns the storages in --storage.
    fn storages(&self) -> Result<Vec<ExternalStorage>> {
        let (buckets, directories): (Vec<_>, Vec<_>) = self.storage.iter().partition(|url| url.contains("://"));
        if buckets.len() > 1 {
            return Err(Error::usage("--storage can name only one bucket"));
        }
        if buckets.is_empty() && self.access.is_set() {
            return Err(Error::usage(
                "--credentials-file and --ca-file apply only to a bucket in --storage",
            ));
        }

        let mut storages = Vec::new();
        for url in buckets {
            storages.push(self.access.describe(url)?);
        }
        for directory in directories {
            let path = files::absolute(Path::new(directory))?;
            if !path.is_dir() {
                return Err(Error::usage(format!("--storage {directory} is not a directory")));
            }
            storages.push(ExternalStorage {
                url: path.display().to_string(),
                ..ExternalStorage::default()
            });
        }
        Ok(storages)
    }

    /// Returns the name or the file of the backup, unless it is to be the newest one.
    fn requested_backup(&self) -> Option<String> {
        let file = self.backup_file.as_ref().map(|file| file.display().to_string());
        file.or_else(|| self.backup.clone())
    }
}

/// Runs `hanse server restore`, and returns the path of the server's configuration.
pub(super) async fn restore(app: &App, args: &RestoreArgs) -> Result<PathBuf> {
    let dir = ServerDir::new(&args.dir)?;
    let kit_file = std::fs::read(&args.kit).map_err(|error| Error::io("read", &args.kit, &error))?;
    if !is_restored(app, args, &dir, &kit_file)? {
        Box::pin(create_server(app, args, &dir, &kit_file)).await?;
    }

    let _lock = files::lock_dir(dir.path())?;
    let config: ServerConfig = dir.completed(None)?.ok_or_else(|| dir.leftovers_error())?;
    let setup = machine::setup_args(args, &config)?;
    if !args.install.enabled {
        print_next_steps(app, &setup, &dir, install::own_gateway(&config))?;
        return Ok(dir.config());
    }

    let installer = install::prepare(app, &setup)?;
    let server = Box::pin(install::start(app, &installer, &setup, &dir)).await?;
    app.output.line(&format!("\n{} is running.", config.name))?;
    Box::pin(log_in_and_invite(app, &dir, &server)).await?;
    Ok(dir.config())
}

/// Returns true if the same command has restored the server in `dir`. Fails if that has any other server.
fn is_restored(app: &App, args: &RestoreArgs, dir: &ServerDir, kit_file: &[u8]) -> Result<bool> {
    if offline::is_interrupted(&dir.data()) {
        return Ok(false);
    }

    let origin = files::read(&dir.path().join(ORIGIN_FILE))?.unwrap_or_default();
    let (kit_hash, backup) = origin.trim_end().split_once('\n').unwrap_or_default();
    let is_same = kit_hash == sha256_hex(kit_file) && args.requested_backup().is_none_or(|named| named == backup);
    if is_same && founding::has_data(&dir.data()) {
        app.output.note(&format!(
            "this server has already been restored from the backup {backup}; its data and its configuration are \
             unchanged"
        ));
        return Ok(true);
    }

    if !dir.has_server_files() {
        return Ok(false);
    }
    let message = format!("{} has the files of a server", dir.path().display());
    Err(Error::new(ErrorClass::Conflict, message).with_hint(
        "stop that server, and move the directory away. Then pass its data/storage to --storage, because it may have \
         backups and snapshots",
    ))
}

/// Checks the kit, the machine and the backup, asks, and writes the server's directory.
async fn create_server(app: &App, args: &RestoreArgs, dir: &ServerDir, kit_file: &[u8]) -> Result<()> {
    let storages = args.storages()?;
    let passphrase = read_passphrase(&args.passphrase, false)?;
    let kit = Kit::decrypt(&args.kit, kit_file, &passphrase).map_err(server_error)?;

    let machine = Machine::new(args, &kit.config)?;
    if args.install.enabled {
        install::prepare(app, &machine.setup)?;
        install::check_machine(app, &machine.setup, dir, &machine.server).await?;
    }
    let keyring_file = KeyringFile::prepare(&dir.tls(&machine.setup)?, &app.clock)
        .await
        .map_err(server_error)?;

    let step = Step::start(app.output, &app.clock, "look for the lost servers");
    let checked = offline::check_installation_is_down(&kit, &app.clock).await;
    checked.map_err(server_error)?;
    step.done("none in the kit responds");

    let sources = Sources::open(&kit, &storages, &dir.data(), &app.clock).map_err(server_error)?;
    let _lock = files::lock_dir(dir.path())?;
    let mut workspace = Workspace::open(&dir.data()).map_err(server_error)?;
    let (backup, loaded) = Box::pin(load(app, args, &kit, &sources, &workspace)).await?;

    let plan = loaded.plan(&kit, &sources, &machine.server.region, &app.clock, &app.rng);
    let plan = Box::pin(plan).await.map_err(server_error)?;
    if plan.has_old_ca && !args.allow_old_ca {
        let message = "the CA was rotated after this recovery kit was exported, so agents and nodes would reject it";
        return Err(Error::failed(message).with_hint(
            "use a kit from after the rotation; `hanse kit export --offline` makes one from the disk of any server. If \
             you have neither, add --allow-old-ca, and enrol all agents and nodes again",
        ));
    }

    let warning = losses::describe(&plan, &kit.config, &machine, app.clock.wall());
    args.confirm
        .show_and_ask(app, &warning, "server", &plan.identity.name)?;

    let step = Step::start(app.output, &app.clock, "restore");
    let (inherited, named_files) = kit
        .config_with_files(&dir.path().join(FILES_DIR))
        .map_err(server_error)?;
    let config = machine.configure(inherited, &plan.identity, dir)?;
    let applied = workspace.apply(&kit, loaded, &plan, &config, &app.clock, &app.rng);
    let mut warnings = Box::pin(applied).await.map_err(server_error)?;

    keyring_file.install(&kit.keyring).map_err(server_error)?;
    for (path, content) in &named_files {
        files::create_private_dir(&dir.path().join(FILES_DIR))?;
        files::write(path, content.as_bytes(), files::PRIVATE)?;
    }

    let origin = format!("{}\n{backup}\n", sha256_hex(kit_file));
    files::write(&dir.path().join(ORIGIN_FILE), origin.as_bytes(), files::PUBLIC)?;
    let cert = write_identity(app, dir, &kit, &machine, &plan.identity, &config)?;
    warnings.extend(machine::external_url_warning(&config, dir));
    complete(app, dir, config, &cert)?;
    workspace.commit().map_err(server_error)?;
    step.done("the lost servers are locked out");

    for warning in warnings {
        app.output.warn(&warning);
    }
    app.output
        .note("when the servers have joined, follow \"Afterwards\" in docs/guides/runbook.md");
    Ok(())
}

/// Builds the store from the backup. Returns the backup's name or file with it.
async fn load(
    app: &App,
    args: &RestoreArgs,
    kit: &Kit,
    sources: &Sources,
    workspace: &Workspace,
) -> Result<(String, LoadedBackup)> {
    if let Some(file) = &args.backup_file {
        let passphrase = backup_passphrase(args, file)?;
        let step = Step::start(app.output, &app.clock, "read the backup");
        let loaded = workspace.load_file(kit, file, passphrase.as_ref());
        let loaded = loaded.map_err(server_error)?;

        step.done("it is intact");
        return Ok((file.display().to_string(), loaded));
    }

    let step = Step::start(app.output, &app.clock, "read the backup");
    let backup = sources.find(args.backup.as_deref()).await.map_err(server_error)?;
    let loaded = workspace.load_scheduled(kit, &backup).await.map_err(server_error)?;

    step.done(&format!("{} in {} is intact", backup.name, backup.url()));
    Ok((backup.name, loaded))
}

fn backup_passphrase(args: &RestoreArgs, file: &Path) -> Result<Option<Passphrase>> {
    if !is_encrypted(file)? {
        return Ok(None);
    }
    let text = match &args.backup_passphrase_file {
        Some(path) => secret::from_file("the passphrase of the backup", path)?,
        None => secret::prompt("Passphrase of the backup")?,
    };
    Ok(Some(Passphrase::new(text)))
}

/// Writes the server's key, and returns its certificate.
fn write_identity(
    app: &App,
    dir: &ServerDir,
    kit: &Kit,
    machine: &Machine,
    identity: &Identity,
    config: &ServerConfig,
) -> Result<String> {
    if identity.is_from_kit {
        files::write(&config.tls.key, kit.identity.key.as_bytes(), files::PRIVATE)?;
    } else {
        // An interrupted attempt with other flags may have written the kit's key.
        files::remove(&config.tls.key)?;
    }
    let key = dir.store_key()?;

    if identity.is_from_kit && !machine.has_moved {
        return Ok(kit.identity.cert.clone());
    }
    let ca = kit.keyring.ca().map_err(server_error)?;
    let cert = machine.founder(config).certificate(&ca, &key, app.clock.wall());
    cert.map_err(server_error)
}

/// Writes the certificate and the configuration, with a new key for the administrator, whose own may be lost too.
fn complete(app: &App, dir: &ServerDir, mut config: ServerConfig, cert: &str) -> Result<()> {
    let key = AdminKey::generate(app);
    files::write(&dir.admin_key(), format!("{}\n", key.text).as_bytes(), files::PRIVATE)?;

    config.bootstrap.admin_key_id = Some(key.id);
    config.bootstrap.admin_key_sha256 = Some(key.sha256);
    dir.complete(&config, cert)
}

//! `hanse backup`: its subcommands, and the implementation of those for scheduled backups (docs/guides/backup.md).

use super::backup::{
    BackupArgs, EncryptionArgs, PartialFile, TenantNames, backup, backup_error, check_new_file, note_missing_data,
};
use super::backup_schedule::{ScheduleArgs, schedule};
use super::restore::{RestoreArgs, restore};
use super::storage::AccessArgs;
use crate::app::App;
use crate::confirm::ConfirmArgs;
use crate::flags::{self, OutputArgs};
use crate::output::Format;
use crate::output::progress::{Step, age, format_mib};
use crate::output::table::Table;
use clap::{Args, Subcommand};
use futures::StreamExt as _;
use hanse_api::fleet::diagnostics::facts::InstallationFacts;
use hanse_api::fleet::storage::{BUILT_IN, STORAGE_PATH, StorageChange, StorageStatus};
use hanse_local::error::{Error, Result};
use hanse_local::files;
use hanse_server::backup::storage::open_offline;
use hanse_server::backup_file::Passphrase;
use hanse_storage::backups::{self, Backup, Catalog};
use hanse_storage::{Storage, StorageError};
use serde_json::json;
use std::fmt::Display;
use std::path::{Path, PathBuf};

#[derive(Debug, Subcommand)]
pub(crate) enum BackupCommand {
    /// Write an online backup of the installation or of one tenant cluster
    Create(BackupArgs),
    /// Restore tenant clusters from a backup file (for a whole installation, see `hanse server restore`)
    Restore(RestoreArgs),
    /// Show or change when backups are taken, and for how long they are kept
    Schedule(ScheduleArgs),
    /// List the scheduled backups, and show whether the latest one failed
    #[command(visible_alias = "ls")]
    List {
        /// Read the storage with the keys of this server configuration, instead of asking a running server
        #[arg(long, value_name = "FILE")]
        config: Option<PathBuf>,
        #[command(flatten)]
        source: SourceArgs,
        /// Use the backups of this regional store group
        #[arg(long, value_name = "GROUP", value_parser = flags::parse_name)]
        store_group: Option<String>,
        #[command(flatten)]
        output: OutputArgs,
    },
    /// Delete a scheduled backup, unless it is the only complete and readable one
    Delete {
        /// Name of the backup
        name: String,
        /// Use the backups of this regional store group
        #[arg(long, value_name = "GROUP", value_parser = flags::parse_name)]
        store_group: Option<String>,
        #[command(flatten)]
        confirm: ConfirmArgs,
    },
    /// Download a scheduled backup for `hanse backup restore` (needs no running server)
    Download {
        /// Output file, which must not exist
        file: PathBuf,
        /// Name of the backup [default: the newest that is complete and readable]
        #[arg(long)]
        name: Option<String>,
        /// Server configuration that names the keys
        #[arg(long, value_name = "FILE")]
        config: PathBuf,
        #[command(flatten)]
        source: SourceArgs,
        /// Use the backups of this regional store group
        #[arg(long, value_name = "GROUP", value_parser = flags::parse_name)]
        store_group: Option<String>,
        #[command(flatten)]
        encryption: EncryptionArgs,
    },
}

/// The storage that is read without a running server.
#[derive(Debug, Args)]
pub(crate) struct SourceArgs {
    /// URL of a bucket, or a directory such as data/storage of any server [default: that of the configured server]
    #[arg(long, value_name = "URL", requires = "config")]
    storage: Option<String>,
    #[command(flatten)]
    access: AccessArgs,
}

impl SourceArgs {
    /// Opens the catalog of `store_group`, or of the installation, with the keys that `config` names.
    async fn open(&self, app: &App, config: &Path, store_group: Option<&str>) -> Result<Storage> {
        let source = match self.storage.as_deref() {
            Some(url) if url.contains("://") => Some(self.access.describe(url)?),
            _ if self.access.is_set() => return Err(no_bucket()),
            Some(path) => {
                let path = files::absolute(Path::new(path))?;
                Some(self.access.describe(&path.display().to_string())?)
            }
            None => None,
        };

        let opened = open_offline(config, source.as_ref(), store_group, &app.clock).await;
        opened.map_err(backup_error)
    }
}

fn no_bucket() -> Error {
    Error::usage("--credentials-file and --ca-file apply only to a bucket in --storage")
}

/// Runs a `backup` subcommand.
pub(crate) async fn run(app: &App, command: &BackupCommand) -> Result<()> {
    match command {
        BackupCommand::Create(args) => Box::pin(backup(app, args)).await,
        BackupCommand::Restore(args) => Box::pin(restore(app, args)).await,
        BackupCommand::Schedule(args) => Box::pin(schedule(app, args)).await,
        BackupCommand::List {
            config,
            source,
            store_group,
            output,
        } => match config {
            Some(config) => {
                let storage = source.open(app, config, store_group.as_deref()).await?;
                list_from_storage(app, &storage, output.output).await
            }
            None if source.access.is_set() => Err(no_bucket()),
            None => list_from_server(app, store_group.as_deref(), output.output).await,
        },
        BackupCommand::Delete {
            name,
            store_group,
            confirm,
        } => delete(app, name, store_group.as_deref(), *confirm).await,
        BackupCommand::Download {
            file,
            name,
            config,
            source,
            store_group,
            encryption,
        } => {
            let storage = source.open(app, config, store_group.as_deref()).await?;
            download(app, &storage, name.as_deref(), file, encryption).await
        }
    }
}

async fn delete(app: &App, name: &str, store_group: Option<&str>, confirm: ConfirmArgs) -> Result<()> {
    let management = app.management()?;
    let warning = format!("backup {name} is deleted for good, even if no other backup has one of its tenant clusters");
    confirm.ask(app, &warning, "backup", name)?;

    let change = StorageChange::DeleteBackup {
        name: name.to_owned(),
        store_group: store_group.map(str::to_owned),
    };
    let status: StorageStatus = management.call(STORAGE_PATH.to_owned(), &change).await?;

    for server in status.servers.iter().filter(|server| server.usage.is_none()) {
        app.output.note(&format!(
            "warning: server {} does not respond; if it returns with a copy, delete the backup again",
            server.name
        ));
    }
    app.output.line(&format!("deleted backup {name}"))
}

async fn list_from_server(app: &App, store_group: Option<&str>, format: Format) -> Result<()> {
    let facts: InstallationFacts = app.management()?.fetch("/diagnostics").await?;
    let status = match store_group {
        Some(name) => facts.group_backups.get(name),
        None => facts.backups.as_ref(),
    };

    if store_group.is_none() || status.is_none() {
        for name in facts.group_backups.keys() {
            app.output.note(&format!(
                "a regional store group has its own backups: --store-group {name}"
            ));
        }
    }

    let status = status.ok_or_else(|| match store_group {
        Some(name) if facts.backups.is_some() => Error::not_found(format!("there is no regional store group {name}")),
        _ => Error::not_found("backups are not scheduled")
            .with_hint("run `hanse backup schedule @daily`, or pass --config to list earlier backups in the storage"),
    })?;

    if app.output.print_document(format, status)? {
        return Ok(());
    }
    print_table(app, &status.settings.url, &status.backups)?;
    if let Some(location) = &status.location {
        app.output
            .note(&format!("the newest complete backup is kept {location}"));
    }
    if let Some(shortage) = status.shortage() {
        app.output.note(&format!(
            "warning: {shortage}; run `hanse storage limit` or `hanse storage set`"
        ));
    }
    app.output.note(&match status.failure() {
        Some(failure) => failure.message.clone(),
        None => format!("the next backup is due at {}", status.next_time),
    });
    Ok(())
}

async fn list_from_storage(app: &App, storage: &Storage, format: Format) -> Result<()> {
    let backups = read_catalog(storage).await?;
    if app.output.print_document(format, &json!({ "backups": backups }))? {
        return Ok(());
    }
    print_table(app, storage.url(), &backups)
}

async fn read_catalog(storage: &Storage) -> Result<Vec<Backup>> {
    let catalog = Catalog::read(storage).await;
    Ok(catalog.map_err(|error| failed(storage.url(), error))?.backups())
}

fn print_table(app: &App, url: &str, backups: &[Backup]) -> Result<()> {
    if backups.is_empty() {
        return match url {
            "" | BUILT_IN => app.output.line("no backups yet"),
            url => app.output.line(&format!("no backups in {url}")),
        };
    }

    let mut table = Table::new(&["NAME", "AGE", "SIZE", "STATUS"]);
    for backup in backups {
        let size = match backup.size_bytes {
            0 => String::new(),
            bytes if bytes < 1 << 20 => format!("{} KiB", bytes.div_ceil(1024)),
            bytes => format_mib(bytes),
        };
        let status = match backup.defect() {
            None => "Completed".to_owned(),
            Some(defect) if backup.problem.is_some() => format!("Unreadable: {defect}"),
            Some(defect) if backup.unbound_only => format!("For other regions: {defect}"),
            Some(defect) => format!("Incomplete: {defect}"),
        };

        table.row(vec![
            backup.name.clone(),
            age(app.clock.wall().since(backup.time)),
            size,
            status,
        ]);
    }
    app.output.print(&table.render(app.output.out))
}

async fn download(
    app: &App,
    storage: &Storage,
    name: Option<&str>,
    file: &Path,
    encryption: &EncryptionArgs,
) -> Result<()> {
    check_new_file(file)?;
    let passphrase = encryption.passphrase()?;
    let download = Download {
        app,
        storage,
        file,
        passphrase: passphrase.as_ref(),
    };

    let saved = match name {
        Some(name) => match download.save(name).await {
            Ok(Ok(())) => Ok(()),
            Ok(Err(bad_file)) => Err(failed(name, bad_file)),
            Err(error) => Err(error),
        },
        None => download.save_newest().await,
    };
    let hint = "`hanse backup list` with the same --config, --storage and --store-group shows the choices for --name";
    saved.map_err(|error| error.with_hint(hint))?;

    let summary = hanse_server::backup::restore::verify(file, passphrase.as_ref()).map_err(backup_error)?;
    note_missing_data(&app.output, &summary, &TenantNames::new());
    Ok(())
}

/// The download of one backup into a file.
struct Download<'a> {
    app: &'a App,
    storage: &'a Storage,
    file: &'a Path,
    passphrase: Option<&'a Passphrase>,
}

impl Download<'_> {
    /// Saves the newest backup that is complete and readable, and warns about each newer one.
    async fn save_newest(&self) -> Result<()> {
        for backup in read_catalog(self.storage).await?.iter().rev() {
            let defect = match backup.defect() {
                Some(defect) => defect,
                None => match self.save(&backup.name).await? {
                    Ok(()) => return Ok(()),
                    Err(bad) => bad.to_string(),
                },
            };
            let name = &backup.name;
            self.app
                .output
                .note(&format!("warning: skipping backup {name}: {defect}"));
        }
        Err(Error::not_found(format!(
            "there is no complete and readable backup in {}",
            self.storage.url()
        )))
    }

    /// Saves a backup. The inner error concerns only that backup, and leaves no file.
    async fn save(&self, name: &str) -> Result<std::result::Result<(), StorageError>> {
        let Self { app, file, .. } = *self;
        let mut step = Step::start(app.output, &app.clock, &format!("download {name}"));
        let mut content = match backups::get(self.storage, name).await {
            Ok(content) => content,
            Err(error) if error.is_bad_file() => return Ok(Err(error)),
            Err(error) => return Err(failed(name, error)),
        };

        let mut partial = PartialFile::create(file)?;
        let mut sink = partial.sink(self.passphrase)?;
        let mut bytes = 0;
        while let Some(chunk) = content.next().await {
            let chunk = match chunk {
                Ok(chunk) => chunk,
                Err(error) => match error.downcast_ref::<StorageError>() {
                    Some(bad) if bad.is_bad_file() => return Ok(Err(bad.clone())),
                    _ => return Err(failed(name, error)),
                },
            };
            sink.write_all(&chunk)
                .map_err(|error| Error::io("write", file, &error))?;
            bytes += chunk.len() as u64;
            if app.output.interactive {
                step.set_status(&format_mib(bytes));
            }
        }

        sink.finish().map_err(|error| Error::io("write", file, &error))?;
        partial.sync()?;
        partial.persist(file)?;
        step.done("the checksum matches");
        Ok(Ok(()))
    }
}

fn failed(subject: &str, error: impl Display) -> Error {
    Error::failed(format!("{subject}: {error}"))
}

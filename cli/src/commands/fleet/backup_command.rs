//! `hanse backup`: its subcommands, and the implementation of those for scheduled backups (docs/guides/backup.md).

use super::backup::{
    BackupArgs, EncryptionArgs, PartialFile, backup, backup_error, check_new_file, note_omitted_groups,
};
use super::restore::{RestoreArgs, restore};
use crate::app::App;
use crate::flags::{self, OutputArgs};
use crate::output::Format;
use crate::output::progress::{Step, age, format_mib};
use crate::output::table::Table;
use clap::Subcommand;
use futures::TryStreamExt;
use hanse_api::fleet::diagnostics::facts::InstallationFacts;
use hanse_local::error::{Error, Result};
use hanse_server::backup::storage::open_offline;
use hanse_storage::backups::{self, Backup};
use serde_json::json;
use std::fmt::Display;
use std::path::{Path, PathBuf};

#[derive(Debug, Subcommand)]
pub(crate) enum BackupCommand {
    /// Write an online backup of the installation or of one tenant cluster
    Create(BackupArgs),
    /// Restore a server's data directory offline, or one tenant cluster online
    Restore(RestoreArgs),
    /// List the scheduled backups, and show whether the latest one failed
    #[command(visible_alias = "ls")]
    List {
        /// Read the storage with this server configuration and its keys, instead of asking a running server
        #[arg(long, value_name = "FILE")]
        config: Option<PathBuf>,
        /// Use the backups of this regional store group
        #[arg(long, value_name = "GROUP", value_parser = flags::parse_name)]
        store_group: Option<String>,
        #[command(flatten)]
        output: OutputArgs,
    },
    /// Download a scheduled backup for `hanse backup restore` (needs no running server)
    Download {
        /// Output file, which must not exist
        file: PathBuf,
        /// Name of the backup [default: the latest]
        #[arg(long)]
        name: Option<String>,
        /// Server configuration that names the storage and the keys
        #[arg(long, value_name = "FILE")]
        config: PathBuf,
        /// Use the backups of this regional store group
        #[arg(long, value_name = "GROUP", value_parser = flags::parse_name)]
        store_group: Option<String>,
        #[command(flatten)]
        encryption: EncryptionArgs,
    },
}

/// Runs a `backup` subcommand.
pub(crate) async fn run(app: &App, command: &BackupCommand) -> Result<()> {
    match command {
        BackupCommand::Create(args) => Box::pin(backup(app, args)).await,
        BackupCommand::Restore(args) => Box::pin(restore(app, args)).await,
        BackupCommand::List {
            config,
            store_group,
            output,
        } => match config {
            Some(config) => list_from_storage(app, config, store_group.as_deref(), output.output).await,
            None => list_from_server(app, store_group.as_deref(), output.output).await,
        },
        BackupCommand::Download {
            file,
            name,
            config,
            store_group,
            encryption,
        } => download(app, config, store_group.as_deref(), name.as_deref(), file, encryption).await,
    }
}

async fn list_from_server(app: &App, store_group: Option<&str>, format: Format) -> Result<()> {
    let facts: InstallationFacts = app.management()?.fetch("/diagnostics").await?;
    let status = match store_group {
        Some(name) => facts.group_backups.get(name),
        None => facts.backups.as_ref(),
    };
    for name in facts
        .group_backups
        .keys()
        .filter(|_| store_group.is_none() || status.is_none())
    {
        app.output.note(&format!(
            "a regional store group has its own backups: --store-group {name}"
        ));
    }
    let status = status.ok_or_else(|| {
        Error::not_found("no scheduled backup has finished yet")
            .with_hint("if server.toml has no [backup] section, add one on every server (docs/guides/backup.md)")
    })?;
    if app.output.print_document(format, status)? {
        return Ok(());
    }
    print_table(app, &status.settings.url, &status.backups)?;
    app.output.note(&match status.failure() {
        Some(failure) => failure.message.clone(),
        None => format!("the next backup is due at {}", status.next_time),
    });
    Ok(())
}

async fn list_from_storage(app: &App, config: &Path, store_group: Option<&str>, format: Format) -> Result<()> {
    let storage = open_offline(config, store_group, &app.clock).map_err(backup_error)?;
    let backups = backups::list(&storage)
        .await
        .map_err(|error| failed(storage.url(), error))?;
    if app.output.print_document(format, &json!({ "backups": backups }))? {
        return Ok(());
    }
    print_table(app, storage.url(), &backups)
}

fn print_table(app: &App, url: &str, backups: &[Backup]) -> Result<()> {
    if backups.is_empty() {
        return app.output.line(&format!("no backups in {url}"));
    }
    let mut table = Table::new(&["NAME", "AGE", "SIZE", "STATUS"]);
    for backup in backups {
        let size = match backup.size_bytes {
            0 => String::new(),
            bytes if bytes < 1 << 20 => format!("{} KiB", bytes.div_ceil(1024)),
            bytes => format_mib(bytes),
        };
        let status = backup.problem.clone().unwrap_or_else(|| "Completed".into());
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
    config: &Path,
    store_group: Option<&str>,
    name: Option<&str>,
    file: &Path,
    encryption: &EncryptionArgs,
) -> Result<()> {
    check_new_file(file)?;
    let passphrase = encryption.passphrase()?;
    let storage = open_offline(config, store_group, &app.clock).map_err(backup_error)?;
    let name = match name {
        Some(name) => name.to_owned(),
        None => {
            // A backup with a problem is not skipped, because going further back in time is the user's decision.
            let latest = backups::list(&storage)
                .await
                .map_err(|error| failed(storage.url(), error))?
                .pop();
            latest
                .ok_or_else(|| Error::not_found(format!("no backups in {}", storage.url())))?
                .name
        }
    };
    let unreadable = |error: &dyn Display| {
        let hint = format!(
            "`hanse backup list --config {}` shows the choices for --name",
            config.display()
        );
        failed(&format!("backup {name}"), error).with_hint(hint)
    };
    let mut step = Step::start(app.output, &app.clock, &format!("download {name}"));
    let mut content = backups::get(&storage, &name)
        .await
        .map_err(|error| unreadable(&error))?;
    let mut partial = PartialFile::create(file)?;
    let (mut sink, mut bytes) = (partial.sink(passphrase.as_ref())?, 0);
    while let Some(chunk) = content.try_next().await.map_err(|error| unreadable(&error))? {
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
    let summary = hanse_server::backup::restore::verify(file, passphrase.as_ref()).map_err(backup_error)?;
    note_omitted_groups(&app.output, &summary);
    Ok(())
}

fn failed(subject: &str, error: impl Display) -> Error {
    Error::failed(format!("{subject}: {error}"))
}

//! `hanse storage`: shows and changes where snapshots and scheduled backups are kept (docs/guides/storage.md).

use crate::app::App;
use crate::confirm::ConfirmArgs;
use crate::flags::OutputArgs;
use crate::output::secret;
use crate::output::table::Table;
use clap::{Args, Subcommand};
use hanse_api::fleet::storage::{
    BUILT_IN, CopyCounts, ExternalStorage, STORAGE_PATH, ServerStorageStatus, StorageChange, StorageStatus,
    StorageUsage,
};
use hanse_api::quantity::{Quantity, format_bytes};
use hanse_local::error::{Error, Result};
use hanse_local::files;
use std::path::{Path, PathBuf};

/// A limit of this many times the size of a server's files leaves every series of backups within its share.
const SAFE_LIMIT_FACTOR: u64 = 3;

#[derive(Debug, Subcommand)]
pub(crate) enum StorageCommand {
    /// Show the storages, and how full the built-in one is on each server
    Get(OutputArgs),
    /// Keep new snapshots and backups in a bucket or a shared directory, after the servers have tested it
    Set {
        /// URL of a bucket, such as s3://BUCKET/PREFIX?region=REGION, or an absolute path
        url: String,
        #[command(flatten)]
        access: AccessArgs,
        #[command(flatten)]
        scope: ScopeArgs,
    },
    /// Keep new snapshots and backups on the servers again
    Reset(ScopeArgs),
    /// Set how much of each server's disk the built-in storage may use
    Limit {
        /// A size such as 50Gi, or "default" for a quarter of the disk
        size: String,
        #[command(flatten)]
        confirm: ConfirmArgs,
    },
}

/// The options that give access to a bucket.
#[derive(Debug, Args)]
pub(crate) struct AccessArgs {
    /// File with the bucket's credentials and mode 0600, or - for standard input [default: the cloud identity]
    #[arg(long, value_name = "FILE")]
    credentials_file: Option<PathBuf>,
    /// CA certificates of the bucket's endpoint [default: the system's]
    #[arg(long, value_name = "FILE")]
    ca_file: Option<PathBuf>,
}

impl AccessArgs {
    /// Returns true if any of the options is set.
    #[cfg(feature = "server")]
    pub(super) const fn is_set(&self) -> bool {
        self.credentials_file.is_some() || self.ca_file.is_some()
    }

    /// Reads the files, and returns the description of the storage at `url`.
    pub(super) fn describe(&self, url: &str) -> Result<ExternalStorage> {
        let credentials = match &self.credentials_file {
            Some(path) if path == Path::new("-") => secret::from_stdin("the credentials")?.to_string(),
            Some(path) => secret::from_file("the credentials", path)?.to_string(),
            None => String::new(),
        };
        let ca = self.ca_file.as_deref().map(files::read_required).transpose()?;

        Ok(ExternalStorage {
            url: url.to_owned(),
            credentials,
            ca: ca.unwrap_or_default(),
            directory_id: String::new(),
        })
    }
}

/// The options of a change of storage.
#[derive(Debug, Args)]
pub(crate) struct ScopeArgs {
    /// Change the storage of this region's regional store groups, instead of the installation's
    #[arg(long)]
    region: Option<String>,
    /// Leave behind the files that the new storage lacks (their snapshots and backups become unreadable)
    #[arg(long)]
    force: bool,
}

impl ScopeArgs {
    fn change_to(&self, storage: Option<ExternalStorage>) -> StorageChange {
        StorageChange::Location {
            region: self.region.clone().unwrap_or_default(),
            storage,
            force: self.force,
        }
    }
}

/// Runs a `storage` subcommand.
pub(crate) async fn run(app: &App, command: &StorageCommand) -> Result<()> {
    let management = app.management()?;
    let change = match command {
        StorageCommand::Get(args) => {
            let status: StorageStatus = management.fetch(STORAGE_PATH).await?;
            return app.output.show(args.output, &status, &describe(app, &status));
        }
        StorageCommand::Set { url, access, scope } => scope.change_to(Some(access.describe(url)?)),
        StorageCommand::Reset(scope) => scope.change_to(None),
        StorageCommand::Limit { size, confirm } => {
            let bytes = parse_limit(size)?;
            let status: StorageStatus = management.fetch(STORAGE_PATH).await?;
            let mut usages = status.servers.iter().filter_map(|server| server.usage);
            if usages.any(|usage| may_thin_backups(bytes, usage)) {
                let warning = "with this limit, older backups may be deleted to leave space for new ones";
                confirm.ask(app, warning, "storage", BUILT_IN)?;
            }
            StorageChange::BuiltInLimit { bytes }
        }
    };

    let status: StorageStatus = management.call(STORAGE_PATH.to_owned(), &change).await?;
    app.output.print(&describe(app, &status))?;

    if matches!(command, StorageCommand::Set { .. }) {
        for server in status.servers.iter().filter(|server| server.usage.is_none()) {
            let name = &server.name;
            app.output.note(&format!(
                "warning: server {name} does not respond, so it has not tested the storage"
            ));
        }
        if status.regions.values().any(|url| url == BUILT_IN) {
            app.output
                .note("regional store groups use the storage of their region, which --region sets");
        }
    }
    Ok(())
}

fn parse_limit(text: &str) -> Result<Option<u64>> {
    if text == "default" {
        return Ok(None);
    }

    let size = text.parse::<Quantity>();
    let size = size.map_err(|error| Error::usage(format!("the size {error}, or \"default\"")))?;
    Ok(Some(size.in_units_of(Quantity::ONE)))
}

/// Returns true if the new `limit` is lower than that of a server, and may be too low for the backups that it has.
fn may_thin_backups(limit: Option<u64>, usage: StorageUsage) -> bool {
    let limit = limit.unwrap_or(usage.default_limit_bytes);
    limit < usage.limit_bytes && limit / SAFE_LIMIT_FACTOR < usage.used_bytes
}

fn describe(app: &App, status: &StorageStatus) -> String {
    let mut storages = Table::new(&["DATA OF", "STORAGE"]);
    storages.row(vec!["installation".to_owned(), status.url.clone()]);
    for (region, url) in &status.regions {
        storages.row(vec![format!("store groups in {region}"), url.clone()]);
    }

    let mut servers = Table::new(&["SERVER", "REGION", "BUILT-IN", "LIMIT", "COPIES"]);
    for server in &status.servers {
        servers.row(server_row(server));
    }
    format!(
        "{}\n{}",
        storages.render(app.output.out),
        servers.render(app.output.out)
    )
}

fn server_row(server: &ServerStorageStatus) -> Vec<String> {
    let mut row = vec![server.name.clone(), server.region.clone()];
    match server.usage {
        Some(usage) => row.extend([
            format_bytes(usage.used_bytes),
            format_bytes(usage.limit_bytes),
            describe_copies(usage.copies),
        ]),
        None => row.extend([String::new(), String::new(), "Unknown: no response".to_owned()]),
    }
    row
}

fn describe_copies(copies: Option<CopyCounts>) -> String {
    match copies {
        None => "Unknown: not checked yet".to_owned(),
        Some(CopyCounts { single: 0, lacking: 0 }) => "Complete".to_owned(),
        Some(CopyCounts { single, lacking: 0 }) => format!("{single} file(s) only here: no other server may have them"),
        Some(CopyCounts { lacking, .. }) => format!("{lacking} file(s) lack a copy: a server is down or full"),
    }
}

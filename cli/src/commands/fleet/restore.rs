//! `hanse backup restore`: restores a data directory offline, or one tenant's key space online
//! (docs/design/0011-backup.md).
//!
//! For an online restore, the client verifies the whole file first, decrypts it locally, and uploads only the tenant's
//! part.

use super::backup::{PassphraseArgs, TenantNames, backup_error, is_encrypted, print_summary, read_passphrase};
use crate::app::App;
use crate::client::Served;
use crate::client::http::{HttpClient, HttpRequest};
use crate::client::management::status_error;
use crate::client::watch::LineDecoder;
use crate::confirm::ConfirmArgs;
use crate::flags::{self, OutputArgs, ProjectArgs};
use crate::output::progress::{Step, format_mib};
use crate::output::table::Table;
use crate::tenant::{self, Instance};
use ::http::Method;
use bytes::Bytes;
use clap::Args;
use hanse_api::fleet::Server;
use hanse_api::fleet::store_group::StoreGroup;
use hanse_api::name::check_label;
use hanse_api::tenants::VirtualClusterInstance;
use hanse_local::error::{Error, ErrorClass, Result};
use hanse_runtime::supervisor::error_chain;
use hanse_server::backup::restore as offline;
use hanse_server::backup_file::{self, BackupError, KeySpace, Passphrase, Summary};
use serde::Deserialize;
use std::io;
use std::path::PathBuf;
use std::sync::Arc;
use tokio::sync::mpsc;

/// Number of chunks that are read ahead of the upload.
const READ_AHEAD_CHUNKS: usize = 4;
/// Maximum number of key spaces listed in an error.
const MAX_LISTED_KEY_SPACES: usize = 8;
/// Columns of the result of an online restore.
const COLUMNS: [&str; 6] = ["TENANT", "KEYS", "LEASES", "BYTES", "HASH", "REVISION"];

/// Options of `backup restore`.
#[derive(Clone, Debug, Args)]
pub(crate) struct RestoreArgs {
    /// Backup file written by `hanse backup create`
    pub(crate) file: PathBuf,
    /// Configuration of the server whose empty data directory is restored (see docs/guides/backup.md)
    #[arg(long, value_name = "FILE", required_unless_present_any = ["check", "tenant", "store_group"])]
    pub(crate) config: Option<PathBuf>,
    /// Only verify the file and show a summary of its contents
    #[arg(long, conflicts_with = "config")]
    pub(crate) check: bool,
    /// Restore this tenant cluster in the running installation, replacing its current data
    #[arg(long, value_name = flags::TENANT, value_parser = flags::parse_name, group = flags::IN_PROJECT)]
    #[arg(conflicts_with_all = ["config", "check"])]
    pub(crate) tenant: Option<String>,
    /// Restore every tenant cluster of this store group in the running installation, replacing their current data
    #[arg(long, value_name = "GROUP", value_parser = flags::parse_name)]
    #[arg(conflicts_with_all = ["config", "check", "tenant"])]
    pub(crate) store_group: Option<String>,
    #[command(flatten)]
    pub(crate) project: ProjectArgs,
    #[command(flatten)]
    pub(crate) passphrase: PassphraseArgs,
    #[command(flatten)]
    pub(crate) output: OutputArgs,
    #[command(flatten)]
    confirm: ConfirmArgs,
}

/// Runs `hanse backup restore`.
pub(crate) async fn restore(app: &App, args: &RestoreArgs) -> Result<()> {
    let passphrase = match &args.passphrase.passphrase_file {
        Some(_) => Some(read_passphrase(&args.passphrase, false)?),
        None if is_encrypted(&args.file)? => Some(read_passphrase(&args.passphrase, false)?),
        None => None,
    };
    let passphrase = passphrase.map(Arc::new);
    if let Some(group) = &args.store_group {
        return restore_group(app, args, group, passphrase).await;
    }
    if let Some(tenant) = &args.tenant {
        return restore_tenant(app, args, tenant, passphrase).await;
    }
    let Some(config) = &args.config else {
        let summary = offline::verify(&args.file, passphrase.as_deref()).map_err(backup_error)?;
        return print_summary(
            &app.output,
            args.output.output,
            &args.file,
            &summary,
            &TenantNames::new(),
        );
    };
    let step = Step::start(app.output, &app.clock, "restore");
    let restored = offline::restore(config, &args.file, passphrase.as_deref()).map_err(backup_error)?;
    step.done(&format!("hash {:016x} matches the backup", restored.summary.hash()));
    for warning in &restored.warnings {
        app.output.note(&format!("warning: {warning}"));
    }
    app.output
        .note("next, run `hanse server recover` here, start this server, and let the others join it");
    if restored.servers.len() > 1 {
        app.output.note(&format!(
            "or, if their [[member]] sections are identical, restore the same file on each of {}, then start them",
            restored.servers.join(", ")
        ));
    }
    print_summary(
        &app.output,
        args.output.output,
        &args.file,
        &restored.summary,
        &TenantNames::new(),
    )
}

/// Restores one tenant's key space into the running installation.
async fn restore_tenant(app: &App, args: &RestoreArgs, name: &str, passphrase: Option<Arc<Passphrase>>) -> Result<()> {
    let project = &args.project.project;
    for name in [project.as_str(), name] {
        check_label(name).map_err(|reason| Error::usage(format!("{name:?} is not a valid name: {reason}")))?;
    }
    let step = Step::start(app.output, &app.clock, "verify");
    let summary = offline::verify(&args.file, passphrase.as_deref()).map_err(backup_error)?;
    step.done("the backup is complete");
    let management = app.management()?;
    let vci = Instance::tenant(&management, project, name).require().await?;
    tenant::require_not_terminating(&vci)?;
    let path = format!("/restore?project={project}&name={name}");

    let Target { tenant: id } = management.fetch(&path).await?;
    check_contains_tenant(args, &summary, name, &id)?;
    let warning = format!(
        "this replaces the objects of {name} with those in the backup; pods, volume claims and other objects that were \
         created later are deleted for good"
    );
    args.confirm.ask(app, &warning, "tenant cluster", name)?;
    let http = member_client(app, &vci.status.store.group).await?;
    let restored = upload(app, &http, args, path, id, passphrase).await?;
    let mut table = Table::new(&COLUMNS);
    table.row(restored.cells(format!("{project}/{name}")));
    app.output.list(args.output.output, &restored, &table)
}

/// Restores the tenant clusters that are in a store group now, and fails afterwards if any of them was left out.
async fn restore_group(app: &App, args: &RestoreArgs, group: &str, passphrase: Option<Arc<Passphrase>>) -> Result<()> {
    let summary = offline::verify(&args.file, passphrase.as_deref()).map_err(backup_error)?;
    let mut tenants = app.management()?.api::<VirtualClusterInstance>().list().await?;
    tenants.retain(|vci| vci.status.store.group == group && !vci.status.has_state_in_cluster());
    if tenants.is_empty() {
        return Err(Error::not_found(format!("no tenant cluster is in store group {group}")));
    }
    let warning = format!(
        "this replaces the objects of every tenant cluster in {group} with those in the backup; pods, volume claims \
         and other objects that were created later are deleted for good"
    );
    args.confirm.ask(app, &warning, "store group", group)?;

    let http = member_client(app, group).await?;
    let (mut table, mut results, mut failures) = (Table::new(&COLUMNS), Vec::new(), Vec::new());
    for vci in &tenants {
        let (project, name, id) = (crate::objects::project(&vci.metadata), vci.name(), &vci.metadata.uid);
        if !summary.spaces.iter().any(|space| space.space.tenant() == id) {
            failures.push(format!("{project}/{name}: it is not in this file"));
            continue;
        }
        let path = format!("/restore?project={project}&name={name}");
        match upload(app, &http, args, path, id.clone(), passphrase.clone()).await {
            Ok(restored) => {
                table.row(restored.cells(format!("{project}/{name}")));
                results.push(restored);
            }
            Err(error) => failures.push(format!("{project}/{name}: {error}")),
        }
    }

    app.output.list(args.output.output, &results, &table)?;
    if failures.is_empty() {
        return Ok(());
    }
    let hint = "restore each of them with --tenant, from a backup that contains it";
    Err(Error::failed(format!("not restored:\n  {}", failures.join("\n  "))).with_hint(hint))
}

/// Returns a client for the leader of `group` if that is regional, because a server keeps the upload on its disk.
async fn member_client(app: &App, group: &str) -> Result<HttpClient> {
    let (mut login, management) = (app.login()?, app.management()?);
    if !group.is_empty() && app.server.is_none() {
        let groups = management.api::<StoreGroup>().list().await?;
        if let Some(regional) = groups.iter().find(|one| one.name() == group && one.spec.is_regional()) {
            let servers = management.api::<Server>().list().await?;
            let leader = servers.iter().find(|server| server.name() == regional.status.leader);
            let no_leader = || Error::failed(format!("store group {group} is not ready: {}", regional.status.message));
            login.server.clone_from(&leader.ok_or_else(no_leader)?.spec.gateway);
        }
    }
    app.http(&login)
}

/// Checks that the backup contains the tenant's key space, before anything is uploaded.
fn check_contains_tenant(args: &RestoreArgs, summary: &Summary, name: &str, id: &str) -> Result<()> {
    let matching = summary.spaces.iter().find(|space| space.space.tenant() == id);
    let (file, project) = (args.file.display(), &args.project.project);
    match matching {
        Some(space) if space.dropped => Err(Error::failed(error_chain(&BackupError::TenantDropped(id.to_owned())))),
        Some(space) if space.closed => Err(Error::failed(error_chain(&BackupError::IncompleteSpace(id.to_owned())))),
        Some(_) => Ok(()),
        None => {
            let message = format!("{file} does not contain the key space of tenant cluster {project}/{name} ({id})");
            let available: Vec<&str> = summary
                .spaces
                .iter()
                .filter(|space| !space.dropped)
                .map(|space| space.space.tenant())
                .filter(|id| !id.is_empty())
                .take(MAX_LISTED_KEY_SPACES)
                .collect();
            let hint = match available.is_empty() {
                true => "it contains no tenant key spaces".to_owned(),
                false => format!(
                    "it contains {}; a tenant cluster that was deleted and recreated has a new key space",
                    available.join(", ")
                ),
            };
            Err(Error::not_found(message).with_hint(hint))
        }
    }
}

/// Uploads the tenant's part of the file, and returns the server's final result.
async fn upload(
    app: &App,
    http: &HttpClient,
    args: &RestoreArgs,
    path: String,
    id: String,
    passphrase: Option<Arc<Passphrase>>,
) -> Result<Served<Restored>> {
    let (sender, chunks) = mpsc::channel(READ_AHEAD_CHUNKS);
    let reader = BackupReader {
        file: args.file.clone(),
        passphrase,
        sender,
    };
    // Use a dedicated thread, because reading, decrypting and sending to the channel all block.
    let thread = std::thread::Builder::new().name("restore".to_owned());
    let thread = thread
        .spawn(move || reader.run(id))
        .map_err(|error| Error::failed(format!("cannot start a thread: {error}")))?;
    let request = HttpRequest {
        method: Method::POST,
        path,
        body: None,
    };
    let mut lines = ProgressParser {
        step: Step::start(app.output, &app.clock, "restore"),
        lines: LineDecoder::default(),
        last: None,
    };
    let mut on_chunk = |chunk: &[u8]| lines.feed_chunk(chunk);
    let sent = http.upload(&request, chunks, &mut on_chunk).await;
    // An error in the file is the root cause of a broken upload, so report it first.
    if let Ok(Err(error)) = thread.join()
        && !matches!(error, BackupError::Io(_))
    {
        return Err(Error::failed(format!(
            "{}: {}",
            args.file.display(),
            error_chain(&error)
        )));
    }
    if let Some(reply) = sent.map_err(with_retry_hint)? {
        return Err(status_error(&http.base().to_string(), &reply));
    }
    lines.finish()
}

/// Adds the hint for a restore whose outcome is unknown.
fn with_retry_hint(error: Error) -> Error {
    error.with_hint("if the tenant cluster does not respond, its key space is still closed: run the same command again")
}

/// Reads the tenant's part of a backup file and sends it to the upload.
struct BackupReader {
    file: PathBuf,
    passphrase: Option<Arc<Passphrase>>,
    sender: mpsc::Sender<io::Result<Bytes>>,
}

impl BackupReader {
    fn run(self, id: String) -> std::result::Result<(), BackupError> {
        let read = self.read(id);
        if let Err(error) = &read {
            let io_error = io::Error::other(error_chain(error));
            // If the receiver is gone, there is no need to deliver the error.
            self.sender.blocking_send(Err(io_error)).ok();
        }
        read
    }

    fn read(&self, id: String) -> std::result::Result<(), BackupError> {
        let file = std::fs::File::open(&self.file).map_err(BackupError::Io)?;
        let input = backup_file::open(io::BufReader::new(file), self.passphrase.as_deref())?;
        backup_file::extract(input, &KeySpace::Tenant(id), &mut |chunk| {
            let closed = |_| BackupError::Io(io::Error::other("the connection was closed"));
            self.sender.blocking_send(Ok(chunk)).map_err(closed)
        })
    }
}

/// The key space that a restore would replace.
#[derive(Deserialize)]
struct Target {
    tenant: String,
}

/// One line of the server's response.
#[derive(Default, Deserialize)]
struct Line {
    bytes: Option<u64>,
    failed: Option<String>,
    restored: Option<Served<Restored>>,
}

#[derive(Deserialize)]
struct Restored {
    keys: u64,
    leases: u64,
    bytes: u64,
    /// The hash in the backup. That of the restored key space differs, because its keys have new revisions.
    #[serde(rename = "backupHash")]
    hash: String,
    revision: i64,
}

impl Restored {
    fn cells(&self, tenant: String) -> Vec<String> {
        let [keys, leases, bytes] = [self.keys, self.leases, self.bytes].map(|number| number.to_string());
        vec![
            tenant,
            keys,
            leases,
            bytes,
            self.hash.clone(),
            self.revision.to_string(),
        ]
    }
}

/// Parses the JSON lines of the server's response: progress updates, then the result.
struct ProgressParser {
    step: Step,
    lines: LineDecoder,
    last: Option<Line>,
}

impl ProgressParser {
    fn feed_chunk(&mut self, chunk: &[u8]) -> Result<()> {
        for line in self.lines.push::<Line>(chunk)? {
            match line.bytes {
                Some(bytes) => self.step.set_status(&format_mib(bytes)),
                None => self.last = Some(line),
            }
        }
        Ok(())
    }

    fn finish(self) -> Result<Served<Restored>> {
        let last = self.last.unwrap_or_default();
        if let Some(reason) = last.failed {
            let message = format!("the key space could not be restored: {reason}");
            return Err(with_retry_hint(Error::failed(message)));
        }
        let Some(restored) = last.restored else {
            let message = "the response ended before the server reported the result of the restore";
            return Err(with_retry_hint(Error::new(ErrorClass::Unreachable, message)));
        };
        self.step.done(&format!("hash {}", restored.hash.as_str()));
        Ok(restored)
    }
}

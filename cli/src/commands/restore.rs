//! `hanse restore`: restores a data directory offline, or one tenant's key space online (docs/design/0011-backup.md).
//!
//! For an online restore, the client verifies the whole file first, decrypts it locally, and uploads only the tenant's
//! part.

use super::backup::{
    PassphraseArgs, TenantNames, backup_error, format_mib, is_encrypted, print_summary, read_passphrase,
};
use crate::app::App;
use crate::client::http::{HttpRequest, Upload};
use crate::client::management::status_error;
use crate::confirm::ConfirmArgs;
use crate::error::{Error, ErrorClass, Result};
use crate::flags::{OutputArgs, ProjectArgs};
use crate::objects;
use crate::output::progress::Step;
use crate::output::table::Table;
use crate::tenant;
use ::http::Method;
use bytes::Bytes;
use clap::Args;
use hanse_api::name::check_label;
use hanse_runtime::supervisor::error_chain;
use hanse_server::backup_file::{self, BackupError, KeySpace, Passphrase, Summary};
use hanse_server::restore as offline;
use serde_json::Value;
use std::io;
use std::path::PathBuf;
use tokio::sync::mpsc;

/// Number of chunks that are read ahead of the upload.
const READ_AHEAD_CHUNKS: usize = 4;
/// Maximum length of a line in the server's response.
const MAX_LINE_BYTES: usize = 64 * 1024;
/// Maximum number of key spaces listed in an error.
const MAX_LISTED_KEY_SPACES: usize = 8;

/// Options of `restore`.
#[derive(Clone, Debug, Args)]
pub(crate) struct RestoreArgs {
    /// Backup file written by `hanse backup`
    pub(crate) file: PathBuf,
    /// Configuration of the server whose empty data directory is restored (see docs/guides/backup.md)
    #[arg(long, value_name = "FILE", required_unless_present_any = ["check", "tenant"])]
    pub(crate) config: Option<PathBuf>,
    /// Only verify the file and show a summary of its contents
    #[arg(long, conflicts_with = "config")]
    pub(crate) check: bool,
    /// Restore this tenant cluster in the running installation, replacing its current data
    #[arg(long, value_name = "NAME", conflicts_with_all = ["config", "check"])]
    pub(crate) tenant: Option<String>,
    #[command(flatten)]
    pub(crate) project: ProjectArgs,
    #[command(flatten)]
    pub(crate) passphrase: PassphraseArgs,
    #[command(flatten)]
    pub(crate) output: OutputArgs,
    #[command(flatten)]
    confirm: ConfirmArgs,
}

/// Runs `hanse restore`.
pub(crate) async fn restore(app: &App, args: &RestoreArgs) -> Result<()> {
    let passphrase = match &args.passphrase.passphrase_file {
        Some(_) => Some(read_passphrase(&args.passphrase, false)?),
        None if is_encrypted(&args.file)? => Some(read_passphrase(&args.passphrase, false)?),
        None => None,
    };
    if let Some(tenant) = &args.tenant {
        return restore_tenant(app, args, tenant, passphrase).await;
    }
    let Some(config) = &args.config else {
        let summary = offline::verify(&args.file, passphrase.as_ref()).map_err(backup_error)?;
        return print_summary(
            &app.output,
            args.output.output,
            &args.file,
            &summary,
            &TenantNames::new(),
        );
    };
    let step = Step::start(app.output, &app.clock, "restore");
    let restored = offline::restore(config, &args.file, passphrase.as_ref()).map_err(backup_error)?;
    step.done(&format!("hash {:016x} matches the backup", restored.summary.hash()));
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
async fn restore_tenant(app: &App, args: &RestoreArgs, name: &str, passphrase: Option<Passphrase>) -> Result<()> {
    let project = &args.project.project;
    for name in [project.as_str(), name] {
        check_label(name).map_err(|reason| Error::usage(format!("{name:?} is not a valid name: {reason}")))?;
    }
    let step = Step::start(app.output, &app.clock, "verify");
    let summary = offline::verify(&args.file, passphrase.as_ref()).map_err(backup_error)?;
    step.done("the backup is complete");
    let management = app.management()?;
    tenant::require_not_terminating(&tenant::require(&management, project, name).await?)?;
    let path = format!("/restore?project={project}&name={name}");
    // The tenant cluster exists, so a 404 means that the server lacks this endpoint.
    let target: Value = management.fetch(&path).await.map_err(|error| match error.kind() {
        ErrorClass::NotFound => Error::failed(
            "this server cannot restore a single tenant cluster: upgrade all servers to a version that supports it",
        ),
        _ => error,
    })?;
    let id = objects::text(&target, "/tenant").to_owned();
    check_contains_tenant(args, &summary, (project, name), &id)?;
    let warning = format!(
        "this replaces the objects of {name} with those in the backup; pods, volume claims and other objects that were \
         created later are deleted for good"
    );
    args.confirm.ask(app, &warning, "tenant cluster", name)?;
    let restored = upload(app, args, path, id, passphrase).await?;
    if app.output.print_document(args.output.output, &restored)? {
        return Ok(());
    }
    let mut table = Table::new(&["TENANT", "KEYS", "LEASES", "BYTES", "HASH", "REVISION"]);
    let text = |field: &str| match &restored[field] {
        Value::String(text) => text.clone(),
        other => other.to_string(),
    };
    let mut row = vec![format!("{project}/{name}")];
    row.extend(["keys", "leases", "bytes", "hash", "revision"].map(text));
    table.row(row);
    app.output.print(&table.render(app.output.out))
}

/// Checks that the backup contains the tenant's key space, before anything is uploaded.
fn check_contains_tenant(args: &RestoreArgs, summary: &Summary, (project, name): (&str, &str), id: &str) -> Result<()> {
    let matching = summary.spaces.iter().find(|space| space.space.tenant() == id);
    let file = args.file.display();
    match matching {
        Some(space) if space.dropped => Err(Error::failed(error_chain(&BackupError::TenantDropped(id.to_owned())))),
        Some(_) => Ok(()),
        None => {
            let message = format!("{file} does not contain the key space of tenant cluster {project}/{name} ({id})");
            let available: Vec<&str> = summary.spaces.iter().map(|space| space.space.tenant()).collect();
            let available: Vec<&str> = available
                .into_iter()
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
    args: &RestoreArgs,
    path: String,
    id: String,
    passphrase: Option<Passphrase>,
) -> Result<Value> {
    let http = app.http(&app.login()?)?;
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
        buffer: Vec::new(),
        last: None,
    };
    let mut on_chunk = |chunk: &[u8]| lines.feed_chunk(chunk);
    let sent = http.upload(&request, Upload::new(chunks), &mut on_chunk).await;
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
    passphrase: Option<Passphrase>,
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
        let input = backup_file::open(io::BufReader::new(file), self.passphrase.as_ref())?;
        backup_file::extract(input, &KeySpace::Tenant(id), &mut |chunk| {
            let closed = |_| BackupError::Io(io::Error::other("the connection was closed"));
            self.sender.blocking_send(Ok(chunk)).map_err(closed)
        })
    }
}

/// Parses the JSON lines of the server's response: progress updates, then the result.
struct ProgressParser {
    step: Step,
    buffer: Vec<u8>,
    last: Option<Value>,
}

impl ProgressParser {
    fn feed_chunk(&mut self, chunk: &[u8]) -> Result<()> {
        self.buffer.extend_from_slice(chunk);
        while let Some(end) = self.buffer.iter().position(|byte| *byte == b'\n') {
            let line: Vec<u8> = self.buffer.drain(..=end).collect();
            let value: Value = serde_json::from_slice(&line)
                .map_err(|error| Error::failed(format!("cannot decode the server's response: {error}")))?;
            match value["bytes"].as_u64() {
                Some(bytes) => self.step.set_status(&format_mib(bytes)),
                None => self.last = Some(value),
            }
        }
        match self.buffer.len() > MAX_LINE_BYTES {
            true => Err(Error::failed("cannot decode the server's response: a line is too long")),
            false => Ok(()),
        }
    }

    fn finish(self) -> Result<Value> {
        let Some(mut last) = self.last else {
            let message = "the response ended before the server reported the result of the restore";
            return Err(with_retry_hint(Error::new(ErrorClass::Unreachable, message)));
        };
        if let Some(reason) = last["failed"].as_str() {
            let message = format!("the key space could not be restored: {reason}");
            return Err(with_retry_hint(Error::failed(message)));
        }
        let restored = last["restored"].take();
        self.step.done(&format!("hash {}", objects::text(&restored, "/hash")));
        Ok(restored)
    }
}

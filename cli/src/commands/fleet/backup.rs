//! `hanse backup create`: writes the contents of the store to a file (docs/design/backups.md).
//!
//! The client encrypts the file, so the passphrase never leaves this machine.

use crate::app::App;
use crate::client::http::HttpRequest;
use crate::client::management::status_error;
use crate::flags::{self, OutputArgs, ProjectArgs};
use crate::objects;
use crate::output::progress::{Step, format_mib};
use crate::output::table::Table;
use crate::output::{Format, Output, secret};
use crate::tenant::Instance;
use clap::Args;
use hanse_api::name::check_label;
use hanse_api::tenants::VirtualClusterInstance;
use hanse_base::rate_limiter::RateLimiter;
use hanse_base::supervisor::error_chain;
use hanse_local::error::{Error, ErrorClass, Result};
use hanse_local::files;
use hanse_server::ServerError;
use hanse_server::backup::restore;
use hanse_server::backup_file::{BackupError, EncryptingWriter, Passphrase, SpaceSummary, Summary, encrypt};
use serde_json::{Value, json};
use std::collections::BTreeMap;
use std::fs::{self, File, OpenOptions};
use std::io::{self, BufWriter, IsTerminal as _, Write};
use std::os::unix::fs::OpenOptionsExt as _;
use std::path::{Path, PathBuf};

/// Number of bytes between progress updates.
const PROGRESS_INTERVAL_BYTES: u64 = 1 << 20;

/// Options of `backup create`.
#[derive(Clone, Debug, Args)]
pub(crate) struct BackupArgs {
    /// Output file, which must not exist
    pub(crate) file: PathBuf,
    /// Back up only the key space of this tenant cluster
    #[arg(long, value_name = flags::TENANT, value_parser = flags::parse_name, group = flags::IN_PROJECT)]
    pub(crate) tenant: Option<String>,
    #[command(flatten)]
    pub(crate) project: ProjectArgs,
    /// Back up this regional store group, which the backup of the installation does not contain
    #[arg(long, value_name = "GROUP", value_parser = flags::parse_name, conflicts_with = "tenant")]
    pub(crate) store_group: Option<String>,
    /// Limit the transfer rate, in MiB per second, to reduce the impact on tenants
    #[arg(long, value_name = "MIB", value_parser = clap::value_parser!(u32).range(1..=100_000))]
    pub(crate) rate: Option<u32>,
    #[command(flatten)]
    pub(crate) encryption: EncryptionArgs,
    #[command(flatten)]
    pub(crate) output: OutputArgs,
}

/// Source of the passphrase. It is never accepted as a command-line argument.
#[derive(Clone, Debug, Args)]
pub(crate) struct PassphraseArgs {
    /// File with the passphrase (mode 0600), or - for standard input
    #[arg(long, value_name = "FILE")]
    pub(crate) passphrase_file: Option<PathBuf>,
}

/// Encryption of a new backup file.
#[derive(Clone, Debug, Args)]
pub(crate) struct EncryptionArgs {
    #[command(flatten)]
    passphrase: PassphraseArgs,
    /// Encrypt the file with a passphrase from --passphrase-file or a prompt (the default)
    #[arg(long, overrides_with = "no_encrypt")]
    encrypt: bool,
    /// Write the file without a passphrase; everything but Secrets and sealed objects is then readable
    #[arg(long, conflicts_with = "passphrase_file")]
    no_encrypt: bool,
}

impl EncryptionArgs {
    /// Returns the passphrase, or `None` if the caller has opted out.
    pub(crate) fn passphrase(&self) -> Result<Option<Passphrase>> {
        if self.no_encrypt {
            return Ok(None);
        }
        if !self.encrypt && self.passphrase.passphrase_file.is_none() && !io::stdin().is_terminal() {
            return Err(
                Error::usage("a backup is encrypted, but there is no terminal to ask for its passphrase")
                    .with_hint("pass --passphrase-file FILE, or --no-encrypt for an unencrypted file"),
            );
        }
        read_passphrase(&self.passphrase, true).map(Some)
    }
}

/// Runs `hanse backup create`.
pub(crate) async fn backup(app: &App, args: &BackupArgs) -> Result<()> {
    check_new_file(&args.file)?;
    let tenants = tenant_names(app, args).await?;
    let passphrase = args.encryption.passphrase()?;

    let mut partial = PartialFile::create(&args.file)?;
    let sink = partial.sink(passphrase.as_ref())?;
    download(app, args, sink).await?;
    partial.sync()?;

    // Verify the data on disk before giving the file its final name.
    let mut step = Step::start(app.output, &app.clock, "verify");
    let summary = restore::verify(&partial.path, passphrase.as_ref()).map_err(backup_error)?;
    step.set_status(&format!("hash {:016x}", summary.hash()));
    partial.persist(&args.file)?;
    step.done("read back from disk and complete");

    print_summary(&app.output, args.output.output, &args.file, &summary, &tenants)
}

fn exists_error(path: &Path) -> Error {
    Error::new(ErrorClass::Conflict, format!("{} already exists", path.display()))
        .with_hint("choose another file name, or move the existing file")
}

/// Checks that the file is new and its directory exists, before contacting the server or prompting the user.
pub(crate) fn check_new_file(file: &Path) -> Result<()> {
    if file.exists() {
        return Err(exists_error(file));
    }

    let directory = match file.parent() {
        Some(directory) if !directory.as_os_str().is_empty() => directory,
        _ => return Ok(()),
    };
    if directory.is_dir() {
        return Ok(());
    }

    let reason = if directory.exists() {
        "is not a directory"
    } else {
        "does not exist"
    };
    let message = format!("cannot write {}: {} {reason}", file.display(), directory.display());
    Err(Error::usage(message).with_hint("create the directory first, or choose a file in an existing one"))
}

/// Map from key space ID to the `project/name` of a tenant cluster.
pub(crate) type TenantNames = BTreeMap<String, String>;

/// Fetches the names of the tenant clusters, so that the summary can show them. Fails if the requested one does not
/// exist.
async fn tenant_names(app: &App, args: &BackupArgs) -> Result<TenantNames> {
    let management = app.management()?;
    let instances = match &args.tenant {
        Some(name) => vec![
            Instance::tenant(&management, &args.project.project, name)
                .require()
                .await?,
        ],
        None => management.api::<VirtualClusterInstance>().list().await?,
    };
    let named = instances.iter().map(|vci| {
        let project = objects::project(&vci.metadata);
        (vci.metadata.uid.clone(), format!("{project}/{}", vci.name()))
    });
    Ok(named.collect())
}

pub(crate) fn backup_error(error: ServerError) -> Error {
    let message = error_chain(&error);
    match &error {
        ServerError::Backup {
            source: BackupError::NeedsPassphrase | BackupError::WrongPassphrase | BackupError::ShortPassphrase,
            ..
        } => Error::new(ErrorClass::Denied, message)
            .with_hint("provide the passphrase with --passphrase-file FILE or at the prompt"),
        ServerError::Config(_) | ServerError::Restore(_) => Error::usage(message),
        _ => Error::failed(message),
    }
}

fn backup_request(args: &BackupArgs) -> Result<HttpRequest> {
    if let Some(group) = &args.store_group {
        return Ok(HttpRequest::get(format!("/backup?storeGroup={group}")));
    }
    let Some(tenant) = &args.tenant else {
        return Ok(HttpRequest::get("/backup"));
    };
    let project = &args.project.project;
    for name in [project, tenant] {
        check_label(name).map_err(|reason| Error::usage(format!("{name:?} is not a valid name: {reason}")))?;
    }
    Ok(HttpRequest::get(format!("/backup?project={project}&name={tenant}")))
}

/// Downloads the backup into `sink`.
async fn download(app: &App, args: &BackupArgs, mut sink: BackupWriter) -> Result<()> {
    let call = backup_request(args)?;
    let file = args.file.as_path();
    let limiter = args
        .rate
        .map(|mib| RateLimiter::new(u64::from(mib) << 20, app.clock.mono()));
    let http = app.http(&app.login()?)?;

    let mut step = Step::start(app.output, &app.clock, "backup");
    let mut bytes = 0u64;
    let mut reported = 0u64;
    let interactive = app.output.interactive;
    let received = http
        .download(&call, limiter, &mut |chunk: &[u8]| {
            bytes += chunk.len() as u64;
            if interactive && bytes - reported >= PROGRESS_INTERVAL_BYTES {
                reported = bytes;
                step.set_status(&format_mib(bytes));
            }
            sink.write_all(chunk).map_err(|error| Error::io("write", file, &error))
        })
        .await;

    if let Some(reply) = received? {
        return Err(status_error(&http.base().to_string(), &reply));
    }
    sink.finish().map_err(|error| Error::io("write", file, &error))?;
    step.done(&format_mib(bytes));
    Ok(())
}

/// Temporary file that gets its final name only when it is complete. It is removed on drop otherwise.
pub(crate) struct PartialFile {
    path: PathBuf,
    persisted: bool,
}

/// Writer for a plain or encrypted backup.
pub(crate) enum BackupWriter {
    Plain(BufWriter<File>),
    Encrypted(Box<EncryptingWriter<BufWriter<File>>>),
}

impl PartialFile {
    pub(crate) fn create(file: &Path) -> Result<Self> {
        let mut name = file.file_name().unwrap_or_default().to_os_string();
        name.push(format!(".{}.part", std::process::id()));
        Ok(Self {
            path: file.with_file_name(name),
            persisted: false,
        })
    }

    pub(crate) fn sink(&mut self, passphrase: Option<&Passphrase>) -> Result<BackupWriter> {
        let file = OpenOptions::new()
            .create_new(true)
            .write(true)
            .mode(files::PRIVATE)
            .open(&self.path)
            .map_err(|error| Error::io("create", &self.path, &error))?;
        let file = BufWriter::new(file);
        match passphrase {
            None => Ok(BackupWriter::Plain(file)),
            Some(passphrase) => encrypt(file, passphrase)
                .map(|writer| BackupWriter::Encrypted(Box::new(writer)))
                .map_err(|error| Error::usage(error_chain(&error))),
        }
    }

    pub(crate) fn sync(&self) -> Result<()> {
        let synced = File::open(&self.path).and_then(|file| file.sync_all());
        synced.map_err(|error| Error::io("sync", &self.path, &error))
    }

    /// Gives the file its final name. Fails if that name exists.
    pub(crate) fn persist(&mut self, file: &Path) -> Result<()> {
        fs::hard_link(&self.path, file).map_err(|error| match error.kind() {
            io::ErrorKind::AlreadyExists => exists_error(file),
            _ => Error::io("create", file, &error),
        })?;
        files::sync_dir(file)?;
        files::remove(&self.path)?;
        self.persisted = true;
        Ok(())
    }
}

impl Drop for PartialFile {
    fn drop(&mut self) {
        if !self.persisted {
            // Cleanup is best effort: the original error is the one to report.
            let _removed = fs::remove_file(&self.path).is_ok();
        }
    }
}

impl BackupWriter {
    pub(crate) fn write_all(&mut self, bytes: &[u8]) -> io::Result<()> {
        match self {
            Self::Plain(file) => file.write_all(bytes),
            Self::Encrypted(file) => file.write_all(bytes),
        }
    }

    pub(crate) fn finish(self) -> io::Result<()> {
        let mut file = match self {
            Self::Plain(file) => file,
            Self::Encrypted(file) => file.finish()?,
        };
        file.flush()
    }
}

/// Returns true if the file's header marks it as encrypted.
pub(crate) fn is_encrypted(path: &Path) -> Result<bool> {
    let mut start = [0; 8];
    let mut file = File::open(path).map_err(|error| Error::io("open", path, &error))?;
    Ok(io::Read::read_exact(&mut file, &mut start).is_ok() && hanse_server::backup_file::is_encrypted(start))
}

pub(crate) fn read_passphrase(args: &PassphraseArgs, confirm: bool) -> Result<Passphrase> {
    let text = match &args.passphrase_file {
        Some(path) if path == Path::new("-") => secret::from_stdin("the passphrase")?,
        Some(path) => secret::from_file("the passphrase", path)?,
        None => {
            let first = secret::prompt("Passphrase")?;
            if confirm && *secret::prompt("Confirm passphrase")? != *first {
                return Err(Error::usage("the passphrases do not match"));
            }
            first
        }
    };
    Ok(Passphrase::new(text))
}

/// Warns about the data that a file does not have.
pub(super) fn note_missing_data(output: &Output, summary: &Summary, tenants: &TenantNames) {
    for space in summary.spaces.iter().filter(|space| space.closed) {
        let tenant = tenant_of(space, tenants).unwrap_or(name(space));
        output.note(&format!(
            "warning: this file lacks the data of {tenant}, which was waiting for a restore"
        ));
    }
    for group in &summary.header.omitted_groups {
        output.note(&format!(
            "warning: this file does not contain store group {group}, which has its own backups (--store-group {group})"
        ));
    }
}

pub(crate) fn print_summary(
    output: &Output,
    format: Format,
    file: &Path,
    summary: &Summary,
    tenants: &TenantNames,
) -> Result<()> {
    note_missing_data(output, summary, tenants);
    if output.print_document(format, &document(file, summary, tenants))? {
        return Ok(());
    }
    let mut table = Table::new(&["TENANT", "KEY SPACE", "KEYS", "LEASES", "BYTES", "HASH"]);
    // A dropped key space is only the record that fences late writes to a purged tenant or a finished restore.
    for space in summary.spaces.iter().filter(|space| !space.dropped) {
        table.row(vec![
            tenant_of(space, tenants).unwrap_or_default().to_owned(),
            name(space).to_owned(),
            space.keys.to_string(),
            space.leases.to_string(),
            space.bytes.to_string(),
            format!("{:016x}", space.hash),
        ]);
    }
    output.print(&table.render(output.out))
}

fn name(space: &SpaceSummary) -> &str {
    match space.space.tenant() {
        "" => "registry",
        tenant => tenant,
    }
}

/// Returns the `project/name` of the tenant cluster that owns the key space.
fn tenant_of<'a>(space: &SpaceSummary, tenants: &'a TenantNames) -> Option<&'a str> {
    tenants.get(space.space.tenant()).map(String::as_str)
}

fn document(file: &Path, summary: &Summary, tenants: &TenantNames) -> Value {
    let spaces: Vec<Value> = summary
        .spaces
        .iter()
        .map(|space| {
            json!({
                "keySpace": name(space),
                "tenant": tenant_of(space, tenants),
                "dropped": space.dropped,
                "closed": space.closed,
                "keys": space.keys,
                "leases": space.leases,
                "bytes": space.bytes,
                "hash": format!("{:016x}", space.hash),
            })
        })
        .collect();

    json!({
        "file": file.display().to_string(),
        "takenAtMillis": summary.header.taken_at_millis,
        "program": summary.header.program,
        "keys": summary.keys(),
        "bytes": summary.bytes(),
        "hash": format!("{:016x}", summary.hash()),
        "spaces": spaces,
        "omittedStoreGroups": summary.header.omitted_groups,
    })
}

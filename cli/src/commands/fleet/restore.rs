//! `hanse backup restore`: restores tenant clusters in a running installation (docs/design/backups.md).
//!
//! The client verifies the whole file first, decrypts it locally, and uploads only the tenant's part. It then follows
//! the restore like that of a snapshot.

use super::backup::{PassphraseArgs, TenantNames, backup_error, is_encrypted, print_summary, read_passphrase};
use crate::app::App;
use crate::client::ManagementClient;
use crate::client::http::{HttpClient, HttpRequest};
use crate::commands::services::snapshot_restore::wait_for_data;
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
use hanse_base::supervisor::error_chain;
use hanse_local::error::{Error, Result};
use hanse_server::backup::restore as offline;
use hanse_server::backup_file::{self, BackupError, KeySpace, Passphrase, SpaceSummary, Summary};
use serde::{Deserialize, Serialize};
use std::io;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;
use tokio::sync::mpsc;

/// Number of chunks that are read ahead of the upload.
const READ_AHEAD_CHUNKS: usize = 4;
/// Maximum number of key spaces listed in an error.
const MAX_LISTED_KEY_SPACES: usize = 8;
/// Columns of the result of an online restore.
const COLUMNS: [&str; 4] = ["TENANT", "KEYS", "BYTES", "HASH"];
/// Interval between updates of an upload's progress.
const PROGRESS_INTERVAL: Duration = Duration::from_millis(500);
/// Time to wait for a restore after its upload.
const RESTORE_TIMEOUT: Duration = Duration::from_secs(3600);

/// Options of `backup restore`.
#[derive(Clone, Debug, Args)]
pub(crate) struct RestoreArgs {
    /// Backup file written by `hanse backup create`
    pub(crate) file: PathBuf,
    /// Only verify the file and show a summary of its contents
    #[arg(long, required_unless_present_any = ["tenant", "store_group"])]
    pub(crate) check: bool,
    /// Restore this tenant cluster in the running installation, replacing its current data
    #[arg(long, value_name = flags::TENANT, value_parser = flags::parse_name, group = flags::IN_PROJECT)]
    #[arg(conflicts_with = "check")]
    pub(crate) tenant: Option<String>,
    /// Restore every tenant cluster of this store group in the running installation, replacing their current data
    #[arg(long, value_name = "GROUP", value_parser = flags::parse_name)]
    #[arg(conflicts_with_all = ["check", "tenant"])]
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
    let passphrase = if args.passphrase.passphrase_file.is_some() || is_encrypted(&args.file)? {
        Some(Arc::new(read_passphrase(&args.passphrase, false)?))
    } else {
        None
    };

    if let Some(group) = &args.store_group {
        return restore_group(app, args, group, passphrase).await;
    }
    if let Some(tenant) = &args.tenant {
        return restore_tenant(app, args, tenant, passphrase).await;
    }

    let summary = offline::verify(&args.file, passphrase.as_deref()).map_err(backup_error)?;
    print_summary(
        &app.output,
        args.output.output,
        &args.file,
        &summary,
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
    let instance = Instance::tenant(&management, project, name);
    let vci = instance.require().await?;
    tenant::require_not_terminating(&vci)?;

    let Target { tenant: id } = management.fetch(&restore_path(instance)).await?;
    let space = find_key_space(args, &summary, name, &id)?;
    let warning = format!(
        "this replaces the objects of {name} with those in the backup; pods, volume claims and other objects that were \
         created later are deleted for good"
    );
    args.confirm.ask(app, &warning, "tenant cluster", name)?;

    let http = member_client(app, &vci.status.store.group).await?;
    let restored = import(app, &http, args, instance, space, passphrase).await?;

    let mut table = Table::new(&COLUMNS);
    table.row(restored.cells(format!("{project}/{name}")));
    app.output.list(args.output.output, &restored, &table)
}

/// Restores the tenant clusters that are in a store group now, and fails afterwards if any of them was left out.
async fn restore_group(app: &App, args: &RestoreArgs, group: &str, passphrase: Option<Arc<Passphrase>>) -> Result<()> {
    let summary = offline::verify(&args.file, passphrase.as_deref()).map_err(backup_error)?;
    let management = app.management()?;
    let mut tenants = management.api::<VirtualClusterInstance>().list().await?;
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
    let mut table = Table::new(&COLUMNS);
    let mut results = Vec::new();
    let mut failures = Vec::new();
    for vci in &tenants {
        let project = crate::objects::project(&vci.metadata);
        let name = vci.name();
        let id = &vci.metadata.uid;
        let Some(space) = summary.spaces.iter().find(|space| space.space.tenant() == id) else {
            failures.push(format!("{project}/{name}: it is not in this file"));
            continue;
        };

        let instance = Instance::tenant(&management, project, name);
        match import(app, &http, args, instance, space, passphrase.clone()).await {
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

/// Returns a client for the leader of `group` if that is regional, so that the data goes straight to its region.
async fn member_client(app: &App, group: &str) -> Result<HttpClient> {
    let mut login = app.login()?;
    let management = app.management()?;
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

/// Returns the tenant's key space in the backup, if it can be restored.
fn find_key_space<'a>(args: &RestoreArgs, summary: &'a Summary, name: &str, id: &str) -> Result<&'a SpaceSummary> {
    if let Some(space) = summary.spaces.iter().find(|space| space.space.tenant() == id) {
        if space.dropped {
            return Err(Error::failed(error_chain(&BackupError::TenantDropped(id.to_owned()))));
        }
        if space.closed {
            return Err(Error::failed(error_chain(&BackupError::IncompleteSpace(id.to_owned()))));
        }
        return Ok(space);
    }

    let available: Vec<&str> = summary
        .spaces
        .iter()
        .filter(|space| !space.dropped)
        .map(|space| space.space.tenant())
        .filter(|id| !id.is_empty())
        .take(MAX_LISTED_KEY_SPACES)
        .collect();
    let hint = if available.is_empty() {
        "it contains no tenant key spaces".to_owned()
    } else {
        format!(
            "it contains {}; a tenant cluster that was deleted and recreated has a new key space",
            available.join(", ")
        )
    };

    let file = args.file.display();
    let project = &args.project.project;
    let message = format!("{file} does not contain the key space of tenant cluster {project}/{name} ({id})");
    Err(Error::not_found(message).with_hint(hint))
}

fn restore_path(instance: Instance<'_>) -> String {
    format!("/restore?project={}&name={}", instance.project, instance.name)
}

/// Uploads the key space `space` of the file through `http`, and waits until the tenant cluster has its data.
async fn import(
    app: &App,
    http: &HttpClient,
    args: &RestoreArgs,
    instance: Instance<'_>,
    space: &SpaceSummary,
    passphrase: Option<Arc<Passphrase>>,
) -> Result<Restored> {
    let mut step = Step::start(app.output, &app.clock, &format!("restoring {}", instance.name));
    let id = space.space.tenant().to_owned();
    let accepted = Box::pin(upload(&mut step, http, args, restore_path(instance), id, passphrase)).await?;
    Box::pin(wait_for_data(instance, &mut step, RESTORE_TIMEOUT, &accepted.id)).await?;

    let restored = Restored {
        keys: space.keys,
        bytes: space.bytes,
        backup_hash: format!("{:016x}", space.hash),
    };
    step.done(&format!("hash {}", restored.backup_hash));
    Ok(restored)
}

/// Uploads the key space `id` of the file, and shows the progress in `step`.
async fn upload(
    step: &mut Step,
    http: &HttpClient,
    args: &RestoreArgs,
    path: String,
    id: String,
    passphrase: Option<Arc<Passphrase>>,
) -> Result<Accepted> {
    let (sender, chunks) = mpsc::channel(READ_AHEAD_CHUNKS);
    let sent_bytes = Arc::new(AtomicU64::new(0));
    let reader = BackupReader {
        file: args.file.clone(),
        passphrase,
        sender,
        sent_bytes: Arc::clone(&sent_bytes),
    };
    // Use a dedicated thread, because reading, decrypting and sending to the channel all block.
    let thread = std::thread::Builder::new()
        .name("restore".to_owned())
        .spawn(move || reader.run(id))
        .map_err(|error| Error::failed(format!("cannot start a thread: {error}")))?;

    let request = HttpRequest {
        method: Method::POST,
        path,
        body: None,
    };
    let sent = tokio::select! {
        sent = http.upload(&request, chunks) => sent,
        never = show_progress(step, &sent_bytes) => match never {},
    };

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

    let reply = sent.map_err(|error| error.with_hint("it is safe to run the same command again"))?;
    let server = ManagementClient::new(http.clone());
    server.parse(&server.check_status(reply)?)
}

async fn show_progress(step: &mut Step, sent_bytes: &AtomicU64) -> std::convert::Infallible {
    loop {
        step.clock().sleep(PROGRESS_INTERVAL).await;
        step.set_status(&format!("uploaded {}", format_mib(sent_bytes.load(Ordering::Relaxed))));
    }
}

/// Reads the tenant's part of a backup file and sends it to the upload.
struct BackupReader {
    file: PathBuf,
    passphrase: Option<Arc<Passphrase>>,
    sender: mpsc::Sender<io::Result<Bytes>>,
    sent_bytes: Arc<AtomicU64>,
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
            self.sent_bytes.fetch_add(chunk.len() as u64, Ordering::Relaxed);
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

/// The response to an upload.
#[derive(Deserialize)]
struct Accepted {
    /// ID of the restore.
    id: String,
}

/// What the backup has of a tenant cluster that was restored from it.
#[derive(Serialize)]
#[serde(rename_all = "camelCase")]
struct Restored {
    keys: u64,
    bytes: u64,
    backup_hash: String,
}

impl Restored {
    fn cells(&self, tenant: String) -> Vec<String> {
        vec![
            tenant,
            self.keys.to_string(),
            self.bytes.to_string(),
            self.backup_hash.clone(),
        ]
    }
}

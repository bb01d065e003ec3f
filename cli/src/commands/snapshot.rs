//! `hanse snapshot`: takes, lists and deletes the snapshots of tenant clusters.

use super::backup::format_mib;
use super::snapshot_restore::{SnapshotRestoreArgs, restore};
use crate::app::App;
use crate::client::ManagementClient;
use crate::confirm::ConfirmArgs;
use crate::error::{Error, ErrorClass, Result};
use crate::flags::{OutputArgs, ProjectArgs, TimeoutArgs};
use crate::objects::{self, text};
use crate::output::Format;
use crate::output::progress::{Step, age, format_duration};
use crate::output::table::Table;
use crate::tenant;
use clap::{Args, Subcommand};
use hanse_api::Timestamp;
use hanse_api::kinds::{PROJECT_SECRETS, SNAPSHOTS, VIRTUAL_CLUSTER_INSTANCES};
use hanse_api::name::{check_label, project_namespace};
use hanse_api::resources::snapshot::{CONDITION_SCHEDULED_SNAPSHOTS, SnapshotPhase};
use hanse_api::resources::{Snapshot, VirtualClusterInstance};
use hanse_api::snapshots::name_prefix;
use hanse_api::tenant_config::TenantConfig;
use serde_json::{Value, json};
use std::time::Duration;

/// Shortest and longest interval between checks of a snapshot.
const POLL_INTERVAL: (Duration, Duration) = (Duration::from_millis(20), Duration::from_secs(1));

/// The subcommands of `snapshot`.
#[derive(Debug, Subcommand)]
pub(crate) enum SnapshotCommand {
    /// Take a snapshot of all objects in a tenant cluster, without waking or pausing it
    Create(CreateArgs),
    /// List snapshots, including those of deleted tenant clusters
    #[command(visible_alias = "ls")]
    List(ListArgs),
    /// Replace the objects of a tenant cluster with those in a snapshot, or clone it
    Restore(SnapshotRestoreArgs),
    /// Delete snapshots and their files
    Delete(DeleteArgs),
}

/// Options of `snapshot create`.
#[derive(Debug, Args)]
pub(crate) struct CreateArgs {
    /// Name of the tenant cluster
    tenant: String,
    /// Name of the snapshot [default: the tenant cluster's name and the time]
    snapshot: Option<String>,
    #[command(flatten)]
    project: ProjectArgs,
    /// Note to show in the list of snapshots
    #[arg(long, value_name = "TEXT")]
    description: Option<String>,
    /// Do not wait for the snapshot to complete
    #[arg(long)]
    no_wait: bool,
    #[command(flatten)]
    timeout: TimeoutArgs,
    #[command(flatten)]
    output: OutputArgs,
}

/// Options of `snapshot list`.
#[derive(Debug, Args)]
pub(crate) struct ListArgs {
    /// Name of the tenant cluster [default: all in the project]
    tenant: Option<String>,
    #[command(flatten)]
    project: ProjectArgs,
    #[command(flatten)]
    output: OutputArgs,
}

/// Options of `snapshot delete`.
#[derive(Debug, Args)]
pub(crate) struct DeleteArgs {
    /// Name of the tenant cluster
    tenant: String,
    /// Names of the snapshots
    #[arg(required = true, value_name = "SNAPSHOT")]
    snapshots: Vec<String>,
    #[command(flatten)]
    project: ProjectArgs,
    /// Do not wait for the files to be deleted
    #[arg(long)]
    no_wait: bool,
    #[command(flatten)]
    timeout: TimeoutArgs,
    #[command(flatten)]
    confirm: ConfirmArgs,
}

/// Runs a subcommand of `snapshot`.
pub(crate) async fn snapshot(app: &App, command: &SnapshotCommand) -> Result<()> {
    match command {
        SnapshotCommand::Create(args) => create(app, args).await,
        SnapshotCommand::List(args) => list(app, args).await,
        SnapshotCommand::Restore(args) => Box::pin(restore(app, args)).await,
        SnapshotCommand::Delete(args) => delete(app, args).await,
    }
}

async fn create(app: &App, args: &CreateArgs) -> Result<()> {
    let (management, project, tenant) = (app.management()?, &args.project.project, &args.tenant);
    let instance = tenant::require(&management, project, tenant).await?;
    let mut spec = json!({ "tenant": tenant, "tenantUID": text(&instance, "/metadata/uid") });
    objects::set_optional(&mut spec, "description", args.description.clone());
    let metadata = match &args.snapshot {
        Some(name) => json!({ "name": name }),
        None => json!({ "generateName": name_prefix(tenant, app.clock.wall()) }),
    };
    let object =
        json!({ "apiVersion": SNAPSHOTS.api_version(), "kind": SNAPSHOTS.kind, "metadata": metadata, "spec": spec });
    let mut snapshot: Snapshot = management
        .create(&SNAPSHOTS, Some(&project_namespace(project)), &object)
        .await?;
    let name = snapshot.metadata.name.clone();
    if !args.no_wait {
        let mut step = Step::start(app.output, &app.clock, &format!("taking a snapshot of {tenant}"));
        while !snapshot.status.phase.is_finished() {
            let latest = poll(&management, &snapshot, &step, args.timeout).await?;
            snapshot =
                latest.ok_or_else(|| Error::failed(format!("snapshot {name} was deleted before it completed")))?;
            match (snapshot.status.phase, snapshot.status.bytes) {
                (SnapshotPhase::Pending, _) if step.elapsed() > POLL_INTERVAL.1 => step.set_status("queued"),
                (SnapshotPhase::Running, bytes @ 1..) => step.set_status(&format!("{} so far", format_mib(bytes))),
                _ => {}
            }
        }
        if snapshot.status.phase == SnapshotPhase::Failed {
            return Err(Error::failed(format!(
                "snapshot {name} failed: {}",
                snapshot.status.message
            )));
        }
        step.done(&format_mib(snapshot.status.bytes));
    }
    if app.output.print_document(args.output.output, &snapshot)? {
        return Ok(());
    }
    app.output.line(&match args.no_wait {
        true => format!("{name} requested; check it with `hanse snapshot list {tenant} --project {project}`"),
        false => {
            format!("{name} created; restore it with `hanse snapshot restore {tenant} {name} --project {project}`")
        }
    })
}

/// Waits briefly, and returns the latest version of a snapshot, or `None` if it is gone.
async fn poll(
    management: &ManagementClient,
    snapshot: &Snapshot,
    step: &Step,
    limit: TimeoutArgs,
) -> Result<Option<Snapshot>> {
    let meta = &snapshot.metadata;
    if step.elapsed() >= limit.timeout {
        let message = format!(
            "snapshot {} is still {} after {}",
            meta.name,
            phase(snapshot),
            format_duration(limit.timeout)
        );
        let hint = "the server continues in the background; check it with `hanse snapshot list`";
        return Err(Error::new(ErrorClass::TimedOut, message).with_hint(hint));
    }
    let pause = (step.elapsed() / 20).clamp(POLL_INTERVAL.0, POLL_INTERVAL.1);
    management.http().clock().sleep(pause).await;
    let latest: Option<Snapshot> = management
        .get(&SNAPSHOTS, meta.namespace.as_deref(), &meta.name)
        .await?;
    Ok(latest.filter(|latest| latest.metadata.uid == meta.uid))
}

async fn list(app: &App, args: &ListArgs) -> Result<()> {
    let (management, project) = (app.management()?, &args.project.project);
    tenant::require_project(&management, project).await?;
    let namespace = project_namespace(project);
    let mut all: Vec<Snapshot> = management.list(&SNAPSHOTS, Some(&namespace)).await?;
    all.sort_by_key(|snapshot| (!snapshot.status.phase.is_finished(), snapshot.status.sequence));
    let mut notes = Vec::new();
    if let Some(name) = &args.tenant {
        all.retain(|snapshot| snapshot.spec.tenant == *name);
        if all.is_empty() {
            tenant::require(&management, project, name).await?;
        }
        let tenant = management.get::<Box<VirtualClusterInstance>>(&VIRTUAL_CLUSTER_INSTANCES, Some(&namespace), name);
        if let Some(tenant) = tenant.await? {
            notes = schedule_notes(&tenant);
            let count = all.len();
            all.retain(|snapshot| snapshot.spec.tenant_uid == tenant.metadata.uid);
            if all.len() < count {
                notes.push(format!(
                    "a deleted tenant cluster of that name has snapshots; see `hanse snapshot list --project {project}`"
                ));
            }
        }
    }
    if app.output.print_document(args.output.output, &all)? {
        return Ok(());
    }
    if all.is_empty() {
        app.output
            .note("no snapshots found; take one with `hanse snapshot create TENANT`");
    } else {
        let is_wide = matches!(args.output.output, Format::Wide);
        app.output
            .print(&table(&all, app.clock.wall(), is_wide).render(app.output.out))?;
    }
    notes.iter().for_each(|note| app.output.note(note));
    Ok(())
}

/// Warns if the secret of a tenant cluster's bucket does not exist. The API accepts that, so that objects can be
/// applied in any order.
pub(super) async fn warn_of_missing_secret(app: &App, project: &str, name: &str) -> Result<()> {
    let (management, namespace) = (app.management()?, project_namespace(project));
    let tenant = management.get::<Box<VirtualClusterInstance>>(&VIRTUAL_CLUSTER_INSTANCES, Some(&namespace), name);
    let Some(bucket) = tenant
        .await?
        .and_then(|tenant| TenantConfig::of(&tenant).snapshots.bucket)
    else {
        return Ok(());
    };
    let secret = bucket.secret_name;
    match management
        .get::<Value>(&PROJECT_SECRETS, Some(&namespace), &secret)
        .await
    {
        Ok(None) => app.output.note(&format!(
            "warning: snapshots of {name} will fail until project {project} has the ProjectSecret {secret:?}"
        )),
        Err(error) if error.kind() != ErrorClass::Denied => return Err(error),
        Ok(Some(_)) | Err(_) => {}
    }
    Ok(())
}

fn schedule_notes(tenant: &VirtualClusterInstance) -> Vec<String> {
    let state = tenant.status.snapshots.as_ref();
    let next = state.and_then(|state| Some(format!("schedule {}: next at {}", state.schedule, state.next_time?)));
    let mut conditions = tenant.status.conditions.iter();
    let failure = conditions.find(|c| c.kind == CONDITION_SCHEDULED_SNAPSHOTS && !c.is_true());
    let failure = failure.map(|condition| format!("the schedule is failing: {}", condition.message));
    next.into_iter().chain(failure).collect()
}

fn phase(snapshot: &Snapshot) -> String {
    match snapshot.metadata.deletion_timestamp {
        Some(_) => "Deleting".to_owned(),
        None => format!("{:?}", snapshot.status.phase),
    }
}

fn table(snapshots: &[Snapshot], now: Timestamp, is_wide: bool) -> Table {
    let mut headers = vec!["NAME", "TENANT", "PHASE", "TRIGGER", "SIZE", "VERSION", "AGE"];
    headers.extend(is_wide.then_some("STORAGE"));
    headers.push("NOTE");
    let mut table = Table::new(&headers);
    for snapshot in snapshots {
        let (meta, status) = (&snapshot.metadata, &snapshot.status);
        let mut row = vec![
            meta.name.clone(),
            snapshot.spec.tenant.clone(),
            phase(snapshot),
            format!("{:?}", status.trigger),
            if status.bytes == 0 {
                String::new()
            } else {
                format_mib(status.bytes)
            },
            status.kubernetes_version.clone(),
            age(now.since(meta.creation_timestamp.unwrap_or(now))),
        ];
        let storage = status.bucket.as_ref().map_or("installation", |bucket| &bucket.url);
        row.extend(is_wide.then(|| storage.to_owned()));
        let expiry = status
            .expires
            .map(|time| format!("tenant cluster deleted; kept until {time}"));
        let mut notes = vec![
            snapshot.spec.description.clone(),
            status.message.clone(),
            expiry.unwrap_or_default(),
        ];
        notes.retain(|note| !note.is_empty());
        row.push(notes.join("; "));
        table.row(row);
    }
    table
}

async fn delete(app: &App, args: &DeleteArgs) -> Result<()> {
    let (management, project, tenant) = (app.management()?, &args.project.project, &args.tenant);
    check_label(project).map_err(|problem| Error::usage(format!("invalid project {project:?}: {problem}")))?;
    let (namespace, mut selected) = (project_namespace(project), Vec::new());
    for name in &args.snapshots {
        let found: Option<Snapshot> = match check_label(name) {
            Ok(()) => management.get(&SNAPSHOTS, Some(&namespace), name).await?,
            Err(_) => None,
        };
        selected.push(found.filter(|found| found.spec.tenant == *tenant).ok_or_else(|| {
            Error::not_found(format!("tenant cluster {tenant:?} has no snapshot {name:?}"))
                .with_hint(format!("see `hanse snapshot list --project {project}`"))
        })?);
    }
    let warning = format!(
        "this deletes these snapshots of {tenant} for good: {}",
        args.snapshots.join(", ")
    );
    args.confirm.ask(app, &warning, "tenant cluster", tenant)?;
    for mut snapshot in selected {
        let name = snapshot.metadata.name.clone();
        management.delete(&SNAPSHOTS, Some(&namespace), &name).await?;
        if args.no_wait {
            app.output.line(&format!("{name} is being deleted"))?;
            continue;
        }
        let step = Step::start(app.output, &app.clock, &format!("deleting {name}"));
        while let Some(latest) = poll(&management, &snapshot, &step, args.timeout).await? {
            snapshot = latest;
            if snapshot.status.file.is_some() && !snapshot.status.message.is_empty() {
                return Err(Error::failed(format!("snapshot {name}: {}", snapshot.status.message))
                    .with_hint("the server retries for an hour, and then removes the snapshot and leaves its file"));
            }
        }
        step.done("");
        app.output.line(&format!("{name} deleted"))?;
    }
    Ok(())
}

//! `hanse snapshot`: takes, lists and deletes the snapshots of tenant clusters.

use super::snapshot_restore::{SnapshotRestoreArgs, restore};
use crate::app::App;
use crate::client::{ManagementClient, Served};
use crate::confirm::ConfirmArgs;
use crate::flags::{self, OutputArgs, ProjectArgs, TimeoutArgs};
use crate::objects;
use crate::output::Format;
use crate::output::progress::{Step, age, format_mib};
use crate::output::table::Table;
use crate::tenant::{self, Instance};
use crate::wait::{Progress, Wait};
use clap::{Args, Subcommand};
use hanse_api::access::ProjectSecret;
use hanse_api::kinds::SNAPSHOTS;
use hanse_api::name::check_label;
use hanse_api::services::Snapshot;
use hanse_api::services::history::HistoryStatus;
use hanse_api::services::snapshot::{CONDITION_SCHEDULED_SNAPSHOTS, SnapshotPhase, SnapshotSpec};
use hanse_api::services::snapshot_rules::{name_prefix, unsupported_reason};
use hanse_api::tenants::VirtualClusterInstance;
use hanse_api::tenants::config::TenantConfig;
use hanse_api::{Conditions as _, Timestamp};
use hanse_local::error::{Error, ErrorClass, Result};
use std::time::Duration;

/// Time after which a pending snapshot is reported as queued.
const QUEUED_AFTER: Duration = Duration::from_secs(1);

/// The subcommands of `snapshot`.
#[derive(Debug, Subcommand)]
pub(crate) enum SnapshotCommand {
    /// Take a snapshot of all objects in a tenant cluster, without waking or pausing it
    Create(CreateArgs),
    /// List snapshots, including those of deleted tenant clusters
    #[command(visible_alias = "ls")]
    List(ListArgs),
    /// Show a snapshot
    Get(GetArgs),
    /// Restore a tenant cluster or one of its namespaces from a snapshot or to an earlier time, or clone it
    Restore(SnapshotRestoreArgs),
    /// Delete snapshots and their files
    Delete(DeleteArgs),
}

/// Options of `snapshot create`.
#[derive(Debug, Args)]
pub(crate) struct CreateArgs {
    /// Name of the tenant cluster
    #[arg(value_name = flags::TENANT, value_parser = flags::parse_name)]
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
    #[arg(value_name = flags::TENANT, value_parser = flags::parse_name)]
    tenant: Option<String>,
    #[command(flatten)]
    project: ProjectArgs,
    /// List those of all projects
    #[arg(short = 'A', long, conflicts_with_all = ["project", "tenant"])]
    all_projects: bool,
    #[command(flatten)]
    output: OutputArgs,
}

/// Options of `snapshot get`.
#[derive(Debug, Args)]
pub(crate) struct GetArgs {
    /// Name of the snapshot
    #[arg(value_name = flags::NAME, value_parser = flags::parse_name)]
    name: String,
    #[command(flatten)]
    project: ProjectArgs,
    #[command(flatten)]
    output: OutputArgs,
}

/// Options of `snapshot delete`.
#[derive(Debug, Args)]
pub(crate) struct DeleteArgs {
    /// Name of the tenant cluster
    #[arg(value_name = flags::TENANT, value_parser = flags::parse_name)]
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
        SnapshotCommand::Get(args) => get(app, args).await,
        SnapshotCommand::Restore(args) => Box::pin(restore(app, args)).await,
        SnapshotCommand::Delete(args) => delete(app, args).await,
    }
}

async fn create(app: &App, args: &CreateArgs) -> Result<()> {
    let management = app.management()?;
    let project = &args.project.project;
    let tenant = &args.tenant;
    let instance = Instance::tenant(&management, project, tenant).require().await?;

    let spec = SnapshotSpec {
        tenant: tenant.clone(),
        tenant_uid: instance.metadata.uid.clone(),
        description: args.description.clone().unwrap_or_default(),
        ..SnapshotSpec::default()
    };
    let mut object = Snapshot::new(&SNAPSHOTS, "", args.snapshot.clone().unwrap_or_default(), spec);
    if args.snapshot.is_none() {
        object.metadata.generate_name = Some(name_prefix(tenant, app.clock.wall()));
    }
    let mut snapshot = management.api().project(project).create(&object).await?;
    let name = snapshot.metadata.name.clone();

    if !args.no_wait {
        let mut step = Step::start(app.output, &app.clock, &format!("taking a snapshot of {tenant}"));
        let queued_at = app.clock.mono() + QUEUED_AFTER;
        let finished = wait(&management, &snapshot, &mut step, args.timeout, |latest| {
            let latest =
                latest.ok_or_else(|| Error::failed(format!("snapshot {name} was deleted before it completed")))?;
            Ok(match (latest.status.phase, latest.status.bytes) {
                (phase, _) if phase.is_finished() => Progress::Done(latest),
                (SnapshotPhase::Pending, _) if app.clock.mono() > queued_at => Progress::Waiting("queued".to_owned()),
                (SnapshotPhase::Running, bytes @ 1..) => Progress::Waiting(format!("{} so far", format_mib(bytes))),
                _ => Progress::Waiting(String::new()),
            })
        });
        snapshot = finished.await?;

        if snapshot.status.phase == SnapshotPhase::Failed {
            return Err(Error::failed(format!(
                "snapshot {name} failed: {}",
                snapshot.status.message
            )));
        }
        step.done(&format_mib(snapshot.status.bytes));
    }

    let text = if args.no_wait {
        format!("{name} requested; check it with `hanse snapshot list {tenant} --project {project}`")
    } else {
        format!("{name} created; restore it with `hanse snapshot restore {tenant} {name} --project {project}`")
    };
    app.output.show(args.output.output, &snapshot, &text)
}

/// Calls `check` with each new state of a snapshot, or with `None` if it is gone.
async fn wait<T>(
    management: &ManagementClient,
    snapshot: &Snapshot,
    step: &mut Step,
    limit: TimeoutArgs,
    check: impl Fn(Option<Served<Snapshot>>) -> Result<Progress<T>>,
) -> Result<T> {
    let name = snapshot.name();
    let last_phase = std::cell::Cell::new(phase(snapshot));
    let snapshots = management.api::<Snapshot>().within(Some(snapshot.namespace()));
    Wait::new(step, limit.timeout, |waited, _| {
        format!("snapshot {name} is still {} after {waited}", last_phase.take())
    })
    .hint("the server continues in the background; check it with `hanse snapshot list`")
    .wait_for(snapshots, name, async |found| {
        let latest = found.filter(|found| found.metadata.uid == snapshot.metadata.uid);
        check(latest.inspect(|latest| last_phase.set(phase(latest))))
    })
    .await
}

async fn get(app: &App, args: &GetArgs) -> Result<()> {
    let api = app.management()?.api::<Snapshot>().project(&args.project.project);
    objects::describe(app, &api.untyped().require(&args.name).await?, args.output.output)
}

async fn list(app: &App, args: &ListArgs) -> Result<()> {
    let management = app.management()?;
    let project = &args.project.project;
    let scope = (!args.all_projects).then_some(project.as_str());
    let mut all = tenant::list_in(management.api::<Snapshot>(), scope).await?;
    all.sort_by_key(|snapshot| (!snapshot.status.phase.is_finished(), snapshot.status.sequence));

    let mut notes = Vec::new();
    if let Some(name) = &args.tenant {
        all.retain(|snapshot| snapshot.spec.tenant == *name);
        if all.is_empty() {
            Instance::tenant(&management, project, name).require().await?;
        }
        if let Some(tenant) = Instance::tenant(&management, project, name).api().get(name).await? {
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

    for note in &notes {
        app.output.note(note);
    }
    Ok(())
}

/// Warns if the secret of a tenant cluster's bucket does not exist. The API accepts that, so that objects can be
/// applied in any order.
pub(crate) async fn warn_of_missing_secret(app: &App, project: &str, name: &str) -> Result<()> {
    let management = app.management()?;
    let tenant = Instance::tenant(&management, project, name).api().get(name).await?;
    let Some(bucket) = tenant.and_then(|tenant| TenantConfig::of(&tenant).snapshots.bucket) else {
        return Ok(());
    };

    let secret = bucket.secret_name;
    match management.api::<ProjectSecret>().project(project).exists(&secret).await {
        Ok(false) => app.output.note(&format!(
            "warning: snapshots of {name} will fail until project {project} has the ProjectSecret {secret:?}"
        )),
        Err(error) if error.kind() != ErrorClass::Denied => return Err(error),
        Ok(true) | Err(_) => {}
    }
    Ok(())
}

fn schedule_notes(tenant: &VirtualClusterInstance) -> Vec<String> {
    let state = tenant.status.snapshots.as_ref();
    let next = state.and_then(|state| Some(format!("schedule {}: next at {}", state.schedule, state.next_time?)));
    let failure = tenant.status.conditions.unmet(CONDITION_SCHEDULED_SNAPSHOTS);
    let failure = failure.map(|condition| format!("the schedule is failing: {}", condition.message));
    next.into_iter().chain(failure).chain([history_note(tenant)]).collect()
}

/// Returns the times that `--at` accepts, or why there are none.
fn history_note(tenant: &VirtualClusterInstance) -> String {
    if let Some(history) = tenant.status.history.as_deref() {
        return format!("history: {}", describe_history(history));
    }

    match unsupported_reason(tenant) {
        Some(reason) => format!("history: none, because {reason}"),
        None => "history: none. By default, it begins when the tenant cluster is 15 minutes old and awake; to begin \
                 sooner, set snapshots.auto.historyHours in its vcluster.yaml"
            .to_owned(),
    }
}

/// Describes the times that `--at` accepts, newest first.
pub(crate) fn describe_history(history: &HistoryStatus) -> String {
    let mut times = Vec::from_iter(history.since.map(|time| format!("since {time}")));
    let newest_first = history.intervals.iter().rev();
    times.extend(newest_first.map(|interval| format!("from {} to {}", interval.from, interval.until)));

    let restorable = if times.is_empty() {
        "no time can be restored".to_owned()
    } else {
        format!("restorable {}", times.join(", "))
    };
    match history.problem.as_str() {
        "" => restorable,
        problem => format!("{restorable}; changes are not being archived: {problem}"),
    }
}

fn phase(snapshot: &Snapshot) -> String {
    match snapshot.metadata.deletion_timestamp {
        Some(_) => "Deleting".to_owned(),
        None => format!("{:?}", snapshot.status.phase),
    }
}

fn storage(snapshot: &Snapshot) -> String {
    match (&snapshot.status.bucket, snapshot.status.region.as_str()) {
        (Some(bucket), _) => bucket.url.clone(),
        (None, "") => "installation".to_owned(),
        (None, region) => format!("region {region}"),
    }
}

fn table(snapshots: &[Served<Snapshot>], now: Timestamp, is_wide: bool) -> Table {
    let mut headers = vec!["NAME", "TENANT", "PHASE", "TRIGGER", "SIZE", "VERSION", "AGE"];
    if is_wide {
        headers.push("STORAGE");
    }
    headers.push("NOTE");

    let mut table = Table::new(&headers);
    for snapshot in snapshots {
        let meta = &snapshot.metadata;
        let status = &snapshot.status;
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
        if is_wide {
            row.push(storage(snapshot));
        }

        row.push(note(snapshot));
        table.row(row);
    }
    table
}

fn note(snapshot: &Snapshot) -> String {
    let status = &snapshot.status;
    let damaged = status.changes.as_ref().filter(|changes| !changes.read_error.is_empty());
    let damage = damaged.map(|changes| format!("cannot read the archived changes: {}", changes.read_error));
    let expiry = status
        .expires
        .map(|time| format!("tenant cluster deleted; kept until {time}"));

    let mut notes = vec![
        snapshot.spec.description.clone(),
        status.message.clone(),
        damage.unwrap_or_default(),
        status.deletion_error.clone(),
        expiry.unwrap_or_default(),
    ];
    notes.retain(|note| !note.is_empty());
    notes.join("; ")
}

async fn delete(app: &App, args: &DeleteArgs) -> Result<()> {
    let management = app.management()?;
    let project = &args.project.project;
    let tenant = &args.tenant;
    check_label(project).map_err(|problem| Error::usage(format!("invalid project {project:?}: {problem}")))?;

    let snapshots = management.api::<Snapshot>().project(project);
    let mut selected = Vec::new();
    for name in &args.snapshots {
        let found = snapshots.get(name).await?;
        let Some(snapshot) = found.filter(|found| found.spec.tenant == *tenant) else {
            return Err(
                Error::not_found(format!("tenant cluster {tenant:?} has no snapshot {name:?}"))
                    .with_hint(format!("see `hanse snapshot list --project {project}`")),
            );
        };
        selected.push(snapshot);
    }

    let warning = format!(
        "this deletes these snapshots of {tenant} for good: {}",
        args.snapshots.join(", ")
    );
    args.confirm.ask(app, &warning, "tenant cluster", tenant)?;

    for snapshot in selected {
        let name = snapshot.metadata.name.clone();
        snapshots.delete(&name).await?;
        if args.no_wait {
            app.output.line(&format!("{name} is being deleted"))?;
            continue;
        }

        let mut step = Step::start(app.output, &app.clock, &format!("deleting {name}"));
        wait(&management, &snapshot, &mut step, args.timeout, |latest| {
            deletion_progress(latest.as_deref())
        })
        .await?;
        step.done("");
        app.output.line(&format!("{name} deleted"))?;
    }
    Ok(())
}

/// Returns how far the deletion of a snapshot is. `latest` is `None` once the snapshot is gone.
fn deletion_progress(latest: Option<&Snapshot>) -> Result<Progress<()>> {
    let Some(snapshot) = latest else {
        return Ok(Progress::Done(()));
    };

    let problem = &snapshot.status.deletion_error;
    if snapshot.status.file.is_none() || problem.is_empty() {
        return Ok(Progress::Waiting(String::new()));
    }

    let error = Error::failed(format!("snapshot {}: {problem}", snapshot.metadata.name));
    Err(error.with_hint("the server retries for an hour, and then removes the snapshot and leaves its file"))
}

#[cfg(test)]
mod tests {
    use super::*;
    use hanse_api::services::storage::StoredFile;

    #[test]
    fn unreadable_file_does_not_fail_a_deletion() {
        let mut snapshot = Snapshot::default();
        snapshot.status.file = Some(StoredFile::default());
        snapshot.status.message = "the file is missing from the storage".to_owned();
        assert!(matches!(deletion_progress(Some(&snapshot)), Ok(Progress::Waiting(_))));

        snapshot.status.deletion_error = "cannot delete its file: access denied".to_owned();
        assert!(deletion_progress(Some(&snapshot)).is_err());
    }

    #[test]
    fn missing_history_is_explained() {
        let notes = schedule_notes(&VirtualClusterInstance::default());
        assert!(notes.concat().contains("set snapshots.auto.historyHours"), "{notes:?}");
    }

    #[test]
    fn note_says_why_the_times_of_a_snapshot_are_missing() {
        let status = serde_json::json!({ "changes": { "readError": "the file is missing" } });
        let snapshot: Snapshot = crate::client::decoded(serde_json::json!({ "status": status }));
        assert_eq!(note(&snapshot), "cannot read the archived changes: the file is missing");
    }

    #[test]
    fn storage_of_a_regional_snapshot_is_its_region() {
        let snapshot: Snapshot = crate::client::decoded(serde_json::json!({ "status": { "region": "eu" } }));
        assert_eq!(storage(&snapshot), "region eu");
    }
}

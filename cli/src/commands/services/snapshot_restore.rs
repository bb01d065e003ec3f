//! `hanse snapshot restore`: restores a tenant cluster from a snapshot or to a point in time, or clones it.

use super::namespace_restore::NamespaceCommand;
use crate::app::App;
use crate::client::ManagementClient;
use crate::client::management::path;
use crate::commands::tenants::create::check_name;
use crate::confirm::ConfirmArgs;
use crate::duration::parse_grace_period;
use crate::flags::{self, OutputArgs, ProjectArgs, TimeoutArgs};
use crate::output::progress::Step;
use crate::tenant::{self, Instance};
use crate::wait::{Progress, Wait};
use clap::Args;
use hanse_api::Timestamp;
use hanse_api::kinds::{SNAPSHOTS, VIRTUAL_CLUSTER_INSTANCES};
use hanse_api::name::project_namespace;
use hanse_api::services::history_rules::choose;
use hanse_api::services::namespace_restore::NamespaceRestoreRequest;
use hanse_api::services::restore::{RestorePhase, RestoreRequest, RestoreStatus};
use hanse_api::services::snapshot::Snapshot;
use hanse_api::services::snapshot_rules::is_restorable;
use hanse_api::tenants::virtual_cluster_instance::host;
use hanse_api::tenants::{InstanceKind, VciStatus};
use hanse_local::error::{Error, Result};
use std::time::Duration;

/// Options that apply only to a whole tenant cluster. Each option for a namespace must conflict with them, because clap
/// does not enforce `requires` for an option that conflicts with one that is present.
const WHOLE_TENANT: [&str; 4] = ["into", "skip_safety_snapshot", "no_wait", "timeout"];

/// Options of `snapshot restore`.
#[derive(Clone, Debug, Args)]
pub(crate) struct SnapshotRestoreArgs {
    /// Name of the tenant cluster that the snapshot was taken of
    #[arg(value_name = flags::TENANT, value_parser = flags::parse_name)]
    tenant: String,
    /// Name of the snapshot [default: the latest manual or scheduled one]
    snapshot: Option<String>,
    /// Restore the state at a time such as 2027-01-02T14:05:00Z, or a duration ago such as 10m
    #[arg(long, value_name = "TIME", value_parser = PointInTime::parse, conflicts_with = "snapshot")]
    at: Option<PointInTime>,
    #[command(flatten)]
    project: ProjectArgs,
    /// Create a new tenant cluster with this name from the snapshot, and leave the original as it is
    #[arg(long, value_name = "NEW")]
    into: Option<String>,
    /// Restore only the missing objects of this namespace, with your permissions, while the tenant cluster runs
    #[arg(long, value_name = "NAMESPACE", conflicts_with_all = WHOLE_TENANT)]
    namespace: Option<String>,
    /// With --namespace, also replace the objects that have changed since
    #[arg(long, requires = "namespace", conflicts_with_all = WHOLE_TENANT)]
    overwrite: bool,
    /// With --namespace, only show what would be restored
    #[arg(long, requires = "namespace", conflicts_with_all = WHOLE_TENANT)]
    dry_run: bool,
    #[command(flatten)]
    confirm: ConfirmArgs,
    /// Do not take a snapshot of the current data first; the restore then cannot be undone
    #[arg(long, conflicts_with = "into")]
    skip_safety_snapshot: bool,
    /// Do not wait for the restore to complete
    #[arg(long)]
    no_wait: bool,
    #[command(flatten)]
    timeout: TimeoutArgs,
    #[command(flatten)]
    output: OutputArgs,
}

/// The value of `--at`.
#[derive(Clone, Copy, Debug)]
enum PointInTime {
    At(Timestamp),
    Ago(Duration),
}

impl PointInTime {
    fn parse(text: &str) -> std::result::Result<Self, String> {
        if let Ok(time) = text.parse::<jiff::Timestamp>() {
            return Ok(Self::At(Timestamp::from_millis(time.as_millisecond())));
        }
        let forms = "must be a time with its zone such as 2027-01-02T14:05:00Z, or a duration such as 10m";
        parse_grace_period(text).map(Self::Ago).map_err(|_| forms.to_owned())
    }

    fn resolve(self, now: Timestamp) -> Timestamp {
        let time = match self {
            Self::At(time) => time,
            Self::Ago(duration) => now.minus(duration),
        };
        time.floor_to_second()
    }
}

/// Runs `hanse snapshot restore`.
pub(crate) async fn restore(app: &App, args: &SnapshotRestoreArgs) -> Result<()> {
    let at = args.at.map(|at| at.resolve(app.clock.wall()));
    if let Some(namespace) = &args.namespace {
        let command = NamespaceCommand {
            project: &args.project.project,
            tenant: &args.tenant,
            request: NamespaceRestoreRequest {
                namespace: namespace.clone(),
                snapshot: args.snapshot.clone().unwrap_or_default(),
                at,
                overwrite: args.overwrite,
            },
            dry_run: args.dry_run,
            confirm: args.confirm,
            format: args.output.output,
        };
        return Box::pin(command.run(app)).await;
    }

    if let Some(into) = &args.into {
        check_name(into)?;
    }
    let management = app.management()?;
    let name = args.into.as_ref().unwrap_or(&args.tenant);
    let project = &args.project.project;

    let url = format!("{}/restore", source_path(&management, args, at).await?);
    let mut request = RestoreRequest {
        snapshot: args.snapshot.clone().unwrap_or_default(),
        at,
        into: args.into.clone().unwrap_or_default(),
        skip_safety_snapshot: args.skip_safety_snapshot,
        ..RestoreRequest::default()
    };

    if !args.confirm.yes && args.into.is_none() {
        // The response names the snapshot, and repeats the code for the loss that was shown.
        request = send(app, args.confirm.or(true), name, &format!("{url}?dryRun=All"), &request).await?;
        request.id.clear();
        let source = match at {
            Some(time) => format!("that it had at {time}"),
            None => format!("in snapshot {}", request.snapshot),
        };
        let warning = format!(
            "this restarts {name}, and replaces its objects with those {source}; objects that were created later are \
             deleted, including volume claims"
        );
        args.confirm.ask(app, &warning, "tenant cluster", name)?;
    }

    let RestoreRequest { snapshot, id, .. } = send(app, args.confirm, name, &url, &request).await?;
    let source = match at {
        Some(time) => format!("to {time}"),
        None => format!("from {snapshot}"),
    };
    let summary = if args.no_wait {
        format!("{name} is being restored {source}; see `hanse get {name} --project {project}`")
    } else {
        let restored = wait(app, &management, args, name, &id).await?;
        let next = match restored.safety_snapshot.as_str() {
            "" => format!("use it with `hanse connect {name} --project {project}`"),
            safety => format!("undo this with `hanse snapshot restore {name} {safety} --project {project}`"),
        };
        format!("{name} restored {source}; {next}")
    };

    let instance = Instance::tenant(&management, project, name).require().await?;
    app.output.show(args.output.output, &instance, &summary)
}

/// Posts `request`, and confirms its loss unless it already has the code for that.
async fn send(
    app: &App,
    confirm: ConfirmArgs,
    name: &str,
    url: &str,
    request: &RestoreRequest,
) -> Result<RestoreRequest> {
    let management = &app.management()?;
    let post = |code: String| async move {
        let mut request = request.clone();
        if !code.is_empty() {
            request.confirm_loss = code;
        }
        management.post(url.to_owned(), &request).await
    };
    management.parse(&confirm.send(app, InstanceKind::Tenant, name, post).await?)
}

/// Returns the path of the tenant cluster, or that of the snapshot to clone if its tenant cluster was deleted.
async fn source_path(
    management: &ManagementClient,
    args: &SnapshotRestoreArgs,
    at: Option<Timestamp>,
) -> Result<String> {
    let namespace = project_namespace(&args.project.project);
    let live = Instance::tenant(management, &args.project.project, &args.tenant)
        .require()
        .await;
    let own = path(&VIRTUAL_CLUSTER_INSTANCES, Some(&namespace), Some(&args.tenant));
    if let Ok(live) = &live
        && (args.into.is_none()
            || !may_be_of_predecessor(args.snapshot.as_deref(), at, live.metadata.creation_timestamp))
    {
        return Ok(own);
    }

    let mut all: Vec<Snapshot> = match management.api().within(Some(&namespace)).list_strictly().await {
        Ok(all) => all,
        Err(error) => return Err(live.err().unwrap_or(error)),
    };
    all.retain(|found| found.spec.tenant == args.tenant);
    let chosen = match (at, &args.snapshot) {
        _ if all.is_empty() => None,
        (Some(at), _) => Some(choose(&all, at, None).map_err(|refusal| Error::failed(refusal.to_string()))?),
        (None, Some(name)) => all.iter().find(|found| found.metadata.name == *name),
        (None, None) => {
            let is_candidate = |found: &&Snapshot| is_restorable(found) && found.status.trigger.is_default_choice();
            all.iter()
                .filter(is_candidate)
                .max_by_key(|found| found.status.sequence)
        }
    };

    match (live, chosen) {
        (live, None) => live.map(|_| own),
        (Ok(live), Some(found)) if live.metadata.uid == found.spec.tenant_uid => Ok(own),
        (Err(error), Some(_)) if args.into.is_none() => {
            Err(error.with_hint("if it was deleted, restore its snapshot into a new tenant cluster with --into NAME"))
        }
        (_, Some(found)) => Ok(path(&SNAPSHOTS, Some(&namespace), Some(&found.metadata.name))),
    }
}

/// Returns true if `snapshot` or `at` may refer to a deleted tenant cluster with the name of one that was `created`.
fn may_be_of_predecessor(snapshot: Option<&str>, at: Option<Timestamp>, created: Option<Timestamp>) -> bool {
    snapshot.is_some() || at.zip(created).is_some_and(|(at, created)| at < created)
}

/// Waits until the restore `id` has completed, and the tenant cluster `name` is ready or asleep.
async fn wait(
    app: &App,
    management: &ManagementClient,
    args: &SnapshotRestoreArgs,
    name: &str,
    id: &str,
) -> Result<RestoreStatus> {
    let project = &args.project.project;
    let timeout = args.timeout.timeout;

    let mut step = Step::start(app.output, &app.clock, &format!("restoring {name}"));
    let instance = Instance::tenant(management, project, name);
    let status = wait_for_data(instance, &mut step, timeout, id).await?;

    let is_asleep = status.is_asleep();
    if !is_asleep {
        let remaining = timeout.saturating_sub(step.elapsed());
        instance.wait_ready(&mut step, remaining).await?;
    }

    step.done(if is_asleep {
        "restored; it stays asleep"
    } else {
        "ready"
    });
    Ok(*status.restore.unwrap_or_default())
}

/// Waits until the restore `id` has completed, and shows its progress. Returns the status of the tenant cluster.
pub(crate) async fn wait_for_data(
    instance: Instance<'_>,
    step: &mut Step,
    timeout: Duration,
    id: &str,
) -> Result<Box<VciStatus>> {
    let Instance { project, name, .. } = instance;
    let hint = format!(
        "it continues in the background, and fails by itself if its storage or its host does not respond; see `hanse \
         get {name} --project {project} -o yaml`"
    );
    let wait = Wait::new(step, timeout, |waited, status| {
        format!("{name} is not restored after {waited}: {status}")
    });

    let completed = instance.wait_for(wait.hint(hint), async |vci| {
        let restore = *vci.status.restore.clone().unwrap_or_default();
        match restore.phase {
            _ if restore.id != id => Err(Error::failed("another restore has started since")),
            RestorePhase::Failed => Err(Error::failed(format!("cannot restore {name}: {}", restore.message))),
            RestorePhase::Completed => Ok(Progress::Done(Box::new(vci.status.clone()))),
            _ if host(vci).is_empty() => Ok(Progress::Waiting(tenant::waiting_for(vci))),
            _ if restore.percent == 0 => Ok(Progress::Waiting(restore.message)),
            _ => Ok(Progress::Waiting(format!("{} ({}%)", restore.message, restore.percent))),
        }
    });
    completed.await
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn time_before_the_creation_refers_to_a_deleted_tenant_cluster() {
        let created = Some(Timestamp::from_millis(5000));
        for (snapshot, at, expected) in [
            (None, Some(4000), true),
            (None, Some(5000), false),
            (None, None, false),
            (Some("nightly"), None, true),
        ] {
            let at = at.map(Timestamp::from_millis);
            assert_eq!(
                may_be_of_predecessor(snapshot, at, created),
                expected,
                "{snapshot:?}, {at:?}"
            );
        }
    }

    #[test]
    fn time_is_a_timestamp_with_a_zone_or_a_duration_before_now() {
        let now = Timestamp::from_millis(1_700_000_000_700);
        for (text, expected) in [
            ("10m", Some("2023-11-14T22:03:20Z")),
            ("2023-11-14T15:05:00.9+01:00", Some("2023-11-14T14:05:00Z")),
            ("2023-11-14T15:05:00", None),
            ("-10m", None),
            ("yesterday", None),
        ] {
            let time = PointInTime::parse(text).ok().map(|at| at.resolve(now).to_string());
            assert_eq!(time.as_deref(), expected, "{text}");
        }
    }
}

//! `hanse maintenance`: maintenance windows, the rollouts of patch releases, and withdrawals.

use crate::app::App;
use crate::duration::parse_grace_period;
use crate::flags::{self, OutputArgs, ProjectArgs, ProjectFilterArgs};
use crate::objects;
use crate::output::table::Table;
use crate::tenant::Instance;
use clap::{Args, Subcommand};
use hanse_api::Conditions as _;
use hanse_api::Timestamp;
use hanse_api::access::Project;
use hanse_api::commands::ResumeRollout;
use hanse_api::tenants::VirtualClusterInstance;
use hanse_api::tenants::kubernetes_version::Version;
use hanse_api::tenants::maintenance::{MaintenanceStatus, MaintenanceWindow};
use hanse_api::tenants::maintenance_window::{open_period, pinned_patch_warning};
use hanse_api::tenants::rollout::ROLLED_OUT;
use hanse_api::tenants::version_catalog::{Catalog, KubernetesVersion, VERSION_SUPPORTED, WITHDRAWN, Withdrawal};
use hanse_local::error::{Error, Result};
use serde::Serialize;
use std::time::Duration;

/// The subcommands of `maintenance`.
#[derive(Debug, Subcommand)]
pub(crate) enum MaintenanceCommand {
    /// Show or set when a tenant cluster, or all of a project, take patch releases
    Window(WindowArgs),
    /// List the tenant clusters that have a patch release planned, or run a withdrawn release
    Status {
        #[command(flatten)]
        project: ProjectFilterArgs,
        #[command(flatten)]
        output: OutputArgs,
    },
    /// Show the withdrawal and the rollout of each release in the catalog
    Rollout(OutputArgs),
    /// Start no further batch of upgrades to a patch release; the deadline of a withdrawal still applies
    Pause(VersionArg),
    /// Continue the rollout of a patch release, and skip the tenant clusters whose failures have stopped it
    Resume(VersionArg),
    /// Refuse new uses of a release, and move its tenant clusters to the newest patch release
    Withdraw(WithdrawArgs),
    /// End the withdrawal of a release
    Reinstate(VersionArg),
}

/// Options of `maintenance window`.
#[derive(Debug, Args)]
pub(crate) struct WindowArgs {
    /// Name of the tenant cluster; without it, the window is that of the project
    #[arg(value_name = flags::TENANT, value_parser = flags::parse_name)]
    name: Option<String>,
    #[command(flatten)]
    project: ProjectArgs,
    /// Open the window on this cron schedule, such as "0 2 * * SUN"
    #[arg(long, value_name = "CRON")]
    schedule: Option<String>,
    /// Time for which the window stays open, from 1h to 24h
    #[arg(long, value_name = "TIME", default_value = "4h", requires = "schedule")]
    duration: String,
    /// Time zone of the schedule, such as Europe/Berlin [default: UTC]
    #[arg(long, value_name = "ZONE", requires = "schedule")]
    timezone: Option<String>,
    /// Remove the window
    #[arg(long, conflicts_with = "schedule")]
    off: bool,
    #[command(flatten)]
    output: OutputArgs,
}

/// The release that a subcommand acts on.
#[derive(Debug, Args)]
pub(crate) struct VersionArg {
    /// Release in the catalog, such as 1.36.8
    #[arg(id = "release", value_name = "VERSION", value_parser = parse_release)]
    version: Version,
}

/// Options of `maintenance withdraw`.
#[derive(Debug, Args)]
pub(crate) struct WithdrawArgs {
    #[command(flatten)]
    release: VersionArg,
    /// Reason that every user can read, such as the ID of a vulnerability
    #[arg(long, value_name = "TEXT")]
    reason: String,
    /// Time until the remaining tenant clusters are upgraded all at once, such as 7d or 12h
    #[arg(long, value_name = "TIME", value_parser = parse_grace_period)]
    within: Duration,
}

fn parse_release(text: &str) -> std::result::Result<Version, &'static str> {
    Version::parse(text).ok_or("expected a release of Kubernetes such as 1.36.8")
}

/// Runs a `maintenance` subcommand.
pub(crate) async fn run(app: &App, command: &MaintenanceCommand) -> Result<()> {
    let entries = app.management()?.api::<KubernetesVersion>();
    match command {
        MaintenanceCommand::Window(args) => window(app, args).await,
        MaintenanceCommand::Status { project, output } => status(app, project.project(), output).await,
        MaintenanceCommand::Rollout(output) => {
            let all = entries.list().await?;
            let headers = ["VERSION", "WITHDRAWN", "DEADLINE", "ROLLOUT", "MESSAGE"];
            let table = Table::of(&headers, &all, |entry| entry_cells(entry));
            app.output
                .list(output.output, &all, &table.or_note("the catalog is empty"))
        }
        MaintenanceCommand::Pause(VersionArg { version }) => {
            let pause = |entry: &mut KubernetesVersion| entry.spec.rollout.paused = true;
            entries.update_with(&version.to_string(), pause).await?;
            app.output.line(&format!("rollout of Kubernetes {version} paused"))
        }
        MaintenanceCommand::Resume(VersionArg { version }) => {
            let name = version.to_string();
            entries
                .command(&entries.require(&name).await?, ResumeRollout {})
                .await?;

            let resume = |entry: &mut KubernetesVersion| entry.spec.rollout.paused = false;
            entries.update_with(&name, resume).await?;
            app.output.line(&format!("rollout of Kubernetes {version} resumed"))
        }
        MaintenanceCommand::Withdraw(args) => withdraw(app, args).await,
        MaintenanceCommand::Reinstate(VersionArg { version }) => {
            let reinstate = |entry: &mut KubernetesVersion| Ok(entry.spec.withdrawal.take().is_some());
            let outcome = if entries.try_update_with(&version.to_string(), reinstate).await? {
                "is no longer withdrawn; tenant clusters that have moved to a patch release keep it"
            } else {
                "is not withdrawn; nothing was changed"
            };
            app.output.line(&format!("Kubernetes {version} {outcome}"))
        }
    }
}

async fn withdraw(app: &App, args: &WithdrawArgs) -> Result<()> {
    let entries = app.management()?.api::<KubernetesVersion>();
    let version = args.release.version;
    if entries.get(&version.to_string()).await?.is_none() {
        let hint = format!("create a KubernetesVersion named {version} first, and one for its patch release");
        return Err(Error::usage(format!("Kubernetes {version} is not in the catalog")).with_hint(hint));
    }

    let deadline = app.clock.wall().plus(args.within);
    let edit = |entry: &mut KubernetesVersion| {
        let reason = args.reason.clone();
        entry.spec.withdrawal = Some(Withdrawal { reason, deadline });
    };
    entries.update_with(&version.to_string(), edit).await?;

    let catalog = Catalog::new(&entries.list_strictly().await?);
    if let Some(warning) = catalog.missing_patch_warning(version) {
        app.output.note(&format!("warning: {warning}"));
    }
    app.output.line(&format!(
        "Kubernetes {version} is withdrawn with the deadline {deadline}; `hanse maintenance status -A` lists the \
         tenant clusters that still have it"
    ))
}

async fn window(app: &App, args: &WindowArgs) -> Result<()> {
    let management = app.management()?;
    let project = &args.project.project;
    let projects = management.api::<Project>();
    let instance = args
        .name
        .as_ref()
        .map(|name| Instance::tenant(&management, project, name));

    if args.off || args.schedule.is_some() {
        let requested = args.schedule.clone().map(|schedule| {
            Box::new(MaintenanceWindow {
                schedule,
                duration: args.duration.clone(),
                time_zone: args.timezone.clone().unwrap_or_default(),
            })
        });
        if let Some(instance) = instance {
            let edit = |tenant: &mut VirtualClusterInstance| {
                tenant.spec.maintenance_window.clone_from(&requested);
                Ok(true)
            };
            instance.update(false, edit).await?;
        } else {
            let edit = |project: &mut Project| project.spec.maintenance_window.clone_from(&requested);
            projects.update_with(project, edit).await?;
        }
    }

    let mut own = None;
    let mut warning = None;
    if let Some(instance) = instance {
        let tenant = instance.require().await?;
        warning = pinned_patch_warning(&tenant);
        own.clone_from(&tenant.spec.maintenance_window);
    }

    let source = match &args.name {
        None => WindowSource::Project,
        Some(name) if own.is_some() => WindowSource::Tenant(name),
        Some(name) => WindowSource::InheritedBy(name),
    };
    let window = match own {
        Some(window) => Some(window),
        None => projects.require(project).await?.spec.maintenance_window.clone(),
    };

    if let Some(warning) = warning.filter(|_| window.is_some()) {
        app.output.note(&format!("warning: {warning}"));
    }
    let text = describe_window(project, source, window.as_deref(), app.clock.wall());
    app.output.show(args.output.output, &window, &text)
}

/// The object whose window is shown.
#[derive(Clone, Copy)]
enum WindowSource<'a> {
    /// The project, which the user has asked about.
    Project,
    /// The tenant cluster with this name.
    Tenant(&'a str),
    /// The project, because the tenant cluster with this name has no window of its own.
    InheritedBy(&'a str),
}

fn describe_window(
    project: &str,
    source: WindowSource<'_>,
    window: Option<&MaintenanceWindow>,
    now: Timestamp,
) -> String {
    let Some(window) = window else {
        return match source {
            WindowSource::Project => format!(
                "project {project} has no maintenance window; its tenant clusters without one of their own are \
                 upgraded automatically only if their release is withdrawn"
            ),
            WindowSource::Tenant(name) | WindowSource::InheritedBy(name) => format!(
                "neither tenant cluster {name} nor project {project} has a maintenance window, so {name} is upgraded \
                 automatically only if its release is withdrawn"
            ),
        };
    };

    let subject = match source {
        WindowSource::Project => format!("project {project} has a maintenance window"),
        WindowSource::Tenant(name) => format!("tenant cluster {name} has a maintenance window"),
        WindowSource::InheritedBy(name) => {
            format!("tenant cluster {name} uses the maintenance window of project {project}")
        }
    };
    let period = match open_period(window, now) {
        Some(period) if period.contains(&now) => format!("; it is open now, until {}", period.end),
        Some(period) => format!("; it is next open from {} to {}", period.start, period.end),
        None => String::new(),
    };

    let zone = Some(window.time_zone.as_str()).filter(|zone| !zone.is_empty());
    format!(
        "{subject}, which opens for {} on the schedule {:?} in {}{period}",
        window.duration,
        window.schedule,
        zone.unwrap_or("UTC")
    )
}

/// A tenant cluster in the output of `status`.
#[derive(Debug, Serialize)]
struct Row<'a> {
    project: &'a str,
    name: &'a str,
    version: &'a str,
    withdrawn: bool,
    maintenance: Option<&'a MaintenanceStatus>,
    message: &'a str,
}

impl<'a> Row<'a> {
    /// Returns the row of `tenant`, unless there is nothing to say about it.
    fn of(tenant: &'a VirtualClusterInstance) -> Option<Self> {
        let status = &tenant.status;
        let maintenance = status.maintenance.as_deref();
        let withdrawal = status
            .conditions
            .find(VERSION_SUPPORTED)
            .filter(|it| it.reason == WITHDRAWN);

        // Once the upgrade has begun, this condition has its progress or its failure.
        let progress = status.conditions.unmet("ConfigurationApplied");
        let progress = progress.filter(|_| maintenance.is_some_and(|it| it.started_version().is_some()));
        let planned = progress.map(|it| &it.message).or(maintenance.map(|it| &it.message));
        Some(Self {
            project: objects::project(&tenant.metadata),
            name: tenant.name(),
            version: &status.kubernetes_version,
            withdrawn: withdrawal.is_some(),
            maintenance,
            message: planned.or(withdrawal.map(|it| &it.message))?,
        })
    }

    fn cells(&self) -> Vec<String> {
        vec![
            self.project.to_owned(),
            self.name.to_owned(),
            self.version.to_owned() + if self.withdrawn { " (withdrawn)" } else { "" },
            objects::cell(self.maintenance.map(|it| &it.version)),
            objects::variant(self.maintenance.map(|it| it.phase)),
            self.message.to_owned(),
        ]
    }
}

async fn status(app: &App, project: Option<&str>, output: &OutputArgs) -> Result<()> {
    let mut api = app.management()?.api::<VirtualClusterInstance>();
    if let Some(project) = project {
        api = api.project(project);
    }
    let tenants = api.list_strictly().await?;

    let rows = Vec::from_iter(tenants.iter().filter_map(Row::of));
    let headers = ["PROJECT", "NAME", "VERSION", "PATCH", "PHASE", "MESSAGE"];
    let table = Table::of(&headers, &rows, Row::cells).or_note("no maintenance is planned");
    app.output.list(output.output, &rows, &table)
}

fn entry_cells(entry: &KubernetesVersion) -> Vec<String> {
    let withdrawal = entry.spec.withdrawal.as_ref();
    let phase = entry.status.rollout.as_ref().map(|rollout| rollout.phase);
    vec![
        entry.name().to_owned(),
        objects::cell(withdrawal.map(|withdrawal| &withdrawal.reason)),
        objects::cell(withdrawal.map(|withdrawal| withdrawal.deadline)),
        if entry.spec.rollout.paused {
            "Paused".to_owned()
        } else {
            objects::variant(phase)
        },
        objects::cell(entry.status.conditions.find(ROLLED_OUT).map(|it| &it.message)),
    ]
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::client::decoded;
    use serde_json::json;

    #[test]
    fn window_says_whose_it_is_and_whether_it_is_open() {
        use WindowSource::{InheritedBy, Project, Tenant};

        let nightly = MaintenanceWindow {
            schedule: "0 2 * * *".into(),
            duration: "4h".into(),
            time_zone: String::new(),
        };
        for (source, window, hour, expected) in [
            (Tenant("dev"), Some(&nightly), 3, "open now, until 1971-01-01T06:00:00Z"),
            (Tenant("dev"), Some(&nightly), 7, "next open from 1971-01-02T02:00:00Z"),
            (
                InheritedBy("dev"),
                Some(&nightly),
                3,
                "dev uses the maintenance window of",
            ),
            (InheritedBy("dev"), None, 3, "neither tenant cluster dev nor project"),
            (Project, None, 3, "without one of their own"),
        ] {
            let now = Timestamp::from_millis((365 * 24 + hour) * 3_600_000);
            let text = describe_window("shop", source, window, now);
            assert!(text.contains(expected), "{text}");
        }
    }

    #[test]
    fn status_shows_the_most_specific_message() {
        let plan = |phase| json!({ "version": "1.36.9", "phase": phase, "message": "plan" });
        for (maintenance, reason, expected) in [
            (json!(null), "EndOfLife", None),
            (json!(null), WITHDRAWN, Some("support")),
            (plan("Scheduled"), WITHDRAWN, Some("plan")),
            (plan("Started"), WITHDRAWN, Some("rollback")),
        ] {
            let conditions = json!([
                { "type": VERSION_SUPPORTED, "status": "False", "reason": reason, "message": "support" },
                { "type": "ConfigurationApplied", "status": "False", "message": "rollback" },
            ]);
            let tenant = decoded(json!({ "status": { "maintenance": maintenance, "conditions": conditions } }));
            assert_eq!(Row::of(&tenant).map(|row| row.message), expected);
        }
    }
}

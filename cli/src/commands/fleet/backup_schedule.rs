//! `hanse backup schedule`: shows and changes the BackupSchedule (docs/guides/backup.md).

use crate::app::App;
use crate::confirm::ConfirmArgs;
use crate::flags::OutputArgs;
use clap::Args;
use hanse_api::fleet::backup_schedule::{BACKUP_SCHEDULE_NAME, BackupSchedule, BackupScheduleSpec};
use hanse_api::kinds::BACKUP_SCHEDULES;
use hanse_local::error::Result;

const NOT_SCHEDULED: &str =
    "backups and default snapshots are not scheduled; to start them, run `hanse backup schedule @daily`\n";

/// Options of `backup schedule`.
#[derive(Debug, Args)]
pub(crate) struct ScheduleArgs {
    #[command(flatten)]
    changes: Changes,
    /// Stop taking backups and default snapshots, and keep the existing ones
    #[arg(long, conflicts_with_all = ["cron", "timezone", "retention_days", "max_backups"])]
    #[arg(conflicts_with_all = ["snapshot_hours", "snapshot_days", "history_hours"])]
    off: bool,
    #[command(flatten)]
    confirm: ConfirmArgs,
    #[command(flatten)]
    output: OutputArgs,
}

/// The settings to change. The others keep their values.
#[derive(Debug, Default, PartialEq, Args)]
struct Changes {
    /// New cron expression, such as '0 3 * * *' or @daily
    cron: Option<String>,
    /// IANA time zone of the schedule [initially: UTC]
    #[arg(long, value_name = "ZONE")]
    timezone: Option<String>,
    /// Number of days that the backups cover [initially: 14]
    #[arg(long, value_name = "DAYS")]
    retention_days: Option<u32>,
    /// Number of backups above which they are thinned out within that period [initially: 100]
    #[arg(long, value_name = "NUMBER")]
    max_backups: Option<u32>,
    /// Hours between the snapshots of tenant clusters without a schedule of their own, or 0 for none [initially: 24]
    #[arg(long, value_name = "HOURS")]
    snapshot_hours: Option<u32>,
    /// Number of days that those snapshots cover [initially: 7]
    #[arg(long, value_name = "DAYS")]
    snapshot_days: Option<u32>,
    /// Hours within which tenant clusters can be restored to any time by default, or 0 for none [initially: 24]
    #[arg(long, value_name = "HOURS")]
    history_hours: Option<u32>,
}

impl Changes {
    fn applied_to(&self, spec: &BackupScheduleSpec) -> BackupScheduleSpec {
        BackupScheduleSpec {
            schedule: self.cron.as_ref().unwrap_or(&spec.schedule).clone(),
            timezone: self.timezone.as_ref().unwrap_or(&spec.timezone).clone(),
            retention_days: self.retention_days.unwrap_or(spec.retention_days),
            max_backups: self.max_backups.unwrap_or(spec.max_backups),
            snapshot_hours: self.snapshot_hours.unwrap_or(spec.snapshot_hours),
            snapshot_days: self.snapshot_days.unwrap_or(spec.snapshot_days),
            history_hours: self.history_hours.unwrap_or(spec.history_hours),
        }
    }
}

/// Runs `hanse backup schedule`.
pub(crate) async fn schedule(app: &App, args: &ScheduleArgs) -> Result<()> {
    let api = app.management()?.api::<BackupSchedule>();
    if args.off {
        api.delete(BACKUP_SCHEDULE_NAME).await?;
    } else if args.changes != Changes::default() {
        change(app, args).await?;
        app.output.note("`hanse backup list` shows whether the backups succeed");
    }

    let current = api.get(BACKUP_SCHEDULE_NAME).await?;
    let text = current
        .as_ref()
        .map_or(NOT_SCHEDULED.to_owned(), |current| describe(&current.spec));
    app.output.show(args.output.output, &current, &text)
}

async fn change(app: &App, args: &ScheduleArgs) -> Result<()> {
    let api = app.management()?.api::<BackupSchedule>();
    let Some(old) = api.get(BACKUP_SCHEDULE_NAME).await? else {
        let spec = args.changes.applied_to(&BackupScheduleSpec::default());
        let new = BackupSchedule::new(&BACKUP_SCHEDULES, "", BACKUP_SCHEDULE_NAME, spec);
        return api.create(&new).await.map(drop);
    };

    let new = args.changes.applied_to(&old.spec);
    let keeps_fewer_backups = new.retention_days < old.spec.retention_days || new.max_backups < old.spec.max_backups;
    let keeps_fewer_snapshots =
        new.snapshot_days < old.spec.snapshot_days || new.history_hours < old.spec.history_hours;
    if keeps_fewer_backups || keeps_fewer_snapshots {
        let warning = "the backups and snapshots that the new retention does not keep are deleted";
        args.confirm
            .ask(app, warning, "backup schedule", BACKUP_SCHEDULE_NAME)?;
    }

    let edit = |schedule: &mut BackupSchedule| schedule.spec = args.changes.applied_to(&schedule.spec);
    api.update_with(BACKUP_SCHEDULE_NAME, edit).await
}

fn describe(spec: &BackupScheduleSpec) -> String {
    let snapshots = match spec.snapshot_hours {
        0 => "none by default".to_owned(),
        hours => format!("every {hours} h for {} days, by default", spec.snapshot_days),
    };
    let history = match spec.history_hours {
        0 => "none by default".to_owned(),
        hours => format!("any time within {hours} h, by default"),
    };
    format!(
        "Schedule:  {} ({})\nRetention: {} days, in at most {} backups\nSnapshots: {snapshots}\nHistory:   {history}\n",
        spec.schedule, spec.timezone, spec.retention_days, spec.max_backups
    )
}

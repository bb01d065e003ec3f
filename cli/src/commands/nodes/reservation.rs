//! `hanse reservation`: holds GPUs of one model for a project during a time window.

use crate::app::App;
use crate::client::Served;
use crate::confirm::ConfirmArgs;
use crate::duration::parse_ttl;
use crate::flags::{OutputArgs, ProjectArgs, ProjectFilterArgs};
use crate::objects;
use crate::output::table::Table;
use clap::{ArgGroup, Args, Subcommand};
use hanse_api::Timestamp;
use hanse_api::kinds::GPU_RESERVATIONS;
use hanse_api::name::check_subdomain;
use hanse_api::nodes::GpuReservation;
use hanse_api::nodes::gpu_reservation::{GpuReservationSpec, Machines};
use hanse_local::error::{Error, Result};
use std::time::Duration;

/// The subcommands of `reservation`.
#[derive(Debug, Subcommand)]
pub(crate) enum ReservationCommand {
    /// Hold GPUs for a project; it fails unless whole machines that the project may claim are left
    Create(CreateArgs),
    /// List reservations
    #[command(visible_alias = "ls")]
    List {
        #[command(flatten)]
        project: ProjectFilterArgs,
        #[command(flatten)]
        output: OutputArgs,
    },
    /// Show a reservation
    Get {
        /// Name of the reservation
        name: String,
        #[command(flatten)]
        output: OutputArgs,
    },
    /// Delete a reservation; the project keeps the nodes that it has
    Delete {
        /// Name of the reservation
        name: String,
        #[command(flatten)]
        confirm: ConfirmArgs,
    },
}

/// Options of `reservation create`.
#[derive(Debug, Args)]
#[command(group(ArgGroup::new("window").required(true).args(["end", "duration"])))]
pub(crate) struct CreateArgs {
    /// Name of the reservation
    name: String,
    #[command(flatten)]
    project: ProjectArgs,
    /// GPU model, as `hanse gpus` lists it
    #[arg(long, value_name = "NAME")]
    model: String,
    /// Number of GPUs
    #[arg(long, value_name = "N")]
    gpus: u32,
    /// Start of the window, such as 2040-03-01T08:00:00Z [default: now]
    #[arg(long, value_name = "TIME", value_parser = parse_time)]
    start: Option<Timestamp>,
    /// End of the window
    #[arg(long, value_name = "TIME", value_parser = parse_time)]
    end: Option<Timestamp>,
    /// Length of the window, such as 12h or 7d
    #[arg(long, value_name = "TIME", value_parser = parse_ttl)]
    duration: Option<Duration>,
}

impl CreateArgs {
    fn spec(&self, now: Timestamp) -> GpuReservationSpec {
        let after_duration = self.duration.map(|duration| self.start.unwrap_or(now).plus(duration));
        GpuReservationSpec {
            project: self.project.project.clone(),
            model: self.model.clone(),
            gpus: self.gpus,
            start: self.start,
            end: self.end.or(after_duration),
        }
    }
}

fn parse_time(text: &str) -> std::result::Result<Timestamp, &'static str> {
    let time = text.parse::<jiff::Timestamp>();
    let time = time.map_err(|_| "must be a time with its offset, such as 2040-03-01T08:00:00Z")?;
    Ok(Timestamp::from_millis(time.as_millisecond()))
}

/// Runs a subcommand of `reservation`.
pub(crate) async fn reservation(app: &App, command: &ReservationCommand) -> Result<()> {
    let management = app.management()?;
    match command {
        ReservationCommand::Create(args) => {
            let name = &args.name;
            let spec = args.spec(app.clock.wall());
            check_subdomain(name).map_err(|problem| Error::usage(format!("invalid name {name:?}: {problem}")))?;

            let reservation = GpuReservation::new(&GPU_RESERVATIONS, "", name, spec.clone());
            objects::create(management.api(), &reservation).await?;

            let gpus = spec.gpus;
            let model = &spec.model;
            let project = &spec.project;
            let end = objects::cell(spec.end);
            let summary = format!("{name} created: {gpus} {model} GPUs for project {project}, until {end}");
            if spec.start.is_none() {
                app.output
                    .note("it starts now, so other projects lose their machines if too few are free");
            }
            app.output.line(&summary)
        }
        ReservationCommand::List { project, output } => {
            let mut all = management.api::<GpuReservation>().list().await?;
            all.retain(|reservation| project.project().is_none_or(|name| name == reservation.spec.project));
            let table = table(&all).or_note("no reservations found; make one with `hanse reservation create`");
            app.output.list(output.output, &all, &table)
        }
        ReservationCommand::Get { name, output } => objects::get::<GpuReservation>(app, name, output.output).await,
        ReservationCommand::Delete { name, confirm } => {
            objects::delete::<GpuReservation>(app, name, "other projects can then take its GPUs", *confirm).await
        }
    }
}

/// Returns a text such as `dc.large=2,dc.small=1`.
fn describe(machines: &Machines) -> String {
    let entries = machines.iter().map(|(node_type, count)| format!("{node_type}={count}"));
    Vec::from_iter(entries).join(",")
}

fn table(reservations: &[Served<GpuReservation>]) -> Table {
    let mut table = Table::new(&[
        "NAME",
        "PROJECT",
        "MODEL",
        "ALLOCATED",
        "MACHINES",
        "PHASE",
        "START",
        "END",
        "MESSAGE",
    ]);
    for reservation in reservations {
        let spec = &reservation.spec;
        let status = &reservation.status;
        let unmet = status.conditions.iter().find(|condition| condition.is_false());
        let phase = if unmet.is_some() { "Degraded" } else { &status.phase };

        table.row(vec![
            reservation.metadata.name.clone(),
            spec.project.clone(),
            spec.model.clone(),
            format!("{}/{}", status.used, spec.gpus),
            describe(&status.machines),
            phase.to_owned(),
            objects::cell(spec.start),
            objects::cell(spec.end),
            unmet.map(|condition| condition.message.clone()).unwrap_or_default(),
        ]);
    }
    table
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::commands::{Cli, Command};
    use clap::Parser as _;

    fn end_of(window: &str) -> Option<String> {
        let line = format!("hanse reservation create a --model l4 --gpus 1 {window}");
        let cli = Cli::try_parse_from(line.split_whitespace()).ok()?;
        let Command::Reservation(ReservationCommand::Create(args)) = cli.command else {
            panic!("{line}");
        };
        Some(objects::cell(args.spec(Timestamp::from_millis(0)).end))
    }

    #[test]
    fn window_has_either_an_end_or_a_duration_from_its_start() {
        for (window, expected) in [
            ("--duration 1d", Some("1970-01-02T00:00:00Z")),
            (
                "--start 2040-03-01T08:00:00+02:00 --duration 1h",
                Some("2040-03-01T07:00:00Z"),
            ),
            ("--end 2040-03-01T08:00:00Z", Some("2040-03-01T08:00:00Z")),
            ("--end 2040-03-01T08:00:00Z --duration 1h", None),
            ("--end 2040-03-01T08:00:00", None),
            ("", None),
        ] {
            assert_eq!(end_of(window).as_deref(), expected, "{window}");
        }
    }
}

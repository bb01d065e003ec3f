//! `hanse migrate`: the move from vCluster Platform (docs/guides/migrate-from-vcluster-platform.md).

mod check;
mod documents;

use self::check::Checked;
use self::documents::{Manifests, Skipped};
use crate::app::App;
use crate::flags::OutputArgs;
use crate::output::Format;
use crate::output::table::Table;
use clap::builder::{PossibleValuesParser, TypedValueParser as _};
use clap::{Args, Subcommand};
use hanse_api::compatibility::Impact;
use hanse_api::fleet::intent::Runtime;
use hanse_local::error::{Error, Result};
use std::path::PathBuf;

/// The subcommands of `hanse migrate`.
#[derive(Debug, Subcommand)]
pub(crate) enum MigrateCommand {
    /// Report which fields of vCluster Platform manifests are harmless, lost or rejected
    ///
    /// It reads manifests and vcluster.yaml files, and needs no installation. The exit code is 1 if an object would be
    /// rejected.
    #[command(
        after_help = "Examples:\n  hanse migrate check ./manifests\n  hanse migrate check vcluster.yaml --runtime helm -o json"
    )]
    Check(CheckArgs),
}

/// Arguments of `hanse migrate check`.
#[derive(Debug, Args)]
pub(crate) struct CheckArgs {
    /// Files, or directories whose YAML and JSON files are read
    #[arg(required = true, value_name = "PATH")]
    paths: Vec<PathBuf>,
    /// Runtime of the connected clusters that will host the tenant clusters
    #[arg(
        long,
        default_value = "process",
        value_parser = PossibleValuesParser::new(["process", "pod", "helm"]).map(runtime_named)
    )]
    runtime: Runtime,
    #[command(flatten)]
    output: OutputArgs,
}

fn runtime_named(name: String) -> Runtime {
    serde_json::from_value(name.into()).unwrap_or_default()
}

/// Runs `hanse migrate`.
pub(crate) fn run(app: &App, MigrateCommand::Check(args): &MigrateCommand) -> Result<()> {
    let Manifests { documents, skipped } = Manifests::read(&args.paths)?;
    let checked = check::check(&documents, args.runtime);

    let format = args.output.output;
    let report = serde_json::json!({ "items": checked, "skipped": skipped });
    app.output
        .list(format, &report, &table(&checked, &skipped, format == Format::Wide))?;
    if checked.is_empty() {
        return Err(
            Error::not_found("found no object of vCluster Platform and no vcluster.yaml")
                .with_hint("render Helm charts and Kustomize overlays into a file first"),
        );
    }

    let count = |impacts: &[Option<Impact>]| checked.iter().filter(|own| impacts.contains(&own.impact)).count();
    let working = count(&[None, Some(Impact::Harmless)]);
    let losing = count(&[Some(Impact::Lost), Some(Impact::Unknown)]);
    let rejected = count(&[Some(Impact::Rejected)]);
    let summary = format!("objects that work: {working}, that lose behaviour: {losing}, that are rejected: {rejected}");
    if rejected > 0 {
        return Err(Error::failed(summary));
    }
    app.output.note(&summary);
    Ok(())
}

fn table(checked: &[Checked], skipped: &[Skipped], is_wide: bool) -> Table {
    let mut headers = vec!["OBJECT", "RESULT", "DETAILS"];
    if is_wide {
        headers.push("FILE");
    }
    let mut table = Table::new(&headers);
    for object in checked {
        let name = match object.name.as_str() {
            "" => object.file.clone(),
            name => format!("{}/{name}", object.kind),
        };
        let mut row = |result: String, details| table.row(vec![name.clone(), result, details, object.file.clone()]);
        if object.findings.is_empty() {
            row("Works".to_owned(), String::new());
        }
        for finding in &object.findings {
            let separator = if finding.impact == Impact::Rejected { ": " } else { " " };
            let details = [finding.field.as_str(), &finding.message].join(separator);
            row(format!("{:?}", finding.impact), details);
        }
    }
    for Skipped { file, reason } in skipped {
        table.row(vec![file.clone(), "Skipped".to_owned(), reason.clone(), file.clone()]);
    }
    table
}

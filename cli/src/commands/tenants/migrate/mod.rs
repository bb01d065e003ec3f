//! `hanse migrate`: the move from vCluster Platform (docs/guides/migrate-from-vcluster-platform.md).

mod check;
mod documents;
mod installation;

use self::check::{Checked, Report};
use self::documents::{Manifests, Skipped};
use self::installation::Installation;
use crate::app::App;
use crate::flags::OutputArgs;
use crate::output::Format;
use crate::output::table::Table;
use clap::builder::{PossibleValuesParser, TypedValueParser as _};
use clap::{Args, Subcommand};
use hanse_api::compatibility::Impact;
use hanse_api::fleet::intent::Runtime;
use hanse_api::tenants::kubernetes_version::Version;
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
        after_help = "Examples:\n  hanse migrate check ./manifests\n  hanse migrate check vcluster.yaml --offered 1.36.0,1.35.4 -o json"
    )]
    Check(CheckArgs),
}

/// Arguments of `hanse migrate check`.
#[derive(Debug, Args)]
pub(crate) struct CheckArgs {
    /// Files, or directories whose YAML and JSON files are read
    #[arg(required = true, value_name = "PATH")]
    paths: Vec<PathBuf>,
    /// Runtime of all hosts [default: the one that each definition needs]
    #[arg(long, value_parser = PossibleValuesParser::new(["process", "pod", "helm"]).map(runtime_named))]
    runtime: Option<Runtime>,
    /// Kubernetes releases that your hosts offer, the default first [default: those of a new installation]
    #[arg(long, value_name = "VERSIONS", value_delimiter = ',', value_parser = parse_release)]
    offered: Vec<Version>,
    #[command(flatten)]
    output: OutputArgs,
}

fn runtime_named(name: String) -> Runtime {
    serde_json::from_value(name.into()).unwrap_or_default()
}

fn parse_release(text: &str) -> std::result::Result<Version, &'static str> {
    Version::parse(text).ok_or("expected a Kubernetes release such as 1.34.3")
}

/// Runs `hanse migrate`.
pub(crate) fn run(app: &App, MigrateCommand::Check(args): &MigrateCommand) -> Result<()> {
    let Manifests { documents, skipped } = Manifests::read(&args.paths)?;
    let installation = Installation::new(args.runtime, args.offered.clone());
    let checked = check::check(&documents, &installation);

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

    let summary = summary(&checked);
    if checked.iter().any(|own| own.impact == Some(Impact::Rejected)) {
        return Err(Error::failed(summary));
    }
    app.output.note(&summary);
    Ok(())
}

fn summary(checked: &[Checked]) -> String {
    let mut working = 0;
    let mut waiting = 0;
    let mut losing = 0;
    let mut rejected = 0;
    for object in checked {
        match object.impact {
            None | Some(Impact::Harmless) if object.report.steps.is_empty() => working += 1,
            None | Some(Impact::Harmless) => waiting += 1,
            Some(Impact::Lost | Impact::Unknown) => losing += 1,
            Some(Impact::Rejected) => rejected += 1,
        }
    }
    format!(
        "objects that work: {working}, that need a step first: {waiting}, that lose behaviour: {losing}, that are \
         rejected: {rejected}"
    )
}

fn table(checked: &[Checked], skipped: &[Skipped], is_wide: bool) -> Table {
    let mut headers = vec!["OBJECT", "RUNTIME", "RESULT", "DETAILS"];
    if is_wide {
        headers.push("FILE");
    }

    let mut table = Table::new(&headers);
    for object in checked {
        let name = match object.name.as_str() {
            "" => object.file.clone(),
            name => format!("{}/{name}", object.kind),
        };
        let runtimes = object.report.runtimes.iter();
        let runtimes = Vec::from_iter(runtimes.map(|runtime| format!("{runtime:?}").to_lowercase())).join(",");
        for (result, details) in results(&object.report) {
            table.row(vec![
                name.clone(),
                runtimes.clone(),
                result,
                details,
                object.file.clone(),
            ]);
        }
    }
    for Skipped { file, reason } in skipped {
        table.row(vec![
            file.clone(),
            String::new(),
            "Skipped".to_owned(),
            reason.clone(),
            file.clone(),
        ]);
    }
    table
}

/// Returns the result and the details of each row of an object.
fn results(report: &Report) -> Vec<(String, String)> {
    let mut rows = Vec::new();
    for finding in &report.findings {
        let separator = if finding.impact == Impact::Rejected { ": " } else { " " };
        let details = [finding.field.as_str(), &finding.message].join(separator);
        rows.push((format!("{:?}", finding.impact), details));
    }
    rows.extend(report.steps.iter().map(|step| ("Step".to_owned(), step.clone())));

    if rows.is_empty() {
        rows.push(("Works".to_owned(), String::new()));
    }
    rows
}

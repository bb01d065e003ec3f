//! `hanse migrate`: the move from vCluster Platform (docs/guides/migrate-from-vcluster-platform.md).

mod check;

use self::check::{Checked, Document};
use crate::app::App;
use crate::flags::OutputArgs;
use crate::output::Format;
use crate::output::table::Table;
use clap::builder::{PossibleValuesParser, TypedValueParser as _};
use clap::{Args, Subcommand};
use hanse_api::compatibility::Impact;
use hanse_api::fleet::intent::Runtime;
use hanse_local::error::{Error, Result};
use std::fs;
use std::io::Read;
use std::path::{Path, PathBuf};

/// Maximum size of a file in bytes.
const MAX_FILE_BYTES: usize = 16 << 20;
/// Maximum number of files that are read.
const MAX_FILES: usize = 20_000;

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
    let mut documents = Vec::new();
    for path in files(&args.paths)? {
        let found = fs::File::open(&path).and_then(|file| read(&path, file));
        documents.extend(found.map_err(|error| Error::io("read", &path, &error))?);
    }

    let checked = check::check(&documents, args.runtime);
    if checked.is_empty() {
        return Err(
            Error::not_found("found no object of vCluster Platform and no vcluster.yaml")
                .with_hint("render Helm charts and Kustomize overlays into a file first"),
        );
    }

    let format = args.output.output;
    let report = serde_json::json!({ "items": checked });
    app.output
        .list(format, &report, &table(&checked, format == Format::Wide))?;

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

/// Returns the documents in a file. It stops reading once the file is too large.
fn read(path: &Path, file: impl Read) -> std::io::Result<Vec<Document>> {
    let mut bytes = Vec::new();
    file.take(MAX_FILE_BYTES as u64 + 1).read_to_end(&mut bytes)?;
    let text = String::from_utf8_lossy(&bytes);
    Ok(Document::parse(&path.display().to_string(), &text, MAX_FILE_BYTES))
}

/// Returns the files at and below `paths`. Hidden entries and links to directories are skipped.
fn files(paths: &[PathBuf]) -> Result<Vec<PathBuf>> {
    let (mut directories, mut files): (Vec<PathBuf>, Vec<PathBuf>) = paths.iter().cloned().partition(|p| p.is_dir());
    while let Some(directory) = directories.pop() {
        let failed = |error: std::io::Error| Error::io("read", &directory, &error);
        for entry in fs::read_dir(&directory).map_err(failed)? {
            let entry = entry.map_err(failed)?;
            if entry.file_name().to_string_lossy().starts_with('.') {
                continue;
            }
            if entry.file_type().map_err(failed)?.is_dir() {
                directories.push(entry.path());
            } else if is_manifest(&entry.path()) {
                files.push(entry.path());
            }
        }
        if files.len() > MAX_FILES {
            return Err(Error::usage(format!(
                "found more than {MAX_FILES} files; name a subdirectory"
            )));
        }
    }
    files.sort();
    Ok(files)
}

fn is_manifest(path: &Path) -> bool {
    let extension = path.extension().and_then(|extension| extension.to_str());
    matches!(extension, Some("yaml" | "yml" | "json")) && path.is_file()
}

fn table(checked: &[Checked], is_wide: bool) -> Table {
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
    table
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn endless_file_is_rejected() {
        let documents = read(Path::new("a.yaml"), std::io::repeat(b' ')).unwrap();
        let checked = check::check(&documents, Runtime::Process);
        assert_eq!(checked[0].impact, Some(Impact::Rejected));
    }
}

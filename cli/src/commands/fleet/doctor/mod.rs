//! `hanse doctor`: collects facts about an installation, and prints what [`rules`] conclude from them.

use crate::app::App;
use crate::client::ManagementClient;
use crate::client::http::HttpRequest;
use crate::flags::OutputArgs;
use crate::output::progress::Step;
use crate::output::style::Painter;
use crate::output::table::{Table, sanitize};
use clap::Args;
use hanse_api::Timestamp;
use hanse_api::fleet::diagnostics::facts::{Check, InstallationFacts, Problem};
use hanse_api::fleet::diagnostics::rules::{self, Finding, Severity};
use hanse_local::error::{Error, ErrorClass, Result};
use serde::Serialize;
use std::collections::BTreeSet;
use std::path::PathBuf;

const USE_LOCAL_MODE: &str = "Run `hanse doctor --config FILE` on a server's host or in its pod. It needs no quorum. \
    If all servers are lost for good, run `hanse server restore --kit FILE` on a new machine.";

/// Selects where diagnostics come from.
#[derive(Debug, Args)]
pub(crate) struct SourceArgs {
    /// Work from this server configuration, on the server's host (needs no login, quorum or running server)
    #[cfg_attr(feature = "server", arg(long, value_name = "FILE"))]
    #[cfg_attr(not(feature = "server"), arg(skip))]
    pub(crate) config: Option<PathBuf>,
}

/// Options of `doctor`.
#[derive(Debug, Args)]
pub(crate) struct DoctorArgs {
    #[command(flatten)]
    source: SourceArgs,
    /// Exit with code 1 on warnings too, but not on advice
    #[arg(long)]
    strict: bool,
    #[command(flatten)]
    output: OutputArgs,
}

/// The result of all checks.
#[derive(Debug, Serialize)]
#[serde(rename_all = "camelCase")]
pub(crate) struct Report {
    time: Timestamp,
    client_version: &'static str,
    findings: Vec<Finding>,
    pub(crate) facts: InstallationFacts,
}

/// Runs `hanse doctor`.
pub(crate) async fn doctor(app: &App, args: &DoctorArgs) -> Result<()> {
    let report = examine(app, &args.source).await?;
    if !app.output.print_document(args.output.output, &report)? {
        app.output.print(&report.render(app.output.out))?;
    }
    let threshold = if args.strict {
        Severity::Warning
    } else {
        Severity::Failed
    };
    match report
        .findings
        .iter()
        .filter(|finding| finding.status >= threshold)
        .count()
    {
        0 => Ok(()),
        count => Err(Error::failed(format!(
            "{count} of {} checks failed",
            report.findings.len()
        ))),
    }
}

/// Collects and evaluates the facts. Fails only if the user is not logged in as an administrator.
pub(crate) async fn examine(app: &App, source: &SourceArgs) -> Result<Report> {
    let step = Step::start(app.output, &app.clock, "contact the servers");
    let facts = collect(app, source).await?;
    let responding = facts.servers.iter().filter(|server| server.raft.error.is_none());
    step.done(&format!("{} responded", responding.count()));

    let time = app.clock.wall();
    Ok(Report {
        time,
        client_version: env!("CARGO_PKG_VERSION"),
        findings: rules::evaluate(&facts, time),
        facts,
    })
}

#[cfg_attr(
    not(feature = "server"),
    expect(unused_variables, reason = "the client has one source")
)]
async fn collect(app: &App, source: &SourceArgs) -> Result<InstallationFacts> {
    #[cfg(feature = "server")]
    if let Some(path) = &source.config {
        return Ok(hanse_server::diagnostics::local::collect(path, &app.clock).await);
    }
    fetch(&app.management()?).await
}

/// Asks a gateway for the facts. If it cannot provide them, the reason is the only fact.
pub(super) async fn fetch(management: &ManagementClient) -> Result<InstallationFacts> {
    let http = management.http();
    let (check, error) = match http.send_once(&HttpRequest::get("/diagnostics")).await {
        Ok(response) => match management
            .check_status(response)
            .and_then(|response| management.parse(&response))
        {
            Err(error) if error.kind().retryable() => (Check::Quorum, error),
            Err(error) if error.kind() != ErrorClass::Denied => (Check::Versions, error),
            outcome => return outcome,
        },
        Err(failure) if failure.stage == crate::client::FailureStage::Untrusted => {
            (Check::Certificates, http.to_user_error(&failure))
        }
        Err(failure) => (Check::Ports, http.to_user_error(&failure)),
    };
    Ok(InstallationFacts {
        observer: http.base().authority(),
        problems: vec![Problem::new(check, &error, USE_LOCAL_MODE)],
        ..InstallationFacts::default()
    })
}

impl Report {
    /// Renders the findings as a table, followed by each remedy once, with the subjects that need it.
    pub(crate) fn render(&self, paint: Painter) -> String {
        let mut table = Table::new(&["CHECK", "SUBJECT", "STATUS", "DETAILS"]);
        for finding in &self.findings {
            table.row(vec![
                finding.check.name().to_owned(),
                finding.subject.clone(),
                format!("{:?}", finding.status),
                finding.message.clone(),
            ]);
        }

        let remedies = remedy_lines(&self.findings);
        let heading = if remedies.is_empty() {
            ""
        } else {
            "\nWhat to do (see also docs/guides/runbook.md):\n"
        };
        format!("{}{heading}{}", table.render(paint), remedies.concat())
    }
}

/// Returns one line for each remedy, as in `  ports (eu-1, us-1): Start the server.` The most urgent ones come first.
fn remedy_lines(findings: &[Finding]) -> Vec<String> {
    let mut with_remedy = Vec::from_iter(findings.iter().filter(|finding| !finding.remedy.is_empty()));
    with_remedy.sort_by_key(|finding| std::cmp::Reverse(finding.status));

    let mut lines = Vec::new();
    for finding in with_remedy {
        let is_alike = |other: &&Finding| other.check == finding.check && other.remedy == finding.remedy;
        let subjects = BTreeSet::from_iter(findings.iter().filter(is_alike).map(|other| other.subject.as_str()));
        let subjects = Vec::from_iter(subjects).join(", ");

        let text = format!("{} ({subjects}): {}", finding.check.name(), finding.remedy);
        let line = format!("  {}\n", sanitize(text));
        if !lines.contains(&line) {
            lines.push(line);
        }
    }
    lines
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn remedy_is_shown_once_with_all_of_its_subjects() {
        let findings = [("us-1", "Open it."), ("eu-1", "Open it."), ("ap-1", "")].map(|(subject, remedy)| Finding {
            check: Check::Ports,
            subject: subject.to_owned(),
            status: Severity::Warning,
            message: String::new(),
            remedy: remedy.to_owned(),
        });
        assert_eq!(remedy_lines(&findings), ["  ports (eu-1, us-1): Open it.\n"]);
    }
}

//! `hanse top`: the load on the fleet, a project or a tenant cluster.

mod render;

use crate::app::App;
use crate::client::management::percent_encode;
use crate::current_project;
use crate::duration::parse_ttl;
use crate::flags::{self, OutputArgs, ProjectFilterArgs};
use clap::Args;
use hanse_api::services::top::{MAX_MINUTES, MAX_ROWS, TOP_PATH, TopOrder, TopReport};
use hanse_local::error::Result;

/// Options of `top`.
#[derive(Debug, Args)]
pub(crate) struct TopArgs {
    /// Show this tenant cluster in detail
    #[arg(value_name = flags::TENANT, value_parser = flags::parse_name, conflicts_with = "all_projects")]
    tenant: Option<String>,
    #[command(flatten)]
    project: ProjectFilterArgs,
    /// Count this much time before the current minute, from 1m to 1h
    #[arg(long = "since", default_value = "1m", value_name = "TIME", value_parser = parse_minutes)]
    minutes: u64,
    /// Figure by which the tenant clusters are listed
    #[arg(
        long,
        default_value = TopOrder::Rate.as_str(),
        value_parser = TopOrder::ALL.map(TopOrder::as_str),
        conflicts_with = "tenant"
    )]
    sort: String,
    /// Maximum number of tenant clusters to list
    #[arg(
        long,
        default_value_t = 20,
        value_name = "N",
        value_parser = clap::value_parser!(u32).range(1..=MAX_ROWS as i64),
        conflicts_with = "tenant"
    )]
    limit: u32,
    #[command(flatten)]
    output: OutputArgs,
}

/// Parses a duration into minutes, rounded up.
fn parse_minutes(text: &str) -> std::result::Result<u64, String> {
    let minutes = parse_ttl(text)?.as_secs().div_ceil(60);
    if minutes > u64::from(MAX_MINUTES) {
        return Err("must be at most 1h, because the servers remember only the last hour".to_owned());
    }
    Ok(minutes)
}

/// Returns the path and the query of the report.
async fn report_path(app: &App, args: &TopArgs) -> Result<String> {
    let mut path = format!(
        "{TOP_PATH}?minutes={}&sort={}&limit={}",
        args.minutes, args.sort, args.limit
    );

    let mut project = args.project.project().map(str::to_owned);
    if let Some(tenant) = &args.tenant {
        path.push_str(&format!("&contents=true&tenant={}", percent_encode(tenant)));
        if project.is_none() {
            project = Some(current_project::current(app).await?);
        }
    }
    if let Some(project) = project {
        path.push_str(&format!("&project={}", percent_encode(&project)));
    }
    Ok(path)
}

/// Runs `hanse top`.
pub(crate) async fn top(app: &App, args: &TopArgs) -> Result<()> {
    let path = report_path(app, args).await?;
    let report: TopReport = app.management()?.fetch(&path).await?;
    for gap in render::gaps(&report) {
        app.output.warn(&gap);
    }
    if app.output.print_document(args.output.output, &report)? {
        return Ok(());
    }

    match report.tenants.first() {
        None => {
            app.output
                .note("no tenant clusters match; `hanse list --all-projects` shows yours");
            Ok(())
        }
        Some(tenant) if args.tenant.is_some() => app.output.print(&render::tenant(&report, tenant, app.output.out)),
        Some(_) => app.output.print(&render::overview(&report, app.output.out)),
    }
}

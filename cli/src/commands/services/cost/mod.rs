//! `hanse cost`: usage and cost during a period.

mod render;

use crate::app::App;
use crate::client::management::{path, percent_encode};
use crate::duration::parse_ttl;
use crate::flags::{self, ProjectFilterArgs};
use crate::output::document;
use crate::output::table::sanitize;
use clap::{Args, ValueEnum};
use hanse_api::Timestamp;
use hanse_api::kinds::COST_REPORTS;
use hanse_api::services::cost::CostReport;
use hanse_local::error::Result;
use jiff::civil::Date;
use jiff::tz::TimeZone;
use std::time::Duration;

/// Options of `cost`.
#[derive(Debug, Args)]
pub(crate) struct CostArgs {
    /// Only include tenant clusters with this name
    #[arg(value_name = flags::TENANT, value_parser = flags::parse_name)]
    tenant: Option<String>,
    #[command(flatten)]
    project: ProjectFilterArgs,
    /// Only include this owner: user:NAME or team:NAME
    #[arg(long)]
    owner: Option<String>,
    /// What each row is for
    #[arg(long, default_value = "tenant", value_parser = ["tenant", "project", "owner"])]
    by: String,
    /// Show one row per hour, day or month instead
    #[arg(long, value_parser = ["hour", "day", "month"], conflicts_with = "by")]
    step: Option<String>,
    /// Show one line per resource, node type and GPU model
    #[arg(long)]
    items: bool,
    /// Report on this much time before now, such as 24h or 30d
    #[arg(long, value_name = "TIME", value_parser = parse_ttl, conflicts_with_all = ["month", "from", "to"])]
    since: Option<Duration>,
    /// Report on one month
    #[arg(long, value_name = "YYYY-MM", value_parser = parse_month, conflicts_with_all = ["from", "to"])]
    month: Option<(Timestamp, Timestamp)>,
    /// Start of the period: a date or an RFC 3339 time
    #[arg(long, value_name = "DATE", value_parser = parse_time)]
    from: Option<Timestamp>,
    /// End of the period, which is not included [default: now]
    #[arg(long, value_name = "DATE", value_parser = parse_time, requires = "from")]
    to: Option<Timestamp>,
    /// Show the usage that was priced in this currency [default: that of the price list]
    #[arg(long, value_name = "CODE")]
    currency: Option<String>,
    /// Output format
    #[arg(short, long, value_enum, default_value_t)]
    output: CostFormat,
}

#[derive(Clone, Copy, Debug, Default, ValueEnum)]
enum CostFormat {
    /// Human-readable table
    #[default]
    #[value(alias = "wide")]
    Table,
    /// JSON, with exact quantities and the current prices
    Json,
    /// YAML
    Yaml,
    /// Comma-separated values
    Csv,
}

fn midnight(date: Date) -> Option<Timestamp> {
    let time = date.to_zoned(TimeZone::UTC).ok()?.timestamp();
    Some(Timestamp::from_millis(time.as_millisecond()))
}

fn parse_time(text: &str) -> std::result::Result<Timestamp, &'static str> {
    let time = match text.parse::<jiff::Timestamp>() {
        Ok(time) => Some(Timestamp::from_millis(time.as_millisecond())),
        Err(_) => Date::strptime("%F", text).ok().and_then(midnight),
    };
    time.ok_or("must be a date such as 2026-11-01, or a time such as 2026-11-01T08:00:00Z")
}

fn parse_month(text: &str) -> std::result::Result<(Timestamp, Timestamp), &'static str> {
    let first = Date::strptime("%F", format!("{text}-01")).ok();
    let period = first.and_then(|first| midnight(first).zip(midnight(first.last_of_month().tomorrow().ok()?)));
    period.ok_or("must be a month such as 2026-11")
}

/// Returns the path and the query of the report.
fn report_path(args: &CostArgs, now: Timestamp) -> String {
    let ago = |time: Duration| Timestamp::from_millis(now.as_millis() - time.as_secs().cast_signed() * 1000);
    let is_hourly = args.step.as_deref() == Some("hour");
    let since = args.since.or(is_hourly.then_some(Duration::from_hours(24)));
    let (start, end) = args.month.unzip();
    let start = start.or(args.from).or(since.map(ago));
    let end = end.or(args.to);

    let start = start.map(|time| time.to_string());
    let end = end.map(|time| time.to_string());
    let project = args.project.project().map(str::to_owned);
    let parameters = [
        ("start", &start),
        ("end", &end),
        ("step", &args.step),
        ("project", &project),
        ("tenant", &args.tenant),
        ("owner", &args.owner),
        ("currency", &args.currency),
    ];

    let mut query = Vec::new();
    for (name, value) in parameters {
        if let Some(value) = value {
            query.push(format!("{name}={}", percent_encode(value)));
        }
    }
    format!("{}?{}", path(&COST_REPORTS, None, Some(&args.by)), query.join("&"))
}

/// Runs `hanse cost`.
pub(crate) async fn cost(app: &App, args: &CostArgs) -> Result<()> {
    let client = app.management()?;
    let report: CostReport = client.fetch(&report_path(args, client.http().clock().wall())).await?;
    for warning in &report.warnings {
        app.output.note(&format!(
            "{} {}",
            app.output.err.yellow("warning:"),
            sanitize(warning.clone())
        ));
    }

    let layout = render::Layout {
        series: args.step.is_some(),
        items: args.items,
    };
    app.output.print(&match args.output {
        CostFormat::Json => document::json(&report)?,
        CostFormat::Yaml => document::yaml(&report)?,
        CostFormat::Csv => render::csv(&report, layout)?,
        CostFormat::Table if report.rows.is_empty() => {
            let start = report.start;
            let end = report.end;
            let has_filter = args.tenant.is_some() || args.project.project().is_some() || args.owner.is_some();
            let hint = if has_filter {
                "; `hanse cost` without a filter shows the names that have usage"
            } else if end > report.metered_until {
                "; new usage appears within 20 seconds"
            } else {
                ""
            };
            app.output
                .note(&format!("no matching usage from {start} to {end}{hint}"));
            return Ok(());
        }
        CostFormat::Table => render::table(&report, layout, app.output.out),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn month_ends_where_the_next_begins() {
        let (start, end) = parse_month("2026-12").unwrap();
        assert_eq!(
            (Ok(start), Ok(end)),
            (parse_time("2026-12-01"), parse_time("2027-01-01T01:00:00+01:00"))
        );
        assert!(parse_month("2026-13").is_err() && parse_time("2026-12-01T08:00").is_err());
    }
}

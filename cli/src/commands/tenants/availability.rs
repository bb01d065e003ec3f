//! `hanse tenant availability`: shows the monthly availability of a tenant cluster, and its outages.

use super::credentials::ShowArgs;
use crate::app::App;
use crate::objects;
use crate::output::progress::format_duration;
use crate::output::style::Painter;
use crate::output::table::Table;
use crate::tenant::Instance;
use hanse_api::Timestamp;
use hanse_api::tenants::availability::{AvailabilityReport, AvailabilityState, MonthlyAvailability};
use hanse_local::error::Result;
use std::cmp::Reverse;
use std::time::Duration;

const MINUTE: u64 = 60;
const HOUR: u64 = 60 * MINUTE;
const DAY: u64 = 24 * HOUR;

/// Runs `tenant availability`.
pub(crate) async fn show(app: &App, args: &ShowArgs) -> Result<()> {
    let name = &args.tenant.name;
    let management = app.management()?;
    let instance = Instance::tenant(&management, &args.tenant.project.project, name);

    // This error names the tenant clusters that exist.
    instance.require().await?;

    let report: AvailabilityReport = management.fetch(&format!("{}/availability", instance.path())).await?;
    let text = render(name, &report, app.output.out);
    app.output.show(args.output.output, &report, &text)
}

fn render(name: &str, report: &AvailabilityReport, paint: Painter) -> String {
    let state = match report.state {
        AvailabilityState::NotStarted => "has not been ready yet",
        AvailabilityState::Up => "is up",
        AvailabilityState::Down => "is down",
        AvailabilityState::Asleep => "is asleep",
        AvailabilityState::Unobserved => "is unobserved, because no server reports on it",
    };
    let percent = report.months.first().and_then(|month| month.percent);
    let this_month = percent.map(|percent| format!(" It was available {percent} % of the time this month."));
    let mut sections = vec![format!("{name} {state}.{}\n", this_month.unwrap_or_default())];

    if !report.months.is_empty() {
        sections.push(months(&report.months).render(paint));
    }
    if !report.outages.is_empty() || !report.unobserved.is_empty() {
        sections.push(periods(report).render(paint));
    }

    let counted: usize = report.months.iter().map(|month| month.outages as usize).sum();
    if let Some(time) = report.listed_since.filter(|_| counted > report.outages.len()) {
        sections.push(format!("Some outages before {time} are only in the totals.\n"));
    }
    sections.join("\n")
}

fn months(months: &[MonthlyAvailability]) -> Table {
    let mut table = Table::new(&["MONTH", "AVAILABLE", "OUTAGES", "DOWN", "UP", "ASLEEP", "UNOBSERVED"]);
    for month in months {
        table.row(vec![
            month.month.clone(),
            objects::cell(month.percent.map(|percent| format!("{percent} %"))),
            month.outages.to_string(),
            length(month.down_seconds),
            length(month.up_seconds),
            length(month.asleep_seconds),
            length(month.unobserved_seconds),
        ]);
    }
    table
}

/// Returns the outages and the unobserved periods, newest first.
fn periods(report: &AvailabilityReport) -> Table {
    let row = |start: Timestamp, end: Option<Timestamp>, seconds: f64, cause: &str| {
        let end = end.map_or("ongoing".to_owned(), |end| end.to_string());
        (start, vec![start.to_string(), end, length(seconds), cause.to_owned()])
    };

    let mut rows = Vec::new();
    for outage in &report.outages {
        rows.push(row(outage.start, outage.end, outage.seconds, &outage.message));
    }
    for period in &report.unobserved {
        let cause = "unobserved; counts as neither up nor down";
        rows.push(row(period.start, period.end, period.seconds, cause));
    }
    rows.sort_by_key(|(start, _)| Reverse(*start));

    let mut table = Table::new(&["START", "END", "LENGTH", "CAUSE"]);
    for (_, cells) in rows {
        table.row(cells);
    }
    table
}

/// Formats a time in its two largest units. Zero is an empty cell. Tenths are rounded up, as in the web UI.
fn length(seconds: f64) -> String {
    let tenths = ((seconds * 1000.0).round() / 100.0).ceil();
    let duration = Duration::try_from_secs_f64(tenths / 10.0).unwrap_or_default();
    match duration.as_secs() {
        _ if duration.is_zero() => String::new(),
        0..HOUR => format_duration(duration),
        whole @ HOUR..DAY => format!("{} h {:02} min", whole / HOUR, whole % HOUR / MINUTE),
        whole => format!("{} d {} h", whole / DAY, whole % DAY / HOUR),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    #[test]
    fn length_is_rounded_as_in_the_web_ui() {
        let expected = ["0.1 s", "14.2 s", "14.3 s", "75.3 s", "1 min 40 s"];
        assert_eq!([0.02, 14.2, 14.21, 75.3, 99.95].map(length), expected);
    }

    #[test]
    fn report_has_the_months_and_every_period_newest_first() {
        let report = json!({
            "state": "Down",
            "months": [{
                "month": "2027-01", "percent": 99.982, "outages": 3, "upSeconds": 331_140.5, "downSeconds": 59.5,
                "asleepSeconds": 7500.0, "unobservedSeconds": 120.0,
            }],
            "outages": [
                { "start": "2027-01-04T10:00:00Z", "seconds": 4.0, "message": "third" },
                { "start": "2027-01-02T10:00:00Z", "end": "2027-01-02T10:00:14Z", "seconds": 14.2, "message": "first" },
            ],
            "unobserved": [{ "start": "2027-01-03T10:00:00Z", "end": "2027-01-03T10:02:00Z", "seconds": 120.0 }],
            "listedSince": "2027-01-01T12:00:00Z",
        });
        let expected = "\
shop is down. It was available 99.982 % of the time this month.

MONTH     AVAILABLE   OUTAGES   DOWN     UP         ASLEEP       UNOBSERVED
2027-01   99.982 %    3         59.5 s   3 d 19 h   2 h 05 min   2 min 00 s

START                  END                    LENGTH       CAUSE
2027-01-04T10:00:00Z   ongoing                4.0 s        third
2027-01-03T10:00:00Z   2027-01-03T10:02:00Z   2 min 00 s   unobserved; counts as neither up nor down
2027-01-02T10:00:00Z   2027-01-02T10:00:14Z   14.2 s       first

Some outages before 2027-01-01T12:00:00Z are only in the totals.
";
        let report: AvailabilityReport = serde_json::from_value(report).unwrap();
        assert_eq!(render("shop", &report, Painter::new(false)), expected);
    }
}

//! Renders a report as one HTML page without scripts or external files.

use super::markup::{escape, table};
use super::{Event, Report, Writes, timeline};

/// Number of violations that the page shows for each checker. `report.json` has all.
const MAX_VIOLATIONS: usize = 20;

const STYLE: &str = "\
:root{color-scheme:light dark;font:15px/1.5 system-ui,sans-serif}
body{max-width:960px;margin:2rem auto;padding:0 1rem}
h2{margin-top:2.5rem}
svg{max-width:100%;height:auto}
.scroll{overflow-x:auto}
table{border-collapse:collapse;width:100%;font-variant-numeric:tabular-nums}
th,td{text-align:left;padding:.3rem .8rem .3rem 0;border-bottom:1px solid #8884}
li{overflow-wrap:anywhere}
.passed,.partial,.failed{color:#fff;padding:.1em .5em;border-radius:.3em}
.passed{background:#1a7f37}
.partial{background:#9a6700}
.failed{background:#cf222e}";

/// Returns the page for `report`.
pub(super) fn render(report: &Report) -> String {
    let repeat = match &report.command {
        Some(command) => format!("<p>Repeat it with <code>{}</code></p>", escape(command)),
        None => String::new(),
    };

    format!(
        "<!doctype html>\n<html lang='en'>\n<meta charset='utf-8'>\n\
         <meta name='viewport' content='width=device-width,initial-scale=1'>\n\
         <title>Chaos run {name}: {verdict}</title>\n<style>{STYLE}</style>\n<main>\n\
         <h1>Chaos run {name} <span class='{verdict}'>{verdict}</span></h1>\n\
         <p>{conclusion}</p>\n<p>{totals}</p>\n{repeat}\n\
         <h2>Timeline</h2>\n<p>It includes the clients of regions that a fault hits, unless it kills the \
         region.</p>\n{timeline}\
         <h2>Checkers</h2>\n{checks}\n\
         <h2>Recovery time</h2>\n\
         <p>Time from the start of a fault until a new write succeeds through a region that the fault does not hit. \
         The longest gap is the longest time without an acknowledged write. Faults may overlap. Slow recovery is not \
         a violation.</p>\n{recovery}\n\
         <h2>Requests to the tenant cluster</h2>\n\
         <p>They were sent through other regions while a fault or a move hit its host.</p>\n{availability}\n\
         <h2>Faults</h2>\n{faults}\n</main>\n</html>\n",
        name = escape(&report.scenario),
        verdict = report.verdict,
        conclusion = escape(&report.conclusion()),
        totals = escape(&report.totals()),
        timeline = timeline::render(report),
        checks = checks(report),
        recovery = recovery(report),
        availability = availability(report),
        faults = faults(report),
    )
}

fn checks(report: &Report) -> String {
    let rows = report.checks.iter().map(|check| {
        let violations = check.violations.len();
        [check.name.clone(), check.checked.to_string(), violations.to_string()]
    });
    let mut html = table(["Checker", "Checked", "Violations"], rows);
    for check in report.checks.iter().filter(|check| !check.violations.is_empty()) {
        let items = check.violations.iter().take(MAX_VIOLATIONS);
        let items = Vec::from_iter(items.map(|violation| format!("<li>{}</li>", escape(violation))));
        html += &format!("\n<h3>{}</h3>\n<ul>{}</ul>", escape(&check.name), items.join("\n"));
    }
    html
}

fn recovery(report: &Report) -> String {
    let rows = report.recovery.iter().map(|row| {
        [
            row.kind.clone(),
            if row.hits_host { "yes" } else { "no" }.to_owned(),
            row.writes.title().to_owned(),
            row.faults.to_string(),
            seconds(row.seconds.map(|times| times.p50)),
            seconds(row.seconds.map(|times| times.p90)),
            seconds(row.seconds.map(|times| times.p99)),
            seconds(row.seconds.map(|times| times.max)),
            seconds(Some(row.longest_gap_seconds)),
            row.unrecovered.to_string(),
        ]
    });

    let head = [
        "Fault",
        "Hits host",
        "Clients",
        "Count",
        "p50",
        "p90",
        "p99",
        "Max",
        "Longest gap",
        "Unrecovered",
    ];
    table(head, rows)
}

fn availability(report: &Report) -> String {
    let rows = report.availability.iter().map(|(kind, availability)| {
        let [gap, wait, reads, writes] = availability.cells();
        [kind.clone(), gap, wait, reads, writes]
    });
    table(
        ["Fault", "Longest gap", "Longest wait", "Failed reads", "Failed writes"],
        rows,
    )
}

fn faults(report: &Report) -> String {
    let recovery = |event: &Event, writes| seconds(event.recovery.get(&writes).and_then(|recovery| recovery.seconds));
    let rows = report.events.iter().map(|event| {
        [
            seconds(Some(event.start.as_secs_f64())),
            seconds(Some(event.end.saturating_sub(event.start).as_secs_f64())),
            event.description.clone(),
            if event.had_effect { "yes" } else { "no" }.to_owned(),
            recovery(event, Writes::Management),
            recovery(event, Writes::Tenant),
            event.error.clone().unwrap_or_default(),
        ]
    });

    table(
        [
            "Start",
            "Length",
            "Fault",
            "Had effect",
            "Management recovery",
            "Tenant recovery",
            "Error",
        ],
        rows,
    )
}

fn seconds(value: Option<f64>) -> String {
    value.map_or_else(|| "none".to_owned(), |value| format!("{value:.1}\u{a0}s"))
}

//! Cost reports as tables and as CSV.

use crate::output::style::Painter;
use crate::output::table::{Table, decimal, sanitize};
use hanse_api::Timestamp;
use hanse_api::services::cost::{CostAccount, CostGrouping, CostReport, MeteredResource, Usage};
use hanse_local::error::{Error, Result};

const MICROS: u64 = 1_000_000;
const HOUR: u64 = 3600;
/// Decimals in CSV, with which amounts of money are exact.
const CSV_DECIMALS: u32 = 6;

/// How a metered resource is shown.
struct ResourceLabels {
    resource: MeteredResource,
    /// Header of the column with its sum.
    header: &'static str,
    /// Name of its line items.
    name: &'static str,
    /// Unit of its line items.
    unit: &'static str,
}

/// The resources, in the order in which they are shown.
const RESOURCES: [ResourceLabels; 5] = [
    ResourceLabels {
        resource: MeteredResource::ControlPlane,
        header: "CONTROL-PLANE-HOURS",
        name: "control plane",
        unit: "hours",
    },
    ResourceLabels {
        resource: MeteredResource::Node,
        header: "NODE-HOURS",
        name: "node",
        unit: "hours",
    },
    ResourceLabels {
        resource: MeteredResource::Gpu,
        header: "GPU-HOURS",
        name: "gpu",
        unit: "hours",
    },
    ResourceLabels {
        resource: MeteredResource::Cpu,
        header: "CPU-HOURS",
        name: "cpu",
        unit: "hours",
    },
    ResourceLabels {
        resource: MeteredResource::Memory,
        header: "GIB-HOURS",
        name: "memory",
        unit: "GiB-hours",
    },
];

/// What the lines of the output are for.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Layout {
    /// The steps of the series, instead of the rows.
    pub(super) series: bool,
    /// Each line item, instead of their sums.
    pub(super) items: bool,
}

/// Returns the columns that identify a row, each with its header.
fn account_cells(account: &CostAccount, grouping: CostGrouping, uids: bool) -> Vec<(&'static str, String)> {
    let mut cells = match grouping {
        CostGrouping::Tenant => vec![
            ("PROJECT", &account.project),
            ("PROJECT-UID", &account.project_uid),
            ("TENANT", &account.tenant),
            ("TENANT-UID", &account.tenant_uid),
            ("OWNER", &account.owner),
        ],
        CostGrouping::Project => vec![("PROJECT", &account.project), ("PROJECT-UID", &account.project_uid)],
        CostGrouping::Owner => vec![("OWNER", &account.owner)],
    };
    cells.retain(|(header, _)| uids || !header.ends_with("-UID"));
    cells.into_iter().map(|(header, cell)| (header, cell.clone())).collect()
}

/// Returns the figures of `usage`, in one line or in one line per item.
fn figures(usage: &Usage, items: bool, decimals: u32) -> Vec<Vec<String>> {
    let money = |micros| decimal(micros, MICROS, decimals);

    let mut sums = Vec::new();
    let mut lines = Vec::new();
    for ResourceLabels {
        resource, name, unit, ..
    } in RESOURCES
    {
        let hours = |quantity| decimal(quantity, resource.quantity_per_hour(), decimals);
        let mut sum = 0_u64;
        for item in usage.items.iter().filter(|item| item.resource == resource) {
            sum = sum.saturating_add(item.quantity);
            lines.push(vec![
                name.into(),
                item.name.clone(),
                hours(item.quantity),
                unit.into(),
                money(item.cost_micros),
                money(0),
            ]);
        }
        sums.push(hours(sum));
    }

    let asleep = decimal(usage.sleep_seconds, HOUR, decimals);
    let saved = money(usage.savings_micros);
    if !items {
        sums.extend([asleep, money(usage.cost_micros), saved]);
        return vec![sums];
    }
    if usage.sleep_seconds > 0 {
        lines.push(vec![
            "sleep".into(),
            String::new(),
            asleep,
            "hours".into(),
            money(0),
            saved,
        ]);
    }
    lines
}

/// Returns the headers and the lines.
fn grid(report: &CostReport, layout: Layout, uids: bool, decimals: u32) -> (Vec<&'static str>, Vec<Vec<String>>) {
    // Each row has the cells that identify it, and its usage.
    let mut headers = Vec::new();
    let mut rows = Vec::new();
    if layout.series {
        headers.push("TIME");
        for point in &report.series {
            rows.push((vec![point.start.to_string()], &point.usage));
        }
    } else {
        let columns = account_cells(&CostAccount::default(), report.group_by, uids);
        headers.extend(columns.into_iter().map(|(header, _)| header));
        for row in &report.rows {
            let cells = account_cells(&row.account, report.group_by, uids);
            rows.push((Vec::from_iter(cells.into_iter().map(|(_, cell)| cell)), &row.usage));
        }
    }

    if layout.items {
        headers.extend(["RESOURCE", "TYPE", "QUANTITY", "UNIT"]);
    } else {
        headers.extend(RESOURCES.map(|labels| labels.header));
        headers.push("SLEEP-HOURS");
    }
    headers.extend(["COST", "SAVED"]);

    let mut lines = Vec::new();
    for (names, usage) in rows {
        for figures in figures(usage, layout.items, decimals) {
            lines.push([names.clone(), figures].concat());
        }
    }
    (headers, lines)
}

/// Returns the end of the part of the period that has been metered.
fn metered_end(report: &CostReport) -> Timestamp {
    report.end.min(report.metered_until).max(report.start)
}

/// Renders a table and the totals. Small amounts get more decimals, so that the first minute is visible.
pub(super) fn table(report: &CostReport, layout: Layout, paint: Painter) -> String {
    let decimals = if report.total.cost_micros < 100 * MICROS { 4 } else { 2 };
    let (headers, lines) = grid(report, layout, false, decimals);
    let table = Table::of(&headers, lines, |line| line);

    let money = |micros| sanitize(format!("{} {}", decimal(micros, MICROS, decimals), report.currency));
    format!(
        "{}\nTotal from {} to {}: {}. Sleep saved {}.\n",
        table.render(paint),
        report.start,
        metered_end(report),
        money(report.total.cost_micros),
        money(report.total.savings_micros)
    )
}

/// Keeps a spreadsheet from evaluating a cell as a formula (CWE-1236), also if it splits cells at semicolons.
fn escape_formula(cell: &str) -> String {
    let cell = cell.replace(|c: char| c.is_control() || c == ';', " ");
    if cell.trim_start().starts_with(['=', '+', '-', '@']) {
        format!("'{cell}")
    } else {
        cell
    }
}

/// Renders CSV with a header and without totals.
pub(super) fn csv(report: &CostReport, layout: Layout) -> Result<String> {
    let failed = |error: &dyn std::error::Error| Error::failed(format!("cannot write CSV: {error}"));
    let (mut headers, lines) = grid(report, layout, true, CSV_DECIMALS);
    headers.extend(["CURRENCY", "PERIOD-START", "PERIOD-END"]);

    let shared = [
        report.currency.clone(),
        report.start.to_string(),
        metered_end(report).to_string(),
    ];

    let mut writer = ::csv::Writer::from_writer(Vec::new());
    let headers = headers.iter().map(|header| header.to_lowercase().replace('-', "_"));
    writer.write_record(headers).map_err(|error| failed(&error))?;
    for line in lines {
        let cells = line.iter().chain(&shared).map(|cell| escape_formula(cell));
        writer.write_record(cells).map_err(|error| failed(&error))?;
    }

    let bytes = writer.into_inner().map_err(|error| failed(&error))?;
    String::from_utf8(bytes).map_err(|error| failed(&error))
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    #[test]
    fn csv_has_exact_amounts_and_no_formulas() {
        let item = json!({ "resource": "gpu", "name": "\t@a;=b", "quantity": 5400, "costMicros": 1_000_001 });
        let report = json!({ "groupBy": "owner", "rows": [{ "owner": "=SUM(1,2)", "items": [item] }] });
        let layout = Layout {
            series: false,
            items: true,
        };
        let text = csv(&serde_json::from_value(report).unwrap(), layout).unwrap();
        assert!(
            text.contains("\n\"'=SUM(1,2)\",gpu,' @a =b,1.500000,hours,1.000001,0.000000,"),
            "{text}"
        );
    }
}

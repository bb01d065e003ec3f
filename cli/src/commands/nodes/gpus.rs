//! `hanse gpus`: the capacity, allocation, utilization and quota of GPUs by model, project, tenant cluster or region.

use crate::app::App;
use crate::client::management::path;
use crate::flags::OutputArgs;
use crate::output::table::{Table, decimal};
use clap::{Args, ValueEnum};
use hanse_api::kinds::GPU_CAPACITIES;
use hanse_api::name::check_label;
use hanse_api::nodes::capacity::{GpuActivity, GpuCapacity, RegionGpus, TenantGpus};
use hanse_local::error::{Error, Result};
use serde::Deserialize;

/// Options of `gpus`.
#[derive(Debug, Args)]
pub(crate) struct GpusArgs {
    /// Only show this GPU model
    model: Option<String>,
    /// Only count this project
    #[arg(short, long, value_name = "NAME")]
    project: Option<String>,
    /// What each row of the table is for; JSON and YAML contain all [default: model, or tenant with --project]
    #[arg(long, value_enum)]
    by: Option<Grouping>,
    #[command(flatten)]
    output: OutputArgs,
}

#[derive(Clone, Copy, Debug, Default, ValueEnum)]
enum Grouping {
    /// A model
    #[default]
    Model,
    /// A model in one project, with its quota
    Project,
    /// A model in one tenant cluster, with its utilization
    Tenant,
    /// A model in one region
    Region,
}

#[derive(Deserialize)]
struct Report {
    items: Vec<GpuCapacity>,
}

/// Runs `hanse gpus`.
pub(crate) async fn gpus(app: &App, args: &GpusArgs) -> Result<()> {
    let mut url = path(&GPU_CAPACITIES, None, None);
    if let Some(project) = &args.project {
        check_label(project).map_err(|reason| Error::usage(format!("--project is not a valid name: {reason}")))?;
        url = format!("{url}?project={project}");
    }

    let report: Report = app.management()?.fetch(&url).await?;
    let mut models = report.items;
    if let Some(model) = &args.model {
        models.retain(|capacity| capacity.model == *model);
        if models.is_empty() {
            let error = Error::not_found(format!("there is no GPU model {model:?}"));
            return Err(error.with_hint("`hanse gpus` lists the models"));
        }
    }
    if app.output.print_document(args.output.output, &models)? {
        return Ok(());
    }

    let by = match args.by {
        Some(by) => by,
        None if args.project.is_some() => Grouping::Tenant,
        None => Grouping::default(),
    };
    let rows = Vec::from_iter(models.iter().flat_map(|model| rows(model, by)));
    if rows.is_empty() {
        let note = if models.is_empty() {
            "no node type that you may use has GPUs; see `hanse node types`"
        } else if matches!(by, Grouping::Tenant) {
            "no GPUs are allocated; `hanse gpus` lists the models"
        } else {
            "no GPUs are allocated, reserved or limited; `hanse gpus` lists the models"
        };
        app.output.note(note);
        return Ok(());
    }

    if args.project.is_none() && models.iter().any(|model| model.own_projects_only) {
        app.output.note("these numbers count only your projects");
    }
    let is_partial = |model: &GpuCapacity| unknown(model.allocated, model.activity) > 0;
    if matches!(by, Grouping::Tenant) && models.iter().any(is_partial) {
        app.output
            .note("a GPU is unknown unless NVIDIA's DCGM exporter responds on its node; simulated nodes have none");
    }

    let mut table = Table::new(headers(by));
    for row in rows {
        table.row(row);
    }
    app.output.print(&table.render(app.output.out))
}

fn headers(by: Grouping) -> &'static [&'static str] {
    match by {
        Grouping::Model => &[
            "MODEL",
            "CAPACITY",
            "ALLOCATED",
            "REQUESTED",
            "BUSY",
            "RESERVED",
            "AVAILABLE",
        ],
        Grouping::Project => &[
            "MODEL",
            "PROJECT",
            "QUOTA",
            "ALLOCATED",
            "REQUESTED",
            "BUSY",
            "IDLE COST",
            "RESERVED",
            "REGIONS",
        ],
        Grouping::Tenant => &[
            "MODEL",
            "PROJECT",
            "TENANT",
            "ALLOCATED",
            "REQUESTED",
            "BUSY",
            "IDLE",
            "UTILIZATION",
            "MEMORY",
            "IDLE COST",
        ],
        Grouping::Region => &["MODEL", "REGION", "CAPACITY", "ALLOCATED", "REQUESTED"],
    }
}

fn rows(gpus: &GpuCapacity, by: Grouping) -> Vec<Vec<String>> {
    let count = |number: Option<u64>, unset: &str| number.map_or_else(|| unset.to_owned(), |n| n.to_string());
    let unset = if gpus.own_projects_only { "-" } else { "unlimited" };

    let mut rows = Vec::new();
    match by {
        Grouping::Model => rows.push(vec![
            gpus.model.clone(),
            count(gpus.capacity, unset),
            gpus.allocated.to_string(),
            gpus.used.to_string(),
            busy(gpus.allocated, gpus.activity),
            gpus.reserved.to_string(),
            count(gpus.available, unset),
        ]),
        Grouping::Project => rows.extend(gpus.projects.iter().map(|project| {
            let regions = project.regions.iter();
            let regions = Vec::from_iter(regions.map(|r| format!("{}={}", region_name(r), r.allocated)));
            vec![
                gpus.model.clone(),
                project.project.clone(),
                count(project.quota, "-"),
                project.allocated.to_string(),
                project.used.to_string(),
                busy(project.allocated, project.activity),
                idle_cost(gpus, project.activity),
                project.reserved.to_string(),
                regions.join(","),
            ]
        })),
        Grouping::Tenant => {
            for project in &gpus.projects {
                let tenants = project.tenants.iter();
                rows.extend(tenants.map(|tenant| tenant_row(gpus, &project.project, tenant)));
            }
        }
        Grouping::Region => rows.extend(gpus.regions.iter().map(|region| {
            vec![
                gpus.model.clone(),
                region_name(region).to_owned(),
                count(region.capacity, "-"),
                region.allocated.to_string(),
                region.used.to_string(),
            ]
        })),
    }
    rows
}

fn tenant_row(gpus: &GpuCapacity, project: &str, row: &TenantGpus) -> Vec<String> {
    let name = if row.tenant.is_empty() { "(none)" } else { &row.tenant };
    let memory = row.activity.and_then(|activity| activity.memory_used_mib);
    vec![
        gpus.model.clone(),
        project.to_owned(),
        name.to_owned(),
        row.allocated.to_string(),
        row.used.to_string(),
        busy(row.allocated, row.activity),
        or_dash(row.activity.map(|activity| activity.idle.to_string())),
        or_dash(row.activity.map(|known| format!("{}%", known.utilization_percent))),
        or_dash(memory.map(|mib| format!("{} GiB", decimal(mib, 1024, 1)))),
        idle_cost(gpus, row.activity),
    ]
}

fn or_dash(cell: Option<String>) -> String {
    cell.unwrap_or_else(|| "-".to_owned())
}

fn unknown(allocated: u64, activity: Option<GpuActivity>) -> u64 {
    allocated.saturating_sub(activity.map_or(0, |activity| activity.busy + activity.idle))
}

fn busy(allocated: u64, activity: Option<GpuActivity>) -> String {
    match (activity, unknown(allocated, activity)) {
        (_, 0) => activity.unwrap_or_default().busy.to_string(),
        (Some(activity), unknown) => format!("{} ({unknown} unknown)", activity.busy),
        (None, _) => "unknown".to_owned(),
    }
}

fn idle_cost(gpus: &GpuCapacity, activity: Option<GpuActivity>) -> String {
    let micros = activity.and_then(|activity| activity.idle_cost_micros_per_hour);
    let cost = micros.zip(gpus.currency.as_ref());
    or_dash(cost.map(|(micros, currency)| format!("{} {currency}/h", decimal(micros, 1_000_000, 2))))
}

fn region_name(gpus: &RegionGpus) -> &str {
    if gpus.region.is_empty() { "(any)" } else { &gpus.region }
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    #[test]
    fn each_grouping_fills_its_columns() {
        let eu = json!({ "region": "eu", "allocated": 8, "used": 3 });
        let activity = json!({
            "busy": 2, "idle": 4, "utilizationPercent": 30, "memoryUsedMiB": 1536, "idleCostMicrosPerHour": 9_500_000,
        });
        let report = json!({
            "currency": "EUR", "activity": activity,
            "model": "h100", "capacity": 64, "allocated": 8, "used": 3, "reserved": 16, "available": 48,
            "regions": [{ "capacity": 64 }, eu],
            "projects": [{
                "project": "ml", "quota": 24, "allocated": 8, "used": 3, "reserved": 16, "regions": [eu],
                "activity": activity,
                "tenants": [{ "allocated": 2 }, { "tenant": "a", "allocated": 6, "used": 3, "activity": activity }],
            }],
        });
        let report: GpuCapacity = serde_json::from_value(report).unwrap();
        for (by, expected) in [
            (Grouping::Model, "h100|64|8|3|2 (2 unknown)|16|48"),
            (Grouping::Project, "h100|ml|24|8|3|2 (2 unknown)|9.50 EUR/h|16|eu=8"),
            (
                Grouping::Tenant,
                "h100|ml|(none)|2|0|unknown|-|-|-|- h100|ml|a|6|3|2|4|30%|1.5 GiB|9.50 EUR/h",
            ),
            (Grouping::Region, "h100|(any)|64|0|0 h100|eu|-|8|3"),
        ] {
            let rows = rows(&report, by);
            assert!(rows.iter().all(|row| row.len() == headers(by).len()));
            assert_eq!(Vec::from_iter(rows.iter().map(|row| row.join("|"))).join(" "), expected);
        }
    }
}

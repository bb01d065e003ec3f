//! `hanse gpus`: the capacity, allocation and quota of GPUs by model, project or region.

use crate::app::App;
use crate::client::management::path;
use crate::flags::OutputArgs;
use crate::output::table::Table;
use clap::{Args, ValueEnum};
use hanse_api::kinds::GPU_CAPACITIES;
use hanse_api::nodes::capacity::{GpuCapacity, RegionGpus};
use hanse_local::error::{Error, Result};
use serde::Deserialize;

/// Options of `gpus`.
#[derive(Debug, Args)]
pub(crate) struct GpusArgs {
    /// Only show this GPU model
    model: Option<String>,
    /// What each row of the table is for; JSON and YAML contain all three
    #[arg(long, value_enum, default_value_t)]
    by: Grouping,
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
    /// A model in one region
    Region,
}

#[derive(Deserialize)]
struct Report {
    items: Vec<GpuCapacity>,
}

/// Runs `hanse gpus`.
pub(crate) async fn gpus(app: &App, args: &GpusArgs) -> Result<()> {
    let report: Report = app.management()?.fetch(&path(&GPU_CAPACITIES, None, None)).await?;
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
    let rows = Vec::from_iter(models.iter().flat_map(|model| rows(model, args.by)));
    if rows.is_empty() {
        app.output.note(match models.is_empty() {
            true => "no node type that you may use has GPUs; see `hanse node types`",
            false => "no GPUs are allocated, reserved or limited; `hanse gpus` lists the models",
        });
        return Ok(());
    }
    if models.iter().any(|model| model.own_projects_only) {
        app.output.note("these numbers count only your projects");
    }
    let mut table = Table::new(headers(args.by));
    rows.into_iter().for_each(|row| table.row(row));
    app.output.print(&table.render(app.output.out))
}

fn headers(by: Grouping) -> &'static [&'static str] {
    match by {
        Grouping::Model => &["MODEL", "CAPACITY", "ALLOCATED", "IN USE", "RESERVED", "AVAILABLE"],
        Grouping::Project => &[
            "MODEL",
            "PROJECT",
            "QUOTA",
            "ALLOCATED",
            "IN USE",
            "RESERVED",
            "REGIONS",
        ],
        Grouping::Region => &["MODEL", "REGION", "CAPACITY", "ALLOCATED", "IN USE"],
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
                project.reserved.to_string(),
                regions.join(","),
            ]
        })),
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
        let report = json!({
            "model": "h100", "capacity": 64, "allocated": 8, "used": 3, "reserved": 16, "available": 48,
            "regions": [{ "capacity": 64 }, eu],
            "projects": [{ "project": "ml", "quota": 24, "allocated": 8, "used": 3, "reserved": 16, "regions": [eu] }],
        });
        let report: GpuCapacity = serde_json::from_value(report).unwrap();
        for (by, expected) in [
            (Grouping::Model, "h100|64|8|3|16|48"),
            (Grouping::Project, "h100|ml|24|8|3|16|eu=8"),
            (Grouping::Region, "h100|(any)|64|0|0 h100|eu|-|8|3"),
        ] {
            let rows = rows(&report, by);
            assert!(rows.iter().all(|row| row.len() == headers(by).len()));
            assert_eq!(Vec::from_iter(rows.iter().map(|row| row.join("|"))).join(" "), expected);
        }
    }
}

//! The GPU capacity report.

use crate::machine::{allocation, project_of, whole_units};
use crate::occupancy::Occupancy;
use hanse_api::Timestamp;
use hanse_api::access::Project;
use hanse_api::nodes::capacity::{GpuCapacity, ProjectGpus, RegionGpus};
use hanse_api::nodes::labels::{ALL_GPUS_QUOTA, GPU_QUOTA_PREFIX};
use hanse_api::nodes::{GpuReservation, NodeClaim, NodeType, gpus};
use std::collections::{BTreeMap, BTreeSet};

/// The rows of one model, by name.
#[derive(Default)]
struct Rows<'a> {
    /// The capacity of each region that has node types. `None` is unlimited.
    capacities: BTreeMap<String, Option<u64>>,
    regions: Vec<RegionGpus>,
    projects: BTreeMap<&'a str, ProjectGpus>,
    reserved: u64,
}

/// Returns the GPUs of each model, sorted by model. The totals count all `claims` and `reservations`, but only
/// `projects` are listed.
pub fn capacity_report(
    now: Timestamp,
    types: &[&NodeType],
    claims: &[&NodeClaim],
    reservations: &[&GpuReservation],
    projects: &[&Project],
) -> Vec<GpuCapacity> {
    let mut models = BTreeMap::<String, Rows<'_>>::new();
    for node_type in types {
        let machine = allocation(node_type, "");
        if machine.gpus > 0 {
            let gpus = node_type
                .spec
                .max_capacity
                .map(|n| u64::from(n) * u64::from(machine.gpus));
            let rows = models.entry(machine.gpu_model).or_default();
            let capacity = rows.capacities.entry(machine.region).or_insert(Some(0));
            *capacity = add(*capacity, gpus);
        }
    }

    for claim in claims {
        let Some(machine) = claim.status.allocation.as_ref().filter(|machine| machine.gpus > 0) else {
            continue;
        };
        // The tenant controls what its pods request.
        let used = u64::from(gpus::in_status(&claim.status.requested).min(machine.gpus));
        let rows = models.entry(machine.gpu_model.clone()).or_default();
        let project = rows.projects.entry(project_of(claim)).or_default();
        for regions in [&mut rows.regions, &mut project.regions] {
            let row = region_row(regions, &machine.region);
            row.allocated += u64::from(machine.gpus);
            row.used += used;
        }
    }

    let occupancy = Occupancy::new(now, types, claims, reservations);
    for (model, project, gpus) in occupancy.holds() {
        let rows = models.entry(model.to_owned()).or_default();
        rows.reserved += gpus;
        rows.projects.entry(project).or_default().reserved += gpus;
    }

    for project in projects {
        let limits = project.quotas().node_limits();
        for (key, quota) in &limits {
            if let Some(model) = key.strip_prefix(GPU_QUOTA_PREFIX) {
                let rows = models.entry(model.to_owned()).or_default();
                rows.projects.entry(&project.metadata.name).or_default().quota = Some(whole_units(*quota));
            }
        }

        // The limit on all models also bounds each of them.
        let Some(total) = limits.get(ALL_GPUS_QUOTA).copied().map(whole_units) else {
            continue;
        };
        for row in models
            .values_mut()
            .filter_map(|rows| rows.projects.get_mut(project.name()))
        {
            row.quota = Some(row.quota.map_or(total, |own| own.min(total)));
        }
    }

    let visible = BTreeSet::from_iter(projects.iter().map(|project| project.metadata.name.as_str()));
    let models = models.into_iter();
    models
        .map(|(model, rows)| summarize(model, rows, &visible, &occupancy))
        .collect()
}

fn add(a: Option<u64>, b: Option<u64>) -> Option<u64> {
    Some(a?.saturating_add(b?))
}

/// Returns the row of `region`, and adds it in order if it is missing.
fn region_row<'a>(rows: &'a mut Vec<RegionGpus>, region: &str) -> &'a mut RegionGpus {
    let found = rows.binary_search_by(|row| row.region.as_str().cmp(region));
    let index = found.unwrap_or_else(|index| {
        let row = RegionGpus {
            region: region.to_owned(),
            ..RegionGpus::default()
        };
        rows.insert(index, row);
        index
    });
    &mut rows[index]
}

fn summarize(model: String, mut rows: Rows<'_>, visible: &BTreeSet<&str>, occupancy: &Occupancy) -> GpuCapacity {
    for (region, capacity) in &rows.capacities {
        region_row(&mut rows.regions, region).capacity = *capacity;
    }

    let capacity = rows.capacities.values().try_fold(0, |sum, gpus| add(Some(sum), *gpus));
    let allocated: u64 = rows.regions.iter().map(|row| row.allocated).sum();

    let projects = rows.projects.into_iter().filter(|(name, _)| visible.contains(name));
    let projects = projects.map(|(name, row)| ProjectGpus {
        project: name.to_owned(),
        allocated: row.regions.iter().map(|row| row.allocated).sum(),
        used: row.regions.iter().map(|row| row.used).sum(),
        ..row
    });

    GpuCapacity {
        own_projects_only: false,
        activity: None,
        currency: None,
        capacity,
        allocated,
        used: rows.regions.iter().map(|row| row.used).sum(),
        reserved: rows.reserved,
        available: capacity.map(|gpus| gpus.saturating_sub(allocated + occupancy.outstanding(&model))),
        projects: projects.collect(),
        regions: rows.regions,
        model,
    }
}

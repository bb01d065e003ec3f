//! Adds up samples by tenant cluster, project and model.

use std::collections::BTreeMap;

use hanse_api::name::project_of_namespace;
use hanse_api::nodes::capacity::{GpuActivity, GpuCapacity, GpuSamples, MAX_GPU_MEMORY_MIB, TenantGpus};
use hanse_api::nodes::claim::Allocation;
use hanse_api::nodes::{NodeClaim, gpus};
use hanse_api::services::price_list::PriceListSpec;

/// A claim and its machine.
type Held<'a> = (&'a NodeClaim, &'a Allocation);

/// What is known about the GPUs of some claims.
#[derive(Debug)]
pub struct Measurements<'a> {
    /// The claims with GPUs by model, project and tenant cluster.
    claims: BTreeMap<&'a str, BTreeMap<&'a str, BTreeMap<&'a str, Vec<Held<'a>>>>>,
    samples: &'a GpuSamples,
    prices: Option<&'a PriceListSpec>,
}

impl<'a> Measurements<'a> {
    /// Groups `claims`. Without `prices`, no cost is reported.
    pub fn new(claims: &[&'a NodeClaim], samples: &'a GpuSamples, prices: Option<&'a PriceListSpec>) -> Self {
        let mut all = Self {
            claims: BTreeMap::new(),
            samples,
            prices,
        };
        for &claim in claims {
            if let Some(machine) = claim.status.allocation.as_ref().filter(|machine| machine.gpus > 0) {
                let project = project_of_namespace(claim.namespace()).unwrap_or_default();
                let tenants = all
                    .claims
                    .entry(&machine.gpu_model)
                    .or_default()
                    .entry(project)
                    .or_default();
                tenants
                    .entry(&claim.spec.v_cluster_ref)
                    .or_default()
                    .push((claim, machine));
            }
        }
        all
    }

    /// Adds the activity and the tenant clusters to the capacity report of the same claims.
    pub fn add_to(&self, report: &mut GpuCapacity) {
        report.currency = self.prices.map(|prices| prices.currency.clone());
        let Some(projects) = self.claims.get(report.model.as_str()) else {
            return;
        };
        report.activity = self.activity(projects.values().flat_map(BTreeMap::values).flatten().copied());
        for row in &mut report.projects {
            if let Some(tenants) = projects.get(row.project.as_str()) {
                row.activity = self.activity(tenants.values().flatten().copied());
                row.tenants = tenants.iter().map(|(name, held)| self.tenant(name, held)).collect();
            }
        }
    }

    /// Returns the GPUs of each tenant cluster, after their model and project.
    pub(crate) fn tenants(&self) -> Vec<(&'a str, &'a str, TenantGpus)> {
        let mut rows = Vec::new();
        for (model, projects) in &self.claims {
            for (project, tenants) in projects {
                rows.extend(
                    tenants
                        .iter()
                        .map(|(name, held)| (*model, *project, self.tenant(name, held))),
                );
            }
        }
        rows
    }

    fn tenant(&self, name: &str, held: &[Held<'a>]) -> TenantGpus {
        let used = |(claim, machine): &Held<'_>| u64::from(gpus::in_status(&claim.status.requested).min(machine.gpus));
        TenantGpus {
            tenant: name.to_owned(),
            allocated: held.iter().map(|(_, machine)| u64::from(machine.gpus)).sum(),
            used: held.iter().map(used).sum(),
            activity: self.activity(held.iter().copied()),
        }
    }

    /// Returns `None` if no GPU is measured. A tenant controls its samples, so each is limited to its machine.
    fn activity(&self, held: impl Iterator<Item = Held<'a>>) -> Option<GpuActivity> {
        let mut sum = GpuActivity::default();
        let mut percent = 0;
        let mut cost = 0_u64;
        for (claim, machine) in held {
            let Some(sample) = self.samples.get(&claim.metadata.uid) else {
                continue;
            };

            let measured = u64::from(sample.gpus.min(machine.gpus));
            let idle = measured.saturating_sub(sample.busy.into());
            sum.idle += idle;
            sum.busy += measured - idle;
            percent += measured * u64::from(sample.percent.min(100));
            if let Some(memory) = sample.memory_mib {
                *sum.memory_used_mib.get_or_insert(0) += memory.min(measured * u64::from(MAX_GPU_MEMORY_MIB));
            }

            if let Some(prices) = self.prices.filter(|_| claim.status.billed_since.is_some()) {
                // The cost of a machine is in thousandths.
                let share = machine.cost.saturating_mul(1000 * idle) / u64::from(machine.gpus);
                let extra = prices.gpu_price(&machine.gpu_model).saturating_mul(idle);
                cost = cost.saturating_add(share).saturating_add(extra);
            }
        }

        let measured = sum.busy + sum.idle;
        sum.utilization_percent = (percent + measured / 2).checked_div(measured)?;
        sum.idle_cost_micros_per_hour = self.prices.map(|_| cost);
        Some(sum)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use hanse_api::Timestamp;
    use hanse_api::kinds::NODE_CLAIMS;
    use hanse_api::nodes::claim::NodeClaimSpec;
    use serde_json::{Value, from_value, json};

    /// Returns the report of three machines with 8 GPUs each, which cost 16 per hour.
    fn report(samples: Value, prices: Option<&PriceListSpec>) -> Value {
        let claims = [("1", "p-ml", "a"), ("2", "p-ml", "b"), ("3", "p-web", "a")].map(|(uid, namespace, tenant)| {
            let mut claim = NodeClaim::new(&NODE_CLAIMS, namespace, uid, NodeClaimSpec::default());
            (claim.metadata.uid, claim.spec.v_cluster_ref) = (uid.into(), tenant.into());
            claim.status.allocation = from_value(json!({ "gpuModel": "h100", "gpus": 8, "cost": 16_000 })).unwrap();
            claim.status.billed_since = Some(Timestamp::default());
            claim
        });
        let mut report = from_value(json!({ "model": "h100", "projects": [{ "project": "ml" }] })).unwrap();
        Measurements::new(&claims.each_ref(), &from_value(samples).unwrap(), prices).add_to(&mut report);
        json!(report)
    }

    #[test]
    fn only_measured_gpus_are_idle_and_cost_their_share() {
        let prices = from_value(json!({ "gpuHour": { "H100": "0.5" } })).unwrap();
        let samples = json!({ "1": { "gpus": 4, "busy": 1, "percent": 24 }, "3": { "gpus": 8 }, "9": { "gpus": 8 } });
        let report = report(samples, Some(&prices));
        let ml = json!({ "busy": 1, "idle": 3, "utilizationPercent": 24, "idleCostMicrosPerHour": 7_500_000 });
        let tenants = json!([
            { "tenant": "a", "allocated": 8, "used": 0, "activity": ml },
            { "tenant": "b", "allocated": 8, "used": 0 },
        ]);
        assert_eq!(report["projects"][0]["tenants"], tenants);
        assert_eq!(report["projects"][0]["activity"], ml);
        let all = json!({ "busy": 1, "idle": 11, "utilizationPercent": 8, "idleCostMicrosPerHour": 27_500_000 });
        assert_eq!(report["activity"], all);
    }

    #[test]
    fn forged_sample_is_limited_to_its_machine() {
        let forged = json!({ "gpus": u32::MAX, "busy": u32::MAX, "percent": u32::MAX, "memoryMib": u64::MAX });
        let expected = json!({ "busy": 8, "idle": 0, "utilizationPercent": 100, "memoryUsedMiB": 8 << 20 });
        assert_eq!(report(json!({ "1": forged }), None)["activity"], expected);
        assert_eq!(report(json!({ "1": { "busy": 5 } }), None)["activity"], Value::Null);
    }
}

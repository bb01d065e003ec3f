//! Translates between an allotment and the ResourceQuotas of a namespace.

use hanse_api::Timestamp;
use hanse_api::access::quota::{Amounts, CountedResource, amount, base_name};
use hanse_api::nodes::gpus::{in_gpus, whole_resource};
use hanse_api::nodes::labels::GPU_RESOURCES;
use hanse_api::quantity::Quantity;
use serde_json::Value;
use std::time::Duration;

/// Returns the name under which Kubernetes counts `name`. It counts only the requests of devices and huge pages, which
/// equal their limits.
fn host_name(name: &str) -> String {
    match name.strip_prefix("limits.") {
        Some(base) if base.contains('/') || base.starts_with("hugepages-") => format!("requests.{base}"),
        _ => name.to_owned(),
    }
}

/// Returns true if `name` can be in a ResourceQuota that leaves out the pods of the control plane.
pub(super) fn is_scoped(name: &str) -> bool {
    CountedResource::of_quota(name) == Some(CountedResource::PODS) && !base_name(name).starts_with("hugepages-")
}

fn gpus(name: &str, units: Quantity) -> Quantity {
    in_gpus(base_name(name), Quantity::ONE).times(units.in_units_of(Quantity::ONE))
}

/// Returns the sum of the GPUs and parts of GPUs in `amounts` that count towards the resource `whole`.
fn total_gpus(amounts: &Amounts, whole: &str) -> Quantity {
    let parts = amounts
        .iter()
        .filter(|(name, _)| whole_resource(base_name(name)) == Some(whole));
    parts.fold(Quantity::ZERO, |sum, (name, units)| sum.plus(gpus(name, *units)))
}

/// Returns the hard limits for the allotted `limits`, in a namespace whose quotas have counted `used`. `counts` apply
/// even without an allotment.
pub(super) fn hard(limits: &Amounts, used: &Amounts, counts: Amounts) -> Amounts {
    let mut hard = counts;
    for (name, limit) in limits {
        let lowest = hard.entry(host_name(name)).or_insert(Quantity::MAX);
        *lowest = (*limit).min(*lowest);
    }

    // A ResourceQuota cannot limit a sum, so the GPUs are divided among their resources: parts first, then whole ones.
    for whole in GPU_RESOURCES {
        let Some(&allotted) = hard.get(&format!("requests.{whole}")) else {
            continue;
        };

        let mut free = allotted.minus(total_gpus(used, whole));
        let parts = hard
            .iter_mut()
            .filter(|(name, _)| whole_resource(base_name(name)) == Some(whole));
        let mut parts = Vec::from_iter(parts);
        parts.sort_by_key(|(name, _)| base_name(name) == whole);
        for (name, limit) in parts {
            let current = amount(used, name);
            let size = gpus(name, Quantity::ONE).as_millis().max(1);
            let fitting = current.plus(Quantity::whole(free.as_millis() / size)).min(*limit);
            *limit = Quantity::whole(fitting.as_millis() / 1000);
            free = free.minus(gpus(name, limit.minus(current)));
        }
    }
    hard
}

/// Adds an unfinished pod to the names in `overdue` if Kubernetes no longer counts it, because its grace period has
/// passed twice. It may still run: a kubelet does not stop a pod while it pulls one of its images, for example.
pub(super) fn add_overdue(overdue: &mut Amounts, pod: &Value, now: Timestamp) {
    let metadata = &pod["metadata"];
    let spec = &pod["spec"];
    let grace = Duration::from_secs(metadata["deletionGracePeriodSeconds"].as_u64().unwrap_or(0));
    let deadline = serde_json::from_value::<Timestamp>(metadata["deletionTimestamp"].clone());
    if !deadline.is_ok_and(|deadline| now.since(deadline) > grace) {
        return;
    }

    for (name, total) in overdue {
        let side = if name.starts_with("limits.") {
            "limits"
        } else {
            "requests"
        };
        let lists = ["containers", "initContainers"].map(|list| spec[list].as_array());
        let parts = lists.into_iter().flatten().flatten().chain([spec]);
        for part in parts {
            if let Some(text) = part["resources"][side][base_name(name)].as_str()
                && let Ok(requested) = text.parse::<Quantity>()
            {
                *total = total.plus(requested);
            }
        }
        if name == "pods" {
            *total = total.plus(Quantity::ONE);
        }
    }
}

/// Returns the usage of each of the allotted `limits`.
pub(super) fn usage(limits: &Amounts, used: &Amounts) -> Amounts {
    let of = |name: &str| {
        if GPU_RESOURCES.contains(&base_name(name)) {
            total_gpus(used, base_name(name))
        } else {
            amount(used, &host_name(name))
        }
    };
    limits.keys().map(|name| (name.clone(), of(name))).collect()
}

/// Returns the GPU resources that `hard` limits, separated by commas.
pub(super) fn limited_gpus(hard: &Amounts) -> String {
    let names = hard.keys().map(|name| base_name(name));
    Vec::from_iter(names.filter(|name| whole_resource(name).is_some())).join(",")
}

#[cfg(test)]
mod tests {
    use super::*;

    const NAMES: [&str; 2] = ["requests.nvidia.com/gpu", "requests.nvidia.com/mig-1g.10gb"];

    fn amounts(values: [&str; 2]) -> Amounts {
        let values = values.map(|text| text.parse().unwrap());
        NAMES.map(String::from).into_iter().zip(values).collect()
    }

    #[test]
    fn whole_gpus_and_slices_share_one_limit() {
        for (allotted, used, expected) in [
            (["2", "7"], ["0", "0"], ["1", "7"]),
            (["1284m", "2"], ["1", "1"], ["1", "2"]),
            (["0", "7"], ["0", "0"], ["0", "0"]),
            // A pod that the store does not know holds the GPU.
            (["1", "7"], ["1", "0"], ["1", "0"]),
            (["1", "0"], ["0", "7"], ["0", "0"]),
        ] {
            let mut hard = hard(&amounts(allotted), &amounts(used), Amounts::new());
            hard.retain(|name, _| NAMES.contains(&name.as_str()));
            assert_eq!(hard, amounts(expected), "{allotted:?} {used:?}");
        }
        assert_eq!(
            usage(&amounts(["0", "0"]), &amounts(["1", "2"])),
            amounts(["1284m", "2"])
        );
    }

    #[test]
    fn pod_counts_after_its_grace_period() {
        let deadline = Timestamp::default();
        let mut overdue = amounts(["0", "0"]);
        let pod = serde_json::json!({
            "metadata": {"deletionTimestamp": deadline, "deletionGracePeriodSeconds": 30},
            "spec": {"containers": [{"resources": {"requests": {"nvidia.com/gpu": "2"}}}]},
        });
        for (seconds, expected) in [(29, "0"), (31, "2")] {
            add_overdue(&mut overdue, &pod, deadline.plus(Duration::from_secs(seconds)));
            assert_eq!(overdue, amounts([expected, "0"]));
        }
    }

    #[test]
    fn limit_of_a_device_is_enforced_as_a_request() {
        let limits = Amounts::from([("limits.nvidia.com/gpu".to_owned(), Quantity::ONE)]);
        let hard = hard(&limits, &Amounts::new(), Amounts::new());
        assert_eq!(
            (hard[NAMES[0]], limited_gpus(&hard).as_str()),
            (Quantity::ONE, "nvidia.com/gpu")
        );
        assert_eq!(usage(&limits, &hard), limits);
    }
}

//! What is billable about a tenant cluster or a node claim, and since when.

use crate::calendar::seconds;
use crate::meter::{Activity, Machine, Requests};
use hanse_api::Conditions;
use hanse_api::fleet::intent::Runtime;
use hanse_api::nodes::NodeClaim;
use hanse_api::nodes::claim::REGISTERED;
use hanse_api::tenants::VirtualClusterInstance;
use hanse_api::tenants::config::TenantConfig;
use hanse_api::tenants::external::is_external;
use hanse_api::tenants::virtual_cluster_instance::definition;

/// The node type of machines that users have joined with a token. They have no price.
const SELF_MANAGED: &str = "self-managed";
/// Maximum length of an owner's name in bytes, which is that of a valid name. It bounds the size of records.
const MAX_OWNER_BYTES: usize = 253;

fn true_since(conditions: &impl Conditions, kind: &str) -> Option<i64> {
    let found = conditions.met(kind);
    found.map(|condition| seconds(condition.last_transition_time))
}

/// Returns the time at which a tenant cluster got a host. Hanse does not run the control plane of an external one.
pub(crate) fn placed_since(vci: &VirtualClusterInstance) -> Option<i64> {
    let delegated = vci.status.store.delegation.map(|delegation| seconds(delegation.since));
    true_since(&vci.status.conditions, "Scheduled")
        .or(delegated)
        .filter(|_| !is_external(vci))
}

/// Returns what the host of a vCluster or a space has reported for its pods.
pub(crate) fn host_requests(vci: &VirtualClusterInstance) -> Option<Requests> {
    let reported = vci.status.host_requests.as_ref()?;
    Some(Requests::new(reported.cpu, reported.memory, reported.gpus))
}

/// Returns the activity of a tenant cluster, and the time at which it began. It is awake while its host runs its pods.
pub(crate) fn activity(vci: &VirtualClusterInstance) -> (Activity, Option<i64>) {
    let sleep = &vci.status.sleep;
    let is_idle = host_requests(vci).unwrap_or_default() == Requests::default();
    match (vci.metadata.deletion_timestamp, sleep.sleeping_since) {
        (Some(time), _) if is_idle => (Activity::Deleted, Some(seconds(time))),
        (None, Some(time)) if is_idle => (Activity::Asleep, Some(seconds(time))),
        _ => (Activity::Awake, sleep.last_wake.as_ref().map(|wake| seconds(wake.time))),
    }
}

/// Returns the owner as `user:NAME` or `team:NAME`, or an empty string.
pub(crate) fn owner(vci: &VirtualClusterInstance) -> String {
    let owner = vci.spec.owner.clone().unwrap_or_default();
    match owner.kind_and_name() {
        (_, "") => String::new(),
        (kind, name) => {
            let name = &name[..name.floor_char_boundary(MAX_OWNER_BYTES)];
            format!("{}:{name}", kind.kind.to_lowercase())
        }
    }
}

/// Returns true if the tenant cluster's pods run on nodes of its own. A vCluster always uses those of its host.
pub(crate) fn has_private_nodes(vci: &VirtualClusterInstance) -> bool {
    let definition = definition(vci);
    let values = &definition.helm_release.values;
    // The search for the word avoids parsing YAML at each status update of all other tenant clusters.
    vci.status.runtime != Some(Runtime::Helm)
        && values.contains("privateNodes")
        && TenantConfig::shared(definition).private_nodes.is_some()
}

/// Returns the machine that a claim is billed for, if any, and the time at which that began or ended.
pub(crate) fn machine(claim: &NodeClaim) -> (Option<Machine>, Option<i64>) {
    let since = |kind| true_since(&claim.status.conditions, kind);
    let (machine, start, end) = match &claim.status.allocation {
        Some(held) => {
            let release = claim.status.release.as_ref();
            let machine = Machine {
                node_type: held.node_type.clone(),
                price: held.cost.saturating_mul(1000),
                gpu_model: held.gpu_model.clone(),
                gpus: held.gpus,
                is_released_by_sleep: release.is_some_and(|release| release.reason == "TenantAsleep"),
            };
            // The allocation stays until the machine is gone.
            (machine, claim.status.billed_since.map(seconds), None)
        }
        None if claim.spec.provider_ref.is_empty() => {
            let machine = Machine {
                node_type: SELF_MANAGED.into(),
                ..Machine::default()
            };
            let end = claim.metadata.deletion_timestamp.map(seconds);
            (machine, since(REGISTERED), end)
        }
        None => return (None, None),
    };

    match (start, end) {
        (Some(_), None) => (Some(machine), start),
        _ => (None, end),
    }
}

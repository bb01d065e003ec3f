//! How claims and pools are shown.

use crate::client::Served;
use crate::objects;
use crate::output::table::Table;
use hanse_api::meta::Object;
use hanse_api::nodes::credential::{JOIN_FAILED, POST_JOIN_FAILED, TOKEN_REUSED};
use hanse_api::nodes::labels::{CAPACITY_TYPE, ZONE};
use hanse_api::nodes::pool_set::{NodePoolSetStatus, PoolStatus};
use hanse_api::nodes::{Labels, NodeClaim, ResourceList, gpus};
use hanse_api::{Conditions as _, Timestamp};
use serde_json::Value;

/// The pools of one tenant cluster, as the API serves them.
pub(super) type PoolSet = Object<Value, NodePoolSetStatus>;

/// Headers of [`pool_cells`].
pub(super) const POOL_HEADERS: [&str; 7] = ["POOL", "PROVIDER", "SIZE", "READY", "GPUS", "LIMITS", "MESSAGE"];

/// Returns the cells that describe a pool.
pub(super) fn pool_cells(pool: &PoolStatus) -> Vec<String> {
    vec![
        pool.name.clone(),
        pool.provider.clone(),
        pool.quantity.map_or_else(|| "dynamic".to_owned(), |n| n.to_string()),
        format!("{}/{}", pool.ready, pool.nodes),
        gpus::in_status(&pool.capacity).to_string(),
        pairs(&pool.limits),
        join(&[&pool.reason, &pool.message], ": "),
    ]
}

/// Builds the table of claims. `with_owner` adds their projects and tenant clusters.
pub(super) fn claim_table(claims: &[Served<NodeClaim>], now: Timestamp, with_owner: bool, wide: bool) -> Table {
    let mut headers = vec!["NODE"];
    if with_owner {
        headers.extend(["PROJECT", "TENANT"]);
    }
    headers.extend(["POOL", "TYPE", "PHASE", "GPUS IN USE", "AGE"]);
    if wide {
        headers.extend(["REGION", "ZONE", "CAPACITY", "COST/HOUR", "GANG"]);
    }
    headers.push("MESSAGE");

    let mut table = Table::new(&headers);
    for claim in claims {
        let mut row = vec![claim.metadata.name.clone()];
        if with_owner {
            row.extend([
                objects::project(&claim.metadata).to_owned(),
                claim.spec.v_cluster_ref.clone(),
            ]);
        }
        row.extend([
            claim.status.pool.clone(),
            node_type(claim),
            phase(claim).to_owned(),
            gpu_use(claim),
            objects::age(&claim.metadata, now),
        ]);
        if wide {
            let machine = claim.status.allocation.as_ref();
            let of_machine = |key| machine.map(|m| property(&m.properties, key)).unwrap_or_default();
            row.extend([
                machine.map(|m| m.region.clone()).unwrap_or_default(),
                of_machine(ZONE),
                of_machine(CAPACITY_TYPE),
                machine.map(|m| cost(m.cost)).unwrap_or_default(),
                claim.status.gang.clone(),
            ]);
        }
        row.push(message(claim));
        table.row(row);
    }
    table
}

/// Returns the phase of a claim. A deleted claim is never shown as usable, even before its controller has noticed.
pub(super) fn phase(claim: &NodeClaim) -> &str {
    match claim.status.phase.as_str() {
        phase @ ("Draining" | "Releasing") => phase,
        _ if claim.metadata.deletion_timestamp.is_some() => "Terminating",
        "" => "Pending",
        phase => phase,
    }
}

/// Returns the node type that a claim has, or else the one that it asks for.
pub(super) fn node_type(claim: &NodeClaim) -> String {
    match &claim.status.allocation {
        Some(machine) => machine.type_label(),
        None => claim.spec.type_ref.clone(),
    }
}

/// Returns the requested and the total GPUs of a claim, as in `1/8 h100`. It is empty if the claim has none.
pub(super) fn gpu_use(claim: &NodeClaim) -> String {
    let machine = claim.status.allocation.as_ref().filter(|machine| machine.gpus > 0);
    let used = gpus::in_status(&claim.status.requested);
    machine.map_or_else(String::new, |m| format!("{used}/{} {}", m.gpus, m.gpu_model))
}

/// Returns why a claim is released, what it waits for, and what went wrong when it joined.
pub(super) fn message(claim: &NodeClaim) -> String {
    let status = &claim.status;

    let release = status.release.as_ref().map(|release| release.message.as_str());
    let release = release.filter(|message| *message != status.message);

    let reuse = status.conditions.met(TOKEN_REUSED);
    let reuse = reuse.map_or("", |condition| condition.message.as_str());

    let failure = status
        .conditions
        .met(JOIN_FAILED)
        .filter(|failure| failure.reason == POST_JOIN_FAILED);
    let failure = failure.map_or("", |condition| condition.message.as_str());

    join(&[release.unwrap_or_default(), &status.message, reuse, failure], "; ")
}

/// Returns the value of `key`, or an empty string.
pub(super) fn property(properties: &Labels, key: &str) -> String {
    properties.get(key).cloned().unwrap_or_default()
}

/// Formats a cost, which is in thousandths, in whole units.
pub(super) fn cost(thousandths: u64) -> String {
    format!("{}.{:03}", thousandths / 1000, thousandths % 1000)
}

/// Formats resources or labels as `a=1,b=2`.
pub(super) fn pairs(list: &ResourceList) -> String {
    Vec::from_iter(list.iter().map(|(key, value)| format!("{key}={value}"))).join(",")
}

/// Joins the parts that are not empty.
pub(super) fn join(parts: &[&str], separator: &str) -> String {
    Vec::from_iter(parts.iter().copied().filter(|part| !part.is_empty())).join(separator)
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    fn claim(object: Value) -> NodeClaim {
        serde_json::from_value(object).unwrap()
    }

    #[test]
    fn deleted_claim_is_never_shown_as_available() {
        for (stored, shown) in [("Available", "Terminating"), ("Draining", "Draining")] {
            let metadata = json!({ "name": "a", "deletionTimestamp": "2030-01-01T00:00:00Z" });
            let claim = claim(json!({ "metadata": metadata, "status": { "phase": stored } }));
            assert_eq!(phase(&claim), shown);
        }
    }

    #[test]
    fn message_includes_the_release_and_a_reused_token() {
        let status = json!({
            "message": "evicting", "release": { "message": "it is empty" },
            "conditions": [{ "type": TOKEN_REUSED, "status": "True", "message": "used twice" }],
        });
        let text = message(&claim(json!({ "status": status })));
        assert_eq!(text, "it is empty; evicting; used twice");
        let repeated = json!({ "status": { "message": "failed", "release": { "message": "failed" } } });
        assert_eq!(message(&claim(repeated)), "failed");
    }

    #[test]
    fn cost_keeps_its_leading_zeros() {
        assert_eq!([cost(48), cost(31_020)], ["0.048", "31.020"]);
    }
}

//! The quarantined machines in the status of a provider.
//!
//! A machine is added in the commit that begins its release. No deletion can therefore skip its quarantine, and the
//! limits hold across regions.

use hanse_api::event::Notice;
use hanse_api::name::project_of_namespace;
use hanse_api::nodes::claim::TERMINATING;
use hanse_api::nodes::health::QuarantinedMachine;
use hanse_api::nodes::{NodeClaim, NodeProvider};
use hanse_api::{Conditions, Timestamp};
use hanse_providers::exceeds_quarantine_limit;

/// Limits on the size of a provider's status.
const MAX_MACHINES: usize = 1000;
const MAX_FAULT_BYTES: usize = 250;

/// Updates `provider` for a change to a claim that has a fault. Returns the event for the claim.
pub(super) fn update(
    provider: &mut NodeProvider,
    before: &NodeClaim,
    after: &NodeClaim,
    now: Timestamp,
) -> Option<Notice> {
    let project = project_of_namespace(after.namespace())?;
    let id = &before.status.provider_id;
    let listed = provider
        .status
        .quarantined
        .iter()
        .position(|machine| machine.provider_id == *id);
    let is_excess = exceeds_quarantine_limit(provider, project, listed.unwrap_or(usize::MAX));

    let status = &mut provider.status;
    let Some(held) = &after.status.allocation else {
        status.quarantined[listed?].is_claimed = is_excess;
        return None;
    };

    let is_simulated = provider.spec.simulated.is_some();
    let begins = after.status.conditions.is_true(TERMINATING) && !before.status.conditions.is_true(TERMINATING);
    // The other providers destroy a machine, and do not choose the hardware of the next one.
    if !begins || listed.is_some() || (provider.spec.metal3.is_none() && !is_simulated) {
        return None;
    }

    let is_full = status.quarantined.len() >= MAX_MACHINES;
    if is_excess || is_full {
        status.not_quarantined = status.not_quarantined.saturating_add(1);
    }
    if is_full || (is_excess && is_simulated) {
        let message = "the limit on quarantine is reached; ask an administrator to check the machine";
        return Some(Notice::warning("NotQuarantined", message));
    }

    let (reason, who, note) = if is_excess {
        ("KeptForProject", "no other project", " (beyond its project's limit)")
    } else {
        ("Quarantined", "no claim", "")
    };
    let fault = after.status.fault.replace(char::is_control, " ");
    status.quarantined.push(QuarantinedMachine {
        provider_id: id.clone(),
        node_type: held.node_type.clone(),
        project: project.to_owned(),
        claim: after.metadata.name.clone(),
        claim_uid: after.metadata.uid.clone(),
        fault: format!("{}{note}", &fault[..fault.floor_char_boundary(MAX_FAULT_BYTES)]),
        since: now,
        // Nothing but the capacity of its type keeps a simulated machine from the next claim.
        is_claimed: !is_simulated,
    });

    let message = format!("{who} gets the machine until an administrator returns it to service");
    Some(Notice::warning(reason, message))
}

/// Marks the entries that a region has added or changed since `before`, so that the management group gets them.
pub(super) fn mark_unreported(provider: &mut NodeProvider, before: &NodeProvider) {
    let known = &before.status;
    let is_unreported = |machine: &&QuarantinedMachine| {
        known.unreported_quarantine.contains(machine) || !known.quarantined.contains(machine)
    };

    let status = &mut provider.status;
    status.unreported_quarantine = status.quarantined.iter().filter(is_unreported).cloned().collect();
}

#[cfg(test)]
mod tests {
    use super::*;
    use hanse_api::Condition;
    use hanse_api::nodes::catalog::node_types;
    use serde_json::{from_value, json};

    #[test]
    fn project_takes_a_limited_number_of_machines_out_of_service() {
        let spec =
            json!({ "maxQuarantinedPerProject": 1, "metal3": { "nodeTypes": [{ "name": "a", "maxCapacity": 9 }] } });
        let mut provider: NodeProvider = from_value(json!({ "metadata": { "name": "dc" }, "spec": spec })).unwrap();
        let capacity = |provider: &NodeProvider| node_types(provider)[0].spec.max_capacity;
        let now = Timestamp::default();
        for (uid, namespace, reason, left) in [
            ("1", "p-a", "Quarantined", 8),
            ("2", "p-a", "KeptForProject", 8),
            ("3", "p-b", "Quarantined", 7),
        ] {
            let meta = json!({ "uid": uid, "namespace": namespace });
            let status = json!({ "providerID": uid, "allocation": { "nodeType": "dc.a" } });
            let mut claim: NodeClaim = from_value(json!({ "metadata": meta, "status": status })).unwrap();
            let mut releasing = claim.clone();
            let before = capacity(&provider);
            releasing
                .status
                .conditions
                .set(Condition::yes(TERMINATING, "", ""), 0, now);
            assert_eq!(update(&mut provider, &claim, &releasing, now).unwrap().reason, reason);
            assert!(update(&mut provider, &releasing, &releasing, now).is_none());
            assert_eq!(capacity(&provider), before, "the claim still counts");
            claim.status.allocation = None;
            update(&mut provider, &releasing, &claim, now);
            assert_eq!(capacity(&provider), Some(left));
        }
        provider.status.quarantined.drain(..2);
        assert_eq!((capacity(&provider), provider.status.not_quarantined), (Some(8), 1));
    }
}

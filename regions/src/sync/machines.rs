//! The parts of claims, environments, credentials and providers that each registry writes.
//!
//! In each function, `own` is the region's version, and `copy` is that of the management group.

use hanse_api::meta::ObjectMeta;
use hanse_api::nodes::claim::FINALIZER;
use hanse_api::nodes::credential::NodeCredential;
use hanse_api::nodes::{NodeClaim, NodeEnvironment, NodeProvider};

use super::kinds::Versions;

/// Returns the metadata that users have written, with the region's finalizer. Either registry can begin a deletion.
fn metadata(own: &ObjectMeta, copy: &ObjectMeta) -> ObjectMeta {
    let mut next = copy.clone();
    if own.deletion_timestamp.is_some() {
        next.deletion_timestamp = own.deletion_timestamp;
        next.deletion_grace_period_seconds = own.deletion_grace_period_seconds;
    }

    let has_machine = |meta: &ObjectMeta| meta.finalizers.iter().any(|name| name == FINALIZER);
    if !has_machine(own) {
        next.finalizers.retain(|name| name != FINALIZER);
    } else if !has_machine(copy) {
        next.finalizers.push(FINALIZER.to_owned());
    }
    next
}

/// The region writes the status of a claim, apart from its grantors, and carries out the new requests.
pub(super) fn claim(own: &NodeClaim, copy: &NodeClaim) -> Versions<NodeClaim> {
    let mut next = NodeClaim {
        metadata: metadata(&own.metadata, &copy.metadata),
        status: own.status.clone(),
        ..copy.clone()
    };
    next.status.grantors.clone_from(&copy.status.grantors);

    for request in copy.status.requests.unanswered_by(&own.status.requests) {
        hanse_nodes::claim_requests::carry_out(&mut next, request);
    }
    next.status.requests.clone_from(&copy.status.requests);
    next.status.requests.settle();
    Versions::same(next)
}

/// The region writes an environment. Users can only delete it.
pub(super) fn environment(own: &NodeEnvironment, copy: &NodeEnvironment) -> Versions<NodeEnvironment> {
    Versions::same(NodeEnvironment {
        metadata: metadata(&own.metadata, &copy.metadata),
        ..own.clone()
    })
}

/// The region writes a credential, apart from the key that another server asks it to register.
pub(super) fn credential(own: &NodeCredential, copy: &NodeCredential) -> Versions<NodeCredential> {
    let mut next = own.clone();
    next.spec
        .requested_key_sha256
        .clone_from(&copy.spec.requested_key_sha256);
    Versions::same(next)
}

/// The management group writes a provider. The region reports the machines that it quarantines, until they are listed.
pub(super) fn provider(own: &NodeProvider, copy: &NodeProvider) -> Versions<NodeProvider> {
    let mut unreported = own.status.unreported_quarantine.clone();
    unreported.retain(|machine| !copy.status.quarantined.contains(machine));

    let mut management = copy.clone();
    let listed = &mut management.status.quarantined;
    listed.retain(|old| unreported.iter().all(|new| new.claim_uid != old.claim_uid));
    listed.extend(unreported.iter().cloned());

    let mut region = management.clone();
    region.status.unreported_quarantine = unreported;
    region.status.not_quarantined = own.status.not_quarantined;
    Versions { region, management }
}

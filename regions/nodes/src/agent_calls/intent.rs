//! Derives the desired nodes of a tenant cluster from its claims. The intent is not stored.

use std::collections::BTreeMap;
use std::time::Duration;

use hanse_api::Conditions;
use hanse_api::nodes::claim::{Allocation, INITIALIZED, LAUNCHED, REGISTERED, SCHEDULED, VALIDATED, validation_job};
use hanse_api::nodes::devices;
use hanse_api::nodes::gpus::whole_resource;
use hanse_api::nodes::health::{ValidationRequest, unvalidated_taint};
use hanse_api::nodes::intent::{Drain, NodeIntent, NodesIntent, PodNotice, SimulatedNode};
use hanse_api::nodes::labels::CLAIM_UID;
use hanse_api::nodes::pool::{Pool, PrivateNodes};
use hanse_api::nodes::pool_set::{Removal, WaitingPods};
use hanse_api::nodes::power::PowerState;
use hanse_api::nodes::properties::resolve;
use hanse_api::nodes::provider::SimulatedProvider;
use hanse_api::nodes::scheduling::Taint;
use hanse_api::nodes::{NodeClaim, NodeType};
use hanse_autoscaler::{allocation, node_labels, node_taints};
use hanse_controller::ObjectRef;
use hanse_crypto::seal::Sealer;

use crate::cache::{NodesCache, all, tenant_of};
use crate::credentials;
use crate::release::{drain_deadline, is_releasing};

/// Returns the intent of a tenant cluster, without its revision. Returns `None` if it has no private nodes, or if
/// some may be unknown, because the agent removes the nodes that an intent does not list.
pub(crate) fn derive(cache: &NodesCache, key: &ObjectRef, sealer: &Sealer) -> Option<NodesIntent> {
    let tenant = cache.tenant(key).filter(|_| !cache.has_unreadable_nodes(key))?;
    let settings = tenant.private_nodes.as_ref()?;
    let claims = cache.claims_of(key, tenant);

    let status = cache.pool_sets.get(key).map(|set| &set.object.status);
    let waiting = status.map_or(&[][..], |status| &status.waiting);
    let removals = status.into_iter().flat_map(|status| &status.removals);
    let removals = BTreeMap::from_iter(removals.map(|removal| (&removal.node, removal)));

    let nodes = claims.iter().filter_map(|claim| {
        let removal = removals.get(&claim.metadata.name).copied();
        node(cache, claim, removal, settings, sealer)
    });
    Some(NodesIntent {
        revision: 0,
        delegation: cache.delegation(key).map_or(0, |d| d.since.as_millis().unsigned_abs()),
        nodes: nodes.collect(),
        device_types: device_types(&all(&cache.types), &settings.pools, &claims),
        notices: waiting.iter().map(notice).collect(),
        buffers: status.map(|status| status.buffers.clone()).unwrap_or_default(),
        addons: settings.addons.clone(),
    })
}

/// Returns the node types whose devices the agent compares with the tenant's ResourceClaims.
fn device_types(types: &[&NodeType], pools: &[Pool], claims: &[&NodeClaim]) -> Vec<Allocation> {
    let offered = types.iter().filter(|t| !t.spec.devices.is_empty()).filter_map(|t| {
        let mut pools = pools
            .iter()
            .filter(|pool| pool.quantity.is_none() && pool.provider == t.spec.provider_ref);
        pools.find_map(|pool| {
            let chosen = resolve(t, &pool.properties, &pool.node_type_selector);
            let is_selected = pool
                .node_type_selector
                .iter()
                .all(|r| r.matches(&chosen.spec.properties));
            is_selected.then(|| allocation(&chosen, ""))
        })
    });
    let mut types = Vec::from_iter(offered);
    types.sort_by_key(|machine| machine.cost);
    for held in claims.iter().filter_map(|claim| claim.status.allocation.as_ref()) {
        if !held.devices.is_empty() && types.iter().all(|listed| listed.node_type != held.node_type) {
            types.push(held.clone());
        }
    }
    types
}

/// Returns the taints that a claim's node registers with. The profile's take precedence.
pub(crate) fn startup_taints(cache: &NodesCache, claim: &NodeClaim) -> Vec<Taint> {
    let of_profile = cache
        .profile_of(claim)
        .map_or(&[][..], |profile| &profile.startup_taints);
    let is_kept = |taint: &&Taint| {
        !of_profile
            .iter()
            .any(|t| t.key == taint.key && t.effect == taint.effect)
    };
    let of_claim = claim.spec.startup_taints.iter().filter(is_kept);
    of_claim.chain(of_profile).cloned().collect()
}

/// Returns the provider ID of a claim's node. It can be set only once, so an ID that Hanse has made up must not take
/// the place of a cloud controller's.
fn provider_id<'a>(claim: &'a NodeClaim, settings: &PrivateNodes) -> &'a str {
    let id = &claim.status.provider_id;
    match id.split_once("://") {
        Some(("simulated", _)) => "",
        Some(("terraform" | "kubevirt" | "metal3", _)) if settings.setup.has_cloud_controller() => "",
        _ => id,
    }
}

/// Returns the node of a claim. A real one is listed before it is launched, because its kubelet may be faster than its
/// provider.
fn node(
    cache: &NodesCache,
    claim: &NodeClaim,
    removal: Option<&Removal>,
    settings: &PrivateNodes,
    sealer: &Sealer,
) -> Option<NodeIntent> {
    let is_true = |kind| claim.status.conditions.is_true(kind);
    if !is_true(SCHEDULED) {
        return None;
    }
    let simulated = match cache.simulation_of(claim) {
        Some(provider) => Some(simulated_node(claim, provider)?),
        None => None,
    };

    let needs_token = !is_true(REGISTERED) && !is_releasing(claim);
    let credential = cache
        .credentials
        .get_by_name(&claim.metadata.uid)
        .filter(|_| needs_token);
    let token = credential.and_then(|credential| {
        let token = credentials::bootstrap_token(sealer, &credential.object);
        let name = &claim.metadata.name;
        token
            .inspect_err(|error| tracing::error!(claim = %name, %error, "cannot open a bootstrap token"))
            .ok()
    });

    let profile = cache.profile_of(claim);
    let mut labels = node_labels(&claim.spec, &claim.status, profile);
    if is_true(REGISTERED) {
        // The agent then corrects another value, instead of deleting the node as that of an earlier claim.
        labels.insert(CLAIM_UID.to_owned(), claim.metadata.uid.clone());
    }
    let mut taints = node_taints(&claim.spec, profile);
    if profile.is_some_and(|profile| profile.validation.is_some()) && !is_true(INITIALIZED) {
        taints.push(unvalidated_taint());
    }

    Some(NodeIntent {
        name: claim.metadata.name.clone(),
        claim_uid: claim.metadata.uid.clone(),
        provider_id: provider_id(claim, settings).to_owned(),
        labels,
        annotations: profile.map(|p| p.node_annotations.clone()).unwrap_or_default(),
        taints,
        startup_taints: if is_true(INITIALIZED) {
            Vec::new()
        } else {
            startup_taints(cache, claim)
        },
        simulated,
        bootstrap_token: token.unwrap_or_default(),
        cordon: removal.and_then(|removal| removal.since),
        drain: drain(claim, removal, settings),
        unschedulable: claim.status.power.state != PowerState::On,
        repair_rules: profile.map(|p| p.repair_rules.clone()).unwrap_or_default(),
        validation: validation(cache, claim),
    })
}

fn drain(claim: &NodeClaim, removal: Option<&Removal>, settings: &PrivateNodes) -> Option<Drain> {
    let deadline = match claim.status.power.state {
        PowerState::Draining if !is_releasing(claim) => claim.status.power.deadline,
        _ if is_releasing(claim) || removal?.is_evicting => drain_deadline(claim, Some(settings)),
        _ => return None,
    };
    Some(Drain { deadline })
}

/// Returns the validation that a claim waits for.
fn validation(cache: &NodesCache, claim: &NodeClaim) -> Option<ValidationRequest> {
    claim
        .status
        .conditions
        .unmet(VALIDATED)
        .filter(|_| !is_releasing(claim))?;
    let validation = cache.profile_of(claim)?.validation.as_ref()?;
    let mut resources = match &claim.status.allocation {
        Some(held) => held.allocatable.clone(),
        None => {
            let mut nodes = cache.stored_report(&tenant_of(claim)?)?.nodes.iter();
            nodes.find(|node| node.name == claim.metadata.name)?.allocatable.clone()
        }
    };
    // A container cannot request the devices of a DRA driver by name.
    resources.retain(|name, _| {
        validation.request_gpus && whole_resource(name).is_some() && !name.starts_with(devices::PREFIX)
    });
    Some(ValidationRequest {
        job: validation_job(claim),
        template: validation.template.clone(),
        resources,
    })
}

/// Returns the simulated node of a claim that is launched.
fn simulated_node(claim: &NodeClaim, provider: &SimulatedProvider) -> Option<SimulatedNode> {
    let launched = claim.status.conditions.met(LAUNCHED)?;
    let held = claim.status.allocation.as_ref()?;
    let delay = Duration::from_secs(provider.gpu_startup_seconds.into());
    let is_starting = !delay.is_zero() && !claim.status.conditions.is_true(INITIALIZED);

    // Ephemeral storage is allocatable even if the type does not declare it.
    let mut capacity = held.allocatable.clone();
    capacity.extend(held.resources.clone());
    let mut allocatable = held.allocatable.clone();
    for list in [&mut capacity, &mut allocatable] {
        list.retain(|name, _| !name.starts_with(devices::PREFIX));
    }

    Some(SimulatedNode {
        capacity,
        allocatable,
        devices: held.devices.clone(),
        extended_resources_at: is_starting.then(|| launched.last_transition_time.plus(delay)),
    })
}

fn notice(waiting: &WaitingPods) -> PodNotice {
    PodNotice {
        shape: waiting.shape.clone(),
        is_warning: waiting.is_blocked,
        reason: waiting.reason.clone(),
        message: waiting.message.clone(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use hanse_api::nodes::scheduling::{Operator, Requirement};
    use hanse_autoscaler::scenario::{node_type, pool};

    #[test]
    fn pool_that_chooses_an_open_property_offers_its_devices() {
        let mut gpu = node_type("gpu", 1, 1, 0, 1);
        let mut pools = [pool("auto")];
        gpu.spec.devices.push(devices::Devices::default());
        pools[0].node_type_selector.push(Requirement {
            key: "region".into(),
            operator: Operator::In,
            values: vec!["b".into()],
        });
        assert!(device_types(&[&gpu], &pools, &[]).is_empty());
        gpu.spec.open_properties.push("region".into());
        assert_eq!(device_types(&[&gpu], &pools, &[]).len(), 1);
    }
}

//! Derives the desired nodes of a tenant cluster from its claims. The intent is not stored.

use std::collections::BTreeMap;
use std::time::Duration;

use hanse_api::Conditions;
use hanse_api::nodes::NodeClaim;
use hanse_api::nodes::claim::{INITIALIZED, LAUNCHED, REGISTERED, SCHEDULED};
use hanse_api::nodes::intent::{Drain, NodeIntent, NodesIntent, PodNotice, SimulatedNode};
use hanse_api::nodes::labels::CLAIM_UID;
use hanse_api::nodes::pool::PrivateNodes;
use hanse_api::nodes::pool_set::{Removal, WaitingPods};
use hanse_api::nodes::provider::SimulatedProvider;
use hanse_api::nodes::scheduling::Taint;
use hanse_autoscaler::{node_labels, node_taints};
use hanse_controller::ObjectRef;
use hanse_runtime::seal::Sealer;

use crate::cache::NodesCache;
use crate::credentials;
use crate::release::{drain_deadline, is_releasing};

/// Returns the intent of a tenant cluster, without its revision. Returns `None` if it has no private nodes, or if
/// some may be unknown, because the agent removes the nodes that an intent does not list.
pub(crate) fn derive(cache: &NodesCache, key: &ObjectRef, sealer: &Sealer) -> Option<NodesIntent> {
    let tenant = cache.tenant(key).filter(|_| !cache.has_unreadable_nodes(key))?;
    let settings = tenant.private_nodes.as_ref()?;
    let claims = cache.claims_of(key, tenant).into_iter();
    let status = cache.pool_sets.get(key).map(|set| &set.object.status);
    let waiting = status.map_or(&[][..], |status| &status.waiting);
    let removals = status.into_iter().flat_map(|status| &status.removals);
    let removals = BTreeMap::from_iter(removals.map(|removal| (&removal.node, removal)));
    let nodes = claims.filter_map(|claim| {
        node(
            cache,
            claim,
            removals.get(&claim.metadata.name).copied(),
            settings,
            sealer,
        )
    });
    Some(NodesIntent {
        revision: 0,
        nodes: nodes.collect(),
        notices: waiting.iter().map(notice).collect(),
        addons: settings.addons.clone(),
    })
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
    Some(NodeIntent {
        name: claim.metadata.name.clone(),
        claim_uid: claim.metadata.uid.clone(),
        provider_id: provider_id(claim, settings).to_owned(),
        labels,
        annotations: profile.map(|p| p.node_annotations.clone()).unwrap_or_default(),
        taints: node_taints(&claim.spec, profile),
        startup_taints: if is_true(INITIALIZED) {
            Vec::new()
        } else {
            startup_taints(cache, claim)
        },
        simulated,
        bootstrap_token: token.unwrap_or_default(),
        cordon: removal.and_then(|removal| removal.since),
        drain: (is_releasing(claim) || removal.is_some_and(|removal| removal.is_evicting)).then(|| Drain {
            deadline: drain_deadline(claim, Some(settings)),
        }),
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
    Some(SimulatedNode {
        capacity,
        allocatable: held.allocatable.clone(),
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

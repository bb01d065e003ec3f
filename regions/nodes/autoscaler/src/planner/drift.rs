//! Which nodes are outdated, and the progress of their replacement.

use super::Planner;
use super::catalog::{current_aspects, profile_name, selects};
use super::members::Member;
use crate::model::Input;
use hanse_api::duration::age;
use hanse_api::nodes::Labels;
use hanse_api::nodes::drift::{KUBERNETES, PROFILE, SETUP, affects_machine, kubelet_of};
use hanse_api::nodes::pool::Pool;
use hanse_api::nodes::pool_set::{MAX_OUTDATED_NODES, OutdatedNode, Rollout, RolloutState};
use hanse_api::tenants::kubernetes_version::Version;
use std::collections::BTreeSet;
use std::time::Duration;

pub(super) const DRIFTED: &str = "Drifted";
const EXPIRED: &str = "Expired";

/// Returns how a claim differs from what its pool would claim now.
///
/// It compares the version that was asked for, not the one that came. An image with an old kubelet would otherwise be
/// replaced again and again.
fn drift(input: &Input<'_>, member: &Member<'_>, current: &Labels) -> Option<String> {
    let pool = member.pool?;
    let spec = &member.claim.spec;
    let status = &member.claim.status;

    let own = spec.properties.iter().filter(|(key, _)| affects_machine(key));
    let wanted = pool.properties.iter().filter(|(key, _)| affects_machine(key));
    let fields = [
        ("provider", spec.provider_ref == pool.provider),
        (
            "nodeTypeSelector",
            selects(pool, &status.allocation.as_ref()?.properties),
        ),
        ("profile", spec.profile_ref == profile_name(input, pool)),
        ("properties", own.eq(wanted)),
        ("nodeLabels", spec.node_labels == pool.node_labels),
        ("taints", spec.taints == pool.taints),
    ];
    if let Some((field, _)) = fields.into_iter().find(|(_, is_current)| !is_current) {
        return Some(format!("the {field} of pool {} changed", pool.name));
    }

    let mut changes = Vec::new();
    for (aspect, new) in current {
        let Some(old) = status.created_from.get(aspect).filter(|old| *old != new) else {
            continue;
        };
        changes.push(match aspect.as_str() {
            KUBERNETES if status.kubelet_version == *new => continue,
            KUBERNETES => format!("Kubernetes changed from {old} to {new}"),
            SETUP => "the node setup in privateNodes.joinNode or privateNodes.kubelet changed".to_owned(),
            PROFILE => format!("the startupTaints of node profile {} changed", spec.profile_ref),
            _ => format!("the {aspect} of node type {} changed", spec.type_ref),
        });
    }
    (!changes.is_empty()).then(|| changes.join(", and "))
}

/// Returns the entry of a node whose kubelet is older than the control plane, although it has not drifted.
fn old_kubelet(member: &Member<'_>, running: &str) -> Option<OutdatedNode> {
    let kubelet = kubelet_of(member.claim).filter(|own| Some(*own) < Version::parse(running))?;
    let name = member.name();
    let remedy = match member.pool {
        Some(_) => "its image may contain that kubelet; ask an administrator for a newer image, or else replace it",
        None => "it is in no pool; upgrade the kubelet on the machine, or remove it",
    };
    Some(OutdatedNode {
        node: name.to_owned(),
        reason: "OldKubelet".to_owned(),
        cause: format!("its kubelet has version {kubelet}"),
        state: RolloutState::Blocked,
        message: format!("{remedy} with `hanse node delete {name}`"),
    })
}

impl Planner<'_> {
    /// Finds the drifted and expired nodes. Where a claim does not say what it was created from, it counts as current.
    pub(super) fn find_outdated(&mut self) {
        for index in 0..self.members.len() {
            let member = self.members[index];
            let Some(pool) = member.pool else { continue };

            let mut aspects = current_aspects(&self.input, pool, &member.claim.spec.type_ref);
            let found = match drift(&self.input, &member, &aspects) {
                Some(cause) => Some((DRIFTED, cause)),
                None => self.expiry(&member, pool).map(|cause| (EXPIRED, cause)),
            };
            if let Some((reason, cause)) = found {
                let node = OutdatedNode {
                    node: member.name().to_owned(),
                    reason: reason.to_owned(),
                    cause,
                    ..OutdatedNode::default()
                };
                self.outdated.insert(index, node);
            }

            let recorded = &member.claim.status.created_from;
            if !member.is_leaving && aspects.keys().any(|aspect| !recorded.contains_key(aspect)) {
                aspects.extend(recorded.clone());
                self.plan.adopt.push((member.name().to_owned(), aspects));
            }
        }
    }

    /// Returns the cause if a node has outlived its pool's `expireAfter`. Otherwise, asks for a plan at that time.
    fn expiry(&mut self, member: &Member<'_>, pool: &Pool) -> Option<String> {
        let lifetime = Duration::from_secs(pool.disruption.expire_after_seconds?);
        let has_expired = self.is_due(member.initialized_at?.plus(lifetime));
        has_expired.then(|| format!("the node is older than {} (expireAfter)", age(lifetime)))
    }

    pub(super) fn has_drifted(&self, index: usize) -> bool {
        self.outdated.get(&index).is_some_and(|found| found.reason == DRIFTED)
    }

    /// Returns the progress. A node and its replacement count as one.
    pub(super) fn rollout_status(&self) -> Rollout {
        let kubernetes_version = self.input.settings.get(KUBERNETES).cloned().unwrap_or_default();
        let replaced = BTreeSet::from_iter(self.outdated.values().map(|found| &found.node));

        let mut outdated = Vec::new();
        let mut current = 0;
        for (index, member) in self.members.iter().enumerate() {
            match self.outdated.get(&index).cloned() {
                Some(found) if member.is_leaving => {
                    let message = "it is being drained and released".to_owned();
                    outdated.push(OutdatedNode {
                        state: RolloutState::Replacing,
                        message,
                        ..found
                    });
                }
                Some(found) => outdated.push(found),
                None if member.is_leaving || replaced.contains(&member.claim.status.replaces) => {}
                None => match old_kubelet(member, &kubernetes_version) {
                    Some(found) => outdated.push(found),
                    None => current += 1,
                },
            }
        }

        let count = |number: usize| u32::try_from(number).unwrap_or(u32::MAX);
        let nodes = current + count(outdated.len());
        let blocked = count(outdated.iter().filter(|found| found.state.needs_attention()).count());
        outdated.sort_by_key(|found| found.state);
        outdated.truncate(MAX_OUTDATED_NODES);
        Rollout {
            kubernetes_version,
            nodes,
            current,
            blocked,
            outdated,
        }
    }
}

//! What an operation on a tenant cluster or a space would lose, and how a caller confirms that
//! (docs/reference/data-safety.md).
//!
//! [`assess`] is the one decision. The API rejects a request that loses something with a [`Refusal`], and controllers
//! wait instead. A confirmation code is bound to the state of the object, so one that stays in a manifest does not
//! cover a later operation.

#[cfg(test)]
mod tests;
mod webhooks;

pub use webhooks::{Webhook, WebhookPod};

use super::config::TenantConfig;
use super::deprecated_apis::{RemovedApis, requested_minor};
use super::virtual_cluster_instance::definition;
use super::{InstanceKind, VirtualClusterInstance};
use crate::nodes::NodeClaim;
use crate::nodes::pool::Pool;
use crate::status::{ApiResult, Cause, Details, Reason, Status};
use crate::tenants::Definition;
use data_encoding::HEXLOWER;
use serde_json::{Value, json};
use sha2::{Digest, Sha256};
use std::collections::BTreeSet;

/// Annotation with which an update passes its confirmation code. It is not stored.
pub const ANNOTATION_CONFIRM: &str = "hanse.dev/confirm-loss";
/// Field with which a request to a subresource passes its confirmation code.
pub const FIELD_CONFIRM: &str = "confirmLoss";
/// Reason of the cause that has the confirmation code, and of a condition that waits for a confirmation.
pub const CONFIRMATION_REQUIRED: &str = "ConfirmationRequired";
/// Reason of a condition that waits for Jobs or pods to end.
pub const WORK_IN_PROGRESS: &str = "WorkInProgress";
/// Condition: the region has rejected the last sleep, because it would have lost more than was confirmed.
pub const REQUEST_REJECTED: &str = "RequestRejected";
/// The [`Loss::fingerprint`] of a loss that could not be listed. Its confirmation covers any loss.
pub const ANY_LOSS: &str = "any";
/// Reason of each cause that describes a part of the loss.
const WOULD_BE_LOST: &str = "WouldBeLost";
/// Maximum number of names of one kind in a message.
const MAX_NAMES: usize = 5;

/// An operation that can lose something.
#[derive(Clone, Copy, Debug)]
pub enum Operation<'a> {
    /// A sleep that a user asks for.
    Sleep,
    /// A sleep that a timer starts. Its setting accepts only the loss of what can be replaced.
    AutoSleep,
    /// The same for a deletion.
    AutoDelete,
    /// A change of host.
    Move,
    /// A restore of a snapshot in place.
    Restore,
    /// A change of the definition or the Kubernetes version to that of this object.
    Update(&'a VirtualClusterInstance),
    /// A deletion that a user asks for.
    Delete,
}

impl Operation<'_> {
    /// Returns true for a sleep, after which the pods must be able to start again.
    pub const fn is_sleep(self) -> bool {
        matches!(self, Self::Sleep | Self::AutoSleep)
    }
}

/// A pod that has not ended.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Pod {
    /// Namespace and name, as `namespace/name`.
    pub name: String,
    /// Name of its node. Empty until it is scheduled.
    pub node: String,
    /// True if it has the annotation `karpenter.sh/do-not-disrupt`.
    pub is_protected: bool,
    /// True if it has an owner and does not run to completion, like the pod of a Deployment.
    pub is_replaceable: bool,
}

impl Pod {
    const fn is_work(&self) -> bool {
        self.is_protected || !self.is_replaceable
    }
}

/// What a tenant cluster or a space contains. Names have the form `namespace/name`.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Workloads {
    /// Pods that have not ended.
    pub pods: Vec<Pod>,
    /// Jobs that have neither completed nor failed.
    pub jobs: Vec<String>,
    /// Volume claims.
    pub volumes: Vec<String>,
    /// Nodes that have local persistent volumes.
    pub nodes_with_volumes: Vec<String>,
    /// Admission webhooks that the tenant cluster serves itself. Only a sleep needs them.
    pub webhooks: Vec<Webhook>,
    /// True if a part could not be read.
    pub is_incomplete: bool,
}

/// What an operation would lose.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Loss {
    /// The APIs in use that an upgrade removes. They are no part of [`assess`], because an upgrade can come with any
    /// operation that is an update.
    pub removed_apis: Option<RemovedApis>,
    /// How an update lowers what the tenant cluster survives. It is no part of [`assess`] either.
    pub lowered_survival: Option<String>,
    /// Machines that can be released.
    pub machines: Vec<String>,
    /// Unfinished Jobs.
    pub jobs: Vec<String>,
    /// Pods that stop.
    pub pods: Vec<String>,
    /// True if one of these pods is protected, or is not replaced.
    pub has_working_pods: bool,
    /// Volume claims that can lose their data.
    pub volumes: Vec<String>,
    /// Webhook configurations that would keep their own pods from starting again.
    pub webhooks: Vec<String>,
    /// True if there may be more.
    pub is_incomplete: bool,
}

/// Returns true if the pods run in the connected cluster, and so stop with the instance.
fn shares_nodes(instance: &VirtualClusterInstance) -> bool {
    instance.status.helm.is_some() || InstanceKind::of(instance) == InstanceKind::Space
}

fn pools(instance: &VirtualClusterInstance) -> Vec<Pool> {
    TenantConfig::of(instance).private_nodes.unwrap_or_default().pools
}

/// Returns the definition whose node pools a tenant cluster has now.
pub fn definition_of_pools(instance: &VirtualClusterInstance) -> &Definition {
    let held = instance.status.held_definition.as_deref();
    held.unwrap_or_else(|| definition(instance))
}

/// Returns true if an update leaves held node pools alone, because it neither ends the hold nor declares other pools.
pub fn keeps_held_pools(old: &VirtualClusterInstance, new: &VirtualClusterInstance) -> bool {
    new.status.held_definition.is_some() && json!(pools(old)) == json!(pools(new))
}

fn current_pools(instance: &VirtualClusterInstance) -> Vec<Pool> {
    let config = TenantConfig::shared(definition_of_pools(instance));
    config.private_nodes.clone().unwrap_or_default().pools
}

/// Returns the nodes whose pods `operation` can stop.
fn affected_nodes(
    instance: &VirtualClusterInstance,
    operation: Operation<'_>,
    claims: &[NodeClaim],
) -> BTreeSet<String> {
    let (before, after) = match operation {
        Operation::Update(new) if keeps_held_pools(instance, new) => return BTreeSet::new(),
        Operation::Update(new) if !claims.is_empty() => (current_pools(instance), pools(new)),
        _ => Default::default(),
    };
    let is_affected = |claim: &&NodeClaim| match operation {
        Operation::Sleep | Operation::AutoSleep | Operation::AutoDelete => !claim.spec.provider_ref.is_empty(),
        Operation::Move => false,
        Operation::Restore | Operation::Delete => true,
        Operation::Update(_) => !claim.status.pool.is_empty() && can_lose_machine(claim, claims, &before, &after),
    };
    claims
        .iter()
        .filter(is_affected)
        .map(|claim| claim.metadata.name.clone())
        .collect()
}

/// Returns true if the pool of `claim` is removed, shrinks below its size, or would replace the machine.
fn can_lose_machine(claim: &NodeClaim, claims: &[NodeClaim], before: &[Pool], after: &[Pool]) -> bool {
    let is_own = |pool: &&Pool| pool.name == claim.status.pool;
    let (Some(old), Some(new)) = (before.iter().find(is_own), after.iter().find(is_own)) else {
        return true;
    };

    let size = || claims.iter().filter(|other| other.status.pool == new.name).count();
    let shrinks = old.quantity != new.quantity && new.quantity.is_some_and(|quantity| (quantity as usize) < size());
    let selects = |pool: &Pool| {
        let machine = claim.status.allocation.as_ref();
        machine.is_none_or(|machine| pool.node_type_selector.iter().all(|r| r.matches(&machine.properties)))
    };
    shrinks
        || (selects(old) && !selects(new))
        || (&old.provider, &old.profile, &old.properties) != (&new.provider, &new.profile, &new.properties)
        || (&old.node_labels, &old.taints) != (&new.node_labels, &new.taints)
}

/// Returns what `operation` would lose. `claims` are the instance's node claims that are still in use.
pub fn assess(
    instance: &VirtualClusterInstance,
    operation: Operation<'_>,
    claims: &[NodeClaim],
    workloads: &Workloads,
) -> Loss {
    use Operation::{AutoDelete, AutoSleep, Delete, Move, Restore, Sleep, Update};
    let is_release = matches!(operation, Delete) && super::adoption::is_released_by_deletion(instance);
    if is_release || super::external::is_external(instance) {
        return Loss::default();
    }

    let nodes = affected_nodes(instance, operation, claims);
    let is_awake = !instance.status.is_asleep();
    let is_update = matches!(operation, Update(_));
    let stops_all = shares_nodes(instance) && is_awake && !is_update;
    let stops_some = stops_all || !nodes.is_empty() || matches!(operation, AutoSleep | AutoDelete | Delete);
    let releases = matches!(operation, Sleep | Update(_) | Delete);

    let loses_volumes = match operation {
        // The disks of private nodes outlast their machines, and a restore forgets the newer ones.
        Restore => shares_nodes(instance) || !claims.is_empty() || TenantConfig::of(instance).private_nodes.is_some(),
        Move | Delete => shares_nodes(instance),
        Sleep | AutoSleep | AutoDelete | Update(_) => false,
    };

    let is_lost = |pod: &&Pod| {
        let is_on_machine = nodes.contains(&pod.node);
        match operation {
            Delete => is_awake || is_on_machine,
            AutoSleep | AutoDelete if pod.is_protected => true,
            _ if is_on_machine && releases => true,
            _ => (stops_all || is_on_machine) && pod.is_work(),
        }
    };

    let only_if = |condition: bool, names: &[String]| if condition { names.to_vec() } else { Vec::new() };
    let mut volumes = only_if(loses_volumes, &workloads.volumes);
    if !matches!(operation, Restore) {
        let local = workloads.nodes_with_volumes.iter().filter(|node| nodes.contains(*node));
        volumes.extend(local.map(|node| format!("local storage of {node}")));
    }

    let stops = |pod: &WebhookPod| operation.is_sleep() && (stops_all || nodes.contains(&pod.node));
    Loss {
        removed_apis: None,
        lowered_survival: None,
        webhooks: webhooks::deadlocked(&workloads.webhooks, stops, !stops_all),
        pods: workloads
            .pods
            .iter()
            .filter(is_lost)
            .map(|pod| pod.name.clone())
            .collect(),
        has_working_pods: workloads.pods.iter().filter(is_lost).any(Pod::is_work),
        machines: nodes.into_iter().filter(|_| releases).collect(),
        jobs: only_if(stops_some && !is_update, &workloads.jobs),
        volumes,
        is_incomplete: workloads.is_incomplete && (stops_some || loses_volumes),
    }
}

fn digest(value: &Value) -> String {
    let digest = HEXLOWER.encode(&Sha256::digest(value.to_string()));
    // With the letter, YAML never takes it for a number.
    format!("c{digest:.11}")
}

/// Returns the value of `status.confirmedChange` that lets this `generation` of a tenant cluster get the pools and the
/// minor version of `new`.
pub fn change_digest(generation: i64, new: &VirtualClusterInstance) -> String {
    digest(&json!([generation, pools(new), requested_minor(new)]))
}

/// Returns true if an update asks for other node pools than `old` has, or for the end of their hold.
pub fn changes_pools(old: &VirtualClusterInstance, new: &VirtualClusterInstance) -> bool {
    if old.status.held_definition.is_some() {
        return !keeps_held_pools(old, new);
    }
    definition(old) != definition(new) && json!(pools(old)) != json!(pools(new))
}

impl Loss {
    /// Returns the value that records a confirmation of this loss. It is empty if nothing is lost.
    pub fn fingerprint(&self) -> String {
        if self.is_incomplete {
            ANY_LOSS.to_owned()
        } else if self.is_empty() {
            String::new()
        } else {
            digest(&json!([self.machines, self.volumes, self.webhooks, self.idleness()]))
        }
    }

    /// Returns true if nothing is lost, or the confirmation with this `fingerprint` accepts the loss.
    pub fn is_covered_by(&self, fingerprint: &str) -> bool {
        self.is_empty() || fingerprint == ANY_LOSS || fingerprint == self.fingerprint()
    }

    const fn idleness(&self) -> [bool; 3] {
        [self.jobs.is_empty(), self.pods.is_empty(), !self.has_working_pods]
    }

    /// Returns true if nothing is lost.
    pub fn is_empty(&self) -> bool {
        *self == Self::default()
    }

    /// Returns one phrase for each kind of loss, such as `2 pods: default/a, default/b`.
    pub fn lines(&self) -> Vec<String> {
        let kinds = [
            ("machine", &self.machines),
            ("unfinished Job", &self.jobs),
            ("pod", &self.pods),
            ("volume", &self.volumes),
        ];
        let line = |noun: &str, names: &[String]| {
            let count = names.len();
            let listed = names[..count.min(MAX_NAMES)].join(", ");
            let plural = if count == 1 { "" } else { "s" };
            let more = if count > MAX_NAMES { ", ..." } else { "" };
            format!("{count} {noun}{plural}: {listed}{more}")
        };

        let mut lines = Vec::from_iter(self.removed_apis.iter().flat_map(RemovedApis::lines));
        lines.extend(self.lowered_survival.as_deref().map(protection_line));
        for (noun, names) in kinds {
            if !names.is_empty() {
                lines.push(line(noun, names));
            }
        }
        if !self.webhooks.is_empty() {
            let listed = line("webhook", &self.webhooks);
            lines.push(format!(
                "{listed} (a stopped webhook that fails closed blocks its own restart)"
            ));
        }
        if self.is_incomplete {
            lines.push("workloads that cannot be listed now".to_owned());
        }
        lines
    }

    /// Checks that nothing is lost, or that `code` confirms this loss. `place` says where the caller passes a code.
    ///
    /// # Errors
    ///
    /// Returns the status that [`Refusal::from_status`] reads.
    pub fn require_confirmation(
        &self,
        instance: &VirtualClusterInstance,
        operation: Operation<'_>,
        place: &str,
        code: &str,
    ) -> ApiResult<()> {
        if self.is_empty() {
            return Ok(());
        }

        let meta = &instance.metadata;
        let status = &instance.status;
        let (action, target) = match operation {
            Operation::Sleep | Operation::AutoSleep => ("a sleep", Vec::new()),
            Operation::Move => ("a move", Vec::new()),
            Operation::Restore => ("a restore", Vec::new()),
            Operation::Update(new) => ("this change", pools(new)),
            Operation::Delete | Operation::AutoDelete => ("the deletion", Vec::new()),
        };

        // Every operation changes a part of this state. The names of pods are left out, as they may keep changing.
        let restore = status.restore.as_ref().map(|restore| &restore.id);
        let state = json!([
            meta.uid,
            meta.generation,
            status.sleep.last_wake,
            status.placement.epoch,
            restore
        ]);
        let is_idle = self.idleness();
        let target = json!([target, self.removed_apis, self.lowered_survival]);
        let lost = json!([self.machines, self.volumes, self.webhooks, is_idle]);
        let confirmation = Confirmation {
            action: format!("{action} of {} {:?}", InstanceKind::of(instance), meta.name),
            name: &meta.name,
            state: json!([state, action, target, lost]),
            losses: self.lines(),
        };
        confirmation.require(place, code)
    }
}

/// Returns the line of a list of losses for a `lowering` of what tenant clusters survive.
pub fn protection_line(lowering: &str) -> String {
    format!("protection: {lowering}")
}

/// The question that a caller must answer with a code before a request is carried out.
#[derive(Clone, Debug)]
pub struct Confirmation<'a> {
    /// The request, as in `a move of tenant cluster "shop"`.
    pub action: String,
    /// Name of its object.
    pub name: &'a str,
    /// What the code is bound to. It must change when the request is carried out.
    pub state: Value,
    /// What would be lost.
    pub losses: Vec<String>,
}

impl Confirmation<'_> {
    /// Checks that `code` is the answer. `place` says where the caller passes a code.
    ///
    /// # Errors
    ///
    /// Returns the status that [`Refusal::from_status`] reads.
    pub fn require(self, place: &str, code: &str) -> ApiResult<()> {
        let expected = digest(&self.state);
        if code == expected {
            return Ok(());
        }

        let message = format!(
            "{} can lose {}; to accept that, repeat the request with {place}={expected}",
            self.action,
            self.losses.join("; ")
        );

        let refusal = Refusal {
            losses: self.losses,
            code: expected,
        };
        Err(Box::new(refusal.into_status(self.name, message)))
    }
}

impl std::fmt::Display for Loss {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str(&self.lines().join("; "))
    }
}

/// The response to a request that needs a confirmation.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Refusal {
    /// What would be lost, as in [`Loss::lines`].
    pub losses: Vec<String>,
    /// The code that confirms it.
    pub code: String,
}

impl Refusal {
    /// Returns the response to a request for the object `name`.
    pub fn into_status(self, name: &str, message: String) -> Status {
        let cause = |reason: &str, message| Cause {
            reason: reason.to_owned(),
            message,
            field: String::new(),
        };
        let losses = self.losses.into_iter().map(|line| cause(WOULD_BE_LOST, line));
        let details = Details {
            name: name.to_owned(),
            causes: losses.chain([cause(CONFIRMATION_REQUIRED, self.code)]).collect(),
            ..Details::default()
        };
        // Clients would retry a conflict.
        Status::new(Reason::BadRequest, message).with_details(details)
    }

    /// Returns the refusal in `status`, or `None` if it is another error.
    pub fn from_status(status: &Status) -> Option<Self> {
        let causes = &status.details.as_ref()?.causes;
        let messages = |reason: &'static str| {
            causes
                .iter()
                .filter(move |c| c.reason == reason)
                .map(|c| c.message.clone())
        };
        Some(Self {
            code: messages(CONFIRMATION_REQUIRED).next()?,
            losses: messages(WOULD_BE_LOST).collect(),
        })
    }
}

//! The input and the result of the planner.

use crate::occupancy::Occupancy;
use hanse_api::Timestamp;
use hanse_api::access::Project;
use hanse_api::access::quota::{Amounts, base_name};
use hanse_api::nodes::claim::{NodeClaimSpec, NodeClaimStatus, Release};
use hanse_api::nodes::pool::Pool;
use hanse_api::nodes::pool_set::NodePoolSetStatus;
use hanse_api::nodes::report::{NodesReport, PodShape};
use hanse_api::nodes::{Labels, NodeClaim, NodeProfile, NodeType};
use hanse_api::quantity::Quantity;

/// Whether a tenant cluster needs nodes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum TenantState {
    /// It runs or is starting.
    Awake,
    /// It runs, but no longer sets `privateNodes.enabled`, so no agent cordons or drains its nodes.
    WithoutPrivateNodes,
    /// It sleeps. All machines of providers are released, and those that joined with a token stay.
    Asleep,
    /// It is being deleted, or is gone. All of its claims are released.
    Deleted,
}

/// Everything that the plan of one tenant cluster depends on. All objects must be from the same revision.
#[derive(Clone, Copy)]
pub struct Input<'a> {
    /// The current time.
    pub now: Timestamp,
    /// Name of the tenant cluster.
    pub tenant_name: &'a str,
    /// UID of the tenant cluster.
    pub tenant_uid: &'a str,
    /// Whether it needs nodes.
    pub state: TenantState,
    /// Its region.
    pub region: &'a str,
    /// Its project.
    pub project: &'a Project,
    /// Its pools. The claims of a pool that is not listed are released, so do not plan with an unreadable definition.
    pub pools: &'a [Pool],
    /// What it determines of a new machine, from [`hanse_api::nodes::drift::of_tenant`].
    pub settings: &'a Labels,
    /// All of its claims, including those that users created and those that are being deleted.
    pub claims: &'a [&'a NodeClaim],
    /// Its latest report. It must be `None` if the report is from an earlier host epoch or its agent is disconnected.
    /// Without a report, no pod gets a node, and no node is released for being empty, drifted or unhealthy.
    pub report: Option<&'a NodesReport>,
    /// The status of the previous plan, which carries the backoffs, the removals and the arrivals.
    pub previous: &'a NodePoolSetStatus,
    /// The node types of all providers that can launch machines.
    pub types: &'a [&'a NodeType],
    /// All node profiles.
    pub profiles: &'a [&'a NodeProfile],
    /// The allocations of all projects, including `claims`.
    pub occupancy: &'a Occupancy,
    /// The quotas on its pods.
    pub pod_quota: &'a PodQuota,
}

/// The compute quotas of a tenant cluster, its owner and its project together.
#[derive(Clone, Debug, Default)]
pub struct PodQuota {
    /// The lowest limits.
    pub limits: Amounts,
    /// What is left of each.
    pub free: Amounts,
}

/// Returns how much these numbers of pods use of the quota `name`, at least. A limit is never below its request.
pub fn quota_usage<'a>(name: &str, pods: impl Iterator<Item = (&'a PodShape, u32)>) -> Quantity {
    let resource = base_name(name.strip_prefix("count/").unwrap_or(name));
    let each = pods.map(|(shape, count)| hanse_api::nodes::amount(&shape.requests, resource).times(count.into()));
    each.fold(Quantity::ZERO, Quantity::plus)
}

/// What to do for one tenant cluster.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Plan {
    /// Claims to create. Each group must be created in one transaction: it is a gang or a single claim. Any subset of
    /// the groups is within all limits.
    pub create: Vec<Vec<NewClaim>>,
    /// Claims to delete. One that is being deleted already is listed only to bring its deadline forward.
    pub release: Vec<ReleasedClaim>,
    /// Nodes to drain and reboot, unless they are also released.
    pub reboot: Vec<Reboot>,
    /// Names of the claims whose `status.createdFrom` is incomplete, each with its new value.
    pub adopt: Vec<(String, Labels)>,
    /// The new status. Commit it with or before the releases, because it records the failures that caused them.
    pub status: NodePoolSetStatus,
    /// Time at which to plan again even if the input has not changed. It is after `Input::now`.
    pub replan_at: Option<Timestamp>,
}

/// A claim to create. The caller adds its metadata, phase and conditions.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct NewClaim {
    /// Its complete spec.
    pub spec: NodeClaimSpec,
    /// Its tenant, pool, gang, nominated pods and allocation.
    pub status: NodeClaimStatus,
}

/// A node to drain and reboot.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Reboot {
    /// Name of its claim.
    pub name: String,
    /// Its fault.
    pub fault: String,
    /// Time after which its pods are deleted despite disruption budgets and annotations.
    pub deadline: Timestamp,
}

/// A claim to delete.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ReleasedClaim {
    /// Name of the claim.
    pub name: String,
    /// The value for its `status.release`.
    pub release: Release,
}

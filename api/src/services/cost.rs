//! The cost report, which is computed for each request. All of its numbers are integers.

use super::price_list::PriceListSpec;
use crate::time::Timestamp;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// Usage and cost during a period.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", default)]
pub struct CostReport {
    /// What each row is for.
    pub group_by: CostGrouping,
    /// Start of the period, rounded down to the resolution of the records.
    pub start: Timestamp,
    /// Exclusive end of the period, rounded up to the resolution of the records.
    pub end: Timestamp,
    /// Time before which usage is complete and no longer changes.
    pub metered_until: Timestamp,
    /// Currency of all amounts.
    pub currency: String,
    /// The current prices. Earlier usage keeps the prices of its time.
    pub prices: PriceListSpec,
    /// Reasons why the report may be incomplete.
    pub warnings: Vec<String>,
    /// The sum of all rows, including those that `limit` omits.
    pub total: Usage,
    /// Number of rows, including those that `limit` omits.
    pub total_rows: usize,
    /// The rows, with the most expensive first.
    pub rows: Vec<CostRow>,
    /// The total of each step, oldest first. Empty unless `step` is set.
    pub series: Vec<CostPoint>,
}

/// What each row of a report is for.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub enum CostGrouping {
    /// A tenant cluster under one name and owner.
    #[default]
    Tenant,
    /// A project.
    Project,
    /// A user or a team.
    Owner,
}

/// Whom usage is attributed to. Fields that do not apply are empty.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", default)]
pub struct CostAccount {
    /// Name of the project.
    pub project: String,
    /// UID of the project.
    #[serde(rename = "projectUID")]
    pub project_uid: String,
    /// Name of the tenant cluster. Empty for standalone machines.
    pub tenant: String,
    /// UID of the tenant cluster.
    #[serde(rename = "tenantUID")]
    pub tenant_uid: String,
    /// Owner of the tenant cluster, as `user:NAME` or `team:NAME`.
    pub owner: String,
}

/// The usage of one tenant cluster, project or owner.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct CostRow {
    /// Whom the row is for.
    #[serde(flatten)]
    pub account: CostAccount,
    /// Its usage.
    #[serde(flatten)]
    pub usage: Usage,
}

/// The usage during one hour, day or month. It has one item per resource, without a name.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct CostPoint {
    /// Start of the step.
    pub start: Timestamp,
    /// The usage during the part of the step that is within the report's period.
    #[serde(flatten)]
    pub usage: Usage,
}

/// Line items, their cost, and the savings from sleep.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", default)]
pub struct Usage {
    /// Cost of all items, in millionths of the currency.
    pub cost_micros: u64,
    /// Estimate of what the time asleep would have cost, in millionths of the currency.
    pub savings_micros: u64,
    /// Time that tenant clusters were asleep.
    pub sleep_seconds: u64,
    /// The line items.
    pub items: Vec<CostItem>,
}

/// The usage of one resource.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct CostItem {
    /// The resource, which determines the unit of `quantity`.
    pub resource: MeteredResource,
    /// The node type or the GPU model. Empty for other resources.
    pub name: String,
    /// The amount that was used.
    pub quantity: u64,
    /// Its cost, in millionths of the currency.
    pub cost_micros: u64,
}

/// A resource whose usage is recorded.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub enum MeteredResource {
    /// Control planes, in seconds. A standby counts as another one.
    ControlPlane,
    /// Nodes, in seconds.
    Node,
    /// The GPUs of private nodes, and those that pods request on shared nodes, in seconds.
    Gpu,
    /// Requested CPU, in millicore-seconds.
    Cpu,
    /// Requested memory, in MiB-seconds.
    Memory,
}

impl MeteredResource {
    /// Returns the quantity that a price refers to: one hour of a control plane, a node, a GPU, a CPU or a GiB.
    pub const fn quantity_per_hour(self) -> u64 {
        match self {
            Self::ControlPlane | Self::Node | Self::Gpu => 3600,
            Self::Cpu => 3600 * 1000,
            Self::Memory => 3600 * 1024,
        }
    }
}

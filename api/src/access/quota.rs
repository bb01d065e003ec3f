//! Project quotas (docs/design/quotas.md). `hanse-quota` measures their usage, and `hanse-ledger` enforces them.
//!
//! - `names`: the names that a quota may limit.
//! - `holding`: usage, and the limits that apply to its owner.
//! - [`allowance`]: the part of a limit that a region may use on its own.
//! - [`host`]: what a vCluster or a space may use in its host cluster.
//! - `status`: usage, as a project's status shows it.

pub mod allowance;
mod holding;
pub mod host;
mod names;
mod status;

pub use holding::{Exceeded, Holder, Holding, Limit, Scope};
pub use names::{
    COUNTED_RESOURCES, CountedResource, base_name, format_amount, gpu_limit_name, instance_amounts, is_gpu_limit,
    node_amounts, share_unit,
};
pub use status::{AllowanceStatus, OwnerUsage, ProjectQuotaStatus, QuotaStatus, Usage, UserQuotaStatus};

use crate::access::Owner;
use crate::meta::Object;
use crate::quantity::Quantity;
use crate::status::Cause;
use crate::time::Timestamp;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};

/// Maximum number of limits in one quota.
pub const MAX_LIMITS: usize = 64;

/// Quantities by the name that a quota uses for them, such as `requests.cpu`.
pub type Amounts = BTreeMap<String, Quantity>;

/// Quotas of a project.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub struct Quotas {
    /// Limits for all tenant clusters of the project together, such as `virtualclusterinstances`, `requests.cpu`,
    /// `nodeclaims`, `nodeclaims.gpus` or `gpu.hanse.dev/h100`.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub project: BTreeMap<String, String>,
    /// Limits for the tenant clusters of each owner, which is a user or a team.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub user: BTreeMap<String, String>,
}

impl Quotas {
    /// Returns true if nothing is limited.
    pub fn is_empty(&self) -> bool {
        self.project.is_empty() && self.user.is_empty()
    }

    /// Validates `spec.quotas` and returns all errors.
    pub fn validate(&self) -> Vec<Cause> {
        let mut errors = validate("spec.quotas.project", &self.project, Level::Project);
        errors.extend(validate("spec.quotas.user", &self.user, Level::User));
        errors
    }

    /// Returns a warning for each limit on memory or storage that is below 1 MB, and so probably lacks its unit.
    pub fn warnings(&self) -> Vec<String> {
        let Limits { project, user } = self.limits(|name| name.ends_with("memory") || name.ends_with("storage"));
        let is_tiny = |(_, limit): &(String, Quantity)| *limit > Quantity::ZERO && *limit < Quantity::whole(1_000_000);
        let warn = |(name, limit)| format!("the quota {name} is only {limit} bytes; add a unit, as in 64Gi");
        project.into_iter().chain(user).filter(is_tiny).map(warn).collect()
    }

    /// Returns the limits on the number of tenant clusters.
    pub fn instance_limits(&self) -> Limits {
        self.limits(names::is_instance_count)
    }

    /// Returns those of the instance limits that waking a tenant cluster can exceed.
    pub fn active_limits(&self) -> Limits {
        self.limits(|name| name.starts_with(names::INSTANCES) && name.contains(".active"))
    }

    /// Returns the limits on what is inside the tenant clusters.
    pub fn compute_limits(&self) -> Limits {
        self.limits(is_compute)
    }

    /// Returns the project's limits on node claims and on GPUs by model, under the names of [`node_amounts`].
    pub fn node_limits(&self) -> Amounts {
        parse(&self.project, names::is_node_limit)
    }

    /// Returns true if the project limits the GPUs of its machines, of one model or of all.
    pub fn limits_gpus(&self) -> bool {
        self.project.keys().any(|name| is_gpu_limit(name))
    }

    fn limits(&self, include: fn(&str) -> bool) -> Limits {
        Limits {
            project: parse(&self.project, include),
            user: parse(&self.user, include),
        }
    }
}

/// Parsed limits of a project.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Limits {
    /// Limits for the whole project.
    pub project: Amounts,
    /// Limits for each owner.
    pub user: Amounts,
}

impl Limits {
    /// Returns limits that all holders share, regardless of their owners.
    pub const fn shared(limits: Amounts) -> Self {
        Self {
            project: limits,
            user: Amounts::new(),
        }
    }

    /// Returns the limits for the whole project.
    pub fn of_project(&self) -> Vec<Limit> {
        Scope::Project.limits(&self.project)
    }

    /// Returns all limits that apply to what `owner` holds, starting with those for the whole project.
    pub fn of_owner(&self, owner: &Owner) -> Vec<Limit> {
        let mut limits = self.of_project();
        for holder in Holder::of(owner) {
            limits.extend(Scope::Owner(holder).limits(&self.user));
        }
        limits
    }

    /// Returns what `holding` uses of each limit that applies to it, by [`Limit::key`].
    pub fn by_key(&self, holding: &Holding) -> Amounts {
        let limits = self.of_owner(&holding.owner).into_iter();
        limits
            .map(|limit| (limit.key, amount(&holding.amounts, &limit.name)))
            .collect()
    }

    /// Returns true if nothing is limited.
    pub fn is_empty(&self) -> bool {
        self.project.is_empty() && self.user.is_empty()
    }

    /// Returns the names of everything that is limited.
    pub fn names(&self) -> BTreeSet<String> {
        self.project.keys().chain(self.user.keys()).cloned().collect()
    }
}

fn is_compute(name: &str) -> bool {
    CountedResource::of_quota(name).is_some()
}

/// Returns the valid limits whose names `include` accepts.
fn parse(limits: &BTreeMap<String, String>, include: fn(&str) -> bool) -> Amounts {
    let included = limits.iter().filter(|(name, _)| include(names::canonical(name)));
    let parsed = included.filter_map(|(name, text)| Some((names::canonical(name), text.parse::<Quantity>().ok()?)));
    let mut amounts = Amounts::new();
    for (name, limit) in parsed.take(MAX_LIMITS) {
        // A limit can have two spellings.
        let lowest = amounts.entry(name.to_owned()).or_insert(limit);
        *lowest = limit.min(*lowest);
    }
    amounts
}

/// Returns the valid limits of a tenant cluster's own quota.
pub fn parse_compute_limits(limits: &BTreeMap<String, String>) -> Amounts {
    parse(limits, is_compute)
}

/// Validates the limits of a compute quota, by resource name. `field` is the path of the map, for the errors.
pub fn validate_compute_limits(field: &str, limits: &BTreeMap<String, String>) -> Vec<Cause> {
    validate(field, limits, Level::Tenant)
}

/// What a quota applies to.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Level {
    Project,
    User,
    Tenant,
}

fn validate(field: &str, limits: &BTreeMap<String, String>, level: Level) -> Vec<Cause> {
    if limits.len() > MAX_LIMITS {
        let message = format!("Too many: {}: must have at most {MAX_LIMITS} limits", limits.len());
        return vec![Cause::invalid(field, message)];
    }

    let mut errors = Vec::new();
    for (name, text) in limits {
        if let Some(message) = limit_problem(name, text, level) {
            errors.push(Cause::invalid(format!("{field}[{name}]"), message));
        }
    }
    errors
}

/// Returns the message of the error if `text` is not a valid limit on `name` at `level`.
fn limit_problem(name: &str, text: &str, level: Level) -> Option<String> {
    let is_node_limit = names::is_node_limit(names::canonical(name));
    let is_enforced = is_compute(name)
        || (level != Level::Tenant && names::is_instance_count(names::canonical(name)))
        || (level == Level::Project && is_node_limit);
    if is_enforced {
        let reason = check_limit(name, text).err()?;
        return Some(format!("Invalid value: {text:?}: {reason}"));
    }
    if is_node_limit {
        return Some(format!(
            "Invalid value: {name:?}: machines are limited per project; set it in spec.quotas.project"
        ));
    }

    let instances = match level {
        Level::Project => "virtualclusterinstances[.active][.template=NAME], nodeclaims[.gpus], gpu.hanse.dev/MODEL, ",
        Level::User => "virtualclusterinstances[.active][.template=NAME], ",
        Level::Tenant => "",
    };
    Some(format!(
        "Invalid value: {name:?}: cannot be enforced; use {instances}{}",
        names::COMPUTE_EXAMPLES
    ))
}

fn check_limit(name: &str, text: &str) -> Result<(), String> {
    let limit = text.parse::<Quantity>().map_err(|error| error.to_string())?;
    if limit > Quantity::MAX {
        return Err(format!("must be at most {}", Quantity::MAX));
    }
    if !limit.is_whole() && !names::is_divisible(name) {
        return Err("must be a whole number".to_owned());
    }
    Ok(())
}

/// Adds `more` to `total`.
pub fn add(total: &mut Amounts, more: &Amounts) {
    for (name, amount) in more {
        let sum = total.entry(name.clone()).or_default();
        *sum = sum.plus(*amount);
    }
}

/// Returns the amounts by which `after` is larger than `before`, without zeros.
pub fn growth(before: &Amounts, after: &Amounts) -> Amounts {
    let grown = after.iter().map(|(name, new)| (name, new.minus(amount(before, name))));
    let grown = grown.filter(|(_, grown)| *grown > Quantity::ZERO);
    grown.map(|(name, grown)| (name.clone(), grown)).collect()
}

/// Raises each of `amounts` to at least its value in `floor`.
pub fn raise(amounts: &mut Amounts, floor: &Amounts) {
    for (name, least) in floor {
        amounts.insert(name.clone(), amount(amounts, name).max(*least));
    }
}

/// Returns the amount of `name`, or zero.
pub fn amount(amounts: &Amounts, name: &str) -> Quantity {
    amounts.get(name).copied().unwrap_or_default()
}

/// Compute usage of one tenant cluster. It has the namespace and name of the VirtualClusterInstance.
pub type QuotaAccount = Object<Account, ()>;

/// An upper bound on what a tenant cluster uses. Its size depends only on the number of limits.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct Account {
    /// ID of the tenant's key space.
    pub tenant: String,
    /// Owner of the tenant cluster.
    pub owner: Owner,
    /// Revision of the fence key in the tenant's key space. A reservation is valid only while the key has it.
    pub fence: i64,
    /// Usage at the last count. It has an entry for everything that is limited, even if that is zero.
    pub counted: Amounts,
    /// Growth that was allowed since the last count.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub reserved: Amounts,
    /// Time of the oldest reservation.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub reserved_since: Option<Timestamp>,
    /// What a vCluster holds in its host cluster.
    #[serde(skip_serializing_if = "crate::meta::is_default")]
    pub host: host::HostShare,
}

impl Account {
    /// Returns true if all of `names` are counted.
    pub fn counts(&self, names: &BTreeSet<String>) -> bool {
        names.iter().all(|name| self.counted.contains_key(name))
    }

    /// Returns what is used or reserved in the key space.
    pub fn admitted(&self) -> Amounts {
        let mut amounts = self.counted.clone();
        add(&mut amounts, &self.reserved);
        amounts
    }

    /// Returns the owner, and the larger of what is admitted and what is held in the host cluster.
    pub fn holding(&self) -> Holding {
        let mut amounts = self.admitted();
        raise(&mut amounts, &self.host.held);
        let owner = self.owner.clone();
        Holding { owner, amounts }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn size_without_a_unit_gets_a_warning() {
        for (name, limit, warnings) in [
            ("requests.memory", "64", 1),
            ("requests.memory", "64Gi", 0),
            ("requests.storage", "0", 0),
            ("requests.cpu", "64", 0),
        ] {
            let quotas = Quotas {
                user: [(name.to_owned(), limit.to_owned())].into(),
                ..Quotas::default()
            };
            assert_eq!(quotas.warnings().len(), warnings, "{name}={limit}");
        }
    }

    #[test]
    fn count_prefix_names_the_same_limit() {
        let limits = [
            ("count/virtualclusterinstances", "2"),
            ("virtualclusterinstances", "3"),
            ("count/nodeclaims", "1"),
        ];
        let quotas = Quotas {
            project: limits.map(|(name, limit)| (name.to_owned(), limit.to_owned())).into(),
            ..Quotas::default()
        };
        assert_eq!(quotas.validate(), []);
        assert_eq!(
            quotas.instance_limits().project,
            [("virtualclusterinstances".into(), Quantity::whole(2))].into()
        );
        assert_eq!(quotas.node_limits(), [("nodeclaims".into(), Quantity::ONE)].into());
    }
    use serde_json::json;

    fn errors(name: &str, text: &str) -> Vec<Cause> {
        let quotas: Quotas = serde_json::from_value(json!({ "user": { name: text } })).unwrap();
        quotas.validate()
    }

    #[test]
    fn enforceable_limits_are_accepted() {
        for (name, text) in [
            ("virtualclusterinstances", "0"),
            ("virtualclusterinstances.active.template=a.b", "3"),
            ("virtualclusterinstances.template=small.active", "3"),
            ("spaceinstances.active", "3"),
            ("cpu", "500m"),
            ("limits.ephemeral-storage", "1Gi"),
            ("requests.hugepages-2Mi", "1Gi"),
            ("requests.nvidia.com/gpu", "8"),
            ("fast.storageclass.storage.k8s.io/requests.storage", "1Ti"),
            ("count/deployments.apps", "1k"),
            ("services.nodeports", "0"),
        ] {
            assert_eq!(errors(name, text), [], "{name}");
        }
    }

    #[test]
    fn errors_name_the_field() {
        for (name, text, problem) in [
            ("pods", "-1", "greater than or equal to 0"),
            ("pods", "many", "must be a quantity"),
            ("pods", "1.5", "whole number"),
            ("requests.nvidia.com/gpu", "500m", "whole number"),
            ("memory", "1e30", "at most"),
            ("nodeclaims", "1", "limited per project"),
            ("gpu.hanse.dev/h100", "1", "limited per project"),
            ("pod", "1", "cannot be enforced"),
            ("nvidia.com/gpu", "1", "cannot be enforced"),
            ("requests.gpu", "1", "cannot be enforced"),
            ("count/widgets.example.com", "1", "cannot be enforced"),
            ("virtualclusterinstances.template=", "1", "cannot be enforced"),
            ("virtualclusterinstances.asleep", "1", "cannot be enforced"),
        ] {
            let errors = errors(name, text);
            assert_eq!(errors.len(), 1, "{name}");
            assert_eq!(errors[0].field, format!("spec.quotas.user[{name}]"));
            assert!(errors[0].message.contains(problem), "{errors:?}");
        }
        let instances = [("virtualclusterinstances".to_owned(), "1".to_owned())].into();
        assert_eq!(validate_compute_limits("quota", &instances).len(), 1);
    }

    #[test]
    fn claim_counts_for_every_node_limit_that_applies_to_it() {
        let limits = json!({ "nodeclaims": "9", "nodeclaims.provider=aws": "3", "gpu.hanse.dev/h100": "16" });
        let quotas: Quotas = serde_json::from_value(json!({ "project": limits })).unwrap();
        assert_eq!(quotas.validate(), []);
        let amounts = node_amounts("aws", "h100", 8);
        let used: Vec<Quantity> = quotas.node_limits().keys().map(|name| amount(&amounts, name)).collect();
        assert_eq!(used, [8, 1, 1].map(Quantity::whole));
    }
}

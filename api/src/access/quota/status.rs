//! `status.quotas` of a project, in the shape that vCluster Platform uses.

use super::allowance::Allowance;
use super::{Amounts, Holder, Holding, Quotas, add, amount, format_amount};
use crate::time::Timestamp;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};

/// Name under which tenant clusters without an owner are listed. No user can have it.
const NO_OWNER: &str = "(none)";

/// Formatted quantities by name.
type Texts = BTreeMap<String, String>;

/// Limits and usage of a project.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub struct QuotaStatus {
    /// The quota of the whole project.
    pub project: ProjectQuotaStatus,
    /// The quota of each owner.
    pub user: UserQuotaStatus,
    /// The parts of the limits that regions can use on their own.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub allowances: Vec<AllowanceStatus>,
}

/// The part of one limit that is set aside for a regional store group.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", default)]
pub struct AllowanceStatus {
    /// Name of the region.
    pub region: String,
    /// `project`, `user NAME` or `team NAME`.
    pub scope: String,
    /// Name of the limit.
    pub resource: String,
    /// Amount that no other region can use.
    pub amount: String,
    /// How much of it the region uses.
    pub used: String,
    /// Time of the last contact with the region, if it is cut off. `used` is as old as this.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub cut_off_since: Option<Timestamp>,
}

/// Limits and usage of a whole project. Usage covers the names in both quotas.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub struct ProjectQuotaStatus {
    /// Limits.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub limit: Texts,
    /// Usage, including reservations.
    pub used: Texts,
    /// Usage by connected cluster.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub clusters: BTreeMap<String, Usage>,
}

/// Usage on one connected cluster.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub struct Usage {
    /// Usage, including reservations.
    pub used: Texts,
}

/// Limits and usage of each owner. Usage covers the names in both quotas.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub struct UserQuotaStatus {
    /// Limits.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub limit: Texts,
    /// Usage, including reservations.
    pub used: OwnerUsage,
    /// Usage by connected cluster.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub clusters: BTreeMap<String, OwnerUsage>,
}

/// Usage by owner.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub struct OwnerUsage {
    /// Usage by user name.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub users: BTreeMap<String, Texts>,
    /// Usage by team name.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub teams: BTreeMap<String, Texts>,
}

impl QuotaStatus {
    /// Sums up the usage of a project's tenant clusters. Each comes with the name of its host, which may be empty.
    pub fn new(quotas: &Quotas, tenants: &[(String, Holding)]) -> Self {
        let mut names = quotas.instance_limits().names();
        names.extend(quotas.compute_limits().names());
        let all: Vec<&Holding> = tenants.iter().map(|(_, holding)| holding).collect();

        let mut status = Self::default();
        status.project.limit = quotas.project.clone();
        status.project.used = total(&names, &all);
        status.user.limit = quotas.user.clone();
        status.user.used = by_owner(&names, &all);

        let mut by_cluster: BTreeMap<&String, Vec<&Holding>> = BTreeMap::new();
        for (cluster, holding) in tenants.iter().filter(|(cluster, _)| !cluster.is_empty()) {
            by_cluster.entry(cluster).or_default().push(holding);
        }
        for (cluster, hosted) in by_cluster {
            let used = total(&names, &hosted);
            status.project.clusters.insert(cluster.clone(), Usage { used });
            status.user.clusters.insert(cluster.clone(), by_owner(&names, &hosted));
        }
        status
    }

    /// Adds the allowance of a region.
    pub fn add_allowance(&mut self, region: &str, allowance: &Allowance, cut_off_since: Option<Timestamp>) {
        for (key, charged) in allowance.charged() {
            let (scope, name) = key.rsplit_once(' ').unwrap_or(("project", key.as_str()));
            self.allowances.push(AllowanceStatus {
                region: region.to_owned(),
                scope: scope.to_owned(),
                resource: name.to_owned(),
                amount: format_amount(name, charged),
                used: format_amount(name, amount(&allowance.report.used, &key)),
                cut_off_since,
            });
        }
    }

    /// Adds the usage of the limits on node claims and GPUs. `used` is the sum of the claims' amounts.
    pub fn add_node_usage(&mut self, quotas: &Quotas, used: &Amounts) {
        for name in quotas.node_limits().into_keys() {
            let text = format_amount(&name, amount(used, &name));
            self.project.used.insert(name, text);
        }
    }
}

fn total(names: &BTreeSet<String>, holdings: &[&Holding]) -> Texts {
    let mut sum = Amounts::new();
    holdings.iter().for_each(|holding| add(&mut sum, &holding.amounts));
    let text = |name: &String| (name.clone(), format_amount(name, amount(&sum, name)));
    names.iter().map(text).collect()
}

fn by_owner(names: &BTreeSet<String>, holdings: &[&Holding]) -> OwnerUsage {
    type Owned<'a> = BTreeMap<String, Vec<&'a Holding>>;
    let mut users = Owned::new();
    let mut teams = Owned::new();
    for &holding in holdings {
        for holder in Holder::of(&holding.owner) {
            let owned = match holder {
                Holder::User(user) => users.entry(user),
                Holder::Team(team) => teams.entry(team),
                Holder::Nobody => users.entry(NO_OWNER.to_owned()),
            };
            owned.or_default().push(holding);
        }
    }

    let totals = |owners: Owned<'_>| -> BTreeMap<String, Texts> {
        owners
            .into_iter()
            .map(|(name, owned)| (name, total(names, &owned)))
            .collect()
    };
    OwnerUsage {
        users: totals(users),
        teams: totals(teams),
    }
}

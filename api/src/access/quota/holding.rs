//! Usage, and the limits that apply to its owner.

use super::{Amounts, format_amount};
use crate::access::Owner;
use crate::quantity::Quantity;
use std::fmt;

/// What one tenant cluster or another holder of a limit uses, and who owns it.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Holding {
    /// Owner of the tenant cluster.
    pub owner: Owner,
    /// Its usage.
    pub amounts: Amounts,
}

impl Holding {
    /// Returns usage that has no owner.
    pub fn unowned(amounts: Amounts) -> Self {
        let owner = Owner::default();
        Self { owner, amounts }
    }
}

/// One limit, for the project or for one owner.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Limit {
    /// What it applies to.
    pub scope: Scope,
    /// Name of what it limits, such as `requests.cpu`.
    pub name: String,
    /// The text that identifies it in the ledger and in allowances. The name is its last word.
    pub key: String,
    /// The most that may be used.
    pub max: Quantity,
}

/// A subject of the per-user quota.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Holder {
    /// A user.
    User(String),
    /// A team. Its usage does not count for its members.
    Team(String),
    /// All tenant clusters without an owner, which share one quota.
    Nobody,
}

impl Holder {
    /// Returns who is charged for a tenant cluster. If the owner names a user and a team, both control it, so both are.
    pub fn of(owner: &Owner) -> Vec<Self> {
        let user = (!owner.user.is_empty()).then(|| Self::User(owner.user.clone()));
        let team = (!owner.team.is_empty()).then(|| Self::Team(owner.team.clone()));
        let nobody = (user.is_none() && team.is_none()).then_some(Self::Nobody);
        [user, team, nobody].into_iter().flatten().collect()
    }
}

/// The tenant clusters that a limit applies to.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Scope {
    /// All of the project.
    Project,
    /// Those of one owner in the project.
    Owner(Holder),
    /// One tenant cluster.
    Tenant,
}

impl Scope {
    /// Returns each of `amounts` as a limit of this scope.
    pub fn limits(&self, amounts: &Amounts) -> Vec<Limit> {
        let limit = |(name, max): (&String, &Quantity)| Limit {
            scope: self.clone(),
            name: name.clone(),
            key: self.key(name),
            max: *max,
        };
        amounts.iter().map(limit).collect()
    }

    fn key(&self, name: &str) -> String {
        match self {
            Self::Project | Self::Tenant => name.to_owned(),
            Self::Owner(Holder::Nobody) => format!("user (none) {name}"),
            Self::Owner(_) => format!("{self} {name}"),
        }
    }
}

impl fmt::Display for Scope {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Project => f.write_str("project"),
            Self::Owner(Holder::User(user)) => write!(f, "user {user}"),
            Self::Owner(Holder::Team(team)) => write!(f, "team {team}"),
            Self::Owner(Holder::Nobody) => f.write_str("tenant clusters without an owner"),
            Self::Tenant => f.write_str("tenant cluster"),
        }
    }
}

/// A limit that a change would exceed. It is displayed like the error of a Kubernetes ResourceQuota.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Exceeded {
    /// The tenant clusters that the limit applies to.
    pub scope: Scope,
    /// Name of the limit.
    pub name: String,
    /// Amount that the change adds.
    pub requested: Quantity,
    /// Usage before the change.
    pub used: Quantity,
    /// The limit.
    pub limit: Quantity,
}

impl fmt::Display for Exceeded {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let remedy = match self.scope {
            Scope::Project | Scope::Owner(_) => "see `hanse quota`, and reduce usage or ask an administrator for more",
            Scope::Tenant => "reduce usage, or raise policies.resourceQuota in its vcluster.yaml",
        };
        let scope = &self.scope;
        let name = &self.name;
        let [requested, used, limit] = [self.requested, self.used, self.limit].map(|n| format_amount(name, n));
        write!(
            f,
            "exceeded quota: {scope}, requested: {name}={requested}, used: {name}={used}, limited: {name}={limit}; \
             {remedy}"
        )
    }
}

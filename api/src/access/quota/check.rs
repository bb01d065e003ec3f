//! Decides whether a change of one tenant cluster fits the quotas. Only what grows is checked, so a quota that is
//! already exceeded never blocks a change that leaves its usage the same or reduces it.

use super::{Amounts, Limits, amount, format_amount, growth};
use crate::access::Owner;
use crate::quantity::Quantity;
use std::fmt;

/// What one tenant cluster uses, and who owns it.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Holding {
    /// Owner of the tenant cluster.
    pub owner: Owner,
    /// Its usage.
    pub amounts: Amounts,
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
    /// Returns the key of the limit `name` in allowances. The name is its last word.
    pub fn allowance_key(&self, name: &str) -> String {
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
        let (scope, name) = (&self.scope, &self.name);
        let [requested, used, limit] = [self.requested, self.used, self.limit].map(|n| format_amount(name, n));
        write!(
            f,
            "exceeded quota: {scope}, requested: {name}={requested}, used: {name}={used}, limited: {name}={limit}; \
             {remedy}"
        )
    }
}

/// Checks the change of a tenant cluster from `before` to `after`, given the `others` in its project. For a new tenant
/// cluster, `before` is empty.
///
/// # Errors
///
/// Returns the first limit that would be exceeded.
pub fn check<'a>(
    limits: &Limits,
    others: impl Iterator<Item = &'a Holding> + Clone,
    before: &Holding,
    after: &Holding,
) -> Result<(), Box<Exceeded>> {
    let all = others.clone().map(|other| &other.amounts).collect();
    check_scope(Scope::Project, &limits.project, all, &before.amounts, &after.amounts)?;
    let nothing = Amounts::new();
    for holder in Holder::of(&after.owner) {
        let holds = |holding: &Holding| Holder::of(&holding.owner).contains(&holder);
        let owned = others
            .clone()
            .filter(|other| holds(other))
            .map(|other| &other.amounts)
            .collect();
        let before = if holds(before) { &before.amounts } else { &nothing };
        check_scope(Scope::Owner(holder), &limits.user, owned, before, &after.amounts)?;
    }
    Ok(())
}

/// Returns the most of `name` that an instance of `owner` can have beside the `others` in its project.
pub fn available(limits: &Limits, others: &[Holding], owner: &Owner, name: &str) -> Quantity {
    let left = |limits: &Amounts, holder: Option<Holder>| {
        let counts = |other: &&Holding| {
            holder
                .as_ref()
                .is_none_or(|holder| Holder::of(&other.owner).contains(holder))
        };
        let used = others.iter().filter(counts).map(|other| amount(&other.amounts, name));
        limits
            .get(name)
            .map_or(Quantity::MAX, |limit| used.fold(*limit, Quantity::minus))
    };
    let owned = Holder::of(owner)
        .into_iter()
        .map(|holder| left(&limits.user, Some(holder)));
    owned.fold(left(&limits.project, None), Quantity::min)
}

/// Checks a change against a tenant cluster's own limits.
///
/// # Errors
///
/// Returns the first limit that would be exceeded.
pub fn check_tenant(limits: &Amounts, before: &Amounts, after: &Amounts) -> Result<(), Box<Exceeded>> {
    check_scope(Scope::Tenant, limits, Vec::new(), before, after)
}

fn check_scope(
    scope: Scope,
    limits: &Amounts,
    others: Vec<&Amounts>,
    before: &Amounts,
    after: &Amounts,
) -> Result<(), Box<Exceeded>> {
    for (name, requested) in growth(before, after) {
        let Some(&limit) = limits.get(&name) else { continue };
        let of_others = others.iter().map(|other| amount(other, &name));
        let used = of_others.fold(amount(before, &name), Quantity::plus);
        if used.plus(requested) > limit {
            return Err(Box::new(Exceeded {
                scope,
                name,
                requested,
                used,
                limit,
            }));
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn pods(count: u64) -> Amounts {
        [("pods".to_owned(), Quantity::whole(count))].into()
    }

    fn holding((user, team, count): (&str, &str, u64)) -> Holding {
        let (user, team) = (user.to_owned(), team.to_owned());
        Holding {
            owner: Owner { user, team },
            amounts: pods(count),
        }
    }

    #[test]
    fn growth_is_checked_for_the_project_and_each_owner() {
        let limits = Limits {
            project: pods(12),
            user: pods(4),
        };
        let others = [("ann", "", 3), ("", "red", 4), ("", "", 2)].map(holding);
        let owner = |holder| Some(Scope::Owner(holder));
        let (ann, red) = (Holder::User("ann".into()), Holder::Team("red".into()));
        for (before, after, expected) in [
            (("ann", "", 0), ("ann", "", 1), None),
            (("ann", "", 0), ("ann", "", 2), owner(ann.clone())),
            (("bob", "", 0), ("bob", "", 4), Some(Scope::Project)),
            (("red", "", 0), ("red", "", 3), None),
            (("bob", "red", 0), ("bob", "red", 1), owner(red)),
            (("bob", "", 2), ("ann", "", 2), owner(ann)),
            (("bob", "", 3), ("", "", 3), owner(Holder::Nobody)),
            (("ann", "", 9), ("ann", "", 9), None),
            (("ann", "", 9), ("ann", "", 8), None),
        ] {
            let result = check(&limits, others.iter(), &holding(before), &holding(after));
            assert_eq!(result.err().map(|error| error.scope), expected, "{before:?} {after:?}");
        }
    }

    #[test]
    fn message_has_the_form_of_kubernetes() {
        let memory = |text: &str| Amounts::from([("memory".to_owned(), text.parse().unwrap())]);
        let error = check_tenant(&memory("2Gi"), &memory("1536Mi"), &memory("2560Mi")).unwrap_err();
        let expected =
            "exceeded quota: tenant cluster, requested: memory=1Gi, used: memory=1536Mi, limited: memory=2Gi;";
        assert!(error.to_string().starts_with(expected), "{error}");
    }
}

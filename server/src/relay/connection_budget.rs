//! Limits on the relayed connections on this server.
//!
//! They share the agent's connection, which carries up to 8192 streams per direction, with users' requests.

use std::collections::HashMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

/// Limits for the members of a group, such as the tenant clusters of a host.
#[derive(Clone, Copy, Debug)]
pub(super) struct Limits {
    /// Maximum number of connections of one member.
    pub(super) per_member: usize,
    /// Number of connections of the group above which only members below `reserved` get more.
    pub(super) shared: usize,
    /// Number of connections that a member gets even if others have used up the shared ones.
    pub(super) reserved: usize,
    /// Maximum number of connections of the group.
    pub(super) total: usize,
}

/// Limits for the nodes of the tenant clusters of one host, in one direction.
pub(super) const NODES: Limits = Limits {
    per_member: 2048,
    shared: 4096,
    reserved: 64,
    total: 6144,
};

#[derive(Debug, Default)]
struct Counts {
    groups: HashMap<String, usize>,
    members: HashMap<String, usize>,
}

/// The open connections, by group and by member.
#[derive(Clone, Debug)]
pub(super) struct Budget(Arc<Mutex<Counts>>, Limits);

/// Counts one connection until it is dropped.
#[derive(Debug)]
pub(super) struct Permit {
    budget: Budget,
    group: String,
    member: String,
}

impl Budget {
    pub(super) fn new(limits: Limits) -> Self {
        Self(Arc::default(), limits)
    }

    fn lock(&self) -> MutexGuard<'_, Counts> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Returns a permit for one more connection of `member` in `group`, or `None` at a limit.
    pub(super) fn acquire(&self, group: &str, member: &str) -> Option<Permit> {
        let mut counts = self.lock();
        let of_group = counts.groups.get(group).copied().unwrap_or(0);
        let of_member = counts.members.get(member).copied().unwrap_or(0);
        let limits = self.1;
        let limit = if of_group < limits.shared {
            limits.per_member
        } else {
            limits.reserved
        };
        if of_member >= limit || of_group >= limits.total {
            return None;
        }
        counts.groups.insert(group.to_owned(), of_group + 1);
        counts.members.insert(member.to_owned(), of_member + 1);
        Some(Permit {
            budget: self.clone(),
            group: group.to_owned(),
            member: member.to_owned(),
        })
    }
}

impl Drop for Permit {
    fn drop(&mut self) {
        let mut counts = self.budget.lock();
        let Counts { groups, members } = &mut *counts;
        for (map, key) in [(groups, &self.group), (members, &self.member)] {
            match map.get_mut(key) {
                Some(count) if *count > 1 => *count -= 1,
                _ => {
                    map.remove(key);
                }
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn greedy_tenants_leave_connections_for_their_neighbours() {
        let budget = Budget::new(NODES);
        let take_all = |host: &str, tenant: &str| Vec::from_iter(std::iter::from_fn(|| budget.acquire(host, tenant)));
        let held = [("eu", "a"), ("eu", "b"), ("eu", "c"), ("us", "d")].map(|(host, tenant)| take_all(host, tenant));
        let counts = held.each_ref().map(Vec::len);
        assert_eq!(
            counts,
            [NODES.per_member, NODES.per_member, NODES.reserved, NODES.per_member]
        );
        let small = Vec::from_iter((0..100).flat_map(|n| take_all("eu", &n.to_string())));
        assert_eq!(budget.lock().groups["eu"], NODES.total);
        drop((held, small));
        let counts = budget.lock();
        assert!(counts.groups.is_empty() && counts.members.is_empty());
    }
}

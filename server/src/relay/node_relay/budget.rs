//! Limits on the relayed connections of one direction on this server.
//!
//! They share the agent's connection, which carries up to 8192 streams per direction, with users' requests.

use std::collections::HashMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

/// Maximum number of connections of one tenant cluster.
const MAX_PER_TENANT: usize = 2048;
/// Number of connections of one host above which only tenants below [`RESERVED_PER_TENANT`] get more.
const SHARED_PER_HOST: usize = 4096;
/// Number of connections that a tenant gets even if other tenants have used up the shared ones.
const RESERVED_PER_TENANT: usize = 64;
/// Maximum number of connections of one host. The remaining streams are for users' requests and the agent's reports.
const MAX_PER_HOST: usize = 6144;

#[derive(Debug, Default)]
struct Counts {
    hosts: HashMap<String, usize>,
    tenants: HashMap<String, usize>,
}

/// The open connections, by host and by tenant.
#[derive(Clone, Debug, Default)]
pub(super) struct Budget(Arc<Mutex<Counts>>);

/// Counts one connection until it is dropped.
#[derive(Debug)]
pub(super) struct Permit {
    budget: Budget,
    host: String,
    tenant: String,
}

impl Budget {
    fn lock(&self) -> MutexGuard<'_, Counts> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Returns a permit for one more connection of `tenant` on `host`, or `None` at a limit.
    pub(super) fn acquire(&self, host: &str, tenant: &str) -> Option<Permit> {
        let mut counts = self.lock();
        let of_host = counts.hosts.get(host).copied().unwrap_or(0);
        let of_tenant = counts.tenants.get(tenant).copied().unwrap_or(0);
        let limit = match of_host {
            ..SHARED_PER_HOST => MAX_PER_TENANT,
            SHARED_PER_HOST..MAX_PER_HOST => RESERVED_PER_TENANT,
            _ => 0,
        };
        if of_tenant >= limit {
            return None;
        }
        counts.hosts.insert(host.to_owned(), of_host + 1);
        counts.tenants.insert(tenant.to_owned(), of_tenant + 1);
        Some(Permit {
            budget: self.clone(),
            host: host.to_owned(),
            tenant: tenant.to_owned(),
        })
    }
}

impl Drop for Permit {
    fn drop(&mut self) {
        let mut counts = self.budget.lock();
        let Counts { hosts, tenants } = &mut *counts;
        for (map, key) in [(hosts, &self.host), (tenants, &self.tenant)] {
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
        let budget = Budget::default();
        let take_all = |host: &str, tenant: &str| Vec::from_iter(std::iter::from_fn(|| budget.acquire(host, tenant)));
        let held = [("eu", "a"), ("eu", "b"), ("eu", "c"), ("us", "d")].map(|(host, tenant)| take_all(host, tenant));
        let counts = held.each_ref().map(Vec::len);
        assert_eq!(
            counts,
            [MAX_PER_TENANT, MAX_PER_TENANT, RESERVED_PER_TENANT, MAX_PER_TENANT]
        );
        let small = Vec::from_iter((0..100).flat_map(|n| take_all("eu", &n.to_string())));
        assert_eq!(budget.lock().hosts["eu"], MAX_PER_HOST);
        drop((held, small));
        let counts = budget.lock();
        assert!(counts.hosts.is_empty() && counts.tenants.is_empty());
    }
}

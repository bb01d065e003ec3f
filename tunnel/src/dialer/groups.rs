//! The store group of each tenant, as the servers' responses state it. It is only a hint: any server relays any call.

use crate::wire::StoreHead;
use parking_lot::RwLock;
use std::collections::HashMap;
use std::sync::Arc;

/// Number of groups whose health is tracked separately, including [`ANY`]. IDs that are 31 apart share a slot.
pub(super) const SLOTS: usize = 32;
/// The slot that records the calls of all groups. It applies to a tenant whose group is not known yet.
pub(super) const ANY: usize = 0;
/// Number of tenants at which all are forgotten, because deleted ones are never removed.
const MAX_TENANTS: usize = 1 << 16;

/// The group of one tenant.
#[derive(Clone, Default)]
pub(super) struct Group {
    pub(super) slot: usize,
    header: Arc<str>,
}

impl Group {
    /// Returns whether `server` is a voter, or `None` if every server has a replica.
    pub(super) fn has_voter(&self, server: &str) -> Option<bool> {
        let (_, voters) = self.header.split_once(' ')?;
        Some(voters.split(' ').any(|voter| voter == server))
    }
}

/// The groups, by tenant.
#[derive(Default)]
pub(super) struct Groups(RwLock<HashMap<String, Group>>);

impl Groups {
    pub(super) fn of(&self, tenant: &str) -> Group {
        self.0.read().get(tenant).cloned().unwrap_or_default()
    }

    /// Records the group that a response names, if it differs from `known`.
    pub(super) fn learn(&self, tenant: String, known: &Group, response: &http::HeaderMap) {
        if let Some(Ok(header)) = response.get(StoreHead::GROUP_HEADER).map(http::HeaderValue::to_str)
            && header != &*known.header
            && let Some(Ok(id)) = header.split(' ').next().map(str::parse::<usize>)
        {
            let mut groups = self.0.write();
            if groups.len() >= MAX_TENANTS {
                groups.clear();
            }
            let slot = 1 + id % (SLOTS - 1);
            let header = header.into();
            groups.insert(tenant, Group { slot, header });
        }
    }
}

//! Checks that only listed hosts write to a tenant's store, and that only one of them runs controllers.
//!
//! The writes of a host and its standby may interleave. But controllers start only after every older host is fenced, so
//! no older epoch may write after them. That rule also catches a fence that was never raised.

use super::Findings;
use crate::history::{History, StoreWrite};
use hanse_api::fleet::HostFence;
use std::collections::{BTreeMap, BTreeSet};

/// What the writes of one tenant have shown so far.
#[derive(Default)]
struct Tenant<'a> {
    /// The highest fence. It stays in effect here even if the store forgets it.
    fence: HostFence,
    /// The first write of the newest controllers.
    controllers: Option<&'a StoreWrite>,
}

impl Tenant<'_> {
    /// Returns the event after which `epoch` must not write, if there was one.
    fn exclusion(&self, epoch: u64) -> Option<String> {
        if !self.fence.admits(epoch) {
            return Some("it was fenced".to_owned());
        }

        let newer = self.controllers.filter(|first| first.epoch > epoch)?;
        Some(format!(
            "the controllers of epoch {} wrote revision {}",
            newer.epoch, newer.revision
        ))
    }
}

pub(super) fn check(history: &History) -> Findings {
    // Every member reports each write, and does so again when it replays its log.
    let of_controllers = BTreeSet::from_iter(&history.store_writes);
    let mut writes = BTreeMap::from_iter(of_controllers.iter().map(|write| (*write, HostFence::default())));
    for recorded in &history.host_writes {
        let fence = HostFence {
            epoch: recorded.fence,
            revoked_through: recorded.revoked_through,
        };
        writes.insert(&recorded.write, fence);
    }

    let mut findings = Findings {
        checked: writes.len(),
        ..Findings::default()
    };
    let mut tenants = BTreeMap::<&str, Tenant<'_>>::new();
    for (write, fence) in writes {
        let tenant = tenants.entry(write.tenant.as_str()).or_default();
        tenant.fence = tenant.fence.raised_to(fence);

        if let Some(exclusion) = tenant.exclusion(write.epoch) {
            findings.violations.push(format!(
                "tenant {}: epoch {} wrote revision {}, after {exclusion}",
                write.tenant, write.epoch, write.revision
            ));
        }
        if of_controllers.contains(write) && tenant.controllers.is_none_or(|first| first.epoch < write.epoch) {
            tenant.controllers = Some(write);
        }
    }
    findings
}

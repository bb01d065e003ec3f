//! The reports that this server keeps in memory as the coordinator of their tenant clusters.
//!
//! The `NodeObservation` of such a report is only a [`summary`], which names the lease under which it is kept. Any
//! other server that accepts a report overwrites that, so a report in memory is used only while it is the latest.

use std::collections::BTreeMap;
use std::time::Duration;

use hanse_api::Timestamp;
use hanse_api::nodes::gpus::whole_resource;
use hanse_api::nodes::report::{NodeObservation, NodeReport, NodesReport};
use hanse_controller::{Fence, ObjectRef, Scope};
use tokio_util::sync::DropGuard;

use super::{Change, NodesCache};

/// Time for which a new coordinator waits for the reports that its predecessor kept. A tenant cluster whose report is
/// still missing then counts as offline.
const HANDOVER_TIMEOUT: Duration = Duration::from_secs(30);

/// The part of the cache that does not come from the store.
#[derive(Debug, Default)]
pub(super) struct Reports {
    /// The leases of this server, each with its token and the time at which it was acquired.
    leases: BTreeMap<Scope, (i64, Timestamp)>,
    /// At most one for each tenant cluster that is awake.
    kept: BTreeMap<ObjectRef, KeptReport>,
}

/// A report in memory.
#[derive(Debug)]
pub(crate) struct KeptReport {
    pub(crate) report: NodesReport,
    /// Token of the lease.
    pub(crate) token: i64,
    /// Revision of the `NodeObservation` when the report arrived, or 0.
    pub(crate) revision: i64,
    /// Ends the agent's call when it is dropped, so that the agent sends the report again.
    pub(crate) _call: DropGuard,
}

impl KeptReport {
    fn is_named_by(&self, stored: &NodesReport) -> bool {
        stored.tenant == self.report.tenant
            && stored.kept_under == Some(self.token)
            && stored.epoch == self.report.epoch
    }
}

/// Returns the part of a report that every server needs: the nodes with their GPUs and local volumes, and the shapes
/// of ProvisioningRequests, which count towards the project's quotas. It does not change with ordinary pods.
pub(crate) fn summary(report: &NodesReport, token: i64) -> NodesReport {
    let node = |node: &NodeReport| {
        let mut allocatable = node.allocatable.clone();
        allocatable.retain(|name, _| whole_resource(name).is_some());
        NodeReport {
            name: node.name.clone(),
            has_local_volumes: node.has_local_volumes,
            allocatable,
            ..NodeReport::default()
        }
    };
    let requested = report.pending.iter().filter(|(_, pods)| pods.request.is_some());
    let shapes = requested.filter_map(|(id, _)| Some((id.clone(), report.shapes.get(id)?.clone())));
    NodesReport {
        tenant: report.tenant.clone(),
        kept_under: Some(token),
        epoch: report.epoch,
        shapes: shapes.collect(),
        nodes: report.nodes.iter().map(node).collect(),
        ..NodesReport::default()
    }
}

impl NodesCache {
    /// Returns a tenant cluster's report or its [`summary`], unless it is offline or that is from an earlier host.
    pub(crate) fn stored_report(&self, key: &ObjectRef) -> Option<&NodesReport> {
        let stored = &self.observations.object(key)?.spec;
        (self.is_from_host(key, stored) && self.tenant(key)?.is_online).then_some(stored)
    }

    /// Like [`Self::stored_report`], but returns only a whole report.
    pub(crate) fn report(&self, key: &ObjectRef) -> Option<&NodesReport> {
        let stored = self.stored_report(key)?;
        match self.reports.kept.get(key) {
            Some(kept) if kept.is_named_by(stored) => Some(&kept.report),
            _ => stored.kept_under.is_none().then_some(stored),
        }
    }

    /// Returns the time until which nothing is decided for a tenant cluster, if another server has kept its report.
    pub(crate) fn report_awaited_until(&self, key: &ObjectRef, now: Timestamp) -> Option<Timestamp> {
        let deadline = self.reports.leases.get(&self.scope_of(key))?.1.plus(HANDOVER_TIMEOUT);
        (now < deadline && self.stored_report(key).is_some() && self.report(key).is_none()).then_some(deadline)
    }

    /// Returns the summary that replaces the whole report of a sleeping tenant cluster, and the revision of that.
    pub(crate) fn summary_for_sleep(&self, key: &ObjectRef) -> Option<(NodeObservation, i64)> {
        let cached = self.observations.get(key)?;
        (self.tenant(key)?.is_asleep && cached.object.spec.kept_under.is_none()).then(|| {
            let mut observation = NodeObservation::clone(&cached.object);
            observation.spec = summary(&observation.spec, 0);
            (observation, cached.revision)
        })
    }

    /// Returns true if a report is from the current host of a tenant cluster that is awake.
    pub(crate) fn is_from_host(&self, key: &ObjectRef, report: &NodesReport) -> bool {
        let host = self.host(key).map(|host| &host.object.spec);
        host.is_some_and(|host| host.tenant == report.tenant && host.epochs.current() == report.epoch)
            && self.tenant(key).is_some_and(|t| !t.is_asleep && !t.is_deleted)
    }

    /// Returns the scope that plans the pools of a tenant cluster.
    pub(crate) fn scope_of(&self, key: &ObjectRef) -> Scope {
        self.scope(self.region_of(key).unwrap_or_default())
    }

    /// Returns the token of the lease of `scope`, if this server holds it.
    pub(crate) fn lease_token(&self, scope: &Scope) -> Option<i64> {
        self.reports.leases.get(scope).map(|(token, _)| *token)
    }

    pub(crate) fn begin_lease(&mut self, fence: &Fence, now: Timestamp) {
        self.reports.leases.insert(fence.scope.clone(), (fence.token, now));
    }

    pub(crate) fn end_lease(&mut self, fence: &Fence) {
        self.reports.leases.retain(|_, (token, _)| *token != fence.token);
        self.reports.kept.retain(|_, kept| kept.token != fence.token);
    }

    /// Keeps a report, unless it is already obsolete. It is used once its summary is stored.
    pub(crate) fn keep_report(&mut self, key: &ObjectRef, kept: KeptReport) -> Vec<Change> {
        if !self.may_keep(key, &kept) {
            return Vec::new();
        }
        let is_changed = self.report(key) != Some(&kept.report);
        self.reports.kept.insert(key.clone(), kept);
        Vec::from_iter(is_changed.then(|| Change::Tenant(key.clone())))
    }

    /// Drops the report of `tenant` if it is obsolete. `None` stands for all tenant clusters.
    pub(crate) fn prune_reports(&mut self, tenant: Option<&ObjectRef>) {
        let all = || Vec::from_iter(self.reports.kept.keys().cloned());
        let mut keys = tenant.map_or_else(all, |key| vec![key.clone()]);
        keys.retain(|key| self.has_obsolete_report(key));
        for key in keys {
            self.reports.kept.remove(&key);
        }
    }

    pub(crate) fn has_obsolete_report(&self, key: &ObjectRef) -> bool {
        self.reports.kept.get(key).is_some_and(|kept| !self.may_keep(key, kept))
    }

    fn may_keep(&self, key: &ObjectRef, kept: &KeptReport) -> bool {
        let newer = self.observations.get(key).filter(|new| new.revision > kept.revision);
        newer.is_none_or(|newer| kept.is_named_by(&newer.object.spec))
            && self.is_from_host(key, &kept.report)
            && self.reconciles(key)
            // Once private nodes are turned off, the last report tells which of them may be released.
            && (self.observations.exists(key) || self.tenant(key).is_some_and(|t| t.private_nodes.is_some()))
            && self.lease_token(&self.scope_of(key)) == Some(kept.token)
    }
}

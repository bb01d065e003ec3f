//! The machines of one node type, and what the reservations that are in effect hold of them.

use super::{Reclaim, Usage};
use crate::machine::{is_deleted, project_of};
use crate::reservation::{Reservable, Window};
use hanse_api::Timestamp;
use hanse_api::nodes::claim::Release;
use hanse_api::nodes::{GpuReservation, NodeClaim};
use std::collections::BTreeMap;

/// The time by which all windows have started.
pub(super) const FOREVER: Timestamp = Timestamp::from_millis(i64::MAX);

/// The machines of one node type that one reservation holds.
#[derive(Clone, Debug)]
pub(super) struct Hold {
    pub(super) window: Window,
    /// Name of the reservation.
    pub(super) name: String,
    pub(super) project: String,
    pub(super) machines: u64,
}

/// A node type with its holds. Methods with the argument `until` count only the windows that start by then.
#[derive(Clone, Debug)]
pub(super) struct Stock {
    pub(super) node_type: String,
    pub(super) reservable: Reservable,
    /// Sorted by start.
    holds: Vec<Hold>,
}

impl Stock {
    pub(super) fn new(node_type: &str, reservable: Reservable, mut holds: Vec<Hold>) -> Self {
        holds.sort_by(|a, b| (a.window.start, &a.name).cmp(&(b.window.start, &b.name)));
        Self {
            node_type: node_type.to_owned(),
            reservable,
            holds,
        }
    }

    /// Returns the number of machines that no claim has.
    pub(super) fn free(&self, usage: &Usage) -> u64 {
        self.reservable.usable.saturating_sub(usage.claimed(&self.node_type))
    }

    /// Returns the reserved machines by project.
    pub(super) fn reserved(&self, until: Timestamp) -> BTreeMap<&str, u64> {
        let mut by_project = BTreeMap::<&str, Vec<&Hold>>::new();
        for hold in self.holds.iter().filter(|hold| hold.window.start <= until) {
            by_project.entry(&hold.project).or_default().push(hold);
        }

        // Consecutive windows of one project need the same machines, so the peak counts and not the sum.
        let peak = |holds: &[&Hold]| {
            let at = |time: Timestamp| -> u64 {
                let open = holds.iter().filter(|hold| hold.window.contains(time));
                open.map(|hold| hold.machines).sum()
            };
            holds.iter().map(|hold| at(hold.window.start)).max().unwrap_or(0)
        };
        let projects = by_project.iter();
        projects.map(|(project, holds)| (*project, peak(holds))).collect()
    }

    /// Returns the reserved machines that each project has not claimed yet.
    pub(super) fn outstanding(&self, usage: &Usage, until: Timestamp) -> BTreeMap<&str, u64> {
        let mut reserved = self.reserved(until);
        for (project, machines) in &mut reserved {
            *machines = machines.saturating_sub(usage.claimed_by(project, &self.node_type));
        }
        reserved
    }

    /// Returns the number of outstanding machines that are not free.
    pub(super) fn shortage(&self, usage: &Usage, until: Timestamp) -> u64 {
        let outstanding: u64 = self.outstanding(usage, until).values().sum();
        outstanding.saturating_sub(self.free(usage))
    }

    /// Returns the start of the first window for which `usage` leaves too few machines.
    pub(super) fn first_shortage(&self, usage: &Usage) -> Option<Timestamp> {
        let is_met = |hold: &Hold| self.shortage(usage, hold.window.start) == 0;
        let first = self.holds.get(self.holds.partition_point(is_met))?;
        Some(first.window.start)
    }

    /// Returns the number of a reservation's machines that are claimed. A project's claims count towards its earliest
    /// reservation first.
    pub(super) fn claimed_for(&self, reservation: &GpuReservation, usage: &Usage) -> u64 {
        let project = &reservation.spec.project;
        let mut claimed = usage.claimed_by(project, &self.node_type);
        for hold in self.holds.iter().filter(|hold| hold.project == *project) {
            if hold.name == reservation.metadata.name {
                return claimed.min(hold.machines);
            }
            claimed = claimed.saturating_sub(hold.machines);
        }
        0
    }

    /// Chooses the newest claims that no reservation covers, until all reservations fit. `usage` counts `claims`.
    pub(super) fn reclaims(&self, usage: &Usage, mut claims: Vec<&NodeClaim>, now: Timestamp) -> Vec<Reclaim> {
        claims.retain(|claim| {
            let machine = claim.status.allocation.as_ref();
            machine.is_some_and(|machine| machine.node_type == self.node_type)
        });
        // Claims that are being deleted come first. They are listed too, because a tenant can block a drain that has no
        // deadline.
        claims.sort_by_key(|&claim| {
            (
                is_deleted(claim),
                claim.metadata.creation_timestamp,
                &claim.metadata.name,
            )
        });

        let mut usage = usage.clone();
        let mut reclaims = Vec::new();
        while let Some(start) = self.first_shortage(&usage) {
            // A later window protects the claims of its project only as long as there are others to release.
            let position = self.last_uncovered(&claims, &usage, FOREVER);
            let Some(position) = position.or_else(|| self.last_uncovered(&claims, &usage, start.max(now))) else {
                break;
            };

            let claim = claims.remove(position);
            usage.remove(claim);
            reclaims.push(self.reclaim(claim, start.max(now)));
        }
        reclaims
    }

    /// Returns the position of the last claim that no reservation covers.
    fn last_uncovered(&self, claims: &[&NodeClaim], usage: &Usage, until: Timestamp) -> Option<usize> {
        let reserved = self.reserved(until);
        claims.iter().rposition(|claim| {
            let project = project_of(claim);
            let covered = reserved.get(project).copied().unwrap_or(0);
            is_deleted(claim) || usage.claimed_by(project, &self.node_type) > covered
        })
    }

    fn reclaim(&self, claim: &NodeClaim, deadline: Timestamp) -> Reclaim {
        let model = &self.reservable.model;
        Reclaim {
            namespace: claim.metadata.namespace.clone().unwrap_or_default(),
            name: claim.metadata.name.clone(),
            release: Release {
                reason: "Reserved".to_owned(),
                message: format!(
                    "another project has reserved these {model} GPUs; ask an administrator for a GpuReservation to \
                     keep GPUs"
                ),
                deadline: Some(deadline),
            },
        }
    }
}

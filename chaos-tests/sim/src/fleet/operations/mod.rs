//! What users and operators do, and what goes wrong meanwhile.
//!
//! To add an operation, write a function of a [`Step`] in the module of its topic, and list it in [`OPERATIONS`]. Its
//! request may be rejected or get no response. Before it sends one that permits a loss, it must record that for the
//! checks.

mod adoptions;
mod defects;
mod faults;
mod keys;
mod moves;
mod outages;
mod pods;
mod projects;
mod releases;
mod scripts;
mod snapshots;
mod standbys;
mod tenants;

pub(super) use faults::heal_all;
pub(super) use projects::{members, quotas};

use super::client::{Client, instance, text};
use super::state::{REGIONAL_GROUPS, SLOTS, Slot, fleet, unique_name};
use anyhow::{Context as _, Result};
use futures::future::LocalBoxFuture;
use std::time::Duration;

/// One more than the highest [`Step::choice`]. Every number up to six divides it.
pub(super) const CHOICES: usize = 60;

/// The choice with which [`tenants::create`] gives a tenant cluster to the first user, in the multi-region group `eu`.
const MULTI_REGION_CHOICE: usize = 3;
/// The choice with which it gives one to the second user, in the first regional group.
const NEIGHBOR_CHOICE: usize = CHOICES / 2;

/// The arguments of an action. Each action uses those that it needs.
#[derive(Clone, Copy, Debug)]
pub(super) struct Step {
    /// The server that gets the request, or that has the fault.
    pub(super) server: usize,
    pub(super) tenant: Slot,
    /// Selects among the variants of the action.
    pub(super) choice: usize,
}

impl Step {
    const fn choose<T: Copy>(&self, choices: &[T]) -> T {
        choices[self.choice % choices.len()]
    }

    /// Returns a second choice, which is independent of a first one among two, three or five.
    const fn flag(&self) -> bool {
        self.choice >= CHOICES / 2
    }

    /// Returns the administrator of the tenant's project.
    const fn customer(&self) -> Client {
        Client {
            server: self.server,
            user: self.tenant.project.users[0],
        }
    }

    const fn operator(&self) -> Client {
        Client::operator(self.server)
    }

    /// Returns a step about another tenant cluster of the project, with the first group and the second user.
    fn neighbor(&self) -> Result<Self> {
        let is_neighbor = |slot: &Slot| slot.project == self.tenant.project && slot.name != self.tenant.name;
        Ok(Self {
            server: self.server,
            tenant: SLOTS.into_iter().find(is_neighbor).context("it has no neighbor")?,
            choice: NEIGHBOR_CHOICE,
        })
    }

    /// Returns a step about a name in the same project that no other step is about.
    fn with_new_name(&self) -> Self {
        let tenant = Slot {
            name: unique_name("new").leak(),
            ..self.tenant
        };
        Self { tenant, ..*self }
    }

    /// Records that a request may put the tenant cluster into the store group `group`.
    fn may_enter(&self, group: &str) {
        if REGIONAL_GROUPS.iter().any(|regional| regional.name == group) {
            let name = (self.tenant.project.name, self.tenant.name);
            fleet(|fleet| fleet.regional_names.insert(name));
        }
    }

    /// Records that a request may put the tenant cluster to sleep.
    fn may_sleep(&self) {
        fleet(|fleet| fleet.maintenance.projects_with_sleep.insert(self.tenant.project.name));
    }

    /// Returns the UID of the tenant cluster that has the name now.
    async fn uid(&self) -> Result<String> {
        let tenant = self.customer().get(&instance(self.tenant)).await?;
        Ok(text(&tenant, "/metadata/uid").to_owned())
    }
}

/// An operation or a fault. An error means that it does not apply, which is no violation.
#[derive(Clone, Copy)]
pub(super) struct Action {
    pub(super) name: &'static str,
    /// Its relative frequency.
    pub(super) weight: u32,
    pub(super) run: fn(Step) -> LocalBoxFuture<'static, Result<()>>,
}

impl Action {
    pub(super) fn named(name: &str) -> Option<Self> {
        let all = [OPERATIONS, EXCLUSIVE_OPERATIONS, FAULTS, DEFECTS, &[HEAL]].concat();
        all.into_iter().find(|action| action.name == name)
    }

    /// Returns the time that a scripted fault needs without other faults. It is `None` for any other action.
    pub(super) fn script_time(&self) -> Option<Duration> {
        let script = SCRIPTS.iter().find(|(name, _)| *name == self.name);
        script.map(|(_, seconds)| Duration::from_secs(*seconds))
    }

    /// Returns true if its requests go to a tenant cluster's own API server.
    pub(super) fn is_about_pods(&self) -> bool {
        self.name.contains("_pod")
    }

    /// Returns true if it needs a Kubernetes cluster with the namespaces of teams.
    pub(super) fn is_about_adoption(&self) -> bool {
        self.name.contains("adopt")
    }
}

macro_rules! actions {
    ($($module:ident::$name:ident: $weight:literal,)*) => {
        [$(Action { name: stringify!($name), weight: $weight, run: |step| Box::pin($module::$name(step)) }),*]
    };
}

/// The operations. Every seed has the first two.
pub(super) const OPERATIONS: &[Action] = &actions! {
    tenants::create: 3,
    pods::start_pod: 8,
    tenants::create_anywhere: 2,
    tenants::create_batch: 3,
    pods::stop_pod: 6,
    pods::stop_all_pods: 1,
    pods::flood_pods: 2,
    tenants::update: 2,
    tenants::force_update: 1,
    tenants::sleep: 6,
    tenants::force_sleep: 1,
    tenants::wake: 3,
    moves::move_host: 3,
    moves::migrate: 4,
    moves::make_regional: 1,
    moves::abort_migration: 2,
    snapshots::snapshot: 2,
    snapshots::restore: 2,
    snapshots::restore_backup: 2,
    tenants::delete: 2,
    tenants::undelete: 2,
    projects::change_owner: 3,
    projects::change_busy_owner: 2,
    projects::change_quota: 2,
    projects::change_members: 1,
    projects::reserve: 1,
    moves::drain: 1,
    tenants::take_claim_name: 1,
    tenants::rename_pool: 1,
    keys::rotate_key: 2,
    keys::revoke_credentials: 1,
    keys::rotate_credentials: 2,
    keys::revoke_agent: 2,
    releases::withdraw_release: 1,
    releases::set_window: 3,
    releases::add_release: 2,
    keys::rotate_seal_key: 3,
    keys::delete_seal_key: 2,
    standbys::create_with_standby: 2,
    standbys::enable_standby: 3,
    standbys::disable_standby: 2,
    standbys::revoke_standby: 1,
};

/// The operations that only the workloads which name them have. Adding one changes no other seed.
pub(super) const EXCLUSIVE_OPERATIONS: &[Action] = &actions! {
    tenants::enable_history: 1,
    snapshots::restore_time: 4,
    outages::measure_outage: 1,
    adoptions::adopt: 6,
    adoptions::adopt_replaced: 3,
    adoptions::allow_deletion: 3,
    adoptions::delete_adopted: 8,
    adoptions::expire_adopted: 2,
    adoptions::sleep_adopted: 3,
    adoptions::wake_adopted: 1,
    adoptions::visit_adopted: 2,
    adoptions::move_adopted: 2,
    adoptions::migrate_adopted: 2,
    adoptions::undelete_adopted: 5,
    adoptions::purge_adopted: 2,
};

/// The planted defects, which only a saved history has.
const DEFECTS: &[Action] = &actions! {
    defects::forge_store: 0,
    defects::forge_policy: 0,
    defects::forge_completion: 0,
    defects::forge_undelete: 0,
    defects::forge_deletion: 0,
    defects::forge_removal: 0,
    defects::forge_filter: 0,
};

/// The faults. Each lasts until [`HEAL`]. Most mixed seeds have the first three.
pub(super) const FAULTS: &[Action] = &actions! {
    faults::isolate: 8,
    faults::hang: 4,
    faults::reorder_commits: 4,
    faults::cut_link: 2,
    faults::firewall: 1,
    faults::lossy_links: 1,
    faults::slow_disk: 1,
    faults::kill: 2,
    faults::power_loss: 2,
    faults::blackout: 1,
    faults::lose_host: 2,
    faults::skew_clock: 1,
    faults::delay_commits: 3,
    faults::slow_resource: 3,
    faults::hold_resource: 3,
    faults::hide_commits: 3,
    faults::pause_controllers: 3,
    faults::lag_caches: 3,
    scripts::bounce_move: 4,
    scripts::strand_move: 2,
    scripts::write_off: 1,
    scripts::repair: 1,
    standbys::lose_primary: 3,
    standbys::lose_standby: 2,
    standbys::crash_standby: 1,
    standbys::delay_write: 3,
    standbys::interrupt_move: 4,
};

/// The faults that need the installation to themselves, each with the seconds that it takes.
const SCRIPTS: [(&str, u64); 3] = [("bounce_move", 14), ("strand_move", 31), ("measure_outage", 50)];

pub(super) const HEAL: Action = actions! { faults::heal: 1, }[0];

/// The store groups that a tenant cluster can ask for, each with its region. Regional ones have more states.
const GROUPS: [(&str, &str); 5] = [
    ("eu-local", "eu"),
    ("us-local", "us"),
    ("eu-local", "eu"),
    ("eu", "eu"),
    ("ap", "ap"),
];

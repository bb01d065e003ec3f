//! The mixes of operations and faults from which a seed takes its own.
//!
//! A race needs several requests and a fault in one order. Among all actions, that order is rare. So most seeds
//! concentrate on one part of the system, as the workloads of FoundationDB's simulation do.

use super::history::Target;
use super::operations::{Action, EXCLUSIVE_OPERATIONS, OPERATIONS};
use anyhow::{Context as _, Result};

/// The actions that a seed concentrates on.
#[derive(Clone, Copy)]
pub(super) struct Workload {
    pub(super) name: &'static str,
    /// Its relative frequency among the seeds. With 0, it runs only if it is named.
    pub(super) weight: u32,
    /// The server that has most of its faults.
    pub(super) target: Target,
    /// The scripted faults with which it begins, because they need the free quotas of a new installation.
    pub(super) opening: &'static [&'static str],
    /// The operations that bring a tenant cluster back to where this part begins, before each episode of faults.
    pub(super) preparations: &'static [&'static str],
    /// Its operations and faults. If there are none, it concentrates on nothing.
    pub(super) actions: &'static [&'static str],
}

/// The workloads. `arguments.rs` lists their names too.
pub(super) const WORKLOADS: &[Workload] = &[
    Workload {
        name: "mixed",
        weight: 4,
        target: Target::Home,
        opening: &[],
        preparations: &[],
        actions: &[],
    },
    Workload {
        name: "sleep",
        weight: 2,
        target: Target::Home,
        opening: &[],
        preparations: &["stop_all_pods", "wake", "make_regional"],
        actions: &["sleep", "start_pod", "update", "isolate", "delay_commits"],
    },
    Workload {
        name: "placement",
        weight: 2,
        target: Target::Coordinator,
        opening: &[],
        preparations: &["delete"],
        actions: &[
            "create",
            "create_anywhere",
            "create_batch",
            "drain",
            "hang",
            "lose_host",
            "hide_commits",
        ],
    },
    Workload {
        name: "migration",
        weight: 1,
        target: Target::Home,
        opening: &[],
        preparations: &["wake"],
        actions: &[
            "migrate",
            "abort_migration",
            "move_host",
            "strand_move",
            "hang",
            "delay_write",
        ],
    },
    Workload {
        name: "allowances",
        weight: 2,
        target: Target::Home,
        opening: &["bounce_move"],
        preparations: &[],
        actions: &["start_pod", "stop_pod", "migrate", "bounce_move", "hold_resource"],
    },
    Workload {
        name: "owners",
        weight: 2,
        target: Target::Home,
        opening: &[],
        preparations: &["stop_all_pods", "make_regional"],
        actions: &[
            "start_pod",
            "change_owner",
            "change_busy_owner",
            "isolate",
            "lag_caches",
        ],
    },
    Workload {
        name: "maintenance",
        weight: 1,
        target: Target::Home,
        opening: &[],
        preparations: &[],
        actions: &[
            "set_window",
            "add_release",
            "sleep",
            "wake",
            "migrate",
            "isolate",
            "hang",
            "lag_caches",
        ],
    },
    Workload {
        name: "keyring",
        weight: 1,
        target: Target::Writer,
        opening: &[],
        preparations: &["delete_seal_key"],
        actions: &[
            "rotate_seal_key",
            "create",
            "migrate",
            "rotate_key",
            "restore_backup",
            "delete",
            "undelete",
            "isolate",
            "power_loss",
            "hide_commits",
            "hold_resource",
        ],
    },
    Workload {
        name: "standby",
        weight: 2,
        target: Target::Coordinator,
        opening: &[],
        preparations: &["wake", "enable_standby"],
        actions: &[
            "start_pod",
            "enable_standby",
            "disable_standby",
            "revoke_standby",
            "move_host",
            "drain",
            "migrate",
            "sleep",
            "rotate_credentials",
            "lose_primary",
            "lose_standby",
            "crash_standby",
            "delay_write",
            "interrupt_move",
            "hang",
            "hold_resource",
        ],
    },
    Workload {
        name: "adoption",
        weight: 2,
        target: Target::Coordinator,
        opening: &[],
        preparations: &["adopt"],
        actions: &[
            "adopt",
            "adopt_replaced",
            "allow_deletion",
            "delete_adopted",
            "expire_adopted",
            "sleep_adopted",
            "wake_adopted",
            "visit_adopted",
            "move_adopted",
            "migrate_adopted",
            "undelete_adopted",
            "purge_adopted",
            "drain",
            "isolate",
            "hang",
            "lose_host",
            "hide_commits",
            "lag_caches",
        ],
    },
    Workload {
        name: "history",
        weight: 0,
        target: Target::Coordinator,
        opening: &["measure_outage"],
        preparations: &["wake", "enable_history"],
        actions: &[
            "start_pod",
            "stop_pod",
            "restore_time",
            "migrate",
            "move_host",
            "rotate_key",
            "isolate",
            "kill",
            "lose_host",
            "hide_commits",
        ],
    },
];

impl Workload {
    pub(super) fn named(name: &str) -> Result<Self> {
        let found = WORKLOADS.iter().find(|workload| workload.name == name);
        found.copied().with_context(|| format!("there is no workload {name:?}"))
    }

    /// Fails if it names an action that does not exist.
    pub(super) fn validate(&self) -> Result<()> {
        for name in [self.opening, self.preparations, self.actions].concat() {
            Action::named(name).with_context(|| format!("the workload {} has no action {name}", self.name))?;
        }
        Ok(())
    }

    /// Returns the operations of which a seed gets a subset.
    pub(super) fn operations(&self) -> Vec<Action> {
        let own = EXCLUSIVE_OPERATIONS.iter().filter(|action| self.includes(action));
        OPERATIONS.iter().chain(own).copied().collect()
    }

    pub(super) const fn is_mixed(&self) -> bool {
        self.actions.is_empty()
    }

    pub(super) fn has_pods(&self) -> bool {
        self.is_mixed() || self.actions.contains(&"start_pod")
    }

    pub(super) fn includes(&self, action: &Action) -> bool {
        self.actions.contains(&action.name)
    }
}

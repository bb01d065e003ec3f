//! The assignment of whole machines to reservations (docs/design/node-pools.md#reservations).

mod choices;

use crate::occupancy::Usage;
use crate::reservation::{Supply, Window};
use choices::Choices;
use hanse_api::Timestamp;
use hanse_api::access::Project;
use hanse_api::access::project::node_type_remedy;
use hanse_api::nodes::GpuReservation;
use hanse_api::nodes::gpu_reservation::Machines;
use std::collections::BTreeMap;

/// Maximum number of other reservations that one assignment moves, so that it fits into one commit.
const MAX_MOVED: usize = 16;

/// Everything that an assignment depends on.
#[derive(Clone, Copy, Debug)]
pub struct Inventory<'a> {
    /// The current time.
    pub now: Timestamp,
    /// The node types that can be reserved.
    pub supply: &'a Supply,
    /// The projects of the reservations. Others are ignored.
    pub projects: &'a [&'a Project],
    /// The claims of all projects and regions.
    pub usage: &'a Usage,
    /// All stored reservations.
    pub reservations: &'a [&'a GpuReservation],
}

/// The machines that a reservation should hold.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Assignment {
    /// The value for its `status.machines`.
    pub machines: Machines,
    /// The same for the reservations that make way for it, by name. They must be stored in the same commit.
    pub moved: BTreeMap<String, Machines>,
    /// Set if `machines` have fewer GPUs than the reservation asks for.
    pub problem: Option<Overbooked>,
}

/// Reason why there are too few machines for a reservation, with the remedy.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{0}")]
pub struct Overbooked(pub String);

/// A reservation, with the machines that it has in the assignment that is being tried.
#[derive(Clone)]
struct Booking<'a> {
    reservation: &'a GpuReservation,
    /// It starts no earlier than now, because the past needs no machines.
    window: Window,
    machines: Machines,
}

impl<'a> Booking<'a> {
    /// Returns `None` for a reservation that holds nothing any more.
    fn new(reservation: &'a GpuReservation, now: Timestamp) -> Option<Self> {
        let mut window = Window::of(reservation, now);
        window.start = window.start.max(now);
        let is_live = window.start < window.end && reservation.metadata.deletion_timestamp.is_none();
        is_live.then(|| Self {
            reservation,
            window,
            machines: reservation.status.machines.clone(),
        })
    }

    fn project(&self) -> &'a str {
        &self.reservation.spec.project
    }

    fn count(&self, node_type: &str) -> u64 {
        u64::from(self.machines.get(node_type).copied().unwrap_or(0))
    }

    fn overlaps(&self, other: &Self) -> bool {
        self.window.start < other.window.end && other.window.start < self.window.end
    }

    fn is_older_than(&self, other: &Self) -> bool {
        let age = |one: &'a GpuReservation| (one.metadata.creation_timestamp, &one.metadata.name);
        age(self.reservation) < age(other.reservation)
    }
}

impl<'a> Inventory<'a> {
    fn project(&self, name: &str) -> Option<&'a Project> {
        self.projects.iter().copied().find(|project| project.name() == name)
    }
}

/// Returns the machines that `reservation` should hold throughout its window: whole machines of types that its project
/// may claim, which no other reservation holds at the same time. The entry of `inventory` with its name is ignored.
///
/// It prefers the machines that the project has claimed, then those that are free, and then those that it holds
/// already. A reservation that has enough machines never moves to one that another project would have to release.
/// Nothing changes for a reservation that has ended, or whose project is not in `inventory`.
pub fn assign(reservation: &GpuReservation, inventory: &Inventory<'_>) -> Assignment {
    let booking = Booking::new(reservation, inventory.now);
    let Some((booking, project)) = booking.zip(inventory.project(&reservation.spec.project)) else {
        return Assignment {
            machines: reservation.status.machines.clone(),
            ..Assignment::default()
        };
    };

    let others = inventory.reservations.iter().copied();
    let others = others.filter(|other| other.name() != reservation.name());
    let others = Vec::from_iter(others.filter_map(|other| Booking::new(other, inventory.now)));

    let choices = Choices::new(inventory, project, &booking, &others);
    let best = choices.best();
    if best.is_complete {
        return Assignment {
            machines: best.machines,
            ..Assignment::default()
        };
    }

    rearrange(inventory, booking, others).unwrap_or_else(|| Assignment {
        machines: best.machines,
        moved: BTreeMap::new(),
        problem: Some(explain(inventory, project, reservation, choices.unreserved_gpus())),
    })
}

/// Frees machines for `booking` by assigning it and the reservations that can move anew. Returns `None` unless all of
/// them get enough machines.
fn rearrange<'a>(inventory: &Inventory<'_>, booking: Booking<'a>, others: Vec<Booking<'a>>) -> Option<Assignment> {
    let name = booking.reservation.name();

    let mut placed = Vec::new();
    let mut unplaced = Vec::new();
    for other in others {
        let competes = other.reservation.spec.model == booking.reservation.spec.model && other.overlaps(&booking);
        if competes && can_move(inventory, &other) && unplaced.len() < MAX_MOVED {
            unplaced.push(other);
        } else {
            placed.push(other);
        }
    }
    unplaced.insert(0, booking);

    // Those with the least choice come first.
    unplaced.sort_by_cached_key(|one| {
        let project = inventory.project(one.project());
        project.map(|project| Choices::new(inventory, project, one, &placed).unreserved_gpus())
    });

    let mut assignment = Assignment::default();
    for mut one in unplaced {
        // Its old machines may have gone to one that came first.
        let before = std::mem::take(&mut one.machines);
        let best = Choices::new(inventory, inventory.project(one.project())?, &one, &placed).best();
        if !best.is_complete {
            return None;
        }

        if one.reservation.name() == name {
            assignment.machines.clone_from(&best.machines);
        } else if best.machines != before {
            // Its project may claim them at any moment, so it must not have to wait for a drain.
            if best.needs_release && one.window.is_in_effect(inventory.now) {
                return None;
            }
            let name = one.reservation.name().to_owned();
            assignment.moved.insert(name, best.machines.clone());
        }

        one.machines = best.machines;
        placed.push(one);
    }
    Some(assignment)
}

/// Returns true if no claim relies on the machines of `booking`.
fn can_move(inventory: &Inventory<'_>, booking: &Booking<'_>) -> bool {
    let is_claimed = |node_type: &String| inventory.usage.claimed_by(booking.project(), node_type) > 0;
    let is_in_use = booking.window.is_in_effect(inventory.now) && booking.machines.keys().any(is_claimed);
    !is_in_use && !booking.machines.is_empty() && inventory.project(booking.project()).is_some()
}

/// Returns why `reservation` does not fit. `unreserved` are the GPUs that the other reservations leave for it.
fn explain(inventory: &Inventory<'_>, project: &Project, reservation: &GpuReservation, unreserved: u64) -> Overbooked {
    let name = project.name();
    let model = &reservation.spec.model;
    let gpus = reservation.spec.gpus;
    let types = inventory.supply.types.iter();
    let types = Vec::from_iter(types.filter_map(|(name, one)| (one.model == *model).then_some(name)));

    Overbooked(if types.is_empty() {
        format!(
            "no on-demand node type with a maxCapacity has GPUs of the model {model:?}; choose another model, or set \
             maxCapacity in the NodeProvider"
        )
    } else if !types.iter().any(|node_type| project.spec.allows_node_type(node_type)) {
        let remedy = node_type_remedy(project.name(), types[0]);
        format!("project {name} may use no on-demand node type that has a maxCapacity and {model} GPUs; {remedy}")
    } else if unreserved < u64::from(gpus) {
        format!(
            "only {unreserved} {model} GPUs are left throughout the window, in whole machines of the node types that \
             project {name} may use; raise their maxCapacity, allow the project more node types, or make a \
             smaller reservation or one in another window"
        )
    } else {
        format!(
            "the quotas of project {name} do not permit whole machines with {gpus} {model} GPUs beside its other \
             reservations, because a machine counts with all of its GPUs; reserve fewer, or raise the quotas on \
             GPUs and nodes with `hanse quota set`"
        )
    })
}

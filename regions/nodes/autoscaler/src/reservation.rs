//! Time windows of reservations, and the GPUs that can be reserved.

use crate::machine::{allocation, is_spot};
use hanse_api::Timestamp;
use hanse_api::nodes::{GpuReservation, NodeType};
use std::collections::BTreeMap;
use std::time::Duration;

/// Time before its window at which a reservation takes effect, so that other projects can drain their nodes.
pub const RESERVATION_LEAD: Duration = Duration::from_secs(600);

/// The times of a reservation.
#[derive(Clone, Copy)]
pub(crate) struct Window {
    /// Time from which its GPUs are held.
    pub(crate) effective: Timestamp,
    pub(crate) start: Timestamp,
    pub(crate) end: Timestamp,
}

impl Window {
    pub(crate) fn of(reservation: &GpuReservation, now: Timestamp) -> Self {
        let created = reservation.metadata.creation_timestamp;
        let start = reservation.spec.start.or(created).unwrap_or(now);
        let lead = RESERVATION_LEAD.as_secs().cast_signed() * 1000;
        Self {
            effective: Timestamp::from_millis(start.as_millis().saturating_sub(lead)),
            start,
            end: reservation.spec.end.unwrap_or_default(),
        }
    }

    pub(crate) fn is_in_effect(self, time: Timestamp) -> bool {
        self.effective <= time && time < self.end
    }

    fn contains(self, time: Timestamp) -> bool {
        self.start <= time && time < self.end
    }
}

/// The GPUs of one model that can be reserved: those of on-demand types with a `maxCapacity`.
#[derive(Clone, Debug, Default)]
pub(crate) struct Supply {
    /// Maximum number of machines and GPUs per machine, by node type.
    pub(crate) types: BTreeMap<String, (u64, u64)>,
}

impl Supply {
    pub(crate) fn by_model(types: &[&NodeType]) -> BTreeMap<String, Self> {
        let mut supplies = BTreeMap::<String, Self>::new();
        for node_type in types.iter().filter(|t| !is_spot(&t.spec.properties)) {
            let machine = allocation(node_type, "");
            if let Some(machines) = node_type.spec.max_capacity.filter(|n| *n > 0 && machine.gpus > 0) {
                let supply = supplies.entry(machine.gpu_model).or_default();
                let size = (u64::from(machines), u64::from(machine.gpus));
                supply.types.insert(machine.node_type, size);
            }
        }
        supplies
    }

    pub(crate) fn total(&self) -> u64 {
        let gpus = self.types.values().map(|(machines, gpus)| machines * gpus);
        gpus.fold(0, u64::saturating_add)
    }

    /// Rounds a project's reserved GPUs up to whole machines, because projects do not share one.
    pub(crate) fn round_up(&self, gpus: u64) -> u64 {
        let smallest = self.types.values().map(|(_, gpus)| *gpus).min();
        gpus.next_multiple_of(smallest.unwrap_or(1))
    }
}

/// Reason why there are too few GPUs for a reservation, with the remedy.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{0}")]
pub struct Overbooked(pub String);

/// Checks that a new or changed reservation fits beside `others` at every time of its window. An entry of `others` with
/// the same name is ignored. Claims do not matter, because they are reclaimed.
///
/// # Errors
///
/// Returns a message for the field `spec.gpus` if the model cannot be reserved or has too few GPUs.
pub fn check_reservation(
    new: &GpuReservation,
    others: &[&GpuReservation],
    types: &[&NodeType],
    now: Timestamp,
) -> Result<(), Overbooked> {
    let (model, window) = (&new.spec.model, Window::of(new, now));
    let Some(supply) = Supply::by_model(types).remove(model) else {
        return Err(Overbooked(format!(
            "no on-demand node type with a maxCapacity has GPUs of the model {model:?}; choose another model, or set \
             maxCapacity in the NodeProvider"
        )));
    };
    let competes = |other: &&GpuReservation| other.spec.model == *model && other.metadata.name != new.metadata.name;
    let all = others.iter().copied().filter(competes).chain([new]);
    let all = Vec::from_iter(all.map(|reservation| (&reservation.spec, Window::of(reservation, now))));
    // The demand only rises when a window starts.
    let mut times = Vec::from_iter(all.iter().map(|(_, other)| other.start.max(now)));
    times.retain(|time| window.contains(*time));
    times.sort();
    times.dedup();
    for time in times {
        let mut by_project = BTreeMap::<&str, u64>::new();
        for (spec, _) in all.iter().filter(|(_, other)| other.contains(time)) {
            *by_project.entry(&spec.project).or_default() += u64::from(spec.gpus);
        }
        let needed: u64 = by_project.values().map(|gpus| supply.round_up(*gpus)).sum();
        if needed > supply.total() {
            return Err(Overbooked(format!(
                "reservations would need {needed} {model} GPUs in whole machines at {time}, but only {} can be \
                 reserved; reserve fewer, or choose another window",
                supply.total()
            )));
        }
    }
    Ok(())
}

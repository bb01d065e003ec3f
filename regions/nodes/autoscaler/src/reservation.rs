//! Time windows of reservations, and the machines that can be reserved.

use crate::machine::{allocation, is_spot};
use hanse_api::Timestamp;
use hanse_api::access::quota::{Amounts, node_amounts};
use hanse_api::nodes::catalog::node_type;
use hanse_api::nodes::{GpuReservation, NodeProvider, NodeType};
use std::collections::BTreeMap;
use std::time::Duration;

/// Time before its window at which a reservation takes effect, so that other projects can drain their nodes.
pub const RESERVATION_LEAD: Duration = Duration::from_secs(600);

/// The times of a reservation.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Window {
    /// Time from which its machines are held.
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

    pub(crate) fn contains(self, time: Timestamp) -> bool {
        self.start <= time && time < self.end
    }
}

/// A node type that can be reserved: an on-demand type with GPUs and a `maxCapacity`.
#[derive(Clone, Debug)]
pub(crate) struct Reservable {
    pub(crate) model: String,
    /// GPUs of one machine. It is not zero.
    pub(crate) gpus: u64,
    pub(crate) cost: u64,
    /// What one machine counts for in quotas.
    pub(crate) amounts: Amounts,
    /// Number of machines that exist.
    pub(crate) declared: u64,
    /// Number of those that are in service.
    pub(crate) usable: u64,
}

impl Reservable {
    pub(crate) fn of(node_type: &NodeType) -> Option<Self> {
        let capacity = u64::from(node_type.spec.max_capacity?);
        let machine = allocation(node_type, "");
        if machine.gpus == 0 || is_spot(&machine.properties) {
            return None;
        }

        Some(Self {
            amounts: node_amounts(&node_type.spec.provider_ref, &machine.gpu_model, machine.gpus),
            model: machine.gpu_model,
            gpus: u64::from(machine.gpus),
            cost: machine.cost,
            declared: capacity,
            usable: capacity,
        })
    }
}

/// The node types that can be reserved.
#[derive(Clone, Debug)]
pub struct Supply {
    pub(crate) types: BTreeMap<String, Reservable>,
}

impl Supply {
    /// Returns the supply that `providers` declare. The stored node types lag behind a provider that was just applied.
    pub fn new<'a>(providers: impl IntoIterator<Item = &'a NodeProvider>) -> Self {
        let mut types = BTreeMap::new();
        for provider in providers {
            if provider.metadata.deletion_timestamp.is_some() {
                continue;
            }
            for declared in provider.spec.node_types() {
                let node_type = node_type(provider, declared);
                let Some(mut reservable) = Reservable::of(&node_type) else {
                    continue;
                };
                reservable.declared = u64::from(declared.max_capacity.unwrap_or(0));
                if provider.status.phase == "Failed" {
                    reservable.usable = 0;
                }
                types.insert(node_type.metadata.name, reservable);
            }
        }
        Self { types }
    }
}

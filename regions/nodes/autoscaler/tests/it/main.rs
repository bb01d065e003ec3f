//! Tests of the planner and the occupancy through their public interface.

#![allow(clippy::unwrap_used, reason = "these are tests")]

mod arrivals;
mod buffers;
mod disruption;
mod drift;
mod failures;
mod gangs;
mod occupancy;
mod properties;
mod provisioning;
mod requests;
mod reservations;
mod support;
mod topology;

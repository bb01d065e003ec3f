//! The controllers of node pools. Those that divide limits between regions are in `limits`.
//!
//! The coordinator of each region runs these:
//!
//! - `pools`: creates and releases claims, as the planner decides.
//! - `claims`: takes each claim from its creation to the release of its machine.
//! - `environments`: creates and releases what the machines of one tenant cluster and provider share.
//!
//! Only the holder of the fleet lease runs these:
//!
//! - `catalog`: keeps the node types of each provider current.
//! - `connection_test`: runs the tests of providers that administrators request.
//! - `reservations`: assigns machines to GPU reservations.
//! - `sweep`: compares the inventory of each provider with the claims.

pub(crate) mod catalog;
pub(crate) mod claims;
pub(crate) mod connection_test;
pub(crate) mod environments;
pub(crate) mod pools;
pub(crate) mod reservations;
pub(crate) mod sweep;

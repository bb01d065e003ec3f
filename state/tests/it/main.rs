//! Integration tests of the state machine and its engines.

#![allow(clippy::unwrap_used, clippy::expect_used, reason = "a test fails by panicking")]

mod audit;
mod budget;
mod corruption;
mod last_changes;
mod limits;
mod local_store;
mod log_writer;
mod migration;
mod power_loss;
mod restore;
mod state_machine;
mod support;
mod typed_api;
mod watch_limits;

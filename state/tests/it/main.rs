//! Integration tests of the state machine, its engines and its etcd API.

#![allow(clippy::unwrap_used, clippy::expect_used, reason = "a test fails by panicking")]

mod audit;
mod corruption;
mod etcd_admin;
mod etcd_api;
mod etcd_diff;
mod local_store;
mod log_writer;
mod power_loss;
mod restore;
mod state_machine;
mod support;

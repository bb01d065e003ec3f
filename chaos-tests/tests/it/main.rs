//! Tests that inject faults into complete installations and store clusters of real processes.

#![allow(
    clippy::unwrap_used,
    clippy::expect_used,
    unreachable_pub,
    reason = "these are tests"
)]

mod e2e_chaos;
mod e2e_checkers;
mod e2e_failover;
mod e2e_servers;
mod e2e_soak;
mod promises;

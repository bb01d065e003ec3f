//! Tests that inject faults into complete installations and store clusters of real processes.

#![allow(
    clippy::unwrap_used,
    clippy::expect_used,
    unreachable_pub,
    reason = "these are tests"
)]

mod as_root;
mod e2e_chaos;
mod e2e_checkers;
mod e2e_failover;
mod e2e_soak;
mod failover;
mod linearizability;
mod region_loss;
mod store_rejoin;
mod total_outage;

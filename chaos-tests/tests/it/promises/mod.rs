//! The main promises of Hanse about faults. Each test has servers of its own, and runs alone. The other promises are in
//! `e2e`.

mod failover;
mod linearizability;
mod region_loss;
mod total_outage;

//! Integration tests of the consensus crate.
#![expect(unreachable_pub, clippy::unwrap_used, reason = "test code")]

mod cluster;
mod data_loss;
mod golden;
mod openraft_suite;

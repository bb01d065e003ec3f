//! Criterion microbenchmarks of the store and of the counting of requests. `cargo xtask bench micro` runs them.

#![allow(missing_docs, unreachable_pub, clippy::unwrap_used, reason = "a benchmark")]

mod accounting;
mod raft_log;
mod state_machine;

criterion::criterion_main!(state_machine::benches, raft_log::benches, accounting::benches);

//! Tests of Raft's durable state after a power loss or file corruption.

mod corruption;
mod harness;
mod power_loss;

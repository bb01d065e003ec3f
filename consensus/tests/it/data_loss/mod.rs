//! Tests of Raft's durable state after a power loss or file corruption.
#![expect(clippy::unwrap_used, reason = "test code")]

mod damage;
mod power;
mod server;

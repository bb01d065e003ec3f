//! Integration tests of a real gateway, with TLS on loopback, an in-memory store and an in-process agent.

#![allow(
    clippy::unwrap_used,
    clippy::expect_used,
    unreachable_pub,
    reason = "these are tests"
)]

mod access;
mod apiserver;
mod apps;
mod client_addresses;
mod controllers;
mod e2e_soak;
mod e2e_vcluster;
mod fairness;
mod fixture;
mod fleet;
mod nodes;
mod proxy;
mod services;
mod tenants;
mod web_ui;

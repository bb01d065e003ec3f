//! End-to-end tests with real processes, by area. Only `cargo xtask e2e` runs the modules named `e2e_<suite>`.

#![allow(
    clippy::unwrap_used,
    clippy::expect_used,
    unreachable_pub,
    reason = "these are tests"
)]

pub(crate) mod access;
mod deploy;
mod e2e_autonomy;
mod e2e_autoscaling;
mod e2e_certificates;
mod e2e_churn;
mod e2e_clients;
mod e2e_clouds;
mod e2e_endurance;
mod e2e_fairness;
mod e2e_gpu;
mod e2e_groups;
mod e2e_install;
mod e2e_integrations;
mod e2e_monitoring;
mod e2e_nodes;
mod e2e_recovery;
mod e2e_repair;
mod e2e_servers;
mod e2e_snapshots;
mod e2e_upgrade;
mod e2e_vcluster;
mod nodes;
mod promises;
pub(crate) mod services;
mod storage;
mod store;
mod tenants;
#[path = "../../../gateway/tests/it/services/webhook_receiver.rs"]
mod webhook_receiver;

//! Tests that inject faults into complete installations and store clusters of real processes.
//!
//! Every test that starts an installation has its own loopback address block, 127.BLOCK.0.0/16.

#![allow(
    clippy::unwrap_used,
    clippy::expect_used,
    unreachable_pub,
    reason = "these are tests"
)]

mod audit_sinks;
mod charts;
mod cost;
mod deploy_files;
mod e2e_chaos;
mod e2e_checkers;
mod e2e_install;
mod e2e_nodes;
mod e2e_operations;
mod e2e_services;
mod e2e_soak;
mod e2e_vcluster;
mod failover;
mod forced_deletion;
mod full_disk;
mod gitops;
mod histories;
mod init_and_join;
mod linearizability;
mod monitoring;
mod quotas;
mod read_your_writes;
mod readme_tour;
mod restore;
mod revocation;
mod rollouts;
mod secret_leaks;
mod server_membership;
mod shared_settings;
mod sleep;
mod snapshots;
mod storage;
mod store_limits;
mod store_rejoin;
mod store_socket;
mod store_watches;
mod templates;
mod tenant_config;
mod tenant_grants;
mod tenant_isolation;
mod total_outage;
mod traces;
mod undelete;
mod upgrades;
#[path = "../../../gateway/tests/it/webhook_receiver.rs"]
mod webhook_receiver;
mod webhooks;

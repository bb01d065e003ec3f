//! Integration tests that run the `hanse` binary.

#![allow(
    clippy::unwrap_used,
    clippy::expect_used,
    unreachable_pub,
    reason = "these are tests"
)]

mod command_line;
mod conventions;
mod login;
mod nodes;
#[path = "../../../gateway/tests/it/access/oidc_browser.rs"]
mod oidc_browser;
mod partition;
mod projects;
mod store;
mod store_kubeadm;
mod store_listeners;
mod store_members;
mod support;
mod waiting;

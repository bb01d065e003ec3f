//! Integration tests of the etcd API, including differential tests against a real etcd.

#![allow(clippy::unwrap_used, clippy::expect_used, reason = "a test fails by panicking")]

mod admin;
mod api;
mod differential;
mod support;

//! Integration tests of the agent, with real and fake Kubernetes processes.

#![allow(clippy::unwrap_used, clippy::expect_used, reason = "a test fails by panicking")]

mod api_proxy;
mod conformance;
mod isolation;
mod layout;
mod processes;
mod readiness_gate;
mod store_service;
mod store_socket;
mod support;
mod tenant_failures;
mod tenant_lifecycle;
mod tunnel;

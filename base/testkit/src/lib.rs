//! Support for the tests and benchmarks of every crate: waits, commands, leased addresses, paths, and a fuzzer.
//!
//! It depends on no other crate of the workspace. The fixture for a whole installation is in `hanse-e2e`.

mod command;
mod fuzz;
mod lease;
mod paths;
mod tofu;
mod wait;

pub use command::{Run, checked_stdout};
pub use fuzz::Fuzzer;
pub use lease::{AddressBlock, lease_port, try_lease_port};
pub use paths::{hanse_binary, local_node_dir, oidc_provider_dir, optional_tool, repo_path, tool};
pub use tofu::mirror_tofu_plugin;
pub use wait::{NotBool, Outcome, TIMEOUT, blocking, eventually, eventually_within};

/// Fails a test that needs root and does not have it.
///
/// Such a test belongs in a module named `as_root`, which `cargo xtask test` reports as skipped for other users.
///
/// # Panics
///
/// Panics if the effective user is not root.
#[track_caller]
pub fn require_root() {
    assert!(
        rustix::process::geteuid().is_root(),
        "this test needs root; `cargo xtask test` skips it for other users"
    );
}

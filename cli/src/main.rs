//! The `hanse` binary: the server, agent and load balancer processes, and the user commands.
//!
//! - [`commands`]: the arguments and implementation of every command.
//! - [`flags`], [`duration`]: flags and value parsers that commands share.
//! - [`app`]: the context of one invocation.
//! - [`current_project`]: the project that a command acts on.
//! - [`client`]: the HTTPS client and the management API client.
//! - [`objects`], [`tenant`]: helpers for management API objects and for tenant clusters.
//! - [`manifest`]: objects that are created and updated from files.
//! - [`wait`]: waiting on a watch, with progress and a deadline.
//! - [`confirm`]: the confirmation of destructive commands.
//! - [`partition`]: what commands show about a region that is cut off.
//! - [`logins`]: stored credentials.
//! - [`browser`]: opens pages in the user's browser.
//! - [`kubeconfig`]: kubeconfig contexts.
//! - [`daemon`], [`signal`]: async runtimes and signals of the long-running processes.
//! - [`output`]: tables, JSON and YAML documents, and progress messages.
//! - [`suggest`]: "did you mean" hints.
//!
//! The local installation is in [`hanse_local`], with the error type and the file helpers that commands share.
//! Without the feature `server`, the binary is the client alone, for Linux, macOS and Windows.

mod app;
mod browser;
mod client;
mod commands;
mod confirm;
mod current_project;
#[cfg(feature = "server")]
mod daemon;
mod duration;
mod flags;
mod kubeconfig;
mod logins;
mod manifest;
mod objects;
mod output;
mod partition;
mod signal;
mod suggest;
mod tenant;
mod wait;

use std::process::ExitCode;

// With the libc allocator, a busy store spent a fifth of its time allocating. RocksDB uses this allocator too.
#[cfg(feature = "server")]
#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

fn main() -> ExitCode {
    let output = output::Output::detect();
    match commands::run() {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            output.print_error(&error);
            error.exit_code()
        }
    }
}

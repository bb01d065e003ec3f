//! The `hanse` binary: the server, agent and load balancer processes, the local installation, and the user commands.
//!
//! - [`commands`]: the arguments and implementation of every command.
//! - [`flags`], [`duration`]: flags and value parsers that commands share.
//! - [`app`]: the context of one invocation.
//! - [`client`]: the HTTPS client and the management API client.
//! - [`objects`], [`tenant`]: helpers for management API objects and for tenant clusters.
//! - [`logins`]: stored credentials.
//! - [`browser`]: opens pages in the user's browser.
//! - [`kubeconfig`]: kubeconfig contexts.
//! - [`local`]: the files and processes of a local installation.
//! - [`load_balancer`]: the TCP load balancer in front of the local gateways.
//! - [`daemon`]: runtimes and signals of the long-running processes.
//! - [`output`]: tables, JSON and YAML documents, and progress messages.
//! - [`error`], [`suggest`]: errors, exit codes and "did you mean" hints.
//! - [`files`]: file access with errors for users.

mod app;
mod browser;
mod client;
mod commands;
mod confirm;
mod daemon;
mod definition_report;
mod duration;
mod error;
mod files;
mod flags;
mod kubeconfig;
mod load_balancer;
mod local;
mod logins;
mod objects;
mod output;
mod suggest;
mod tenant;

use clap::Parser as _;
use commands::Cli;
use std::process::ExitCode;

// With the libc allocator, a busy store spent a fifth of its time allocating. RocksDB uses this allocator too.
#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

fn main() -> ExitCode {
    let cli = Cli::parse();
    let output = output::Output::detect();
    match commands::run(cli) {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            output.print_error(&error);
            error.exit_code()
        }
    }
}

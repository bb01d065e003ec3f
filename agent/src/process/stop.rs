//! Stops processes with SIGTERM and then SIGKILL. It never signals a process that does not match its record.

use super::{ProcessError, ProcessRecord};
use futures::future::try_join_all;
use hanse_base::clock::Clock;
use hanse_os::process::{Scope, signal_if};
use hanse_os::procfs;
use rustix::process::Signal;
use std::io;
use std::path::Path;
use std::time::Duration;

/// Stops the process group of `record` and kills any remaining children.
///
/// Sends SIGTERM, waits up to `grace`, and then sends SIGKILL. With a zero `grace`, sends SIGKILL immediately.
///
/// # Errors
///
/// Returns an error if a signal cannot be sent, `/proc` cannot be read, or the process survives SIGKILL.
pub async fn stop(record: &ProcessRecord, grace: Duration, clock: &dyn Clock) -> Result<(), ProcessError> {
    if let Some(identity) = record.identity() {
        let stopped = identity.stop(Scope::Group, grace, clock).await;
        stopped.map_err(|source| stop_error(identity.pid, record, source))?;
    }
    // Leftover children are found by their marker, because the process group ID may have been reused by now.
    for pid in procfs::find_by_environ(&record.mark_entry()).map_err(ProcessError::ProcessTable)? {
        signal_if(pid, Signal::KILL, || Ok(true)).map_err(|source| stop_error(pid, record, source))?;
    }
    Ok(())
}

/// Stops all of `records`, higher ranks first, and removes their files from `run`.
///
/// # Errors
///
/// Returns an error if a process cannot be stopped or a record cannot be removed.
pub async fn stop_records(
    run: &Path,
    mut records: Vec<ProcessRecord>,
    grace: Duration,
    clock: &dyn Clock,
) -> Result<(), ProcessError> {
    records.sort_by_key(|record| std::cmp::Reverse(record.stop_rank));
    for rank in records.chunk_by(|a, b| a.stop_rank == b.stop_rank) {
        try_join_all(rank.iter().map(|record| stop(record, grace, clock))).await?;
    }
    records.iter().try_for_each(|record| record.remove(run))
}

fn stop_error(pid: i32, record: &ProcessRecord, source: io::Error) -> ProcessError {
    let name = record.name.clone();
    match source.kind() {
        io::ErrorKind::TimedOut => ProcessError::Unkillable { pid, name },
        io::ErrorKind::PermissionDenied => ProcessError::Signal { pid, name, source },
        _ => ProcessError::ProcessTable(source),
    }
}

//! Stops processes with SIGTERM and then SIGKILL. It never signals a process that does not match its record.

use super::{ProcessError, ProcessRecord};
use futures::future::try_join_all;
use hanse_runtime::clock::Clock;
use hanse_runtime::procfs;
use rustix::process::{Pid, Signal, kill_process, kill_process_group};
use std::path::Path;
use std::time::Duration;

/// Interval between checks for process exit.
const POLL_INTERVAL: Duration = Duration::from_millis(20);
/// Maximum time for a process to exit after SIGKILL.
const KILL_TIMEOUT: Duration = Duration::from_secs(10);

/// Stops the process group of `record` and kills any remaining children.
///
/// Sends SIGTERM, waits up to `grace`, and then sends SIGKILL. With a zero `grace`, sends SIGKILL immediately.
///
/// # Errors
///
/// Returns an error if a signal cannot be sent, `/proc` cannot be read, or the process survives SIGKILL.
pub async fn stop(record: &ProcessRecord, grace: Duration, clock: &dyn Clock) -> Result<(), ProcessError> {
    if record.is_alive()? {
        if grace.is_zero() || !signal_and_wait(record, Signal::TERM, grace, clock).await? {
            signal_and_wait(record, Signal::KILL, KILL_TIMEOUT, clock).await?;
        }
        if record.is_alive()? {
            return Err(ProcessError::Unkillable {
                pid: record.pid.unwrap_or_default(),
                name: record.name.clone(),
            });
        }
    }
    kill_leftovers(record)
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

async fn signal_and_wait(
    record: &ProcessRecord,
    signal: Signal,
    limit: Duration,
    clock: &dyn Clock,
) -> Result<bool, ProcessError> {
    let Some(pid) = record.pid.and_then(Pid::from_raw) else {
        return Ok(true);
    };
    match kill_process_group(pid, signal) {
        Ok(()) => {}
        // The process has exited, or is not yet the leader of its group.
        Err(rustix::io::Errno::SRCH) => signal_one(pid, signal, record)?,
        Err(error) => return Err(signal_error(pid, record, error)),
    }
    let deadline = clock.mono() + limit;
    while record.is_alive()? {
        if clock.mono() >= deadline {
            return Ok(false);
        }
        clock.sleep(POLL_INTERVAL).await;
    }
    Ok(true)
}

fn signal_one(pid: Pid, signal: Signal, record: &ProcessRecord) -> Result<(), ProcessError> {
    match kill_process(pid, signal) {
        Ok(()) | Err(rustix::io::Errno::SRCH) => Ok(()),
        Err(error) => Err(signal_error(pid, record, error)),
    }
}

fn signal_error(pid: Pid, record: &ProcessRecord, error: rustix::io::Errno) -> ProcessError {
    ProcessError::Signal {
        pid: pid.as_raw_nonzero().get(),
        name: record.name.clone(),
        source: error.into(),
    }
}

/// Kills leftover children by their marker. The process group ID may have been reused by now.
fn kill_leftovers(record: &ProcessRecord) -> Result<(), ProcessError> {
    for pid in procfs::find_by_environ(&record.mark_entry()).map_err(ProcessError::ProcessTable)? {
        if let Some(pid) = Pid::from_raw(pid) {
            signal_one(pid, Signal::KILL, record)?;
        }
    }
    Ok(())
}

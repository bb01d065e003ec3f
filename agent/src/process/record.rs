//! On-disk process records, one JSON file per process.

use super::{MARKER_ENV_VAR, ProcessError};
use crate::error::AgentError;
use crate::files;
use hanse_os::process::ProcessIdentity;
use hanse_os::procfs;
use serde::{Deserialize, Serialize};
use std::path::{Path, PathBuf};

/// File extension of records.
const SUFFIX: &str = ".json";

/// Record of a process that was started or was about to be started.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ProcessRecord {
    /// Process name, which is also the name of the record file.
    pub name: String,
    /// Unique marker in the process's environment.
    pub mark: String,
    /// Digest of the process spec.
    pub spec: String,
    /// ID of the boot in which the process was started.
    pub boot_id: String,
    /// Process ID, which is also the process group ID. `None` if the agent died while spawning the process.
    pub pid: Option<i32>,
    /// Start time, in clock ticks since boot.
    pub start_ticks: Option<u64>,
    /// Ports that the process listens on.
    pub ports: Vec<u16>,
    /// Processes of a higher rank are stopped first.
    pub stop_rank: u8,
}

fn record_path(dir: &Path, name: &str) -> PathBuf {
    dir.join(format!("{name}{SUFFIX}"))
}

fn file_error(what: &'static str, path: PathBuf) -> impl FnOnce(AgentError) -> ProcessError {
    move |error| ProcessError::File {
        what,
        path,
        source: error.into(),
    }
}

impl ProcessRecord {
    pub(super) fn save(&self, dir: &Path) -> Result<(), ProcessError> {
        let path = record_path(dir, &self.name);
        let text = serde_json::to_vec_pretty(self).map_err(|error| ProcessError::File {
            what: "encode",
            path: path.clone(),
            source: error.into(),
        })?;
        files::write_atomic(&path, &text).map_err(file_error("write", path))
    }

    /// Removes the record from `dir`.
    ///
    /// # Errors
    ///
    /// Returns an error if the file cannot be removed.
    pub fn remove(&self, dir: &Path) -> Result<(), ProcessError> {
        let path = record_path(dir, &self.name);
        files::remove_file(&path).map_err(file_error("remove", path))
    }

    pub(super) fn mark_entry(&self) -> String {
        format!("{MARKER_ENV_VAR}={}", self.mark)
    }

    /// Returns true if the recorded process is running. A PID that has been reused by another process does not count.
    ///
    /// # Errors
    ///
    /// Returns an error if `/proc` cannot be read.
    pub fn is_alive(&self) -> Result<bool, ProcessError> {
        let is_alive = self.identity().map_or(Ok(false), |identity| identity.is_alive());
        is_alive.map_err(ProcessError::ProcessTable)
    }

    pub(super) fn identity(&self) -> Option<ProcessIdentity> {
        let pid = self.pid?;
        let start = self.start_ticks?;
        let boot = self.boot_id.clone();
        Some(ProcessIdentity { pid, start, boot })
    }

    /// Recovers the PID and start time of a process whose agent died before recording them.
    fn recover_pid(mut self) -> Result<Self, ProcessError> {
        if self.pid.is_none() && procfs::boot_id().map_err(ProcessError::ProcessTable)? == self.boot_id {
            // The oldest match is the process itself, and the others are its children.
            let marked = procfs::find_by_environ(&self.mark_entry()).map_err(ProcessError::ProcessTable)?;
            let mut oldest: Option<(u64, i32)> = None;
            for pid in marked {
                let stat = procfs::stat(pid).map_err(ProcessError::ProcessTable)?;
                let found = stat.map(|stat| (stat.start_ticks, pid));
                oldest = [oldest, found].into_iter().flatten().min();
            }
            if let Some((ticks, pid)) = oldest {
                self.pid = Some(pid);
                self.start_ticks = Some(ticks);
            }
        }
        Ok(self)
    }
}

/// Loads all records in `dir`.
///
/// # Errors
///
/// Returns an error if any record is unreadable, because skipping it could leak a process.
pub fn load_all(dir: &Path) -> Result<Vec<ProcessRecord>, ProcessError> {
    let names = files::list_names(dir).map_err(file_error("list", dir.to_owned()))?;
    let mut records = Vec::new();
    for name in names.iter().filter_map(|name| name.strip_suffix(SUFFIX)) {
        let path = record_path(dir, name);
        let Some(bytes) = files::read_optional(&path).map_err(file_error("read", path.clone()))? else {
            continue;
        };
        let record: ProcessRecord = serde_json::from_slice(&bytes).map_err(|error| ProcessError::File {
            what: "parse",
            path,
            source: error.into(),
        })?;
        records.push(record.recover_pid()?);
    }
    Ok(records)
}

/// Loads the records in `dir` whose processes are running, and removes the others.
///
/// # Errors
///
/// Returns an error if a record or `/proc` cannot be read, or a stale record cannot be removed.
pub fn load_alive(dir: &Path) -> Result<Vec<ProcessRecord>, ProcessError> {
    let mut alive = Vec::new();
    for record in load_all(dir)? {
        if record.is_alive()? {
            alive.push(record);
        } else {
            record.remove(dir)?;
        }
    }
    Ok(alive)
}

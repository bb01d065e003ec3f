//! Stops the tenant control planes of a local installation, and removes its files.
//!
//! Control plane processes outlive their agent, so `down` and `kill` find them through the agent's records.

use super::layout::Layout;
use crate::error::{Error, Result};
use crate::files;
use hanse_base::clock::Clock;
use hanse_base::supervisor::error_chain;
use std::io::ErrorKind;
use std::path::Path;
use std::time::Duration;

/// Time for kube-apiserver to finish its requests. It is short, because its store is already unreachable and it has no
/// local data.
pub const SHUTDOWN_GRACE: Duration = Duration::from_secs(3);

/// Stops all tenant processes in `region`, allowing `grace` for a clean exit. Returns the number of processes.
///
/// # Errors
///
/// Returns an error if a process cannot be stopped.
pub async fn stop(layout: &Layout, region: &str, grace: Duration, clock: &dyn Clock) -> Result<usize> {
    let data = layout.region(region, "agent");
    hanse_agent::stop_all(&data, grace, clock)
        .await
        .map_err(|e| stop_error(region, &e))
}

fn stop_error(region: &str, error: &(dyn std::error::Error + 'static)) -> Error {
    Error::failed(format!(
        "cannot stop the tenant processes in {region}: {}",
        error_chain(error)
    ))
    .with_hint("check for them with `ps`, then run the command again")
}

/// Returns the regions that have a directory, even if the plan is unreadable.
///
/// # Errors
///
/// Returns an error if the file system reports one.
pub fn regions_on_disk(layout: &Layout) -> Result<Vec<String>> {
    names_in(&layout.regions())
}

/// Returns the entries of a directory whose names are DNS labels, or none if it does not exist.
pub(crate) fn names_in(path: &Path) -> Result<Vec<String>> {
    let entries = match std::fs::read_dir(path) {
        Ok(entries) => entries,
        Err(error) if error.kind() == ErrorKind::NotFound => return Ok(Vec::new()),
        Err(error) => return Err(Error::io("list", path, &error)),
    };
    let mut names = Vec::new();
    for entry in entries {
        let entry = entry.map_err(|e| Error::io("list", path, &e))?;
        let name = entry.file_name().to_string_lossy().into_owned();
        if hanse_api::name::check_label(&name).is_ok() {
            names.push(name);
        }
    }
    names.sort();
    Ok(names)
}

/// Removes the installation's files, and its home directory if that is then empty.
///
/// # Errors
///
/// Returns an error if the file system reports one.
pub fn remove_all(layout: &Layout) -> Result<()> {
    // Remove the plan last, so that an interrupted removal can be resumed.
    for dir in ["nodes", "regions", "log", "pki"] {
        files::remove_dir(&layout.home().join(dir))?;
    }

    files::remove_with_leftovers(&layout.load_balancer_config())?;
    files::remove_with_leftovers(&layout.templates_marker())?;
    files::remove_with_leftovers(&layout.kube_tools())?;
    files::remove_with_leftovers(&layout.plan())?;
    files::remove_dir(&layout.home().join("run"))?;

    match std::fs::remove_dir(layout.home()) {
        Err(error) if !matches!(error.kind(), ErrorKind::NotFound | ErrorKind::DirectoryNotEmpty) => {
            Err(Error::io("remove", layout.home(), &error))
        }
        Ok(()) | Err(_) => Ok(()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_installation_files_are_removed() {
        let dir = tempfile::tempdir().unwrap();
        let home = dir.path().join("h");
        let layout = Layout::find(Some(&home)).unwrap();
        for path in [
            "regions/eu/agent",
            "regions/us",
            "regions/Not A Region",
            "pki",
            "run",
            "log",
        ] {
            std::fs::create_dir_all(home.join(path)).unwrap();
        }
        assert_eq!(regions_on_disk(&layout).unwrap(), ["eu", "us"]);
        std::fs::write(home.join("notes.txt"), "mine").unwrap();
        // Temporary files of an `up` that was killed while writing.
        for path in [layout.load_balancer_config(), layout.plan()] {
            let name = path.file_name().unwrap().to_str().unwrap();
            std::fs::write(home.join(format!("{name}.5404.tmp")), "ha").unwrap();
        }
        remove_all(&layout).unwrap();
        assert_eq!(std::fs::read_dir(&home).unwrap().count(), 1);
        std::fs::remove_file(home.join("notes.txt")).unwrap();
        remove_all(&layout).unwrap();
        assert!(!home.exists());
        remove_all(&Layout::find(Some(Path::new("/nowhere/h"))).unwrap()).unwrap();
    }
}

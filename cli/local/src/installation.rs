//! The installation on disk, and the lock that commands take to start or stop its processes.

use super::layout::{Layout, Plan};
use crate::error::{Error, ErrorClass, Result};
use crate::files;
use hanse_base::clock::Clock;
use std::fs::{File, OpenOptions};
use std::io::{Read as _, Seek as _, Write as _};
use std::process::Stdio;
use std::time::Duration;

/// An installation whose files have been generated.
#[derive(Clone, Debug)]
pub struct Installation {
    /// Its paths.
    pub layout: Layout,
    /// Its regions and addresses.
    pub plan: Plan,
}

impl Installation {
    /// Loads the installation. Returns `None` if it has not been generated yet.
    ///
    /// # Errors
    ///
    /// Returns an error if its plan cannot be read or is invalid.
    pub fn load(layout: &Layout) -> Result<Option<Self>> {
        let path = layout.plan();
        let Some(text) = files::read(&path)? else {
            return Ok(None);
        };

        let invalid = |reason: &str| {
            Error::failed(format!("{} is invalid: {reason}", path.display()))
                .with_hint("restore it, or remove the installation with `hanse down --delete`")
        };
        let plan: Plan = toml::from_str(&text).map_err(|e| invalid(e.message()))?;
        hanse_base::format::check(plan.format).map_err(|other| {
            let home = layout.home().display();
            Error::failed(format!("the installation in {home} was created by {other}"))
                .with_hint("run that build, or remove the installation with `hanse down --delete`")
        })?;
        Plan::new(&plan.regions, plan.address_block).map_err(|e| invalid(&e.to_string()))?;

        Ok(Some(Self {
            layout: layout.clone(),
            plan,
        }))
    }

    /// Loads the installation, and fails if there is none.
    ///
    /// # Errors
    ///
    /// Returns an error if there is none, or if [`Self::load`] fails.
    pub fn require(layout: &Layout) -> Result<Self> {
        Self::load(layout)?.ok_or_else(|| {
            Error::not_found(format!("there is no installation in {}", layout.home().display()))
                .with_hint("run `hanse up` to create one, or select another directory with --home DIR")
        })
    }

    /// Reads the administrator's access key.
    ///
    /// # Errors
    ///
    /// Returns an error if the file cannot be read.
    pub fn admin_key(&self) -> Result<String> {
        Ok(files::read_required(&self.layout.pki("admin.key"))?.trim().to_owned())
    }

    /// Reads the CA certificate, in PEM.
    ///
    /// # Errors
    ///
    /// Returns an error if the file cannot be read.
    pub fn ca(&self) -> Result<String> {
        files::read_required(&self.layout.pki("ca.pem"))
    }
}

/// Maximum time to wait for another command to release the lock.
const LOCK_TIMEOUT: Duration = Duration::from_secs(3);
const LOCK_POLL: Duration = Duration::from_millis(50);

/// File lock that is held while processes are started or stopped.
///
/// It is released when this process exits for any reason, and when the children that it is starting have registered:
/// each child inherits the lock file as standard input and closes it after writing its PID file. The next holder
/// therefore sees every process, even one whose parent was killed.
#[derive(Debug)]
pub struct InstallationLock {
    file: File,
}

impl InstallationLock {
    /// Acquires the lock. On timeout, the error names the process that holds it.
    ///
    /// # Errors
    ///
    /// Returns an error if the lock file cannot be opened, or another command keeps the lock.
    pub async fn acquire(layout: &Layout, clock: &dyn Clock) -> Result<Self> {
        let path = layout.lock();
        if let Some(dir) = path.parent() {
            files::create_dir(dir)?;
        }

        let mut file = OpenOptions::new()
            .create(true)
            .truncate(false)
            .read(true)
            .write(true)
            .open(&path)
            .map_err(|e| Error::io("open", &path, &e))?;

        let deadline = clock.mono() + LOCK_TIMEOUT;
        while file.try_lock().is_err() {
            if clock.mono() >= deadline {
                let mut holder = String::new();
                // The holder's PID is only for the message, so a read error is ignored.
                let _read = file.read_to_string(&mut holder).is_ok();
                let message = format!(
                    "another hanse command is using this installation (pid {})",
                    holder.trim()
                );
                return Err(Error::new(ErrorClass::Conflict, message).with_hint("wait for it to finish"));
            }
            clock.sleep(LOCK_POLL).await;
        }

        let pid_line = format!("{}\n", std::process::id());
        file.set_len(0)
            .and_then(|()| file.rewind())
            .and_then(|()| file.write_all(pid_line.as_bytes()))
            .map_err(|e| Error::io("write", &path, &e))?;

        Ok(Self { file })
    }

    /// Duplicates the lock as standard input for a child process.
    pub(crate) fn inherit(&self) -> Result<Stdio> {
        let shared = self.file.try_clone();
        shared
            .map(Stdio::from)
            .map_err(|e| Error::failed(format!("cannot pass the lock to a child process: {e}")))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use hanse_base::clock::testing::ManualClock;

    #[tokio::test]
    async fn lock_is_exclusive() {
        let dir = tempfile::tempdir().unwrap();
        let layout = Layout::find(Some(dir.path())).unwrap();
        let clock = ManualClock::default();
        let first = InstallationLock::acquire(&layout, &clock).await.unwrap();
        let inherited = first.inherit().unwrap();
        let acquire_error = async || {
            let take = InstallationLock::acquire(&layout, &clock);
            let advance = async {
                loop {
                    clock.advance(LOCK_TIMEOUT);
                    tokio::task::yield_now().await;
                }
            };
            tokio::select! { r = take => r.unwrap_err().to_string(), () = advance => unreachable!() }
        };
        assert!(acquire_error().await.contains(&std::process::id().to_string()));
        drop(first);
        acquire_error().await;
        drop(inherited);
        assert!(InstallationLock::acquire(&layout, &clock).await.is_ok());
    }

    #[test]
    fn corrupt_plan_is_an_error() {
        let dir = tempfile::tempdir().unwrap();
        let layout = Layout::find(Some(dir.path())).unwrap();
        assert!(Installation::load(&layout).unwrap().is_none());
        assert_eq!(Installation::require(&layout).unwrap_err().kind(), ErrorClass::NotFound);
        for text in ["", "format = 1", "format = 9\nregions = [\"eu\"]\naddress_block = 0\n"] {
            std::fs::write(layout.plan(), text).unwrap();
            assert!(
                Installation::load(&layout)
                    .unwrap_err()
                    .hint()
                    .unwrap()
                    .contains("--delete"),
                "{text}"
            );
        }
    }

    #[test]
    fn installation_of_an_older_build_is_refused() {
        let dir = tempfile::tempdir().unwrap();
        let layout = Layout::find(Some(dir.path())).unwrap();
        std::fs::write(layout.plan(), "format = 1\nregions = ['eu']\naddress_block = 0\n").unwrap();

        let error = Installation::load(&layout).unwrap_err();
        assert!(error.to_string().contains("an older build"), "{error}");
    }
}

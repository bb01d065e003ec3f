//! The loss of a server's files, and the restore of a lost installation.

use super::Installation;
use anyhow::{Context as _, Result};
use std::fs;

/// Name of the recovery kit in the working directory.
const KIT_FILE: &str = "hanse.kit";
/// Name of the file with its passphrase.
const PASSPHRASE_FILE: &str = "kit.phrase";
/// The entries of a region's directory that do not belong to its server.
const OTHER_ENTRIES: [&str; 4] = ["agent", "agent.toml", "log", "run"];

impl Installation {
    /// Exports a recovery kit in place of any earlier one. `flags` must name the configuration of a server.
    ///
    /// # Errors
    ///
    /// Returns an error if the command fails.
    pub fn export_kit(&self, flags: &str) -> Result<()> {
        self.write(PASSPHRASE_FILE, "the passphrase of the kit\n")?;
        self.run(&format!("rm -f {KIT_FILE}"))?;

        let line = format!("kit export {KIT_FILE} --passphrase-file {PASSPHRASE_FILE} {flags}");
        self.hanse(&line).map(drop)
    }

    /// Returns the arguments that restore a server from the kit of [`Self::export_kit`] and `flags`, without asking.
    pub fn restore_line(flags: &str) -> String {
        format!("server restore --kit {KIT_FILE} --passphrase-file {PASSPHRASE_FILE} --yes {flags}")
    }

    /// Deletes the files of the stopped server in `region`. Its agent keeps its own.
    ///
    /// # Errors
    ///
    /// Returns an error if a file cannot be deleted.
    pub fn erase_server(&self, region: &str) -> Result<()> {
        for entry in fs::read_dir(self.region_dir(region))? {
            let path = entry?.path();
            if OTHER_ENTRIES.iter().any(|name| path.ends_with(name)) {
                continue;
            }

            let removed = if path.is_dir() {
                fs::remove_dir_all(&path)
            } else {
                fs::remove_file(&path)
            };
            removed.with_context(|| format!("remove {}", path.display()))?;
        }
        Ok(())
    }
}

//! The summary that a chaos run, a benchmark or the simulation hands to `cargo xtask --record`.
//!
//! xtask includes this file, which therefore uses nothing else of this crate.

use anyhow::{Context as _, Result};
use serde::{Deserialize, Serialize};

/// Environment variable with the path of the file that [`Summary::submit`] writes.
pub const FILE_VARIABLE: &str = "HANSE_SUMMARY_FILE";

/// What a run has found, beyond its exit code.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase", deny_unknown_fields)]
pub struct Summary {
    /// The tests, checkers or seeds that failed, or the error that ended the run.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub failures: Vec<String>,
    /// The checkers without evidence, the faults without effect, and the targets without a measurement.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub not_run: Vec<String>,
    /// The targets that a benchmark has met, each with its measurement.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub met: Vec<String>,
    /// The targets that it has missed.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub missed: Vec<String>,
}

impl Summary {
    /// Returns the summary of a run that ended with `error`.
    pub fn of_error(error: &anyhow::Error) -> Self {
        Self {
            failures: vec![format!("{error:#}")],
            ..Self::default()
        }
    }

    /// Writes the summary to the file that [`FILE_VARIABLE`] names, if it is set.
    ///
    /// # Errors
    ///
    /// Returns an error if the file cannot be written.
    pub fn submit(&self) -> Result<()> {
        let Some(path) = std::env::var_os(FILE_VARIABLE) else {
            return Ok(());
        };
        std::fs::write(&path, serde_json::to_vec(self)?).with_context(|| format!("write {}", path.display()))
    }
}

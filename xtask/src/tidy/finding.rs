//! The result type of all tidy rules.

use std::fmt;
use std::path::{Path, PathBuf};

/// Violation of a rule. It is displayed as `file:line: rule: message`.
#[derive(Debug, PartialEq)]
pub(crate) struct Finding {
    pub(crate) file: PathBuf,
    pub(crate) line: usize,
    pub(crate) rule: &'static str,
    /// The problem and its remedy.
    pub(crate) message: String,
}

impl Finding {
    pub(super) fn new(file: &Path, line: usize, rule: &'static str, message: impl Into<String>) -> Self {
        Self {
            file: file.to_owned(),
            line,
            rule,
            message: message.into(),
        }
    }
}

impl fmt::Display for Finding {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(
            f,
            "{}:{}: {}: {}",
            self.file.display(),
            self.line,
            self.rule,
            self.message
        )
    }
}

//! Errors of the installer and of all commands. Each has a message, an optional hint, and an exit code.

use hanse_api::tenants::loss::Refusal;
use hanse_net::http_client::ConfigError;
use std::fmt;
use std::process::ExitCode;

/// Error category. It determines the exit code, which scripts can rely on.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ErrorClass {
    /// Any error that has no more specific category.
    Failed,
    /// The command line or an input is invalid.
    Usage,
    /// The named object does not exist.
    NotFound,
    /// The user is not logged in or not authorized.
    Denied,
    /// The object already exists or was modified concurrently.
    Conflict,
    /// The server is unreachable or unavailable.
    Unreachable,
    /// The operation did not complete within the timeout.
    TimedOut,
}

impl ErrorClass {
    /// Returns the process exit code.
    pub const fn exit_code(self) -> u8 {
        match self {
            Self::Failed => 1,
            Self::Usage => 2,
            Self::NotFound => 3,
            Self::Denied => 4,
            Self::Conflict => 5,
            Self::Unreachable => 6,
            Self::TimedOut => 124,
        }
    }

    /// Returns true if retrying the same command later may succeed.
    pub const fn retryable(self) -> bool {
        match self {
            Self::Unreachable | Self::TimedOut => true,
            Self::Failed | Self::Usage | Self::NotFound | Self::Denied | Self::Conflict => false,
        }
    }
}

/// Summary of the exit codes, shown by `--help`.
pub const EXIT_CODES: &str = "Exit codes: 0 success, 1 failure, 2 invalid usage or input, 3 not found, 4 not logged in or forbidden, 5 \
     conflict, 6 server unreachable, 124 timed out";

/// Error of a command.
#[derive(Debug)]
pub struct Error {
    kind: ErrorClass,
    message: String,
    hint: Option<String>,
    refusal: Option<Box<Refusal>>,
}

/// Result type with [`Error`].
pub type Result<T> = std::result::Result<T, Error>;

impl Error {
    /// Creates an error. `message` should say what failed, where and why.
    pub fn new(kind: ErrorClass, message: impl Into<String>) -> Self {
        Self {
            kind,
            message: message.into(),
            hint: None,
            refusal: None,
        }
    }

    /// Creates a general error.
    pub fn failed(message: impl Into<String>) -> Self {
        Self::new(ErrorClass::Failed, message)
    }

    /// Creates an invalid-usage error.
    pub fn usage(message: impl Into<String>) -> Self {
        Self::new(ErrorClass::Usage, message)
    }

    /// Creates a not-found error.
    pub fn not_found(message: impl Into<String>) -> Self {
        Self::new(ErrorClass::NotFound, message)
    }

    /// Creates an error for a failed file operation, with a hint for common causes.
    pub fn io(operation: &str, path: &std::path::Path, error: &std::io::Error) -> Self {
        let base = Self::failed(format!("cannot {operation} {}: {error}", path.display()));
        match error.kind() {
            std::io::ErrorKind::StorageFull => base.with_hint("free some space on that file system"),
            std::io::ErrorKind::PermissionDenied => base.with_hint("check the owner and mode of the path"),
            std::io::ErrorKind::ReadOnlyFilesystem => base.with_hint("choose a writable directory with --home"),
            _ => base,
        }
    }

    /// Adds a hint that tells the user how to fix the error.
    pub fn with_hint(mut self, hint: impl Into<String>) -> Self {
        self.hint = Some(hint.into());
        self
    }

    /// Adds the server's request for a confirmation, if it has made one.
    pub fn with_refusal(mut self, refusal: Option<Refusal>) -> Self {
        self.refusal = refusal.map(Box::new);
        self
    }

    /// Returns the server's request for a confirmation, if that is why the request failed.
    pub fn refusal(&self) -> Option<&Refusal> {
        self.refusal.as_deref()
    }

    /// Prefixes the message with `context`.
    pub fn context(mut self, context: &str) -> Self {
        self.message = format!("{context}: {}", self.message);
        self
    }

    /// Returns the error category.
    pub const fn kind(&self) -> ErrorClass {
        self.kind
    }

    /// Returns the hint that was set with [`Error::with_hint`], if any.
    pub fn hint(&self) -> Option<&str> {
        self.hint.as_deref()
    }

    /// Returns the process exit code.
    pub fn exit_code(&self) -> ExitCode {
        ExitCode::from(self.kind.exit_code())
    }
}

impl fmt::Display for Error {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.message)
    }
}

impl std::error::Error for Error {}

impl From<ConfigError> for Error {
    fn from(error: ConfigError) -> Self {
        let message = error.to_string();
        match error {
            ConfigError::InvalidCa(_) | ConfigError::InvalidProxy => Self::usage(message),
            ConfigError::NoSystemCa => {
                Self::failed(message).with_hint("specify the installation's CA with --ca-file, or set SSL_CERT_FILE")
            }
            ConfigError::Tls(_) => Self::failed(message),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn exit_codes_are_unique_and_match_help_text() {
        let kinds = [
            ErrorClass::Failed,
            ErrorClass::Usage,
            ErrorClass::NotFound,
            ErrorClass::Denied,
            ErrorClass::Conflict,
            ErrorClass::Unreachable,
            ErrorClass::TimedOut,
        ];
        for kind in kinds {
            let code = kind.exit_code().to_string();
            assert!(EXIT_CODES.contains(&format!(" {code} ")), "{kind:?}");
            assert_eq!(kinds.iter().filter(|k| k.exit_code() == kind.exit_code()).count(), 1);
        }
        assert!(ErrorClass::Unreachable.retryable() && !ErrorClass::Denied.retryable());
    }

    #[test]
    fn full_disk_error_has_path_and_hint() {
        let full = std::io::Error::from(std::io::ErrorKind::StorageFull);
        let error = Error::io("write", std::path::Path::new("/x/y"), &full);
        assert!(error.to_string().contains("/x/y"));
        assert!(error.hint().unwrap().contains("free some space"));
    }
}

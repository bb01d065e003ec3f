//! Reads secrets from a file, from standard input, or from a prompt without echo. Secrets are never taken from
//! arguments.

use hanse_local::error::{Error, Result};
use hanse_local::files;
use std::io::{IsTerminal as _, Read as _};
use std::path::Path;
use zeroize::Zeroizing;

/// Maximum size of a secret, in bytes.
const MAX_SECRET_BYTES: u64 = 4096;

/// Reads a secret from a file. On Unix, other users must not be able to read it.
#[cfg_attr(not(unix), allow(unused_variables, reason = "only Unix has permission bits"))]
pub(crate) fn from_file(label: &str, path: &Path) -> Result<Zeroizing<String>> {
    #[cfg(unix)]
    check_file(label, path)?;
    files::read_required(path).map(Zeroizing::new)
}

/// Rejects a secret file that other users can access.
#[cfg(unix)]
pub(crate) fn check_file(label: &str, path: &Path) -> Result<()> {
    use std::os::unix::fs::{MetadataExt as _, PermissionsExt as _};

    let meta = std::fs::metadata(path).map_err(|e| Error::io("read", path, &e))?;
    let mode = meta.permissions().mode() & 0o777;
    // Kubernetes mounts a Secret as root, and gives the pod's group read access.
    let is_mounted = meta.uid() == 0 && meta.gid() != 0;
    let forbidden = if is_mounted { 0o037 } else { 0o077 };
    if meta.is_file() && mode & forbidden != 0 {
        let message = format!("{label} in {} can be read by others (mode {mode:o})", path.display());
        return Err(Error::usage(message).with_hint(format!("chmod 600 {}", path.display())));
    }
    Ok(())
}

/// Reads a secret from standard input.
pub(crate) fn from_stdin(label: &str) -> Result<Zeroizing<String>> {
    let mut text = Zeroizing::new(String::new());
    let read = std::io::stdin().lock().take(MAX_SECRET_BYTES).read_to_string(&mut text);
    read.map_err(|e| Error::failed(format!("cannot read {label} from standard input: {e}")))?;
    Ok(text)
}

/// Prompts for a secret on the terminal, without echo.
pub(crate) fn prompt(label: &str) -> Result<Zeroizing<String>> {
    let secret = rpassword::prompt_password(format!("{label}: ")).map(Zeroizing::new);
    secret.map_err(|error| {
        Error::failed(format!("cannot prompt on the terminal: {error}"))
            .with_hint("without a terminal, pass the secret in a file; --help names the flag")
    })
}

/// Reads a non-empty secret from a file, a prompt or standard input.
pub(crate) fn read(label: &str, file: Option<&Path>) -> Result<Zeroizing<String>> {
    let text = match file {
        Some(path) if path == Path::new("-") => from_stdin(label)?,
        Some(path) => from_file(label, path)?,
        None if std::io::stdin().is_terminal() => prompt(label)?,
        None => from_stdin(label)?,
    };
    let trimmed = Zeroizing::new(text.trim_end_matches(['\r', '\n']).to_owned());
    if trimmed.is_empty() {
        return Err(Error::usage(format!("{label} is empty")));
    }
    Ok(trimmed)
}

//! Reads secrets from a file, from standard input, or from a prompt without echo. Secrets are never taken from
//! arguments.

use hanse_local::error::{Error, Result};
use hanse_local::files;
use std::fs::File;
use std::io::{BufRead as _, BufReader, IsTerminal as _, Read as _, Write as _};
use std::os::unix::fs::{MetadataExt as _, PermissionsExt as _};
use std::path::Path;
use zeroize::Zeroizing;

/// Maximum size of a secret, in bytes.
const MAX_SECRET_BYTES: u64 = 4096;

/// Reads a secret from a file that other users must not be able to read.
pub(crate) fn from_file(label: &str, path: &Path) -> Result<Zeroizing<String>> {
    check_file(label, path)?;
    files::read_required(path).map(Zeroizing::new)
}

/// Rejects a secret file that other users can access.
pub(crate) fn check_file(label: &str, path: &Path) -> Result<()> {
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
    use rustix::termios::{LocalModes, OptionalActions, tcgetattr, tcsetattr};
    let to_error = |e: std::io::Error| Error::failed(format!("cannot prompt on the terminal: {e}"));
    let mut terminal =
        File::options().read(true).write(true).open("/dev/tty").map_err(|e| {
            to_error(e).with_hint("without a terminal, pass the secret in a file; --help names the flag")
        })?;
    let original = tcgetattr(&terminal).map_err(|e| to_error(e.into()))?;
    let mut no_echo = original.clone();
    no_echo.local_modes.remove(LocalModes::ECHO);
    write!(terminal, "{label}: ").map_err(to_error)?;
    tcsetattr(&terminal, OptionalActions::Flush, &no_echo).map_err(|e| to_error(e.into()))?;
    let mut line = Zeroizing::new(String::new());
    let input = terminal.try_clone().map_err(to_error)?;
    let read = BufReader::new(input.take(MAX_SECRET_BYTES)).read_line(&mut line);
    tcsetattr(&terminal, OptionalActions::Now, &original).map_err(|e| to_error(e.into()))?;
    writeln!(terminal).map_err(to_error)?;
    read.map_err(to_error)?;
    Ok(line)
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

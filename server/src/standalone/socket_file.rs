//! Unix socket listeners, and cleanup of the socket files that outlive their process.

use crate::error::ServerError;
use std::fs;
use std::io;
use std::os::unix::fs::FileTypeExt as _;
use std::path::{Path, PathBuf};
use tokio::net::{UnixListener, UnixStream};

/// A socket file that is removed on drop.
#[derive(Debug)]
pub(crate) struct SocketFile(PathBuf);

impl Drop for SocketFile {
    fn drop(&mut self) {
        if let Err(error) = fs::remove_file(&self.0)
            && error.kind() != io::ErrorKind::NotFound
        {
            tracing::warn!(path = %self.0.display(), %error, "cannot remove the socket file");
        }
    }
}

/// Listens at `path`. A stale socket file is replaced, and anything else is an error. As with etcd, the umask
/// determines which users may connect.
pub(crate) async fn listen(path: &Path) -> Result<(UnixListener, SocketFile), ServerError> {
    let fault = |error: String| ServerError::File {
        description: "the socket for clients",
        path: path.to_owned(),
        reason: error,
    };
    remove_stale(path).await.map_err(fault)?;
    let listener = UnixListener::bind(path).map_err(|error| fault(format!("cannot be created: {error}")))?;
    Ok((listener, SocketFile(path.to_owned())))
}

async fn remove_stale(path: &Path) -> Result<(), String> {
    match fs::symlink_metadata(path) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(()),
        Err(error) => return Err(format!("cannot be examined: {error}")),
        Ok(found) if !found.file_type().is_socket() => {
            return Err("already exists and is not a socket: move it away, or choose another path".to_owned());
        }
        Ok(_) => {}
    }
    match UnixStream::connect(path).await {
        // No process is listening, so the file is stale.
        Err(error) if error.kind() == io::ErrorKind::ConnectionRefused => {
            fs::remove_file(path).map_err(|error| format!("cannot be replaced: {error}"))
        }
        Ok(_) | Err(_) => Err("is in use by another program: stop that one first".to_owned()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn only_a_stale_socket_is_replaced() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("s");
        drop(std::os::unix::net::UnixListener::bind(&path).unwrap());
        assert!(path.exists(), "the stale socket file should exist");
        let (listener, file) = listen(&path).await.unwrap();
        UnixStream::connect(&path).await.unwrap();
        let second = listen(&path).await.unwrap_err().to_string();
        assert!(second.contains("in use by another program"), "{second}");
        UnixStream::connect(&path).await.unwrap();
        drop((listener, file));
        assert!(!path.exists());
        fs::write(&path, "precious").unwrap();
        let occupied = listen(&path).await.unwrap_err().to_string();
        assert!(occupied.contains("is not a socket"), "{occupied}");
        assert_eq!(fs::read_to_string(&path).unwrap(), "precious");
        let no_parent = listen(&dir.path().join("no/s")).await.unwrap_err().to_string();
        assert!(no_parent.contains("cannot be created"), "{no_parent}");
    }
}

//! Limits the number of client connections. Each one uses a file descriptor, and the server stops if the engine cannot
//! open a file. Some descriptors are therefore reserved, as in etcd.

use super::transport::BoxedConnection;
use futures::StreamExt;
use futures::stream::BoxStream;
use rustix::process::{Resource, getrlimit, setrlimit};
use std::io;
use std::pin::Pin;
use std::sync::{Arc, LazyLock};
use std::task::{Context, Poll};
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::sync::{OwnedSemaphorePermit, Semaphore};

/// File descriptors reserved for the engine and for connections to other servers and agents.
const RESERVED_FDS: u64 = 1024;
/// Lower bound of the connection limit, for systems with a very low descriptor limit.
const MIN_CONNECTIONS: u64 = 64;
/// Upper bound of the connection limit.
const MAX_CONNECTIONS: u64 = 1 << 20;

/// Connection permits, shared by all etcd listeners of this process.
static CONNECTION_PERMITS: LazyLock<Arc<Semaphore>> = LazyLock::new(|| {
    let max_connections = connection_limit(raise_open_file_limit());
    tracing::debug!(max_connections, "limiting client connections");
    Arc::new(Semaphore::new(max_connections))
});

/// Tries to raise the soft limit on open files to the hard limit, and returns the resulting limit.
fn raise_open_file_limit() -> u64 {
    let mut limit = getrlimit(Resource::Nofile);
    let current = limit.current.unwrap_or(u64::MAX);
    limit.current = limit.maximum;
    match setrlimit(Resource::Nofile, limit) {
        Ok(()) => limit.maximum.unwrap_or(u64::MAX),
        Err(error) => {
            tracing::debug!(%error, "cannot raise the limit on open files");
            current
        }
    }
}

/// Returns the connection limit: all unreserved descriptors, but at least half of `files`.
fn connection_limit(files: u64) -> usize {
    let max_connections = files
        .saturating_sub(RESERVED_FDS)
        .max(files / 2)
        .clamp(MIN_CONNECTIONS, MAX_CONNECTIONS);
    usize::try_from(max_connections).unwrap_or(usize::MAX)
}

/// Accepts connections only while permits are available. Further clients wait in the kernel's backlog.
pub(super) fn limit_connections(accepted: BoxStream<'static, BoxedConnection>) -> BoxStream<'static, BoxedConnection> {
    futures::stream::unfold(accepted, |mut accepted| async move {
        // The semaphore is never closed.
        let permit = Arc::clone(&CONNECTION_PERMITS).acquire_owned().await.ok()?;
        let conn = accepted.next().await?;
        let limited: BoxedConnection = Box::new(LimitedConnection { conn, _permit: permit });
        Some((limited, accepted))
    })
    .boxed()
}

/// A connection that owns a permit.
struct LimitedConnection {
    conn: BoxedConnection,
    _permit: OwnedSemaphorePermit,
}

impl AsyncRead for LimitedConnection {
    fn poll_read(mut self: Pin<&mut Self>, cx: &mut Context<'_>, buffer: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.conn).poll_read(cx, buffer)
    }
}

impl AsyncWrite for LimitedConnection {
    fn poll_write(mut self: Pin<&mut Self>, cx: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.conn).poll_write(cx, bytes)
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        parts: &[io::IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.conn).poll_write_vectored(cx, parts)
    }

    fn is_write_vectored(&self) -> bool {
        self.conn.is_write_vectored()
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.conn).poll_flush(cx)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.conn).poll_shutdown(cx)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn connection_limit_reserves_file_descriptors() {
        for (files, expected) in [
            (16, 64),
            (1024, 512),
            (4096, 3072),
            (1 << 19, (1 << 19) - 1024),
            (u64::MAX, 1 << 20),
        ] {
            assert_eq!(connection_limit(files), expected, "of {files}");
        }
    }
}

//! Bidirectional copy between two raw streams.

use crate::error::TunnelError;
use crate::interface::TunnelIo;
use hanse_base::clock::Clock;
use std::io;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};
use tokio::sync::Notify;

/// Idle timeout for the remaining direction after the other has ended.
pub const LINGER: Duration = Duration::from_secs(10);
/// Buffer size per direction, in bytes.
const BUFFER: usize = 32 << 10;

/// Copies between `a` and `b` until both directions have ended.
///
/// The end of one direction is forwarded as a half-close. The other direction continues until it also ends, or has been
/// idle for [`LINGER`]. There is no other timeout, so an idle shell stays open.
///
/// # Errors
///
/// Returns an error if either stream fails, or if a half-closed connection times out. Both streams are then dropped,
/// which aborts them. A caller that only lends `a` must abort it.
pub async fn splice<A>(a: A, b: TunnelIo, clock: &dyn Clock) -> Result<(), TunnelError>
where
    A: AsyncRead + AsyncWrite,
{
    let (mut a_read, mut a_write) = tokio::io::split(a);
    let (mut b_read, mut b_write) = tokio::io::split(b);
    let progress = Progress::default();
    let a_to_b = copy(&mut a_read, &mut b_write, &progress);
    let b_to_a = copy(&mut b_read, &mut a_write, &progress);
    let both = async {
        tokio::try_join!(a_to_b, b_to_a)
            .map(|((), ())| ())
            .map_err(TunnelError::Io)
    };
    tokio::pin!(both);

    tokio::select! {
        biased;
        outcome = &mut both => return outcome,
        () = progress.half_closed.notified() => {}
    }

    loop {
        let before = progress.bytes_copied.load(Ordering::Relaxed);
        tokio::select! {
            biased;
            outcome = &mut both => return outcome,
            () = clock.sleep(LINGER) => {}
        }
        if progress.bytes_copied.load(Ordering::Relaxed) == before {
            return Err(TunnelError::Deadline {
                what: "the open half of an upgraded connection".into(),
            });
        }
    }
}

#[derive(Default)]
struct Progress {
    half_closed: Notify,
    bytes_copied: AtomicU64,
}

async fn copy<R, W>(from: &mut R, to: &mut W, progress: &Progress) -> io::Result<()>
where
    R: AsyncRead + Unpin,
    W: AsyncWrite + Unpin,
{
    let mut buffer = vec![0; BUFFER];
    loop {
        let len = from.read(&mut buffer).await?;
        if len == 0 {
            break;
        }
        to.write_all(&buffer[..len]).await?;
        to.flush().await?;
        progress.bytes_copied.fetch_add(len as u64, Ordering::Relaxed);
    }
    to.shutdown().await?;
    progress.half_closed.notify_one();
    Ok(())
}

//! Runs independent parts of a task at the same time.

use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;

use anyhow::{Result, anyhow};

use crate::progress;

/// Runs two jobs at the same time, and returns both results.
///
/// If one fails, its error is printed at once, and the other runs to its end. So no process outlives xtask, apt is
/// never interrupted, and the next attempt finds the other's result in the cache. The commands of both jobs are in
/// xtask's process group, which Ctrl-C stops.
pub(crate) fn join<A, B: Send>(
    first: impl FnOnce() -> Result<A>,
    second: impl FnOnce() -> Result<B> + Send,
) -> Result<(A, B)> {
    let one_has_ended = AtomicBool::new(false);

    thread::scope(|scope| {
        let second = scope.spawn(|| end_job(second(), &one_has_ended));
        let first = end_job(first(), &one_has_ended);
        let second = second.join().unwrap_or_else(|panic| std::panic::resume_unwind(panic));

        match (first, second) {
            (Err(first), Err(second)) => Err(anyhow!("{first:#}\nand: {second:#}")),
            (first, second) => Ok((first?, second?)),
        }
    })
}

/// Records the end of a job, and prints its error if the other job is still running.
fn end_job<T>(result: Result<T>, one_has_ended: &AtomicBool) -> Result<T> {
    let is_last = one_has_ended.swap(true, Ordering::Relaxed);
    if !is_last && let Err(error) = &result {
        progress::print(&format!("error: {error:#}"));
        progress::print("Finishing the other steps, so that the next attempt can skip them. Press Ctrl-C to stop.");
    }
    result
}

#[cfg(test)]
mod tests {
    use std::sync::mpsc;

    use super::*;

    #[test]
    fn jobs_run_at_the_same_time() {
        // Without a buffer, each side waits for the other.
        let (sender, receiver) = mpsc::sync_channel(0);
        let (received, ()) = join(|| Ok(receiver.recv()?), || Ok(sender.send(7)?)).unwrap();
        assert_eq!(received, 7);
    }

    #[test]
    fn every_failure_is_returned() {
        for (first, second, expected) in [
            (Err(anyhow!("a")), Ok(()), "a"),
            (Ok(()), Err(anyhow!("b")), "b"),
            (Err(anyhow!("a")), Err(anyhow!("b")), "a\nand: b"),
        ] {
            assert_eq!(join(|| first, || second).unwrap_err().to_string(), expected);
        }
    }
}

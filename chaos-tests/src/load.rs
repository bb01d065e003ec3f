//! Sequential write workload that records each acknowledgement.
//!
//! Every acknowledged write must exist afterwards. The longest gap between two acknowledgements is the outage that a
//! fault caused.

use anyhow::{Result, bail};
use futures::future::BoxFuture;
use hanse_testkit::TIMEOUT;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::{Duration, Instant};
use tokio::sync::watch;
use tokio::task::JoinHandle;

/// Timeout of one attempt. It is generous, because several tests allow no failed attempt.
const ATTEMPT_TIMEOUT: Duration = Duration::from_secs(30);
/// Default delay between writes, which leaves CPU time for the servers.
pub(crate) const WRITE_INTERVAL: Duration = Duration::from_millis(25);

/// Outcome of one write attempt.
#[derive(Debug)]
pub enum WriteOutcome {
    /// The write was acknowledged.
    Acknowledged,
    /// The object already exists, because an earlier attempt succeeded and its response was lost.
    AlreadyExists,
    /// The attempt failed for this reason.
    Failed(String),
}

/// Function that writes the object with the given name.
pub type WriteFn = Box<dyn Fn(String) -> BoxFuture<'static, WriteOutcome> + Send + Sync>;

#[derive(Debug, Default)]
struct WriteHistory {
    acknowledged: Vec<(String, Instant)>,
    failures: Vec<(Instant, String)>,
}

/// A running write workload.
#[derive(Debug)]
pub struct WriteLoad {
    title: String,
    history: Arc<Mutex<WriteHistory>>,
    count: watch::Receiver<usize>,
    stop: watch::Sender<bool>,
    task: JoinHandle<()>,
}

impl WriteLoad {
    /// Starts writing `prefix-0`, `prefix-1`, and so on. A failed write is retried under the same name.
    pub fn start(title: &str, prefix: &str, write: WriteFn) -> Self {
        Self::start_paced(title, prefix, WRITE_INTERVAL, write)
    }

    /// Starts writing like [`Self::start`], with `interval` between two writes.
    pub fn start_paced(title: &str, prefix: &str, interval: Duration, write: WriteFn) -> Self {
        let history: Arc<Mutex<WriteHistory>> = Arc::default();
        let (count_tx, count) = watch::channel(0);
        let (stop, stopped) = watch::channel(false);

        let prefix = prefix.to_owned();
        let task_history = history.clone();
        let task = tokio::spawn(async move {
            let mut number = 0;
            while !*stopped.borrow() {
                let name = format!("{prefix}-{number}");
                let outcome = tokio::time::timeout(ATTEMPT_TIMEOUT, write(name.clone())).await;
                let result = match outcome {
                    Ok(WriteOutcome::Acknowledged | WriteOutcome::AlreadyExists) => Ok(name),
                    Ok(WriteOutcome::Failed(reason)) => Err(reason),
                    Err(_) => Err(format!("no response within {ATTEMPT_TIMEOUT:?}")),
                };

                if record_attempt(&task_history, result) {
                    number += 1;
                    count_tx.send_replace(number);
                }
                tokio::time::sleep(interval).await;
            }
        });

        Self {
            title: title.to_owned(),
            history,
            count,
            stop,
            task,
        }
    }

    fn history(&self) -> std::sync::MutexGuard<'_, WriteHistory> {
        self.history.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Waits for `count` more acknowledgements.
    ///
    /// # Errors
    ///
    /// Returns an error with the last failure if they do not arrive in time.
    pub async fn wait_for_acks(&mut self, count: usize) -> Result<()> {
        let target = *self.count.borrow() + count;
        let reached = tokio::time::timeout(TIMEOUT, self.count.wait_for(|n| *n >= target))
            .await
            .is_ok_and(|seen| seen.is_ok());
        if reached {
            return Ok(());
        }

        let history = self.history();
        let last = history.failures.last().map_or("none", |(_, reason)| reason.as_str());
        bail!(
            "{}: did not get {count} more acknowledgements within {TIMEOUT:?}; last failure: {last}",
            self.title
        )
    }

    /// Returns the longest gap between acknowledgements that ended after the fault was injected at `fault`.
    pub fn outage(&self, fault: Instant) -> Duration {
        let history = self.history();
        let gaps = history.acknowledged.windows(2).filter(|pair| pair[1].1 > fault);
        gaps.map(|pair| pair[1].1 - pair[0].1).max().unwrap_or_default()
    }

    /// Prints the outage caused by the fault injected at `fault`.
    pub fn print_outage(&self, what: &str, fault: Instant) {
        let outage = self.outage(fault);
        let failures = self.history().failures.iter().filter(|(at, _)| *at >= fault).count();
        println!(
            "{what}: {} resumed after {outage:.2?}, {failures} attempts failed",
            self.title
        );
    }

    /// Returns the reasons of all failed attempts so far.
    pub fn failures(&self) -> Vec<String> {
        self.history()
            .failures
            .iter()
            .map(|(_, reason)| reason.clone())
            .collect()
    }

    /// Returns the names that have been acknowledged so far.
    pub fn acknowledged(&self) -> Vec<String> {
        self.history()
            .acknowledged
            .iter()
            .map(|(name, _)| name.clone())
            .collect()
    }

    /// Stops the workload and returns the acknowledged names.
    ///
    /// # Errors
    ///
    /// Returns an error if its task panicked.
    pub async fn stop(self) -> Result<Vec<String>> {
        self.stop.send_replace(true);
        self.task.await?;
        let history = self.history.lock().unwrap_or_else(PoisonError::into_inner);
        Ok(history.acknowledged.iter().map(|(name, _)| name.clone()).collect())
    }
}

/// Records the outcome of an attempt. Returns true if it was acknowledged.
fn record_attempt(history: &Mutex<WriteHistory>, result: std::result::Result<String, String>) -> bool {
    let mut history = history.lock().unwrap_or_else(PoisonError::into_inner);
    let now = Instant::now();
    let acknowledged = result.is_ok();
    match result {
        Ok(name) => history.acknowledged.push((name, now)),
        Err(reason) => history.failures.push((now, reason)),
    }
    acknowledged
}

/// Checks that every name in `acknowledged` is in `found`.
///
/// # Errors
///
/// Returns an error that lists the lost writes.
pub fn check_no_lost_writes(what: &str, acknowledged: &[String], found: &[String]) -> Result<()> {
    let missing: Vec<&String> = acknowledged.iter().filter(|name| !found.contains(name)).collect();
    if !missing.is_empty() {
        bail!(
            "{what}: {} of {} acknowledged writes are missing: {missing:?}",
            missing.len(),
            acknowledged.len()
        );
    }
    println!("{what}: all {} acknowledged writes are present", acknowledged.len());
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use futures::FutureExt as _;
    use std::sync::atomic::{AtomicBool, Ordering};

    #[tokio::test]
    async fn failed_writes_are_retried_under_the_same_name_and_count_as_outage() {
        let started = Instant::now();
        let failed = Arc::new(AtomicBool::new(false));
        let write: WriteFn = Box::new(move |name| {
            let fails = name == "w-3" && !failed.swap(true, Ordering::Relaxed);
            async move {
                if fails {
                    tokio::time::sleep(Duration::from_millis(200)).await;
                    return WriteOutcome::Failed("broken".into());
                }
                WriteOutcome::Acknowledged
            }
            .boxed()
        });
        let mut load = WriteLoad::start("test", "w", write);
        load.wait_for_acks(6).await.unwrap();
        assert!(
            load.outage(started) >= Duration::from_millis(200),
            "{:?}",
            load.outage(started)
        );
        assert_eq!(load.failures(), ["broken"]);
        let names = load.stop().await.unwrap();
        assert_eq!(names[..5], ["w-0", "w-1", "w-2", "w-3", "w-4"]);
        assert!(check_no_lost_writes("test", &names, &names[1..]).is_err());
    }
}

//! Waits for a condition by polling it.

use std::fmt::Display;
use std::time::Duration;

use anyhow::{Result, anyhow};

/// Time after which [`eventually`] gives up. It only ends a test that hangs, so a busy machine must not reach it.
pub const TIMEOUT: Duration = Duration::from_secs(180);

/// Result of one check of a condition: a `bool`, an `Option` or a `Result`.
pub trait Outcome {
    /// What the wait returns.
    type Value;

    /// Returns the value if the condition holds.
    ///
    /// # Errors
    ///
    /// Returns the reason why it does not hold yet.
    fn into_result(self) -> Result<Self::Value, String>;
}

impl Outcome for bool {
    type Value = ();

    fn into_result(self) -> Result<(), String> {
        self.then_some(()).into_result()
    }
}

impl<T> Outcome for Option<T> {
    type Value = T;

    fn into_result(self) -> Result<T, String> {
        self.ok_or_else(|| "the condition does not hold".to_owned())
    }
}

impl<T, E: Display> Outcome for Result<T, E> {
    type Value = T;

    fn into_result(self) -> Result<T, String> {
        self.map_err(|error| format!("{error:#}"))
    }
}

/// Bound that rejects a check of type `Result<bool>` or `Option<bool>`, whose `false` would end the wait.
///
/// Rust has no negative bounds. Instead, `bool` has two implementations, so the compiler cannot infer `M` and reports
/// "type annotations needed". Return a plain `bool`, or state the condition with `ensure!`.
///
/// ```
/// hanse_testkit::blocking::eventually("a file", || std::fs::metadata(".")).unwrap();
/// ```
///
/// ```compile_fail,E0283
/// hanse_testkit::blocking::eventually("a file", || std::fs::exists(".")).unwrap();
/// ```
///
/// ```compile_fail,E0283
/// drop(hanse_testkit::eventually("a file", async || std::fs::exists(".").ok()));
/// ```
pub trait NotBool<M> {}

impl<T> NotBool<()> for T {}

impl NotBool<bool> for bool {}

/// Calls `check` until it returns `true`, `Some` or `Ok`, and returns the value. `what` completes "waiting for".
///
/// # Errors
///
/// Returns the last failure of `check` after [`TIMEOUT`].
pub async fn eventually<O: Outcome, M>(what: &str, check: impl AsyncFnMut() -> O) -> Result<O::Value>
where
    O::Value: NotBool<M>,
{
    eventually_within(what, TIMEOUT, check).await
}

/// Waits like [`eventually`], for a condition that takes longer, or whose time limit is itself under test.
///
/// # Errors
///
/// Returns the last failure of `check` after `limit`. A check that is still running then is cancelled.
pub async fn eventually_within<O: Outcome, M>(
    what: &str,
    limit: Duration,
    mut check: impl AsyncFnMut() -> O,
) -> Result<O::Value>
where
    O::Value: NotBool<M>,
{
    let started = tokio::time::Instant::now();
    let mut failure = "the first check did not return".to_owned();
    let poll = async {
        loop {
            match check().await.into_result() {
                Ok(value) => return value,
                Err(reason) => failure = reason,
            }
            tokio::time::sleep(pause(started.elapsed())).await;
        }
    };
    let result = tokio::time::timeout(limit, poll).await;
    result.map_err(|_| timed_out(what, limit, &failure))
}

/// The same waits for synchronous code.
pub mod blocking {
    use super::{Duration, NotBool, Outcome, Result, TIMEOUT, pause, timed_out};

    /// Waits like [`super::eventually`], and blocks the thread.
    ///
    /// # Errors
    ///
    /// Returns the last failure of `check` after [`TIMEOUT`].
    pub fn eventually<O: Outcome, M>(what: &str, check: impl FnMut() -> O) -> Result<O::Value>
    where
        O::Value: NotBool<M>,
    {
        eventually_within(what, TIMEOUT, check)
    }

    /// Waits like [`super::eventually_within`], and blocks the thread.
    ///
    /// # Errors
    ///
    /// Returns the first failure of `check` after `limit`.
    pub fn eventually_within<O: Outcome, M>(
        what: &str,
        limit: Duration,
        mut check: impl FnMut() -> O,
    ) -> Result<O::Value>
    where
        O::Value: NotBool<M>,
    {
        let started = std::time::Instant::now();
        loop {
            match check().into_result() {
                Ok(value) => return Ok(value),
                Err(failure) if started.elapsed() > limit => return Err(timed_out(what, limit, &failure)),
                Err(_) => std::thread::sleep(pause(started.elapsed())),
            }
        }
    }
}

/// Returns the time until the next check. It grows, because many checks start a process and compete for the cores.
fn pause(waited: Duration) -> Duration {
    (waited / 5).clamp(Duration::from_millis(2), Duration::from_millis(500))
}

fn timed_out(what: &str, limit: Duration, failure: &str) -> anyhow::Error {
    anyhow!("timed out after {limit:?} waiting for {what}: {failure}")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn first_value_is_returned() {
        let mut outcomes = [None, None, Some(1), None, Some(2)].into_iter();
        assert_eq!(eventually("1", async || outcomes.next().unwrap()).await.unwrap(), 1);
        assert_eq!(blocking::eventually("2", || outcomes.next().unwrap()).unwrap(), 2);
    }

    #[tokio::test]
    async fn timeout_names_the_condition_and_its_failure() {
        let limit = Duration::from_millis(10);
        let check = || Err::<(), _>("no quorum");
        for result in [
            eventually_within("a leader", limit, async || check()).await,
            blocking::eventually_within("a leader", limit, check),
        ] {
            let expected = "timed out after 10ms waiting for a leader: no quorum";
            assert_eq!(result.unwrap_err().to_string(), expected);
        }
        let hangs = eventually_within("a response", limit, std::future::pending::<bool>);
        assert!(hangs.await.unwrap_err().to_string().ends_with("did not return"));
    }
}

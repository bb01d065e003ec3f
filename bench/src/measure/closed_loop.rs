//! Closed-loop load generator: each client sends a request, waits for the response, and sends the next.

use super::pauses::PauseDetector;
use super::stats::{RunStats, Window};
use anyhow::{Context as _, Result, ensure};
use hanse_e2e::usage::measure_usage;
use std::fmt::Display;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU8, Ordering};
use std::time::{Duration, Instant};

/// Maximum time to wait for the first result. On an overloaded machine, the run is extended instead of being discarded.
const FIRST_RESULT_TIMEOUT: Duration = Duration::from_secs(60);
/// Interval between checks for the first result.
const POLL_INTERVAL: Duration = Duration::from_millis(10);

const WARMING_UP: u8 = 0;
const MEASURING: u8 = 1;
const FINISHED: u8 = 2;

/// The operation that a client of type `C` repeats. Errors are counted, and the client continues.
pub trait ClientOperation<C>: Send + Sync + 'static {
    /// Error of a failed request.
    type Error: Display + Send;

    /// Sends one request and waits for the complete response.
    ///
    /// # Errors
    ///
    /// Returns an error if the request fails.
    fn execute(&self, client: &mut C) -> impl Future<Output = Result<(), Self::Error>> + Send;
}

/// Runs `operation` repeatedly on each of `clients`. The statistics include the resource usage of the PIDs in
/// `servers`, and exclude host pauses.
///
/// # Errors
///
/// Returns an error if no request succeeds or a client task panics.
pub async fn closed_loop<C, A>(servers: &[u32], clients: Vec<C>, window: Window, operation: A) -> Result<RunStats>
where
    C: Send + 'static,
    A: ClientOperation<C>,
{
    let shared = Arc::new(Shared {
        phase: AtomicU8::new(WARMING_UP),
        has_result: AtomicBool::new(false),
        operation,
    });
    let workers: Vec<_> = clients
        .into_iter()
        .map(|client| tokio::spawn(run_client(client, Arc::clone(&shared))))
        .collect();

    let pauses = PauseDetector::start();
    tokio::time::sleep(window.warm_up).await;

    let started = Instant::now();
    shared.phase.store(MEASURING, Ordering::Relaxed);
    let measurement = async {
        tokio::time::sleep(window.measured).await;
        while !shared.has_result.load(Ordering::Relaxed) && started.elapsed() < FIRST_RESULT_TIMEOUT {
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    };
    let ((), used) = measure_usage(servers, measurement).await;

    shared.phase.store(FINISHED, Ordering::Relaxed);
    let finished = Instant::now();
    let elapsed = finished - started - pauses.lost_time(started, finished);

    let mut latencies = Vec::new();
    let mut completions = Vec::new();
    let mut errors = 0;
    let mut first_error = None;
    for worker in workers {
        let result = worker.await.context("a load generator task failed")?;
        for (started, latency) in result.latencies {
            completions.push(started + latency);
            latencies.push(pauses.subtract_pauses(started, latency));
        }
        errors += result.errors;
        first_error = first_error.or(result.last_error);
    }

    ensure!(!latencies.is_empty(), "no request succeeded: {first_error:?}");
    if let Some(first_error) = first_error {
        eprintln!("    {errors} requests failed, one with: {first_error}");
    }

    let longest_gap = gaps(completions)
        .map(|(from, gap)| pauses.subtract_pauses(from, gap))
        .max();
    Ok(RunStats {
        silence: longest_gap.unwrap_or_default().as_secs_f64() * 1000.0,
        ..RunStats::from_latencies(latencies, elapsed, errors, used)
    })
}

/// Returns the start and length of each gap between consecutive `instants`.
fn gaps(mut instants: Vec<Instant>) -> impl Iterator<Item = (Instant, Duration)> {
    instants.sort_unstable();
    (1..instants.len()).map(move |next| (instants[next - 1], instants[next] - instants[next - 1]))
}

/// State shared by all clients.
struct Shared<A> {
    phase: AtomicU8,
    /// True once any request has completed during the measurement.
    has_result: AtomicBool,
    operation: A,
}

/// Result of one client.
struct ClientResult {
    /// The start time and latency of each successful request.
    latencies: Vec<(Instant, Duration)>,
    errors: u64,
    last_error: Option<String>,
}

async fn run_client<C, A: ClientOperation<C>>(mut client: C, shared: Arc<Shared<A>>) -> ClientResult {
    /// Keeps a server that fails requests immediately from consuming all CPU time.
    const ERROR_BACKOFF: Duration = Duration::from_millis(5);
    let mut latencies = Vec::new();
    let mut errors = 0;
    let mut last_error = None;
    loop {
        let started = Instant::now();
        let result = shared.operation.execute(&mut client).await;
        let phase = shared.phase.load(Ordering::Relaxed);
        match (phase, result) {
            (FINISHED, _) => {
                return ClientResult {
                    latencies,
                    errors,
                    last_error,
                };
            }
            (MEASURING, Ok(())) => latencies.push((started, started.elapsed())),
            (_, Ok(())) => {}
            (_, Err(error)) => {
                errors += 1;
                last_error = Some(error.to_string());
                tokio::time::sleep(ERROR_BACKOFF).await;
            }
        }
        if phase == MEASURING {
            shared.has_result.store(true, Ordering::Relaxed);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Operation that succeeds after a delay, or fails.
    struct FakeOperation(Result<Duration, &'static str>);

    impl ClientOperation<usize> for FakeOperation {
        type Error = &'static str;

        async fn execute(&self, calls: &mut usize) -> Result<(), &'static str> {
            *calls += 1;
            tokio::time::sleep(self.0?).await;
            Ok(())
        }
    }

    fn window() -> Window {
        Window {
            warm_up: Duration::from_millis(50),
            measured: Duration::from_millis(100),
        }
    }

    #[tokio::test]
    async fn run_is_extended_until_the_first_response() {
        let slow = FakeOperation(Ok(Duration::from_millis(400)));
        let stats = closed_loop(&[], vec![0, 0], window(), slow).await.unwrap();
        assert!(stats.per_second > 0.0 && stats.errors == 0, "{stats:?}");
    }

    #[test]
    fn gaps_are_measured_across_all_clients() {
        let started = Instant::now();
        let completions = [0, 30, 90, 10, 80].map(|millis| started + Duration::from_millis(millis));
        let gaps: Vec<u128> = gaps(completions.to_vec()).map(|(_, gap)| gap.as_millis()).collect();
        assert_eq!(gaps, [10, 20, 50, 10]);
    }

    #[tokio::test]
    async fn run_without_any_success_is_an_error() {
        let error = closed_loop(&[], vec![0], window(), FakeOperation(Err("no")))
            .await
            .unwrap_err();
        assert!(
            error.to_string().contains("no request succeeded: Some(\"no\")"),
            "{error}"
        );
    }
}

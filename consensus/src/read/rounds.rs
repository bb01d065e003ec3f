//! Serves a queue of requests in overlapping rounds. All requests that are queued when a round starts share its result.
//!
//! On a fast network, the next round starts when the previous one ends. On a slow network, a request waits only for a
//! small fraction of a round trip before its round starts.

use futures::StreamExt as _;
use futures::stream::FuturesUnordered;
use hanse_base::clock::SharedClock;
use std::time::Duration;
use tokio::sync::{mpsc, oneshot};

/// Number of rounds that may start within the duration of one.
const OVERLAP: u32 = 32;
/// Lower bound of the interval between the starts of overlapping rounds.
const MIN_INTERVAL: Duration = Duration::from_millis(1);
/// Upper bound of that interval.
const MAX_INTERVAL: Duration = Duration::from_millis(10);
/// Maximum number of rounds in flight. Further requests stay queued.
pub(crate) const MAX_ROUNDS: usize = 256;

/// Collects `first` and all other queued requests, yielding to other tasks as long as that produces more. On an idle
/// server this adds no delay.
async fn collect_batch<T>(first: T, queue: &mut mpsc::Receiver<T>) -> Vec<T> {
    let mut waiting = vec![first];
    loop {
        let before = waiting.len();
        while waiting.len() < queue.max_capacity()
            && let Ok(next) = queue.try_recv()
        {
            waiting.push(next);
        }
        if waiting.len() == before || waiting.len() == queue.max_capacity() {
            return waiting;
        }
        tokio::task::yield_now().await;
    }
}

/// Runs rounds until `queue` is closed. `start_round` receives the number of requests that share the round.
pub(super) async fn run_rounds<T: Clone, F: Future<Output = T>>(
    clock: &SharedClock,
    mut queue: mpsc::Receiver<oneshot::Sender<T>>,
    start_round: impl Fn(usize) -> F,
) {
    let mut in_flight = FuturesUnordered::new();
    let mut next_start = Duration::ZERO;
    let mut interval = MIN_INTERVAL;
    let mut served = 0_usize;

    loop {
        let now = clock.mono();
        let has_capacity = in_flight.len() < MAX_ROUNDS && served < queue.max_capacity();
        let may_start = in_flight.is_empty() || (now >= next_start && has_capacity);

        let first = tokio::select! {
            biased;
            Some(ended) = in_flight.next() => {
                let (requests, took): (usize, Duration) = ended;
                served -= requests;
                interval = (took / OVERLAP).clamp(MIN_INTERVAL, MAX_INTERVAL);
                continue;
            }
            () = clock.sleep(next_start.saturating_sub(now)), if !may_start && now < next_start => continue,
            first = queue.recv(), if may_start => first,
        };
        let Some(first) = first else { return };

        let waiting = collect_batch(first, &mut queue).await;
        let started = clock.mono();
        let requests = waiting.len();
        next_start = started + interval;
        served += requests;

        let round = start_round(requests);
        in_flight.push(async move {
            let result = round.await;
            for request in waiting {
                // The requester may have stopped waiting.
                request.send(result.clone()).ok();
            }
            (requests, clock.mono().saturating_sub(started))
        });
    }
}

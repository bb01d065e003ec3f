//! Flow control between users: an async wrapper around the fair queue (docs/design/fair-shares.md).

mod fair_queue;

use fair_queue::{Admission, ConcurrencyLimit, FairQueue};
use hanse_apiserver::request_info::RequestInfo;
use hanse_base::BoxError;
use hanse_base::clock::{SharedClock, timeout};
use parking_lot::Mutex;
use std::future::poll_fn;
use std::sync::Arc;
use std::task::Poll;
use std::time::Duration;
use tokio::sync::oneshot;
use tokio_util::sync::CancellationToken;

/// Maximum time that a request waits in the queue.
const QUEUE_TIMEOUT: Duration = Duration::from_secs(15);
/// Interval between measurements of the scheduling delay, with several active users and with at most one.
const SAMPLE_INTERVAL_SHARED: Duration = Duration::from_millis(5);
const SAMPLE_INTERVAL_IDLE: Duration = Duration::from_millis(100);
/// Cost in seats of an unbounded list. A request for one object costs 1.
pub(crate) const LIST_COST: usize = 4;
/// Largest `limit` at which a list costs the same as one object.
const SMALL_LIST_LIMIT: u32 = 100;
/// One user may have at most a quarter of the maximum number of requests in flight or queued.
const FLOW_SHARE_DIVISOR: usize = 4;

type PermitQueue = FairQueue<oneshot::Sender<FlowPermit>>;

/// Flow controller that shares the concurrency limit fairly among users.
#[derive(Clone)]
pub(crate) struct FlowController {
    queue: Arc<Mutex<PermitQueue>>,
    clock: SharedClock,
    max_seats: usize,
}

/// Permission to run one request. Dropping it dispatches the next.
pub(crate) struct FlowPermit {
    controller: FlowController,
    flow: String,
    cost: usize,
    /// True if the seats were already returned to the queue.
    released: bool,
}

/// Estimates the cost in seats of a management API request.
pub(crate) fn cost(info: &RequestInfo, limit: Option<&str>) -> usize {
    let parsed_limit = limit.and_then(|text| text.parse::<u32>().ok());
    match info.verb.as_str() {
        "list" | "watch" | "deletecollection"
            if parsed_limit.is_none_or(|limit| !(1..=SMALL_LIST_LIMIT).contains(&limit)) =>
        {
            LIST_COST
        }
        _ => 1,
    }
}

impl FlowController {
    /// Creates a flow controller for at most `max_seats` seats.
    pub(crate) fn new(max_seats: usize, clock: SharedClock) -> Self {
        Self {
            queue: Arc::new(Mutex::new(FairQueue::new(max_seats, max_seats / FLOW_SHARE_DIVISOR))),
            clock,
            max_seats,
        }
    }

    /// Waits for a permit in `flow`. Returns `None` if the flow has too many requests or the wait times out.
    pub(crate) async fn acquire(&self, flow: &str, cost: usize) -> Option<FlowPermit> {
        let (sender, receiver) = oneshot::channel();
        let admission = self.queue.lock().admit(flow, cost, sender, self.clock.mono());
        match admission {
            Admission::Dispatched(_) => Some(self.new_permit(flow.to_owned(), cost)),
            Admission::Queued => timeout(self.clock.as_ref(), QUEUE_TIMEOUT, receiver).await.ok()?.ok(),
            Admission::Rejected(_) => None,
        }
    }

    fn new_permit(&self, flow: String, cost: usize) -> FlowPermit {
        FlowPermit {
            controller: self.clone(),
            flow,
            cost,
            released: false,
        }
    }

    /// Sends permits to dispatched requests. If a request was cancelled, its seats go to the next one.
    fn grant_permits(&self, mut dispatched: Vec<(String, usize, oneshot::Sender<FlowPermit>)>) {
        while let Some((flow, cost, sender)) = dispatched.pop() {
            if let Err(mut permit) = sender.send(self.new_permit(flow, cost)) {
                permit.released = true;
                dispatched.extend(self.queue.lock().finish(&permit.flow, cost, self.clock.mono()));
            }
        }
    }

    /// Measures the scheduling delay and adjusts the concurrency limit, until `stop` is cancelled.
    pub(crate) async fn adjust_limit(self, stop: CancellationToken) -> Result<(), BoxError> {
        let mut limit = ConcurrencyLimit::new(self.max_seats);
        let mut interval = SAMPLE_INTERVAL_IDLE;
        loop {
            tokio::select! {
                () = stop.cancelled() => return Ok(()),
                () = self.clock.sleep(interval) => {}
            }
            let before = self.clock.mono();
            yield_to_ready_tasks().await;
            let now = self.clock.mono();
            let dispatched = {
                let mut queue = self.queue.lock();
                let is_shared = queue.is_shared(now);
                interval = if is_shared {
                    SAMPLE_INTERVAL_SHARED
                } else {
                    SAMPLE_INTERVAL_IDLE
                };
                let in_flight = queue.in_flight();
                queue.set_limit(limit.observe(now.saturating_sub(before), in_flight, is_shared))
            };
            self.grant_permits(dispatched);
        }
    }
}

/// Yields until every task that is ready now has been polled.
pub(crate) async fn yield_to_ready_tasks() {
    let mut first = true;
    poll_fn(|context| {
        if std::mem::take(&mut first) {
            context.waker().wake_by_ref();
            return Poll::Pending;
        }
        Poll::Ready(())
    })
    .await;
}

impl Drop for FlowPermit {
    fn drop(&mut self) {
        if self.released {
            return;
        }
        let now = self.controller.clock.mono();
        let dispatched = self.controller.queue.lock().finish(&self.flow, self.cost, now);
        self.controller.grant_permits(dispatched);
    }
}

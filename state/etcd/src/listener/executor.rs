//! An HTTP/2 executor that runs short calls inside their connection's task.
//!
//! With one task per call, the state shared with the connection moves between threads, and every response wakes the
//! connection. Here, all responses from one log batch wake it once and are sent together (docs/bench/profile.md).
//! Long-running calls, and calls beyond a small limit, get their own tasks. A busy stream therefore cannot stop its
//! connection from reading, and a client with one connection can use several CPUs.

use futures::future::BoxFuture;
use futures::stream::FuturesUnordered;
use futures::{FutureExt, StreamExt};
use hyper::rt::Executor;
use hyper_util::rt::TokioExecutor;
use parking_lot::Mutex;
use std::panic::AssertUnwindSafe;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};

/// Maximum number of calls that run in a connection's task.
const MAX_INLINE_CALLS: usize = 32;
/// Maximum number of polls before a call moves to its own task. A write needs two, plus one each if it waits for its
/// request body or for flow control.
const MAX_INLINE_POLLS: usize = 4;

type Call = BoxFuture<'static, ()>;

/// Collects new calls from a connection. Their number is bounded by the connection's stream limit.
#[derive(Clone, Default)]
pub(super) struct InlineExecutor(Arc<Mutex<Vec<Call>>>);

impl<F: Future<Output = ()> + Send + 'static> Executor<F> for InlineExecutor {
    fn execute(&self, call: F) {
        // A panic, which the panic hook has already reported, resets only this call's stream.
        let call = AssertUnwindSafe(call).catch_unwind().map(drop);
        self.0.lock().push(call.boxed());
    }
}

/// The calls that run in one connection's task. They make progress only in [`InlineCalls::poll`], and are cancelled
/// when this value is dropped.
#[derive(Default)]
pub(super) struct InlineCalls {
    executor: InlineExecutor,
    calls: FuturesUnordered<InlineCall>,
}

impl InlineCalls {
    pub(super) fn executor(&self) -> InlineExecutor {
        self.executor.clone()
    }

    /// Polls the connection and its calls.
    pub(super) fn poll<C: Future>(&mut self, connection: Pin<&mut C>, context: &mut Context<'_>) -> Poll<C::Output> {
        // Poll the calls first, so that the connection can send their responses.
        self.poll_calls(context);
        let done = connection.poll(context);
        let mut new = std::mem::take(&mut *self.executor.0.lock()).into_iter();
        let capacity = MAX_INLINE_CALLS - self.calls.len();
        self.calls.extend(new.by_ref().take(capacity).map(InlineCall::new));
        new.for_each(spawn_call);
        self.poll_calls(context);
        done
    }

    fn poll_calls(&mut self, context: &mut Context<'_>) {
        while self.calls.poll_next_unpin(context) == Poll::Ready(Some(())) {}
    }
}

fn spawn_call(call: Call) {
    TokioExecutor::new().execute(call);
}

/// Runs a call until it completes or exceeds [`MAX_INLINE_POLLS`], in which case it is spawned.
struct InlineCall {
    call: Option<Call>,
    polls: usize,
}

impl InlineCall {
    fn new(call: Call) -> Self {
        let call = Some(call);
        Self { call, polls: 0 }
    }
}

impl Future for InlineCall {
    type Output = ();

    fn poll(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<()> {
        self.polls += 1;
        let long = self.polls > MAX_INLINE_POLLS;
        if let Some(call) = self.call.take_if(|_| long) {
            spawn_call(call);
        }
        let call = self.call.as_mut();
        call.map_or(Poll::Ready(()), |call| call.poll_unpin(context))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use futures::future::{join_all, poll_fn};
    use tokio::sync::oneshot;
    use tokio::task::{try_id, yield_now};

    /// Starts calls that each need the given number of polls, where 0 means a panic. Returns whether each one finished
    /// in the connection's task.
    async fn finished_inline(polls: &[usize]) -> Vec<Option<bool>> {
        let mut inline_calls = InlineCalls::default();
        let executor = inline_calls.executor();
        let task_id = try_id();
        let call = |&polls: &usize| {
            let (sender, receiver) = oneshot::channel();
            executor.execute(async move {
                assert!(polls > 0, "deliberate panic");
                for _ in 1..polls {
                    yield_now().await;
                }
                sender.send(try_id() == task_id).unwrap();
            });
            receiver.map(Result::ok)
        };
        let mut connection = std::pin::pin!(async { join_all(polls.iter().map(call)).await });
        poll_fn(|context| inline_calls.poll(connection.as_mut(), context)).await
    }

    #[tokio::test]
    async fn long_running_call_is_spawned() {
        let ended = finished_inline(&[1, MAX_INLINE_POLLS, MAX_INLINE_POLLS + 1, 100]).await;
        assert_eq!(ended, [true, true, false, false].map(Some));
    }

    #[tokio::test]
    async fn calls_beyond_the_inline_limit_are_spawned() {
        let expected = Vec::from_iter((0..2 * MAX_INLINE_CALLS).map(|n| Some(n < MAX_INLINE_CALLS)));
        assert_eq!(finished_inline(&[2; 2 * MAX_INLINE_CALLS]).await, expected);
    }

    #[tokio::test]
    async fn panic_affects_only_its_own_call() {
        assert_eq!(finished_inline(&[2, 0, 2]).await, [Some(true), None, Some(true)]);
    }
}

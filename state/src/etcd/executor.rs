//! Where the calls of one HTTP/2 connection run: short ones in the task of the connection itself.
//!
//! A task for each call moves between threads with all that it shares with its connection, and wakes that for each answer. Here the answers
//! of one batch of the log wake it once, and leave together (docs/bench/profile.md). Calls that go on, and those beyond a few, get tasks of
//! their own: a busy stream does not keep its connection from reading, and a client with a single connection has more than one processor.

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

/// Most calls in a connection's task.
const CALLS: usize = 32;
/// Most turns that a call has there. A write takes two, and one more each if it waits for its request or for its turn.
const TURNS: usize = 4;

type Call = BoxFuture<'static, ()>;

/// Takes new calls from a connection, which bounds them by its streams.
#[derive(Clone, Default)]
pub(super) struct Intake(Arc<Mutex<Vec<Call>>>);

impl<F: Future<Output = ()> + Send + 'static> Executor<F> for Intake {
    fn execute(&self, call: F) {
        // A panic, which its hook has told of, resets the stream of this call and no other.
        let call = AssertUnwindSafe(call).catch_unwind().map(drop);
        self.0.lock().push(call.boxed());
    }
}

/// The calls in the task of one connection. They go on only during [`Running::poll`], and end with this.
#[derive(Default)]
pub(super) struct Running {
    intake: Intake,
    calls: FuturesUnordered<Short>,
}

impl Running {
    pub(super) fn intake(&self) -> Intake {
        self.intake.clone()
    }

    /// Gives a connection its turn, and its calls theirs.
    pub(super) fn poll<C: Future>(&mut self, connection: Pin<&mut C>, context: &mut Context<'_>) -> Poll<C::Output> {
        // First, so that the connection finds their answers.
        self.poll_calls(context);
        let done = connection.poll(context);
        let mut new = std::mem::take(&mut *self.intake.0.lock()).into_iter();
        let room = CALLS - self.calls.len();
        self.calls.extend(new.by_ref().take(room).map(Short::new));
        new.for_each(apart);
        self.poll_calls(context);
        done
    }

    fn poll_calls(&mut self, context: &mut Context<'_>) {
        while self.calls.poll_next_unpin(context) == Poll::Ready(Some(())) {}
    }
}

fn apart(call: Call) {
    TokioExecutor::new().execute(call);
}

/// A call until it is done, or has turned out to be a long one.
struct Short {
    call: Option<Call>,
    turns: usize,
}

impl Short {
    fn new(call: Call) -> Self {
        let call = Some(call);
        Self { call, turns: 0 }
    }
}

impl Future for Short {
    type Output = ();

    fn poll(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<()> {
        self.turns += 1;
        let long = self.turns > TURNS;
        if let Some(call) = self.call.take_if(|_| long) {
            apart(call);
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

    /// Calls that come at once and take so many turns each; one of none panics. Whether each ended in its connection's task.
    async fn ended_inside(turns: &[usize]) -> Vec<Option<bool>> {
        let mut running = Running::default();
        let (intake, own) = (running.intake(), try_id());
        let call = |&turns: &usize| {
            let (answer, answered) = oneshot::channel();
            intake.execute(async move {
                assert!(turns > 0, "as it was asked to");
                for _ in 1..turns {
                    yield_now().await;
                }
                answer.send(try_id() == own).unwrap();
            });
            answered.map(Result::ok)
        };
        let mut connection = std::pin::pin!(async { join_all(turns.iter().map(call)).await });
        poll_fn(|context| running.poll(connection.as_mut(), context)).await
    }

    #[tokio::test]
    async fn a_call_that_goes_on_gets_a_task_of_its_own() {
        let ended = ended_inside(&[1, TURNS, TURNS + 1, 100]).await;
        assert_eq!(ended, [true, true, false, false].map(Some));
    }

    #[tokio::test]
    async fn calls_beyond_a_few_get_tasks_of_their_own() {
        let wanted = Vec::from_iter((0..2 * CALLS).map(|n| Some(n < CALLS)));
        assert_eq!(ended_inside(&[2; 2 * CALLS]).await, wanted);
    }

    #[tokio::test]
    async fn a_panic_ends_one_call_only() {
        assert_eq!(ended_inside(&[2, 0, 2]).await, [Some(true), None, Some(true)]);
    }
}

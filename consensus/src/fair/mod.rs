//! Whose writes go into the log next.
//!
//! Every write of a group that this member proposes takes a turn first. A space that is alone has all of them. While several write, here or
//! through other members, three things keep whoever writes much from slowing whoever writes little:
//!
//! - `lines`: each space waits in a line of its own. One that is full refuses, which its own space hears and no other.
//! - `share`: how many writes may be under way, since what is in the log cannot be overtaken.
//! - `budget`: how many bytes in a second, since the disk has to work for them again later.
//!
//! A write whose caller has gone away keeps its turn until its fate is known: it is in the log's hands all the same.

mod budget;
mod lines;
mod share;

pub use lines::Limits;

use budget::TooFast;
use hanse_runtime::clock::{SharedClock, timeout};
use hanse_runtime::meter::{Family, Histogram, Stopwatch};
use hanse_state::StoreError;
use hanse_state::meters::Count;
use lines::{Lines, Went};
use parking_lot::Mutex;
use std::collections::VecDeque;
use std::hash::Hash;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::oneshot;

/// Who wants a write.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Whose {
    /// Those whose space it is.
    Tenants {
        /// Writes that the space is limited to; 0: not limited.
        per_second: u32,
    },
    /// An operator, who brings a space back: it takes turns, but has neither a rate nor a budget.
    Operators,
}

impl From<TooFast> for StoreError {
    fn from(_: TooFast) -> Self {
        Self::Overloaded
    }
}

/// What a write has cost its space, and is given back if it gets no turn: else callers who give up could use all of a budget.
struct Charge<'a, K: Clone + Eq + Hash>(Option<(&'a Inner<K>, &'a K, usize)>);

impl<K: Clone + Eq + Hash> Drop for Charge<'_, K> {
    fn drop(&mut self) {
        if let Some((inner, key, bytes)) = self.0 {
            inner.lines.lock().refund(key, bytes);
        }
    }
}

struct Inner<K: Clone + Eq + Hash> {
    lines: Mutex<Lines<K, oneshot::Sender<Turn<K>>>>,
    /// How long a write waits in its line at most.
    patience: Duration,
    clock: SharedClock,
    stopwatch: Stopwatch,
    waited: Histogram,
    refused: Count,
}

/// Turns of one group on this member. Cheap to clone.
#[derive(Clone)]
pub struct Turns<K: Clone + Eq + Hash> {
    inner: Arc<Inner<K>>,
}

impl<K: Clone + Eq + Hash> std::fmt::Debug for Turns<K> {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("Turns(..)")
    }
}

/// A write that may go on; the next one may when this is dropped.
pub struct Turn<K: Clone + Eq + Hash> {
    key: Option<K>,
    went: Went,
    inner: Arc<Inner<K>>,
}

impl<K: Clone + Eq + Hash> std::fmt::Debug for Turn<K> {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("Turn(..)")
    }
}

impl<K: Clone + Eq + Hash> Inner<K> {
    /// Hands turns to who waits for them. One who is gone gives his back at once.
    fn hand_out(self: &Arc<Self>, served: Vec<(K, oneshot::Sender<Turn<K>>)>, went: Went) {
        let mut served = VecDeque::from(served);
        while let Some((key, ticket)) = served.pop_front() {
            let turn = Turn {
                key: Some(key),
                went,
                inner: Arc::clone(self),
            };
            if let Err(mut unwanted) = ticket.send(turn)
                && let Some(key) = unwanted.key.take()
            {
                let now = self.clock.mono();
                served.extend(self.lines.lock().leave(now, &key));
            }
        }
    }
}

impl<K: Clone + Eq + Hash> Drop for Turn<K> {
    fn drop(&mut self) {
        if let Some(key) = self.key.take() {
            let now = self.inner.clock.mono();
            let (served, went) = {
                let mut lines = self.inner.lines.lock();
                (lines.end(now, &key, self.went), lines.went(now))
            };
            self.inner.hand_out(served, went);
        }
    }
}

impl<K: Clone + Eq + Hash> Turns<K> {
    /// Nobody waits yet. Nobody will wait in a line for longer than `patience`.
    pub fn new(limits: Limits, patience: Duration, clock: SharedClock) -> Self {
        Self {
            inner: Arc::new(Inner {
                lines: Mutex::new(Lines::new(limits)),
                patience,
                clock,
                stopwatch: Stopwatch::default(),
                waited: Histogram::of_requests(),
                refused: Count::default(),
            }),
        }
    }

    /// Waits for a turn for a write of so many bytes.
    pub async fn take(&self, key: &K, bytes: usize, whose: Whose) -> Result<Turn<K>, StoreError> {
        let Inner {
            stopwatch,
            waited,
            refused,
            ..
        } = self.inner.as_ref();
        let taken = stopwatch.time_async(waited, self.wait(key, bytes, whose)).await;
        taken.inspect_err(|_| refused.add(1))
    }

    /// Writes of so many bytes that other members proposed are in the log.
    pub(crate) fn saw(&self, writes: &[(K, usize)]) {
        if writes.is_empty() {
            return;
        }
        let (mut lines, now) = (self.inner.lines.lock(), self.inner.clock.mono());
        for (key, bytes) in writes {
            lines.saw(now, key, *bytes);
        }
    }

    async fn wait(&self, key: &K, bytes: usize, whose: Whose) -> Result<Turn<K>, StoreError> {
        let Inner {
            lines, clock, patience, ..
        } = self.inner.as_ref();
        let Whose::Tenants { per_second } = whose else {
            return self.wait_in_line(key, bytes).await;
        };
        if per_second > 0 {
            let pace = lines.lock().pace(clock.mono(), key, per_second);
            self.pause(pace?).await;
        }
        let charged = lines.lock().charge(clock.mono(), key, bytes, *patience);
        let Some(pause) = charged.transpose()? else {
            return self.wait_in_line(key, bytes).await;
        };
        let inner = self.inner.as_ref();
        let mut charge = Charge(Some((inner, key, bytes)));
        self.pause(pause).await;
        let turn = self.wait_in_line(key, bytes).await?;
        charge.0 = None;
        Ok(turn)
    }

    async fn pause(&self, time: Duration) {
        if !time.is_zero() {
            self.inner.clock.sleep(time).await;
        }
    }

    async fn wait_in_line(&self, key: &K, bytes: usize) -> Result<Turn<K>, StoreError> {
        let Inner {
            lines, clock, patience, ..
        } = self.inner.as_ref();
        let (ticket, turn) = oneshot::channel();
        let (served, went) = {
            let (mut lines, now) = (lines.lock(), clock.mono());
            (lines.enter(now, key, bytes, ticket), lines.went(now))
        };
        self.inner.hand_out(served.map_err(|_| StoreError::Overloaded)?, went);
        // Nothing was proposed yet, so this is a refusal and not a write of unknown fate.
        let turn = timeout(clock.as_ref(), *patience, turn).await;
        turn.map_err(|_| StoreError::Overloaded)?
            .map_err(|_| StoreError::Stopped)
    }

    /// As they are shown.
    pub(crate) fn families(&self) -> [Family; 7] {
        let figures = self.inner.lines.lock().figures(self.inner.clock.mono());
        [
            Family::gauge(
                "hanse_store_writes_under_way",
                "Writes of this member in the log's hands.",
                figures.under_way as u64,
            ),
            Family::gauge(
                "hanse_store_writes_waiting",
                "Writes of this member that wait for their turn.",
                figures.waiting as u64,
            ),
            Family::gauge(
                "hanse_store_writes_share",
                "Writes of one space that may be under way while others write.",
                figures.share as u64,
            ),
            Family::gauge(
                "hanse_store_loud_spaces",
                "Spaces that write so much beside others that they have one share and one budget together.",
                figures.loud as u64,
            ),
            Family::gauge(
                "hanse_store_loud_bytes_per_second",
                "What loud spaces may write together.",
                figures.budget,
            ),
            Family::counter(
                "hanse_store_writes_refused_total",
                "Writes that were refused because their space has too many.",
                self.inner.refused.get(),
            ),
            Family::histogram(
                "hanse_store_turn_duration_seconds",
                "Time that a write waited for its turn.",
                Vec::new(),
                &self.inner.waited,
            ),
        ]
    }
}

#[cfg(test)]
mod tests {
    use super::lines::tests::limits;
    use super::*;
    use hanse_runtime::clock::SystemClock;
    use hanse_runtime::clock::testing::ManualClock;

    const PATIENCE: Duration = Duration::from_secs(60);
    const FREE: Whose = Whose::Tenants { per_second: 0 };

    fn under_way(turns: &Turns<char>) -> usize {
        turns.inner.lines.lock().figures(turns.inner.clock.mono()).under_way
    }

    #[tokio::test]
    async fn only_what_tenants_write_beside_others_is_charged() {
        let turns = Turns::new(Limits::default(), PATIENCE, Arc::new(ManualClock::default()));
        let goes = |whose| futures::FutureExt::now_or_never(turns.take(&'a', 1 << 20, whose)).is_some();
        assert!((0..10).all(|_| goes(FREE)), "alone");
        turns.saw(&[('b', 1)]);
        assert!((0..10).all(|_| goes(Whose::Operators)));
        assert_eq!([goes(FREE), goes(FREE), goes(FREE)], [true, true, false]);
    }

    #[tokio::test]
    async fn who_gives_up_waiting_for_his_budget_pays_nothing() {
        let clock = ManualClock::default();
        let turns = Turns::new(Limits::default(), PATIENCE, Arc::new(clock.clone()));
        turns.saw(&[('b', 1)]);
        let goes = || futures::FutureExt::now_or_never(turns.take(&'a', 1 << 20, FREE)).map(Result::unwrap);
        assert_eq!((0..100).filter_map(|_| goes()).count(), 2);
        clock.advance(Duration::from_secs(1));
        assert!(goes().is_some());
    }

    #[tokio::test]
    async fn who_gives_up_waiting_holds_nobody_up() {
        let turns = Turns::new(limits(1, 1, 10), PATIENCE, SystemClock::shared());
        let first = turns.take(&'a', 1, FREE).await.unwrap();
        for _ in 0..5 {
            let waits = turns.take(&'a', 1, FREE);
            assert!(futures::FutureExt::now_or_never(waits).is_none());
        }
        let last = turns.take(&'b', 1, FREE);
        let (turn, ()) = tokio::join!(last, async { drop(first) });
        drop(turn.unwrap());
        assert_eq!(under_way(&turns), 0);
        drop(turns.take(&'a', 1, FREE).await.unwrap());
    }

    #[tokio::test]
    async fn nobody_waits_for_ever() {
        let clock = ManualClock::default();
        let turns = Turns::new(limits(1, 1, 10), PATIENCE, Arc::new(clock.clone()));
        let first = turns.take(&'a', 1, FREE).await.unwrap();
        let mut second = std::pin::pin!(turns.take(&'b', 1, FREE));
        assert!(futures::poll!(second.as_mut()).is_pending());
        clock.advance(PATIENCE);
        assert_eq!(second.await.unwrap_err(), StoreError::Overloaded);
        drop(first);
        drop(turns.take(&'c', 1, FREE).await.unwrap());
        assert_eq!(under_way(&turns), 0);
    }

    #[tokio::test]
    async fn a_full_line_is_too_many_requests() {
        let turns = Turns::new(limits(1, 1, 1), PATIENCE, SystemClock::shared());
        let _first = turns.take(&'a', 1, FREE).await.unwrap();
        let mut second = std::pin::pin!(turns.take(&'a', 1, FREE));
        assert!(futures::poll!(second.as_mut()).is_pending());
        let third = turns.take(&'a', 1, FREE).await.unwrap_err();
        assert_eq!(third, StoreError::Overloaded);
        assert_eq!(third.status().message(), "etcdserver: too many requests");
        assert!(
            futures::poll!(std::pin::pin!(turns.take(&'b', 1, FREE))).is_pending(),
            "another space may wait"
        );
    }
}

//! Work queue of a controller, as a pure data structure. It tracks when each key is due, which keys are running, and
//! how often each has failed.
//!
//! - A key is queued at most once, at the earliest requested time.
//! - A key never runs concurrently with itself. A wake during a run schedules one more run.
//! - At most `limit` keys run at once.
//! - The key that has been due longest runs first.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

#[derive(Debug, Default)]
struct Entry {
    due: Option<Duration>,
    running: bool,
    rerun: bool,
    failures: u32,
    consecutive_changes: u32,
}

/// Number of consecutive runs with changes after which a key counts as a hot loop (for example, two writers disagree).
/// Wakes then no longer move it forward, so its own writes cannot bypass its backoff.
pub const HOT_LOOP_THRESHOLD: u32 = 6;

/// Work queue with per-key scheduling. All times are monotonic.
#[derive(Debug)]
pub struct WorkQueue<K> {
    entries: BTreeMap<K, Entry>,
    order: BTreeSet<(Duration, K)>,
    running: usize,
    failing: usize,
    limit: usize,
}

impl<K: Ord + Clone> WorkQueue<K> {
    /// Creates a queue that lets `limit` keys run at once.
    pub fn new(limit: usize) -> Self {
        Self {
            entries: BTreeMap::new(),
            order: BTreeSet::new(),
            running: 0,
            failing: 0,
            limit: limit.max(1),
        }
    }

    /// Schedules `key` to run at `at` or earlier.
    pub fn wake(&mut self, key: K, at: Duration) {
        let entry = self.entries.entry(key.clone()).or_default();
        if entry.running {
            entry.rerun = true;
            return;
        }
        if let Some(due) = entry.due {
            if due <= at || entry.consecutive_changes >= HOT_LOOP_THRESHOLD {
                return;
            }
            self.order.remove(&(due, key.clone()));
        }
        entry.due = Some(at);
        self.order.insert((at, key));
    }

    /// Returns the next key that may run now, and marks it as running.
    pub fn take(&mut self, now: Duration) -> Option<K> {
        if self.running >= self.limit {
            return None;
        }
        let (due, _) = self.order.first()?;
        if *due > now {
            return None;
        }

        let (_, key) = self.order.pop_first()?;
        if let Some(entry) = self.entries.get_mut(&key) {
            entry.due = None;
            entry.running = true;
        }
        self.running += 1;
        Some(key)
    }

    /// Returns when the next key is due, or `None` if the queue is empty or at its concurrency limit.
    pub fn next_due(&self) -> Option<Duration> {
        if self.running >= self.limit {
            return None;
        }
        self.order.first().map(|(due, _)| *due)
    }

    /// Finishes a run of `key` that changed nothing. It runs again at `next`, if given.
    pub fn finish_unchanged(&mut self, key: &K, next: Option<Duration>, now: Duration) {
        self.finish(key, next, now, |entry| {
            entry.failures = 0;
            entry.consecutive_changes = 0;
        });
    }

    /// Finishes a run of `key` that made changes. It runs again at `next`.
    pub fn finish_changed(&mut self, key: &K, next: Duration, now: Duration) {
        self.finish(key, Some(next), now, |entry| {
            entry.failures = 0;
            entry.consecutive_changes = entry.consecutive_changes.saturating_add(1);
        });
    }

    /// Finishes a run of `key` that failed. It runs again at `next`.
    pub fn finish_failed(&mut self, key: &K, next: Duration, now: Duration) {
        self.finish(key, Some(next), now, |entry| {
            entry.failures = entry.failures.saturating_add(1)
        });
    }

    fn finish(&mut self, key: &K, next: Option<Duration>, now: Duration, update: impl FnOnce(&mut Entry)) {
        let Some(entry) = self.entries.get_mut(key) else { return };
        if !entry.running {
            return;
        }

        entry.running = false;
        self.running -= 1;
        if entry.failures > 0 {
            self.failing -= 1;
        }
        update(entry);
        if entry.failures > 0 {
            self.failing += 1;
        }

        // A wake during the run must not shorten the backoff of a key that keeps failing or making changes, or the key
        // would spin.
        let rerun = std::mem::take(&mut entry.rerun);
        let idle = entry.failures == 0 && entry.consecutive_changes == 0;
        let next = if rerun && (idle || next.is_none()) {
            Some(now)
        } else {
            next
        };
        match next {
            Some(at) => self.wake(key.clone(), at),
            None if idle => {
                self.entries.remove(key);
            }
            None => {}
        }
    }

    /// Returns the number of consecutive failures of `key`.
    pub fn failures(&self, key: &K) -> u32 {
        self.entries.get(key).map_or(0, |e| e.failures)
    }

    /// Returns the number of consecutive runs of `key` that made changes.
    pub fn consecutive_changes(&self, key: &K) -> u32 {
        self.entries.get(key).map_or(0, |e| e.consecutive_changes)
    }

    /// Returns the number of queued keys.
    pub fn waiting(&self) -> usize {
        self.order.len()
    }

    /// Returns the number of queued keys that are due at `now`.
    pub fn due(&self, now: Duration) -> usize {
        self.order.iter().take_while(|(due, _)| *due <= now).count()
    }

    /// Returns the number of running keys.
    pub fn running(&self) -> usize {
        self.running
    }

    /// Returns the number of keys whose last run failed.
    pub fn failing(&self) -> usize {
        self.failing
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const fn s(seconds: u64) -> Duration {
        Duration::from_secs(seconds)
    }

    #[test]
    fn key_is_queued_once_with_the_earliest_due_time() {
        let mut queue = WorkQueue::new(8);
        queue.wake("a", s(9));
        queue.wake("a", s(3));
        queue.wake("a", s(5));
        assert_eq!((queue.waiting(), queue.next_due()), (1, Some(s(3))));
        assert_eq!(queue.take(s(2)), None);
        assert_eq!(queue.take(s(3)), Some("a"));
        assert_eq!(queue.take(s(99)), None);
    }

    #[test]
    fn wake_during_a_run_schedules_one_more_run() {
        let mut queue = WorkQueue::new(8);
        queue.wake("a", s(0));
        assert_eq!(queue.take(s(0)), Some("a"));
        queue.wake("a", s(0));
        assert_eq!(queue.take(s(0)), None);
        queue.finish_unchanged(&"a", None, s(1));
        assert_eq!(queue.take(s(1)), Some("a"));
        queue.finish_unchanged(&"a", None, s(2));
        assert_eq!((queue.take(s(99)), queue.waiting()), (None, 0));
    }

    #[test]
    fn concurrency_is_bounded_and_the_longest_due_goes_first() {
        let mut queue = WorkQueue::new(2);
        for (key, due) in [("c", 1), ("a", 2), ("b", 3)] {
            queue.wake(key, s(due));
        }
        assert_eq!(
            (queue.take(s(5)), queue.take(s(5)), queue.take(s(5))),
            (Some("c"), Some("a"), None)
        );
        assert_eq!(
            queue.next_due(),
            None,
            "no key can run while the concurrency limit is reached"
        );
        queue.finish_unchanged(&"c", None, s(5));
        assert_eq!(queue.take(s(5)), Some("b"));
    }

    #[test]
    fn hot_loop_is_slowed_down() {
        let mut queue = WorkQueue::new(1);
        queue.wake("a", s(0));
        for _ in 0..HOT_LOOP_THRESHOLD {
            assert_eq!(queue.take(s(0)), Some("a"));
            queue.finish_changed(&"a", s(0), s(0));
        }
        assert_eq!(queue.take(s(0)), Some("a"));
        queue.finish_changed(&"a", s(30), s(0));
        queue.wake("a", s(0));
        assert_eq!((queue.take(s(29)), queue.take(s(30))), (None, Some("a")));
    }

    #[test]
    fn wake_during_a_failing_run_does_not_shorten_backoff() {
        let mut queue = WorkQueue::new(1);
        queue.wake("a", s(0));
        assert_eq!(queue.take(s(0)), Some("a"));
        queue.wake("a", s(0));
        queue.finish_failed(&"a", s(10), s(0));
        assert_eq!((queue.take(s(9)), queue.failures(&"a")), (None, 1));
        assert_eq!(queue.take(s(10)), Some("a"));
        queue.finish_unchanged(&"a", None, s(10));
        assert_eq!((queue.failures(&"a"), queue.failing()), (0, 0));
    }
}

//! The work queue of a controller, which divides its workers among projects. It is a pure data structure.
//!
//! Each [holder](QueueKey::holder) has a [`WorkQueue`] of its own, which decides when its keys are due.
//!
//! - A free worker goes to the holder with the fewest running keys. Equal holders take turns.
//! - The last eighth of the workers, and at least one, go only to holders that have no running key.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use hanse_api::kinds::{DELETED_PROJECTS, PROJECTS};
use hanse_api::name::project_namespace;
use hanse_base::work_queue::WorkQueue;
use hanse_state::objects::ObjectKey;

use crate::object_ref::ObjectRef;

/// Number of workers of which one is reserved for holders that have no running key.
const WORKERS_PER_RESERVED: usize = 8;

/// Key of a [`FairQueue`].
pub trait QueueKey: Ord + Clone {
    /// Returns the party whose share of the workers the key uses. Keys of which a project can create many must all
    /// return the same, usually the project's namespace.
    fn holder(&self) -> String;
}

impl QueueKey for ObjectRef {
    fn holder(&self) -> String {
        if self.namespace.is_empty() {
            self.name.clone()
        } else {
            self.namespace.clone()
        }
    }
}

impl QueueKey for ObjectKey {
    fn holder(&self) -> String {
        if [PROJECTS, DELETED_PROJECTS].contains(&self.kind) {
            return project_namespace(&self.name);
        }

        // Users can create many objects of some cluster-scoped kinds, such as access keys.
        if self.namespace.is_empty() {
            self.kind.plural.to_owned()
        } else {
            self.namespace.clone()
        }
    }
}

/// The name of a project, a namespace, or something that only administrators create.
impl QueueKey for String {
    fn holder(&self) -> String {
        self.clone()
    }
}

impl QueueKey for &'static str {
    fn holder(&self) -> String {
        (*self).to_owned()
    }
}

impl QueueKey for u32 {
    fn holder(&self) -> String {
        self.to_string()
    }
}

/// Position of a holder that has queued keys. Ready holders sort first, in the order in which they are served.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Position {
    Ready { running: usize, turn: u64 },
    Scheduled { due: Duration },
}

#[derive(Debug)]
struct Share<K> {
    queue: WorkQueue<K>,
    place: Option<Position>,
}

/// Work queue that is fair among the holders of its keys. All times are monotonic.
#[derive(Debug)]
pub struct FairQueue<K> {
    /// The holders that have queued or running keys.
    shares: BTreeMap<String, Share<K>>,
    places: BTreeSet<(Position, String)>,
    turns: u64,
    limit: usize,
    waiting: usize,
    running: usize,
    failing: usize,
}

impl<K: QueueKey> FairQueue<K> {
    /// Creates a queue that lets `limit` keys run at once.
    pub fn new(limit: usize) -> Self {
        Self {
            shares: BTreeMap::new(),
            places: BTreeSet::new(),
            turns: 0,
            limit: limit.max(1),
            waiting: 0,
            running: 0,
            failing: 0,
        }
    }

    /// Schedules `key` to run at `at` or earlier.
    pub fn wake(&mut self, key: K, at: Duration) {
        self.update(key.holder(), |queue| queue.wake(key, at));
    }

    /// Returns the next key that may run now, and marks it as running.
    pub fn take(&mut self, now: Duration) -> Option<K> {
        self.line_up(now);

        let holder = self.next_holder()?.clone();
        self.update(holder, |queue| queue.take(now))
    }

    /// Returns when to call [`Self::take`] again, or `None` if only a wake or the end of a run can let a key run.
    pub fn next_due(&self) -> Option<Duration> {
        if self.running >= self.limit {
            return None;
        }
        match self.next_holder() {
            Some(holder) => self.shares.get(holder)?.queue.next_due(),
            None => self.first_scheduled().map(|(due, _)| due),
        }
    }

    /// Finishes a run of `key` that changed nothing. It runs again at `next`, if given.
    pub fn finish_unchanged(&mut self, key: &K, next: Option<Duration>, now: Duration) {
        self.update(key.holder(), |queue| queue.finish_unchanged(key, next, now));
    }

    /// Finishes a run of `key` that made changes. It runs again at `next`.
    pub fn finish_changed(&mut self, key: &K, next: Duration, now: Duration) {
        self.update(key.holder(), |queue| queue.finish_changed(key, next, now));
    }

    /// Finishes a run of `key` that failed. It runs again at `next`.
    pub fn finish_failed(&mut self, key: &K, next: Duration, now: Duration) {
        self.update(key.holder(), |queue| queue.finish_failed(key, next, now));
    }

    /// Returns the number of consecutive failures of `key`.
    pub fn failures(&self, key: &K) -> u32 {
        let share = self.shares.get(&key.holder());
        share.map_or(0, |share| share.queue.failures(key))
    }

    /// Returns the number of consecutive runs of `key` that made changes.
    pub fn consecutive_changes(&self, key: &K) -> u32 {
        let share = self.shares.get(&key.holder());
        share.map_or(0, |share| share.queue.consecutive_changes(key))
    }

    /// Returns the number of queued keys.
    pub fn waiting(&self) -> usize {
        self.waiting
    }

    /// Returns the number of queued keys that are due at `now`.
    pub fn due(&self, now: Duration) -> usize {
        let is_due = |place: &Position| *place <= Position::Scheduled { due: now };
        let places = self.places.iter().take_while(|(place, _)| is_due(place));
        let shares = places.filter_map(|(_, holder)| self.shares.get(holder));
        shares.map(|share| share.queue.due(now)).sum()
    }

    /// Returns the number of running keys.
    pub fn running(&self) -> usize {
        self.running
    }

    /// Returns the number of keys whose last run failed.
    pub fn failing(&self) -> usize {
        self.failing
    }

    /// Returns the ready holder that gets the next worker, if one is free for it.
    fn next_holder(&self) -> Option<&String> {
        let (Position::Ready { running, .. }, holder) = self.places.first()? else {
            return None;
        };
        let limit = match running {
            0 => self.limit,
            _ => self.limit - self.limit.div_ceil(WORKERS_PER_RESERVED),
        };
        (self.running < limit).then_some(holder)
    }

    fn first_scheduled(&self) -> Option<(Duration, &String)> {
        let start = (Position::Scheduled { due: Duration::ZERO }, String::new());
        match self.places.range(start..).next()? {
            (Position::Scheduled { due }, holder) => Some((*due, holder)),
            (Position::Ready { .. }, _) => None,
        }
    }

    /// Gives a turn to each holder whose first key has become due.
    fn line_up(&mut self, now: Duration) {
        while let Some((due, holder)) = self.first_scheduled().filter(|(due, _)| *due <= now) {
            let holder = holder.clone();
            self.places.remove(&(Position::Scheduled { due }, holder.clone()));

            if let Some(share) = self.shares.get_mut(&holder) {
                self.turns += 1;
                let place = Position::Ready {
                    running: share.queue.running(),
                    turn: self.turns,
                };
                share.place = Some(place);
                self.places.insert((place, holder));
            }
        }
    }

    /// Applies `change` to the queue of `holder`. A holder gives up its turn when one of its runs starts or ends.
    fn update<T>(&mut self, holder: String, change: impl FnOnce(&mut WorkQueue<K>) -> T) -> T {
        let mut share = self.shares.remove(&holder).unwrap_or_else(|| Share {
            queue: WorkQueue::new(usize::MAX),
            place: None,
        });
        if let Some(place) = share.place {
            self.places.remove(&(place, holder.clone()));
        }

        self.waiting -= share.queue.waiting();
        self.running -= share.queue.running();
        self.failing -= share.queue.failing();
        let result = change(&mut share.queue);
        self.waiting += share.queue.waiting();
        self.running += share.queue.running();
        self.failing += share.queue.failing();

        let keeps_turn =
            matches!(share.place, Some(Position::Ready { running, .. }) if running == share.queue.running());
        if !keeps_turn {
            share.place = share.queue.next_due().map(|due| Position::Scheduled { due });
        }
        if let Some(place) = share.place {
            self.places.insert((place, holder.clone()));
        }
        if share.place.is_some() || share.queue.running() > 0 {
            self.shares.insert(holder, share);
        }
        result
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use hanse_api::kinds::{PROJECT_SECRETS, TEAMS};
    use proptest::prelude::*;

    const PROJECT_COUNT: usize = 4;

    fn key(project: usize, name: usize) -> ObjectRef {
        ObjectRef::new(format!("p-{project}"), name.to_string())
    }

    #[test]
    fn project_shares_a_holder_with_its_contents_and_not_with_other_cluster_scoped_objects() {
        let holder = |kind, namespace: &str, name: &str| ObjectKey::new(&kind, namespace, name).holder();
        assert_eq!(holder(PROJECTS, "", "a"), holder(PROJECT_SECRETS, "p-a", "x"));
        assert_ne!(holder(PROJECTS, "", "a"), holder(PROJECTS, "", "b"));
        assert_eq!(holder(TEAMS, "", "a"), holder(TEAMS, "", "b"));
    }

    #[test]
    fn single_project_uses_seven_eighths_of_the_workers() {
        for (limit, expected) in [(1, 1), (2, 1), (8, 7), (64, 56)] {
            let mut queue = FairQueue::new(limit);
            for name in 0..100 {
                queue.wake(key(0, name), Duration::ZERO);
            }
            assert_eq!(std::iter::from_fn(|| queue.take(Duration::ZERO)).count(), expected);
        }
    }

    #[derive(Clone, Debug)]
    enum Event {
        Wake { key: ObjectRef, delay: u64 },
        Finish { index: usize },
        Tick,
    }

    fn event() -> impl Strategy<Value = Event> {
        let wake = (0..PROJECT_COUNT, 0..12_usize, 0..3_u64).prop_map(|(project, name, delay)| Event::Wake {
            key: key(project, name),
            delay,
        });
        let finish = (0..64_usize).prop_map(|index| Event::Finish { index });
        prop_oneof![4 => wake, 2 => finish, 1 => Just(Event::Tick)]
    }

    /// A queue, and the state that it should have.
    struct Model {
        queue: FairQueue<ObjectRef>,
        now: Duration,
        queued: BTreeMap<ObjectRef, Duration>,
        running: Vec<ObjectRef>,
        /// For each project that is due and has no running key, the number of keys that have started before it.
        overtaken: BTreeMap<String, usize>,
    }

    impl Model {
        fn apply(&mut self, event: Event) {
            match event {
                Event::Wake { key, delay } if !self.running.contains(&key) => {
                    let at = self.now + Duration::from_secs(delay);
                    self.queue.wake(key.clone(), at);
                    let due = self.queued.entry(key).or_insert(at);
                    *due = at.min(*due);
                }
                Event::Finish { index } if !self.running.is_empty() => {
                    let key = self.running.swap_remove(index % self.running.len());
                    self.queue.finish_unchanged(&key, None, self.now);
                }
                Event::Wake { .. } | Event::Finish { .. } | Event::Tick => self.now += Duration::from_secs(1),
            }
        }

        /// Returns the projects that have a due key, each with its number of running keys.
        fn contenders(&self) -> BTreeMap<String, usize> {
            let running = |holder: &str| self.running.iter().filter(|key| key.namespace == holder).count();
            let due = self.queued.iter().filter(|(_, due)| **due <= self.now);
            due.map(|(key, _)| (key.holder(), running(&key.namespace))).collect()
        }

        fn start_all(&mut self) {
            while let Some(key) = self.queue.take(self.now) {
                let contenders = self.contenders();
                assert_eq!(contenders.get(&key.namespace), contenders.values().min());

                for (holder, _) in contenders.into_iter().filter(|(_, running)| *running == 0) {
                    *self.overtaken.entry(holder).or_default() += 1;
                }
                self.overtaken.remove(&key.namespace);
                assert!(self.overtaken.values().all(|count| *count < PROJECT_COUNT));

                assert!(self.queued.remove(&key).unwrap() <= self.now);
                self.running.push(key);
            }
        }

        fn check(&self, limit: usize) {
            assert!(self.running.len() <= limit);
            assert_eq!(self.queue.running(), self.running.len());
            assert_eq!(self.queue.waiting(), self.queued.len());
            let due = self.queued.values().filter(|due| **due <= self.now);
            assert_eq!(self.queue.due(self.now), due.count());
            assert!(self.queue.next_due().is_none_or(|due| due > self.now));

            let holders = BTreeSet::from_iter(self.running.iter().map(QueueKey::holder));
            assert!(holders.len() != 1 || self.running.len() < limit || limit == 1);
            for running in self.contenders().into_values() {
                let usable = if running == 0 { limit } else { limit - 1 };
                assert!(self.running.len() >= usable, "a key waits although a worker is free");
            }
        }
    }

    proptest! {
        #[test]
        fn no_project_keeps_another_waiting(limit in 1..=8_usize, events in prop::collection::vec(event(), 0..150)) {
            let mut model = Model {
                queue: FairQueue::new(limit),
                now: Duration::ZERO,
                queued: BTreeMap::new(),
                running: Vec::new(),
                overtaken: BTreeMap::new(),
            };
            for event in events {
                model.apply(event);
                model.start_all();
                model.check(limit);
            }

            while !model.queued.is_empty() || !model.running.is_empty() {
                model.apply(Event::Finish { index: 0 });
                model.start_all();
                model.check(limit);
            }
            prop_assert!(model.queue.shares.is_empty() && model.queue.places.is_empty());
        }
    }
}

//! The load on one tenant cluster during the last hour, as one server has seen it.

use hanse_api::services::top::{CallerCounts, Counts, MAX_MINUTES, RequestCounts, StoreCounts};
use std::cmp::Reverse;
use std::collections::{BTreeMap, VecDeque};

/// Maximum number of callers that are counted during a minute.
const MAX_OPEN_CALLERS: usize = 16;
/// Maximum number of callers that are kept of a minute that is over.
const MAX_KEPT_CALLERS: usize = 5;

/// Who sent a request. The texts are short enough to be kept.
#[derive(Clone, Copy)]
pub(super) struct Origin<'a> {
    pub(super) user: &'a str,
    pub(super) client: &'a str,
    /// `None` if the request was rejected before it was parsed.
    pub(super) request: Option<&'a str>,
}

#[derive(Default)]
struct Caller {
    user: String,
    /// The requests of this caller and of those that it has replaced.
    weight: u64,
    counts: CallerCounts,
}

/// The requests of one minute.
#[derive(Default)]
struct Requests {
    counts: RequestCounts,
    callers: Vec<Caller>,
}

impl Requests {
    /// Returns the entry of `user`. In a full table it replaces the lightest, and inherits its weight, so that no
    /// number of small callers can keep a large one out (Metwally et al., "Efficient Computation of Frequent and Top-k
    /// Elements in Data Streams", 2005). The counts start at zero, so no caller is blamed for others.
    fn caller(&mut self, user: &str) -> &mut Caller {
        if let Some(index) = self.callers.iter().position(|caller| caller.user == user) {
            return &mut self.callers[index];
        }

        let mut new = Caller {
            user: user.to_owned(),
            ..Caller::default()
        };
        let lightest = (0..self.callers.len()).min_by_key(|index| self.callers[*index].weight);
        if let Some(index) = lightest.filter(|_| self.callers.len() >= MAX_OPEN_CALLERS) {
            new.weight = self.callers.swap_remove(index).weight;
        }

        let index = self.callers.len();
        self.callers.push(new);
        &mut self.callers[index]
    }
}

/// One minute in which something was counted.
#[derive(Default)]
struct Minute {
    number: i64,
    store: StoreCounts,
    /// Boxed, because every API server calls the store all the time, but most get no requests.
    requests: Option<Box<Requests>>,
}

impl Minute {
    fn counts(&self) -> Counts {
        Counts {
            requests: self.requests.as_ref().map(|it| it.counts).unwrap_or_default(),
            store: self.store,
        }
    }

    fn callers(&self) -> impl Iterator<Item = &Caller> {
        self.requests.iter().flat_map(|requests| &requests.callers)
    }
}

/// The minutes of the last hour in which something was counted, oldest first.
#[derive(Default)]
pub(super) struct History {
    minutes: VecDeque<Minute>,
    /// Everything since the history was created.
    total: Counts,
}

impl History {
    /// Returns the entry of the minute `number`, or the latest one if the clock has gone back.
    fn minute(&mut self, number: i64) -> &mut Minute {
        if self.minutes.back().is_none_or(|last| last.number < number) {
            self.forget_before(number);
            self.minutes.push_back(Minute {
                number,
                ..Minute::default()
            });
        }

        let last = self.minutes.len() - 1;
        &mut self.minutes[last]
    }

    /// Removes what is more than an hour older than the minute `now`.
    fn forget_before(&mut self, now: i64) {
        let first = now - i64::from(MAX_MINUTES);
        self.minutes.retain(|minute| minute.number >= first);
    }

    pub(super) fn add_requests(&mut self, now: i64, origin: Origin<'_>, counts: &RequestCounts) {
        self.total.requests.add(counts);
        let requests = self.minute(now).requests.get_or_insert_default();
        requests.counts.add(counts);

        let caller = requests.caller(origin.user);
        caller.weight += counts.all;
        caller.counts.requests += counts.all;
        caller.counts.errors += counts.errors;
        caller.counts.throttled += counts.throttled;
        if let Some(request) = origin.request {
            caller.counts.vote(request, origin.client, counts.all);
        }
    }

    pub(super) fn add_store_calls(&mut self, now: i64, counts: &StoreCounts) {
        self.total.store.add(counts);
        self.minute(now).store.add(counts);
    }

    /// Returns true if a request of `user` has been authorized. Throttled ones prove nothing, because they may not have
    /// got that far.
    pub(super) fn has_served(&self, user: &str) -> bool {
        let mut callers = self.minutes.iter().rev().flat_map(Minute::callers);
        callers.any(|caller| caller.user == user && caller.counts.requests > caller.counts.throttled)
    }

    pub(super) fn is_empty(&self) -> bool {
        self.minutes.is_empty()
    }

    pub(super) fn has_callers(&self) -> bool {
        self.minutes.iter().flat_map(Minute::callers).next().is_some()
    }

    /// Removes old minutes, and keeps at most `allowance` callers of those that are over: the newest and largest.
    pub(super) fn trim(&mut self, now: i64, mut allowance: usize) {
        self.forget_before(now);
        // After a wrong clock has been corrected, such a minute would take all later counts.
        self.minutes.retain(|minute| minute.number <= now + 1);

        let past = self.minutes.iter_mut().rev().filter(|minute| minute.number < now);
        for requests in past.filter_map(|minute| minute.requests.as_mut()) {
            let callers = &mut requests.callers;
            callers.sort_by_key(|caller| Reverse(caller.counts.requests));
            callers.truncate(allowance.min(MAX_KEPT_CALLERS));
            callers.shrink_to_fit();
            allowance -= callers.len();
        }
    }

    pub(super) const fn total(&self) -> Counts {
        self.total
    }

    /// Returns the number and the counts of each minute.
    pub(super) fn minutes(&self) -> impl Iterator<Item = (i64, Counts)> {
        self.minutes.iter().map(|minute| (minute.number, minute.counts()))
    }

    fn since(&self, first: i64) -> impl Iterator<Item = &Minute> {
        self.minutes.iter().filter(move |minute| minute.number >= first)
    }

    /// Returns the sum of the minute `first` and the later ones.
    pub(super) fn counts_since(&self, first: i64) -> Counts {
        let mut sum = Counts::default();
        for minute in self.since(first) {
            sum.add(&minute.counts());
        }
        sum
    }

    /// Returns the callers of the minute `first` and the later ones, by user.
    pub(super) fn callers_since(&self, first: i64) -> BTreeMap<&str, CallerCounts> {
        let mut sums = BTreeMap::<&str, CallerCounts>::new();
        for caller in self.since(first).flat_map(Minute::callers) {
            sums.entry(caller.user.as_str()).or_default().add(&caller.counts);
        }
        sums
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn add(history: &mut History, minute: i64, user: &str, throttled: u64) {
        let origin = Origin {
            user,
            client: "kubectl",
            request: Some("list pods"),
        };
        let counts = RequestCounts {
            all: 1,
            throttled,
            ..RequestCounts::default()
        };
        history.add_requests(minute, origin, &counts);
    }

    fn numbers(history: &History) -> Vec<i64> {
        history.minutes().map(|(number, _)| number).collect()
    }

    #[test]
    fn only_an_hour_is_kept_and_an_idle_history_becomes_empty() {
        let mut history = History::default();
        for minute in 0..=200 {
            add(&mut history, minute, "ann", 0);
        }
        assert_eq!(numbers(&history), Vec::from_iter(140..=200));
        assert_eq!(history.counts_since(199).requests.all, 2);
        assert_eq!(history.total().requests.all, 201);

        history.trim(260, usize::MAX);
        assert_eq!(numbers(&history), [200]);
        history.trim(261, usize::MAX);
        assert!(history.is_empty());
    }

    #[test]
    fn corrected_clock_is_followed_after_the_next_trim() {
        let mut history = History::default();
        for minute in [10, 50, 11] {
            add(&mut history, minute, "ann", 0);
        }
        assert_eq!(numbers(&history), [10, 50]);

        history.trim(11, usize::MAX);
        add(&mut history, 11, "ann", 0);
        assert_eq!(numbers(&history), [10, 11]);
    }

    #[test]
    fn flood_of_names_neither_grows_the_table_nor_hides_a_large_caller() {
        let mut history = History::default();
        for index in 0..10_000 {
            add(&mut history, 0, &format!("small-{index}"), 0);
            // The large caller begins when the table is already full.
            if index >= 1000 && index % 5 == 0 {
                add(&mut history, 0, "large", 0);
            }
        }

        let mut callers = history.callers_since(0);
        assert_eq!(callers.len(), MAX_OPEN_CALLERS);
        let large = callers.remove("large").unwrap();
        assert!((1750..=1800).contains(&large.requests), "{large:?}");
        assert!(callers.values().all(|small| small.requests == 1));
        assert_eq!(history.counts_since(0).requests.all, 11_800);
    }

    #[test]
    fn allowance_keeps_the_newest_and_largest_callers() {
        // Each of three minutes has eight callers, of which the last is the largest. The last minute is not over.
        for (allowance, expected) in [(100, [5, 5, 8]), (6, [1, 5, 8]), (0, [0, 0, 8])] {
            let mut history = History::default();
            for minute in 0..3 {
                for user in ["a", "b", "c", "d", "e", "f", "g", "large", "large"] {
                    add(&mut history, minute, user, 0);
                }
            }
            history.trim(2, allowance);

            let kept = Vec::from_iter(history.minutes.iter().map(|minute| minute.callers().count()));
            assert_eq!(kept, expected);
            let minutes_with_callers = kept.iter().filter(|count| **count > 0).count() as u64;
            assert_eq!(history.callers_since(0)["large"].requests, 2 * minutes_with_callers);
        }
    }

    #[test]
    fn throttled_request_does_not_make_its_user_known() {
        let mut history = History::default();
        add(&mut history, 0, "ann", 0);
        add(&mut history, 1, "ann", 1);
        add(&mut history, 1, "eve", 1);
        assert_eq!(
            ["ann", "eve", "bob"].map(|user| history.has_served(user)),
            [true, false, false]
        );
    }
}

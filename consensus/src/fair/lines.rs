//! Who waits, and who is next.
//!
//! A thousand writes are under way at a time; the others wait here, each key space in a line of its own, and the lines are served by deficit round
//! robin: each in its turn by so many bytes, so that a space with a thousand writers gets no more of a busy log than one with a single writer.
//! While several spaces write, none may have more than a share of the turns, and the loud ones have one share together.
//!
//! A rate that a space is limited to is kept here as well: a bucket of one second, and who comes later than that is refused.

use super::budget::{Budget, TooFast};
use super::share::Share;
use std::collections::{HashMap, VecDeque};
use std::hash::Hash;
use std::time::Duration;

/// Bytes that a line is served by in its turn.
const QUANTUM: usize = 1024;
/// What a write counts for besides its bytes: an entry costs something however small it is.
const ENTRY: usize = 256;
/// A space that wrote less long ago than that still counts as one that writes.
const RECENT: Duration = Duration::from_secs(10);
/// Spaces that are remembered before those without anything under way are forgotten.
const REMEMBERED: usize = 1024;
/// How long a write waits for its space's rate at most.
const RATE_WAIT: Duration = Duration::from_secs(1);

/// Bounds of the turns.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Limits {
    /// Writes under way.
    pub window: usize,
    /// Writes of one space under way while another writes as well, before it is known how long one takes.
    pub share: usize,
    /// Whether that follows the time that writes take.
    pub adapts: bool,
    /// Writes of one space that wait.
    pub line: usize,
    /// Bytes of them; a single larger write waits alone.
    pub line_bytes: usize,
    /// Bytes of all that wait: beyond them a space has one write in its line.
    pub bytes: usize,
    /// Bytes per second that loud spaces may write together while others write, however the log stalls.
    pub budget: u64,
}

impl Default for Limits {
    fn default() -> Self {
        Self {
            window: 1024,
            share: 64,
            adapts: true,
            line: 8192,
            line_bytes: 16 << 20,
            bytes: 256 << 20,
            budget: 512 << 10,
        }
    }
}

/// One space.
#[derive(Debug)]
struct Flow<T> {
    line: VecDeque<(usize, T)>,
    /// What the line costs.
    bytes: usize,
    deficit: usize,
    /// Whether what it was given in this turn is not used up yet.
    in_turn: bool,
    under_way: usize,
    /// Whether it counts among the loud ones.
    loud: bool,
    /// When its next write fits its rate.
    next: Duration,
}

impl<T> Flow<T> {
    /// Writes under way that count against its share, if the loud ones have so many.
    const fn held(&self, loud_under_way: usize) -> usize {
        if self.loud { loud_under_way } else { self.under_way }
    }
}

/// The lines and who is next. Pure: time is an argument, and a ticket is whatever the caller hands out.
#[derive(Debug)]
pub(crate) struct Lines<K, T> {
    limits: Limits,
    flows: HashMap<K, Flow<T>>,
    /// Spaces with a line, in the order in which they are served.
    round: VecDeque<K>,
    under_way: usize,
    /// Those of loud spaces among them.
    loud_under_way: usize,
    /// What all lines cost.
    bytes: usize,
    /// Spaces that last wanted something, newest first and different.
    recent: [Option<(K, Duration)>; 2],
    share: Share,
    budget: Budget<K>,
}

/// When a write went on, and how many were under way then, itself included.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Went {
    at: Duration,
    company: usize,
}

/// How it stands.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Figures {
    pub(crate) under_way: usize,
    pub(crate) waiting: usize,
    pub(crate) share: usize,
    pub(crate) loud: usize,
    /// Bytes per second of the loud ones together.
    pub(crate) budget: u64,
}

impl<K: Clone + Eq + Hash, T> Lines<K, T> {
    pub(crate) fn new(limits: Limits) -> Self {
        Self {
            share: Share::new(limits.share, limits.window),
            budget: Budget::new(limits.budget),
            limits,
            flows: HashMap::new(),
            round: VecDeque::new(),
            under_way: 0,
            loud_under_way: 0,
            bytes: 0,
            recent: [None, None],
        }
    }

    fn remember(&mut self, now: Duration, key: &K) {
        if self.recent[0].as_ref().is_none_or(|(newest, _)| newest != key) {
            self.recent.swap(0, 1);
        }
        self.recent[0] = Some((key.clone(), now));
    }

    fn note(&mut self, now: Duration, key: &K) -> &mut Flow<T> {
        self.remember(now, key);
        if self.flows.len() >= REMEMBERED && !self.flows.contains_key(key) {
            let used = |flow: &Flow<T>| flow.under_way > 0 || !flow.line.is_empty() || flow.next > now;
            self.flows.retain(|_, flow| used(flow));
        }
        self.flows.entry(key.clone()).or_insert_with(|| Flow {
            line: VecDeque::new(),
            bytes: 0,
            deficit: 0,
            in_turn: false,
            under_way: 0,
            loud: false,
            next: Duration::ZERO,
        })
    }

    /// How long a write must wait for its space's rate; it counts from now on.
    pub(crate) fn pace(&mut self, now: Duration, key: &K, per_second: u32) -> Result<Duration, TooFast> {
        let Some(each) = Duration::from_secs(1).checked_div(per_second) else {
            return Ok(Duration::ZERO);
        };
        let flow = self.note(now, key);
        // What was not used is saved for a second, no longer.
        let next = flow.next.max(now.saturating_sub(RATE_WAIT));
        let wait = next.saturating_sub(now);
        if wait > RATE_WAIT {
            return Err(TooFast);
        }
        flow.next = next + each;
        Ok(wait)
    }

    /// Charges a write to its space's budget, and says how long it must wait for that; `None`: the space is alone, and has none.
    pub(crate) fn charge(
        &mut self,
        now: Duration,
        key: &K,
        bytes: usize,
        patience: Duration,
    ) -> Option<Result<Duration, TooFast>> {
        let (cost, most) = (bytes.saturating_add(ENTRY), (patience, self.limits.line_bytes));
        self.shared(now, key).then(|| self.budget.charge(now, key, cost, most))
    }

    /// A write that was charged is not made.
    pub(crate) fn refund(&mut self, key: &K, bytes: usize) {
        self.budget.refund(key, bytes.saturating_add(ENTRY));
    }

    /// A write that another member proposed is in the log.
    pub(crate) fn saw(&mut self, now: Duration, key: &K, bytes: usize) {
        self.remember(now, key);
        if self.shared(now, key) {
            self.budget.saw(now, key, bytes.saturating_add(ENTRY));
        }
    }

    /// Takes a write in. What comes back may go on; a write that cannot even wait comes back as an error.
    pub(crate) fn enter(&mut self, now: Duration, key: &K, bytes: usize, ticket: T) -> Result<Vec<(K, T)>, T> {
        let (limits, all) = (self.limits, self.bytes);
        let (cost, owes_much) = (bytes.saturating_add(ENTRY), self.budget.is_loud(key));
        let flow = self.note(now, key);
        let full = flow.line.len() >= limits.line
            || flow.bytes.saturating_add(cost) > limits.line_bytes
            || all.saturating_add(cost) > limits.bytes;
        if full && !flow.line.is_empty() {
            return Err(ticket);
        }
        // One that owes little only because its line moves slowly is as loud as before.
        let (first, own) = (flow.line.is_empty(), flow.under_way);
        let loud = owes_much || (flow.loud && !first);
        let was_loud = std::mem::replace(&mut flow.loud, loud);
        flow.line.push_back((cost, ticket));
        flow.bytes += cost;
        self.loud_under_way = self.loud_under_way + usize::from(loud) * own - usize::from(was_loud) * own;
        if first {
            self.round.push_back(key.clone());
        }
        self.bytes += cost;
        Ok(self.serve(now))
    }

    /// A write of `key` that went on then has ended, for whatever reason. What comes back may go on.
    pub(crate) fn end(&mut self, now: Duration, key: &K, went: Went) -> Vec<(K, T)> {
        if self.limits.adapts {
            // The first writes of a burst begin alone, and take as long as the rest of it.
            let (time, company) = (now.saturating_sub(went.at), went.company.max(self.under_way));
            if self.shared(now, key) {
                let own = self.flows.get(key).map_or(1, |flow| flow.held(self.loud_under_way));
                self.share.took(time, company, own);
                if let Some(rest) = self.share.rest() {
                    self.budget.took(now, time, rest);
                }
            } else {
                self.share.took_alone(time, company);
            }
        }
        self.leave(now, key)
    }

    /// A write of `key` that went on does nothing, or nothing more. What comes back may go on.
    pub(crate) fn leave(&mut self, now: Duration, key: &K) -> Vec<(K, T)> {
        if let Some(flow) = self.flows.get_mut(key).filter(|flow| flow.under_way > 0) {
            flow.under_way -= 1;
            self.under_way -= 1;
            self.loud_under_way -= usize::from(flow.loud);
        }
        self.serve(now)
    }

    /// Whether another space than `key` writes.
    fn shared(&self, now: Duration, key: &K) -> bool {
        // Each space is in the round once, so this looks at two of them at most.
        let waits = self.round.iter().any(|other| other != key);
        let recent = |(other, at): &(K, Duration)| other != key && now.saturating_sub(*at) < RECENT;
        waits || self.recent.iter().flatten().any(recent)
    }

    fn serve(&mut self, now: Duration) -> Vec<(K, T)> {
        let mut served = Vec::new();
        // Those without room keep their places in front: else it is always the same one who gets what the loud ones share.
        let mut passed_over = 0;
        while self.under_way < self.limits.window {
            let Some(key) = self.round.remove(passed_over) else {
                break;
            };
            let most = if self.shared(now, &key) {
                self.share.limit()
            } else {
                self.limits.window
            };
            let Some(flow) = self.flows.get_mut(&key) else { continue };
            if flow.held(self.loud_under_way) >= most {
                self.round.insert(passed_over, key);
                passed_over += 1;
                continue;
            }
            if !std::mem::replace(&mut flow.in_turn, true) {
                flow.deficit += QUANTUM;
            }
            while self.under_way < self.limits.window && flow.held(self.loud_under_way) < most {
                let Some((cost, ticket)) = flow.line.pop_front_if(|(cost, _)| *cost <= flow.deficit) else {
                    break;
                };
                flow.deficit -= cost;
                flow.bytes -= cost;
                flow.under_way += 1;
                self.bytes -= cost;
                self.under_way += 1;
                self.loud_under_way += usize::from(flow.loud);
                served.push((key.clone(), ticket));
            }
            match flow.line.front() {
                // Who has no use for its turn saves nothing for later.
                None => {
                    flow.deficit = 0;
                    flow.in_turn = false;
                }
                Some((cost, _)) if *cost > flow.deficit => {
                    flow.in_turn = false;
                    self.round.push_back(key);
                }
                // Its turn goes on when there is room.
                Some(_) => self.round.insert(passed_over, key),
            }
        }
        served
    }

    /// What goes on now goes on in this company.
    pub(crate) fn went(&self, now: Duration) -> Went {
        let company = self.under_way;
        Went { at: now, company }
    }

    pub(crate) fn figures(&mut self, now: Duration) -> Figures {
        let (loud, budget) = self.budget.figures(now);
        Figures {
            under_way: self.under_way,
            waiting: self.waiting(),
            share: self.share.limit(),
            loud,
            budget,
        }
    }

    fn waiting(&self) -> usize {
        self.flows.values().map(|flow| flow.line.len()).sum()
    }
}

#[cfg(test)]
pub(super) mod tests {
    use super::*;
    use proptest::prelude::*;

    const NOW: Duration = Duration::from_secs(100);

    pub(in crate::fair) fn limits(window: usize, share: usize, line: usize) -> Limits {
        Limits {
            window,
            share,
            line,
            ..Limits::default()
        }
    }

    #[test]
    fn alone_a_space_has_the_whole_window_and_beside_another_its_share() {
        let mut lines = Lines::new(limits(10, 3, 100));
        let went: usize = (0..20).map(|n| lines.enter(NOW, &'a', 10, n).unwrap().len()).sum();
        assert_eq!(went, 10);
        let mut lines = Lines::new(limits(10, 3, 100));
        assert_eq!(lines.enter(NOW, &'b', 10, 0).unwrap(), [('b', 0)]);
        assert!(lines.leave(NOW, &'b').is_empty());
        let went: usize = (1..20).map(|n| lines.enter(NOW, &'a', 10, n).unwrap().len()).sum();
        assert_eq!(went, 3, "another wrote a moment ago");
        let later = NOW + RECENT;
        assert_eq!(lines.enter(later, &'a', 10, 99).unwrap().len(), 7, "it has stopped");
    }

    /// Else the first writes of a loud one would be the measure, which come all at once.
    #[test]
    fn what_a_write_takes_at_rest_is_learned_while_nobody_else_writes() {
        let millis = Duration::from_millis;
        let mut lines = Lines::new(Limits::default());
        for n in 0..100 {
            let now = NOW + millis(10 * n);
            assert_eq!(lines.enter(now, &'a', 10, n).unwrap().len(), 1);
            let went = lines.went(now);
            lines.end(now + millis(1), &'a', went);
        }
        let now = NOW + millis(1000);
        let loud: Vec<Went> = (0..64)
            .map(|n| {
                assert_eq!(lines.enter(now, &'b', 10, n).unwrap().len(), 1);
                lines.went(now)
            })
            .collect();
        for went in loud {
            lines.end(now + millis(10), &'b', went);
        }
        assert!(lines.share.limit() <= 32, "{}", lines.share.limit());
    }

    #[test]
    fn the_first_writes_of_a_burst_are_not_the_measure() {
        let (mut lines, mut now) = (Lines::new(Limits::default()), NOW);
        let mut at_once = |key: char, writes: usize, millis: u64| {
            let enter = |n| {
                lines.enter(now, &key, 10, n).unwrap();
                lines.went(now)
            };
            let all: Vec<Went> = (0..writes).map(enter).collect();
            now += Duration::from_millis(millis);
            for went in all {
                lines.end(now, &key, went);
            }
        };
        (0..100).for_each(|_| at_once('a', 1, 1));
        (0..400).for_each(|_| at_once('a', 64, 10));
        // Another comes, and writes take five times what they take at rest.
        at_once('b', 32, 5);
        assert!(lines.share.limit() <= 32, "{}", lines.share.limit());
    }

    #[test]
    fn a_space_that_writes_through_another_member_is_company() {
        let mut lines = Lines::new(limits(10, 3, 100));
        lines.saw(NOW, &'a', 10);
        assert_eq!(lines.charge(NOW, &'a', 10, RECENT), None, "it is the same one");
        lines.saw(NOW, &'b', 10);
        let went: usize = (0..20).map(|n| lines.enter(NOW, &'a', 10, n).unwrap().len()).sum();
        assert_eq!(went, 3);
    }

    /// `q` has a line as well, which must not decide whose turn it is among the others.
    #[test]
    fn loud_spaces_have_one_share_together_and_take_turns() {
        let mut lines = Lines::new(limits(100, 2, 1000));
        let mut under_way = VecDeque::new();
        lines.saw(NOW, &'q', 10);
        for key in ['a', 'b', 'c'] {
            lines.saw(NOW, &key, 1 << 20);
        }
        for key in ['a', 'b', 'q', 'c'].into_iter().flat_map(|key| [key; 500]) {
            under_way.extend(lines.enter(NOW, &key, 256, ()).unwrap());
        }
        assert_eq!(String::from_iter(under_way.iter().map(|(key, ())| key)), "aaqq");
        let mut turns = HashMap::<char, usize>::new();
        for _ in 0..600 {
            let (key, ()) = under_way.pop_front().unwrap();
            *turns.entry(key).or_default() += 1;
            under_way.extend(lines.leave(NOW, &key));
            assert_eq!((lines.under_way, lines.loud_under_way), (4, 2));
        }
        assert!(
            ['a', 'b', 'c'].iter().all(|key| turns[key].abs_diff(100) <= 4),
            "{turns:?}"
        );
    }

    #[test]
    fn a_full_line_refuses_its_own_space_only() {
        let mut lines = Lines::new(limits(1, 1, 2));
        assert_eq!(lines.enter(NOW, &'a', 10, 0).unwrap(), [('a', 0)]);
        for n in 1..3 {
            assert!(lines.enter(NOW, &'a', 10, n).unwrap().is_empty());
        }
        assert_eq!(lines.enter(NOW, &'a', 10, 3), Err(3));
        assert_eq!(lines.enter(NOW, &'b', 10, 4), Ok(vec![]));
        let next: Vec<_> = (0..3).flat_map(|_| lines.leave(NOW, &'a')).collect();
        assert_eq!(next, [('a', 1), ('a', 2), ('b', 4)]);
    }

    #[test]
    fn lines_are_bounded_in_bytes_and_an_empty_one_takes_a_write_nevertheless() {
        let mut lines = Lines::new(Limits {
            line_bytes: 3000,
            bytes: 4000,
            ..limits(1, 1, 100)
        });
        let mut enter = |key: char, bytes: usize| lines.enter(NOW, &key, bytes, ()).map(|served| served.len());
        assert_eq!(enter('a', 1000), Ok(1));
        assert_eq!(enter('a', 9000), Ok(0), "larger than a line, but alone");
        assert_eq!(enter('a', 0), Err(()));
        assert_eq!(enter('b', 1000), Ok(0), "all lines are full, but this one is empty");
        assert_eq!(enter('b', 0), Err(()));
        // They go on, so there is room: in a line, and in all of them.
        let mut last = 'a';
        while lines.waiting() > 0 {
            let served = lines.leave(NOW, &last);
            assert_eq!(served.len(), 1);
            last = served[0].0;
        }
        let mut enter = |key: char, bytes: usize| lines.enter(NOW, &key, bytes, ()).map(|served| served.len());
        assert_eq!((enter('a', 1000), enter('a', 1000)), (Ok(0), Ok(0)));
        assert_eq!(enter('a', 1000), Err(()), "its line is full");
        assert_eq!(enter('b', 1000), Ok(0));
        assert_eq!(enter('b', 0), Err(()), "all lines are full");
    }

    #[test]
    fn a_rate_saves_a_second_and_lets_wait_a_second() {
        let mut lines: Lines<char, ()> = Lines::new(Limits::default());
        let mut waits = Vec::new();
        while let Ok(wait) = lines.pace(NOW, &'a', 10) {
            waits.push(wait);
            assert!(waits.len() < 100);
        }
        assert_eq!(
            waits.iter().filter(|wait| wait.is_zero()).count(),
            11,
            "a second's worth and the first"
        );
        assert_eq!(waits.len(), 21);
        assert_eq!(waits.last(), Some(&Duration::from_secs(1)));
        assert_eq!(lines.pace(NOW, &'b', 10), Ok(Duration::ZERO), "another space");
        assert_eq!(
            lines.pace(NOW + Duration::from_millis(100), &'a', 10),
            Ok(Duration::from_secs(1))
        );
        assert_eq!(lines.pace(NOW, &'c', 0), Ok(Duration::ZERO));
    }

    #[test]
    fn spaces_that_are_gone_are_forgotten() {
        let mut lines = Lines::new(Limits::default());
        for n in 0..10 * REMEMBERED {
            assert_eq!(lines.enter(NOW, &n, 1, ()).unwrap().len(), 1);
            lines.leave(NOW, &n);
        }
        assert!(lines.flows.len() <= REMEMBERED);
    }

    #[derive(Clone, Debug)]
    enum Step {
        Enter(u8, usize),
        /// The one that went on so many ago ends.
        Leave(usize),
        Later(u64),
        /// It has written much through another member.
        Loud(u8),
    }

    fn step() -> impl Strategy<Value = Step> {
        prop_oneof![
            4 => (0..4_u8, 0..20_000_usize).prop_map(|(key, bytes)| Step::Enter(key, bytes)),
            3 => (0..20_usize).prop_map(Step::Leave),
            1 => (0..2_000_u64).prop_map(Step::Later),
            1 => (0..2_u8).prop_map(Step::Loud),
        ]
    }

    proptest! {
        /// Nothing is lost or doubled, each line keeps its order, the bounds hold, and nobody waits while there is room.
        #[test]
        fn every_ticket_goes_on_once(steps in prop::collection::vec(step(), 1..300)) {
            let bounds = limits(6, 3, 8);
            let mut lines = Lines::new(bounds);
            let (mut now, mut number) = (NOW, 0);
            let (mut under_way, mut waiting): (Vec<u8>, Vec<VecDeque<usize>>) = (Vec::new(), vec![VecDeque::new(); 4]);
            let drain = (0..2_000).map(|_| Step::Leave(0));
            for step in steps.into_iter().chain(drain) {
                let served = match step {
                    Step::Enter(key, bytes) => {
                        number += 1;
                        match lines.enter(now, &key, bytes, number) {
                            Ok(served) => {
                                waiting[usize::from(key)].push_back(number);
                                served
                            }
                            Err(ticket) => {
                                prop_assert_eq!(ticket, number);
                                prop_assert_eq!(waiting[usize::from(key)].len(), bounds.line);
                                Vec::new()
                            }
                        }
                    }
                    Step::Leave(_) if under_way.is_empty() => Vec::new(),
                    Step::Leave(at) => {
                        let key = under_way.remove(at % under_way.len());
                        lines.leave(now, &key)
                    }
                    Step::Later(millis) => {
                        now += Duration::from_millis(millis);
                        Vec::new()
                    }
                    Step::Loud(key) => {
                        lines.saw(now, &key, 100_000);
                        Vec::new()
                    }
                };
                for (key, ticket) in served {
                    prop_assert_eq!(waiting[usize::from(key)].pop_front(), Some(ticket));
                    under_way.push(key);
                }
                prop_assert!(under_way.len() <= bounds.window);
                prop_assert_eq!(lines.under_way, under_way.len());
                prop_assert_eq!(lines.waiting(), waiting.iter().map(VecDeque::len).sum::<usize>());
                prop_assert_eq!(lines.bytes, lines.flows.values().map(|flow| flow.bytes).sum::<usize>());
                prop_assert_eq!(lines.bytes == 0, lines.waiting() == 0);
                let loud = |key: &u8| lines.flows[key].loud;
                prop_assert_eq!(lines.loud_under_way, under_way.iter().filter(|key| loud(key)).count());
                let together = |one: &u8, other: &u8| one == other || (loud(one) && loud(other));
                let idle = |key: &u8| under_way.iter().filter(|one| together(one, key)).count() < bounds.share;
                let blocked = (0..4_u8).any(|key| !waiting[usize::from(key)].is_empty() && idle(&key));
                prop_assert!(!blocked || under_way.len() == bounds.window, "one waits although there is room");
            }
            prop_assert!(under_way.is_empty() && waiting.iter().all(VecDeque::is_empty));
        }

        /// Two spaces that always have something to write get the same bytes, whatever their sizes and numbers.
        #[test]
        fn bytes_are_shared_evenly(small in 1..200_usize, large in 200..12_000_usize, window in 1..20_usize) {
            let mut lines = Lines::new(limits(window, window, 1_000));
            let mut under_way: VecDeque<(char, usize)> = VecDeque::new();
            for _ in 0..500 {
                for (key, bytes) in [('s', small), ('l', large)] {
                    under_way.extend(lines.enter(NOW, &key, bytes, bytes).unwrap());
                }
            }
            // Until then one of them was alone with the window.
            let alone = under_way.len();
            let mut got = HashMap::from([('s', 0), ('l', 0)]);
            for _ in 0..(alone + 150) {
                let Some((key, _)) = under_way.pop_front() else { break };
                for (key, bytes) in lines.leave(NOW, &key) {
                    *got.get_mut(&key).unwrap() += bytes + ENTRY;
                    under_way.push_back((key, bytes));
                }
            }
            let (s, l): (usize, usize) = (got[&'s'], got[&'l']);
            let slack = 2 * (large + ENTRY).max(QUANTUM) + QUANTUM;
            prop_assert!(s.abs_diff(l) <= slack, "{} and {} bytes, {} apart at most", s, l, slack);
        }
    }
}

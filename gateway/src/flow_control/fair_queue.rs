//! Fair queueing, so that a flood of requests from one user does not delay others. See
//! docs/design/fair-shares.md.
//!
//! The requests of one user form a flow. A flow with no request in flight never waits. Otherwise the flow with the
//! lowest cost in flight goes first, and each flow is FIFO.
//!
//! This module does no I/O: queued items are plain values, and the time is an argument.

use std::collections::{HashMap, VecDeque};
use std::time::Duration;

/// Time for which a flow still counts as active after its last request.
const FLOW_IDLE_TIMEOUT: Duration = Duration::from_secs(1);

/// Outcome of admitting a request.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum Admission<T> {
    /// The request may run now.
    Dispatched(T),
    /// The request is queued. A later `finish` or `set_limit` call returns it.
    Queued,
    /// The flow has reached its request limit.
    Rejected(T),
}

#[derive(Debug)]
struct QueuedRequest<T> {
    cost: usize,
    item: T,
}

#[derive(Debug)]
struct Flow<T> {
    /// Total cost of the requests in flight.
    in_flight: usize,
    /// Number of requests in flight or queued.
    requests: usize,
    queue: VecDeque<QueuedRequest<T>>,
    /// Sequence number of the flow's last dispatch. Breaks ties between flows.
    last_dispatch: u64,
    last_active: Duration,
}

/// Fair queue over all flows.
#[derive(Debug)]
pub(crate) struct FairQueue<T> {
    flows: HashMap<String, Flow<T>>,
    /// Total cost of all requests in flight.
    in_flight: usize,
    limit: usize,
    max_per_flow: usize,
    dispatches: u64,
}

impl<T> FairQueue<T> {
    /// Creates a queue that runs requests with a total cost of up to `limit`. Each flow may have `max_per_flow`
    /// requests in flight or queued.
    pub(crate) fn new(limit: usize, max_per_flow: usize) -> Self {
        Self {
            flows: HashMap::new(),
            in_flight: 0,
            limit,
            max_per_flow: max_per_flow.max(1),
            dispatches: 0,
        }
    }

    /// Returns the total cost of the requests in flight.
    pub(crate) const fn in_flight(&self) -> usize {
        self.in_flight
    }

    /// Dispatches, queues or rejects a request of the flow `name`.
    pub(crate) fn admit(&mut self, name: &str, cost: usize, item: T, now: Duration) -> Admission<T> {
        if !self.flows.contains_key(name) {
            let flow = Flow {
                in_flight: 0,
                requests: 0,
                queue: VecDeque::new(),
                last_dispatch: 0,
                last_active: now,
            };
            self.flows.insert(name.to_owned(), flow);
        }
        let Some(flow) = self.flows.get_mut(name) else {
            return Admission::Rejected(item);
        };

        flow.last_active = now;
        if flow.requests >= self.max_per_flow {
            return Admission::Rejected(item);
        }
        flow.requests += 1;

        let fits = flow.queue.is_empty() && self.in_flight + cost <= self.limit;
        if flow.in_flight > 0 && !fits {
            flow.queue.push_back(QueuedRequest { cost, item });
            return Admission::Queued;
        }

        self.dispatches += 1;
        flow.last_dispatch = self.dispatches;
        flow.in_flight += cost;
        self.in_flight += cost;
        Admission::Dispatched(item)
    }

    /// Finishes a request. Returns the queued requests that may now run, with their flows and costs.
    pub(crate) fn finish(&mut self, name: &str, cost: usize, now: Duration) -> Vec<(String, usize, T)> {
        if let Some(flow) = self.flows.get_mut(name) {
            flow.in_flight = flow.in_flight.saturating_sub(cost);
            flow.requests = flow.requests.saturating_sub(1);
            flow.last_active = now;
            self.in_flight = self.in_flight.saturating_sub(cost);
        }
        self.dispatch()
    }

    /// Sets the concurrency limit. Returns the queued requests that may now run.
    pub(crate) fn set_limit(&mut self, limit: usize) -> Vec<(String, usize, T)> {
        self.limit = limit;
        self.dispatch()
    }

    /// Returns true if more than one flow was active recently. Removes idle flows.
    pub(crate) fn is_shared(&mut self, now: Duration) -> bool {
        self.flows
            .retain(|_, flow| flow.requests > 0 || now.saturating_sub(flow.last_active) < FLOW_IDLE_TIMEOUT);
        self.flows.len() > 1
    }

    fn dispatch(&mut self) -> Vec<(String, usize, T)> {
        let mut dispatched = Vec::new();
        loop {
            let backlogged = self.flows.iter_mut().filter(|(_, flow)| !flow.queue.is_empty());
            let Some((name, flow)) = backlogged.min_by_key(|(_, flow)| (flow.in_flight, flow.last_dispatch)) else {
                return dispatched;
            };
            let cost = flow.queue.front().map_or(0, |first| first.cost);
            if flow.in_flight > 0 && self.in_flight + cost > self.limit {
                return dispatched;
            }
            let Some(QueuedRequest { cost, item }) = flow.queue.pop_front() else {
                return dispatched;
            };
            self.dispatches += 1;
            flow.last_dispatch = self.dispatches;
            flow.in_flight += cost;
            self.in_flight += cost;
            dispatched.push((name.clone(), cost, item));
        }
    }
}

/// Adaptive concurrency limit, driven by task scheduling delay. It grows to its maximum while tasks are scheduled
/// promptly.
#[derive(Debug)]
pub(crate) struct ConcurrencyLimit {
    current: usize,
    max: usize,
}

/// Lowest limit. Below it, CPUs would idle while requests wait for the disk or for other servers.
const MIN_LIMIT: usize = 4;
/// Scheduling delay above which the server counts as overloaded.
const MAX_SCHEDULING_DELAY: Duration = Duration::from_micros(300);

impl ConcurrencyLimit {
    pub(crate) const fn new(max: usize) -> Self {
        Self { current: max, max }
    }

    /// Updates and returns the limit, given a measured scheduling `delay` and the cost in flight. The limit shrinks
    /// only while several users share the server; a single user may use all of it.
    pub(crate) fn observe(&mut self, delay: Duration, in_flight: usize, is_shared: bool) -> usize {
        self.current = if !is_shared {
            self.max
        } else if delay > MAX_SCHEDULING_DELAY {
            (self.current.min(in_flight) * 3 / 4).max(MIN_LIMIT).min(self.max)
        } else {
            (self.current + 1 + self.current / 8).min(self.max)
        };
        self.current
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    const NOW: Duration = Duration::ZERO;

    #[test]
    fn light_flow_is_served_before_a_flood() {
        let mut queue = FairQueue::new(4, 100);
        for n in 0..50 {
            let admission = queue.admit("flood", 1, n, NOW);
            assert_eq!(
                admission,
                if n < 4 {
                    Admission::Dispatched(n)
                } else {
                    Admission::Queued
                }
            );
        }
        assert_eq!(queue.admit("quiet", 1, 100, NOW), Admission::Dispatched(100));
        assert_eq!(queue.admit("quiet", 1, 101, NOW), Admission::Queued);
        // The first completion frees nothing, because the queue is one over its limit. The second goes to the flow with
        // less in flight.
        assert!(queue.finish("flood", 1, NOW).is_empty());
        assert_eq!(queue.finish("flood", 1, NOW), [("quiet".to_owned(), 1, 101)]);
        assert_eq!(queue.finish("flood", 1, NOW), [("flood".to_owned(), 1, 4)]);
    }

    #[test]
    fn each_flow_has_its_own_request_limit() {
        let mut queue = FairQueue::new(1, 2);
        assert_eq!(queue.admit("a", 1, 1, NOW), Admission::Dispatched(1));
        assert_eq!(queue.admit("a", 1, 2, NOW), Admission::Queued);
        assert_eq!(queue.admit("a", 1, 3, NOW), Admission::Rejected(3));
        assert_eq!(queue.admit("b", 1, 4, NOW), Admission::Dispatched(4));
        assert_eq!(queue.finish("a", 1, NOW), [("a".to_owned(), 1, 2)]);
        assert_eq!(queue.admit("a", 1, 5, NOW), Admission::Queued);
    }

    #[test]
    fn idle_flows_are_removed() {
        let mut queue = FairQueue::new(1, 2);
        assert!(!queue.is_shared(NOW));
        for name in ["a", "b"] {
            assert_eq!(queue.admit(name, 1, (), NOW), Admission::Dispatched(()));
            assert!(queue.finish(name, 1, NOW).is_empty());
        }
        assert!(queue.is_shared(FLOW_IDLE_TIMEOUT / 2));
        assert!(!queue.is_shared(FLOW_IDLE_TIMEOUT * 2) && queue.flows.is_empty());
    }

    #[test]
    fn limit_shrinks_only_on_a_shared_overloaded_server() {
        let mut limit = ConcurrencyLimit::new(1000);
        let late = MAX_SCHEDULING_DELAY * 2;
        let soon = MAX_SCHEDULING_DELAY / 2;
        assert_eq!(
            limit.observe(late, 128, false),
            1000,
            "the limit must not shrink for a single flow"
        );
        assert_eq!(limit.observe(late, 128, true), 96);
        for _ in 0..20 {
            limit.observe(late, 96, true);
        }
        assert_eq!(limit.current, MIN_LIMIT);
        assert_eq!(limit.observe(soon, 4, true), 5);
        for _ in 0..60 {
            limit.observe(soon, 8, true);
        }
        assert_eq!(limit.current, 1000);
    }

    #[derive(Clone, Debug)]
    enum Step {
        Admit(u8, usize),
        Finish(usize),
        SetLimit(usize),
    }

    fn step() -> impl Strategy<Value = Step> {
        prop_oneof![
            (0..4_u8, 1..4_usize).prop_map(|(flow, cost)| Step::Admit(flow, cost)),
            any::<usize>().prop_map(Step::Finish),
            (1..8_usize).prop_map(Step::SetLimit),
        ]
    }

    proptest! {
        #[test]
        fn no_flow_waits_while_idle_and_every_request_is_dispatched(steps in prop::collection::vec(step(), 0..200)) {
            let mut queue = FairQueue::new(4, 20);
            let mut busy = Vec::new();
            let mut last = HashMap::new();
            let mut waiting = 0_usize;
            let mut number = 0_u32;
            let run = |dispatched: Vec<(String, usize, u32)>, busy: &mut Vec<(String, usize)>, last: &mut HashMap<String, u32>| {
                let count = dispatched.len();
                for (name, cost, item) in dispatched {
                    // Each flow is FIFO.
                    assert!(last.insert(name.clone(), item).is_none_or(|before| before < item));
                    busy.push((name, cost));
                }
                count
            };
            for step in steps {
                match step {
                    Step::Admit(flow, cost) => {
                        number += 1;
                        let name = flow.to_string();
                        match queue.admit(&name, cost, number, NOW) {
                            Admission::Dispatched(item) => { run(vec![(name, cost, item)], &mut busy, &mut last); }
                            Admission::Queued => waiting += 1,
                            Admission::Rejected(_) => prop_assert_eq!(queue.flows[&name].requests, 20),
                        }
                    }
                    Step::Finish(n) if !busy.is_empty() => {
                        let (name, cost) = busy.swap_remove(n % busy.len());
                        waiting -= run(queue.finish(&name, cost, NOW), &mut busy, &mut last);
                    }
                    Step::Finish(_) => {}
                    Step::SetLimit(limit) => waiting -= run(queue.set_limit(limit), &mut busy, &mut last),
                }
                prop_assert_eq!(queue.in_flight, busy.iter().map(|(_, cost)| cost).sum::<usize>());
                for flow in queue.flows.values().filter(|flow| !flow.queue.is_empty()) {
                    prop_assert!(flow.in_flight > 0, "a flow is queued with nothing in flight");
                }
            }
            while let Some((name, cost)) = busy.pop() {
                waiting -= run(queue.finish(&name, cost, NOW), &mut busy, &mut last);
            }
            prop_assert_eq!((waiting, queue.in_flight), (0, 0));
        }
    }
}

//! Backtracking search for a linearization.

use super::{History, Model, Operation};
use std::collections::HashSet;
use std::fmt::Write as _;
use std::time::Duration;

/// Number of steps after which the search gives up. Histories of a few thousand operations need far fewer.
const MAX_STEPS: usize = 20_000_000;
/// Number of linearized operations that are shown before the point of failure.
const CONTEXT_OPERATIONS: usize = 12;

/// Result of a linearizability check.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum CheckResult {
    /// The history is linearizable.
    Linearizable,
    /// The history is not linearizable. The text shows the longest partial linearization and why it cannot be extended.
    Violation(String),
    /// The search reached its step limit.
    Unknown,
}

/// The call or return of an operation.
#[derive(Clone, Copy, Debug)]
struct Event {
    operation: usize,
    is_return: bool,
}

/// Doubly linked list of events in time order. Operations are lifted out and restored in reverse order. Index 0 is a
/// sentinel head.
struct EventList {
    events: Vec<Event>,
    next: Vec<usize>,
    previous: Vec<usize>,
    /// The positions of each operation's events.
    positions: Vec<Positions>,
}

/// The indexes of the call and of the return of one operation in [`EventList::events`].
#[derive(Clone, Copy, Default)]
struct Positions {
    begin: usize,
    end: usize,
}

/// Null link.
const NIL: usize = usize::MAX;

impl EventList {
    fn new(operations: &[Operation]) -> Self {
        let mut events = Vec::with_capacity(2 * operations.len());
        for (index, operation) in operations.iter().enumerate() {
            let end = operation.completion.as_ref().map_or(Duration::MAX, |(time, _)| *time);
            events.push((
                operation.call_time,
                Event {
                    operation: index,
                    is_return: false,
                },
            ));
            events.push((
                end,
                Event {
                    operation: index,
                    is_return: true,
                },
            ));
        }
        // At equal times, a call sorts before a return. This treats the operations as concurrent, which allows more
        // orders.
        events.sort_unstable_by_key(|(time, event)| (*time, event.is_return, event.operation));

        let mut positions = vec![Positions::default(); operations.len()];
        for (index, (_, event)) in (1..).zip(&events) {
            if event.is_return {
                positions[event.operation].end = index;
            } else {
                positions[event.operation].begin = index;
            }
        }

        let head = Event {
            operation: NIL,
            is_return: false,
        };
        let count = events.len();
        let rest = events.into_iter().map(|(_, event)| event);
        Self {
            events: std::iter::once(head).chain(rest).collect(),
            next: (1..=count).chain([NIL]).collect(),
            previous: std::iter::once(NIL).chain(0..count).collect(),
            positions,
        }
    }

    fn lift(&mut self, operation: usize) {
        let Positions { begin, end } = self.positions[operation];
        for index in [begin, end] {
            let before = self.previous[index];
            let after = self.next[index];
            self.next[before] = after;
            if after != NIL {
                self.previous[after] = before;
            }
        }
    }

    fn unlift(&mut self, operation: usize) {
        let Positions { begin, end } = self.positions[operation];
        for index in [end, begin] {
            let before = self.previous[index];
            let after = self.next[index];
            self.next[before] = index;
            if after != NIL {
                self.previous[after] = index;
            }
        }
    }

    /// Returns the operations that can be linearized next: those that were called before any remaining operation
    /// returned.
    fn candidates(&self) -> impl Iterator<Item = usize> + '_ {
        let after = |index: usize| Some(self.next[index]).filter(|next| *next != NIL);
        let events = std::iter::successors(after(0), move |index| after(*index)).map(|index| self.events[index]);
        events.take_while(|event| !event.is_return).map(|event| event.operation)
    }
}

/// Bit set of linearized operations.
#[derive(Clone, PartialEq, Eq, Hash)]
struct LinearizedSet(Vec<u64>);

impl LinearizedSet {
    fn flip(&mut self, operation: usize) {
        self.0[operation / 64] ^= 1 << (operation % 64);
    }
}

struct Search<'a> {
    operations: &'a [Operation],
    event_list: EventList,
    state: Model,
    linearized: LinearizedSet,
    /// Linearized operations, each with the model state before it.
    order: Vec<(usize, Model)>,
    /// Number of completed operations that are not linearized yet.
    remaining: usize,
    visited: HashSet<(LinearizedSet, Model)>,
    /// True if a candidate operation observed the current revision or an earlier one. Revisions only grow, so no
    /// indeterminate write can be linearized before it.
    pinned: bool,
    /// The longest partial linearization so far.
    best_order: Vec<usize>,
    /// The state after it.
    best_state: Model,
}

/// Checks whether `history` is linearizable.
pub fn check(history: &History) -> CheckResult {
    // An indeterminate read constrains nothing.
    let relevant = |operation: &&Operation| operation.completion.is_some() || operation.input.is_write();
    let operations: Vec<Operation> = history.operations.iter().filter(relevant).cloned().collect();
    let mut search = Search {
        event_list: EventList::new(&operations),
        state: history.initial_state.clone(),
        linearized: LinearizedSet(vec![0; operations.len().div_ceil(64)]),
        order: Vec::new(),
        remaining: operations
            .iter()
            .filter(|operation| operation.completion.is_some())
            .count(),
        visited: HashSet::new(),
        pinned: false,
        best_order: Vec::new(),
        best_state: history.initial_state.clone(),
        operations: &operations,
    };
    search.update_pinned();
    search.run()
}

impl Search<'_> {
    fn run(mut self) -> CheckResult {
        let mut cursor = self.event_list.next[0];
        for _ in 0..MAX_STEPS {
            if self.remaining == 0 {
                return CheckResult::Linearizable;
            }
            let event = self.event_list.events[cursor];
            if event.is_return {
                // This operation returned before being linearized, so an earlier choice was wrong. Backtrack.
                let Some((operation, state)) = self.order.pop() else {
                    return CheckResult::Violation(self.explain());
                };
                self.undo(operation, state);
                cursor = self.event_list.next[self.event_list.positions[operation].begin];
            } else if self.try_linearize(event.operation) {
                cursor = self.event_list.next[0];
            } else {
                cursor = self.event_list.next[cursor];
            }
        }
        CheckResult::Unknown
    }

    /// Linearizes an operation next, if the model agrees with its output and the resulting configuration is new.
    fn try_linearize(&mut self, operation: usize) -> bool {
        if self.pinned && self.operations[operation].completion.is_none() {
            return false;
        }

        let mut state = self.state.clone();
        let output = state.step(&self.operations[operation].input);
        let completion = self.operations[operation].completion.as_ref();
        // An indeterminate operation that changes nothing is equivalent to one that never took effect.
        let matches = completion.map_or(output.changed, |(_, observed)| *observed == output);
        if !matches {
            return false;
        }

        self.linearized.flip(operation);
        if !self.visited.insert((self.linearized.clone(), state.clone())) {
            self.linearized.flip(operation);
            return false;
        }

        self.event_list.lift(operation);
        if completion.is_some() {
            self.remaining -= 1;
        }
        self.order.push((operation, std::mem::replace(&mut self.state, state)));

        if self.order.len() > self.best_order.len() {
            self.best_order = self.order.iter().map(|(operation, _)| *operation).collect();
            self.best_state = self.state.clone();
        }
        self.update_pinned();
        true
    }

    fn undo(&mut self, operation: usize, state: Model) {
        self.event_list.unlift(operation);
        self.linearized.flip(operation);
        if self.operations[operation].completion.is_some() {
            self.remaining += 1;
        }
        self.state = state;
        self.update_pinned();
    }

    fn update_pinned(&mut self) {
        let candidates = self.event_list.candidates();
        let mut outputs = candidates.filter_map(|operation| self.operations[operation].completion.as_ref());
        self.pinned = outputs.any(|(_, output)| output.revision - i64::from(output.changed) <= self.state.revision);
    }

    fn explain(mut self) -> String {
        let order = std::mem::take(&mut self.best_order);
        let state = std::mem::take(&mut self.best_state);
        for operation in &order {
            self.event_list.lift(*operation);
        }

        let mut text = format!(
            "not linearizable: of {} operations, {} can be linearized; the last of them are:\n",
            self.operations.len(),
            order.len()
        );
        // Writing to a string cannot fail.
        for operation in &order[order.len().saturating_sub(CONTEXT_OPERATIONS)..] {
            writeln!(text, "  {}", self.operations[*operation]).ok();
        }

        writeln!(
            text,
            "the store is then at {state}\nand none of these operations can be next:"
        )
        .ok();
        for operation in self.event_list.candidates() {
            let operation = &self.operations[operation];
            writeln!(text, "  {operation}").ok();
            if operation.completion.is_some() {
                let output = state.clone().step(&operation.input);
                writeln!(text, "      the model would return: {output}").ok();
            }
        }
        text
    }
}

#[cfg(test)]
#[path = "search_tests.rs"]
mod tests;

//! Linearizability checker for store histories.
//!
//! A [`History`] records each operation with its input, output, and call and return times. [`check`] searches for a
//! linearization: a total order that respects real time and in which the sequential [`Model`] produces the same
//! outputs. An indeterminate operation may take effect at any time after its call, or never.
//!
//! The search is that of Wing and Gong ("Testing and verifying concurrent objects", 1993). Like Lowe ("Testing for
//! linearizability", 2017), it caches visited pairs of linearized operations and model state.
//!
//! The store's revisions are part of the model. This prunes the search, and a wrong revision is detected like any other
//! violation.

mod client;
mod search;
mod state;

pub use client::{Generator, HistoryClients, execute_on_store};
pub use search::{CheckResult, check};
pub use state::{Model, OpInput, OpOutput, VersionedValue};

use std::fmt;
use std::time::Duration;

/// One operation of a history.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Operation {
    /// Index of the client that invoked it.
    pub client: usize,
    /// Index of the member that it was sent to.
    pub member: usize,
    /// The request.
    pub input: OpInput,
    /// Call time, relative to the start of the history.
    pub call_time: Duration,
    /// Return time and response. `None` if the outcome is indeterminate.
    pub completion: Option<(Duration, OpOutput)>,
}

impl fmt::Display for Operation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let seconds = |time: Duration| format!("{:.6}", time.as_secs_f64());
        let from = seconds(self.call_time);
        let (until, output) = match &self.completion {
            Some((time, output)) => (seconds(*time), output.to_string()),
            None => ("?".to_owned(), "indeterminate".to_owned()),
        };

        let Self {
            client, member, input, ..
        } = self;
        write!(
            f,
            "{from:>10} to {until:>10}  client {client} at member {member}: {input:<44} -> {output}"
        )
    }
}

/// A history of concurrent operations.
#[derive(Clone, Debug, Default)]
pub struct History {
    /// State of the store before the first operation.
    pub initial_state: Model,
    /// The operations, in any order.
    pub operations: Vec<Operation>,
}

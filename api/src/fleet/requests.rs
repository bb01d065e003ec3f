//! Numbered requests from the management group to the region that writes an object's status
//! (docs/design/autonomy.md#requests).

use crate::meta::is_default;
use serde::{Deserialize, Serialize};

/// A request to change the status of an object.
pub trait Request {
    /// Returns true if this request makes `earlier` pointless. That must hold for two requests of one kind, because it
    /// bounds the number of those that wait.
    fn supersedes(&self, earlier: &Self) -> bool;
}

/// A request and its position in the order in which the management group has accepted them.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
struct Numbered<R> {
    number: u64,
    request: R,
}

/// The requests for one object. Only the management group adds requests, and only the region answers them.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Requests<R> {
    /// Number of the last request that the region has carried out or rejected.
    #[serde(default, skip_serializing_if = "is_default")]
    answered: u64,
    /// The later requests, oldest first. The region stores none.
    #[serde(default = "Vec::new", skip_serializing_if = "Vec::is_empty")]
    pending: Vec<Numbered<R>>,
}

impl<R> Default for Requests<R> {
    fn default() -> Self {
        Self {
            answered: 0,
            pending: Vec::new(),
        }
    }
}

impl<R: Request> Requests<R> {
    /// Adds a request, and removes those that it supersedes.
    pub fn push(&mut self, request: R) {
        let number = self.last_number().saturating_add(1);
        self.pending.retain(|earlier| !request.supersedes(&earlier.request));
        self.pending.push(Numbered { number, request });
    }

    /// Returns true while a request waits for the region. The status then shows its expected effect.
    pub const fn is_pending(&self) -> bool {
        !self.pending.is_empty()
    }

    /// Iterates over the requests that wait for the region, oldest first.
    pub fn pending(&self) -> impl Iterator<Item = &R> {
        self.pending.iter().map(|pending| &pending.request)
    }

    /// Iterates over the requests that `region` has not answered, oldest first.
    pub fn unanswered_by(&self, region: &Self) -> impl Iterator<Item = &R> + use<'_, R> {
        let answered = region.answered;
        let later = self.pending.iter().filter(move |pending| pending.number > answered);
        later.map(|pending| &pending.request)
    }

    /// Marks all requests as answered.
    pub fn settle(&mut self) {
        self.answered = self.last_number();
        self.pending.clear();
    }

    fn last_number(&self) -> u64 {
        self.pending.last().map_or(self.answered, |last| last.number)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    impl Request for char {
        fn supersedes(&self, earlier: &Self) -> bool {
            self.eq_ignore_ascii_case(earlier)
        }
    }

    #[test]
    fn region_gets_the_latest_request_of_each_kind_once() {
        let mut management = Requests::default();
        "abA".chars().for_each(|request| management.push(request));
        assert_eq!(String::from_iter(management.unanswered_by(&Requests::default())), "bA");

        // The answer does not reach the management group.
        let mut region = management.clone();
        region.settle();
        assert_eq!(management.unanswered_by(&region).count(), 0);

        management.push('a');
        assert_eq!(String::from_iter(management.unanswered_by(&region)), "a");
    }
}

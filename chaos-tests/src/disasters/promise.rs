//! Judges whether a tenant cluster has kept what a procedure promises.
//!
//! A writer sends its writes one at a time, numbers them from 0, and repeats each until it is acknowledged. A count of
//! acknowledged writes is thus also the number of the write that is in flight.

use std::collections::BTreeSet;

use anyhow::{Result, ensure};

/// What a procedure promises about the acknowledged writes of one tenant cluster.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Promise {
    /// None is lost.
    Everything,
    /// The writes before the loss are kept up to some point, without holes. All writes after the loss are kept.
    Prefix {
        /// Number of writes that the surviving copy is known to have.
        at_least: usize,
        /// Number of writes that had been sent when the surviving copy last changed.
        at_most: usize,
        /// Number of writes that had been acknowledged when the other copies were gone.
        before_loss: usize,
    },
}

/// What a tenant cluster has after a procedure.
#[derive(Clone, Debug)]
pub(super) struct Observation {
    /// Number of writes that had been acknowledged before the tenant cluster was read.
    pub(super) acknowledged: usize,
    /// The writes that it has.
    pub(super) found: BTreeSet<usize>,
}

/// Returns the writes that the procedure has lost, as it may. Earlier procedures have lost those in `lost_earlier`.
///
/// # Errors
///
/// Returns an error that names the writes with which `promise` is broken.
pub(super) fn judge(promise: Promise, lost_earlier: &BTreeSet<usize>, seen: &Observation) -> Result<Vec<usize>> {
    let returned = Vec::from_iter(lost_earlier.intersection(&seen.found));
    ensure!(returned.is_empty(), "lost writes have returned: {returned:?}");

    let is_lost = |number: &usize| !seen.found.contains(number) && !lost_earlier.contains(number);
    let lost = Vec::from_iter((0..seen.acknowledged).filter(is_lost));

    let Promise::Prefix {
        at_least,
        at_most,
        before_loss,
    } = promise
    else {
        ensure!(lost.is_empty(), "acknowledged writes are missing: {lost:?}");
        return Ok(lost);
    };

    // The write in flight at the loss may have been acknowledged by either side.
    let may_be_lost = at_least..=before_loss;
    let missing = Vec::from_iter(lost.iter().filter(|number| !may_be_lost.contains(number)));
    ensure!(
        missing.is_empty(),
        "only the writes {may_be_lost:?} may be lost, but these are missing: {missing:?}"
    );

    let end = lost.first().map_or(at_most, |first| at_most.min(*first));
    let surplus = Vec::from_iter((end..before_loss).filter(|number| seen.found.contains(number)));
    ensure!(
        surplus.is_empty(),
        "the surviving copy ends before write {end}, but later ones exist: {surplus:?}"
    );
    Ok(lost)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_promised_writes_may_be_lost() {
        const PREFIX: Promise = Promise::Prefix {
            at_least: 3,
            at_most: 5,
            before_loss: 7,
        };

        // One character for each write: `x` exists, `-` is missing, `.` was lost earlier, and `!` was lost earlier but
        // exists. Ten writes are acknowledged.
        for (promise, writes, expected) in [
            (Promise::Everything, "xxxxxxxxxx", Ok(vec![])),
            (Promise::Everything, "xxxxxxxxxx-x", Ok(vec![])),
            (Promise::Everything, "x..xxxxxxx", Ok(vec![])),
            (Promise::Everything, "xxxxxxxxx-", Err("missing: [9]")),
            (Promise::Everything, "x.!xxxxxxx", Err("returned: [2]")),
            (PREFIX, "xxx----xxx", Ok(vec![3, 4, 5, 6])),
            (PREFIX, "xxxxx--xxx", Ok(vec![5, 6])),
            (PREFIX, "xxxxx---xx", Ok(vec![5, 6, 7])),
            (PREFIX, ".xxx---xxx", Ok(vec![4, 5, 6])),
            (PREFIX, "!xxx---xxx", Err("returned: [0]")),
            (PREFIX, "xx-----xxx", Err("missing: [2]")),
            (PREFIX, "xxx------x", Err("missing: [8]")),
            (PREFIX, "----------", Err("missing: [0, 1, 2, 8, 9]")),
            (PREFIX, "xxx-x--xxx", Err("exist: [4]")),
            (PREFIX, "xxxxxx-xxx", Err("exist: [5]")),
            (PREFIX, "xxxxxxxxxx", Err("exist: [5, 6]")),
        ] {
            let numbers = |marks: [char; 2]| writes.match_indices(marks).map(|(number, _)| number).collect();
            let seen = Observation {
                acknowledged: 10,
                found: numbers(['x', '!']),
            };

            match (judge(promise, &numbers(['.', '!']), &seen), expected) {
                (Ok(lost), Ok(expected)) => assert_eq!(lost, expected, "{writes}"),
                (Err(error), Err(end)) => assert!(error.to_string().ends_with(end), "{writes}: {error}"),
                (actual, _) => panic!("{writes}: {actual:?}"),
            }
        }
    }
}

//! Checks that each register is linearizable, with the search of [`crate::linearizability`].
//!
//! Linearizability is local (Herlihy and Wing, 1990), so each register is checked alone. The model's revisions have no
//! gaps, whereas other objects use up real revisions. Each revision is therefore replaced by its rank among those that
//! the register is known to have had. An indeterminate write whose value no client read has no rank, and is left out:
//! it was overwritten or never happened, so only a failed compare-and-swap could show it, and those are left out too.

use super::Findings;
use crate::history::{Action, History, Outcome, Request};
use crate::linearizability::{self, CheckResult, OpInput, OpOutput, Operation, VersionedValue};
use std::collections::{BTreeMap, BTreeSet};

/// The only key of the model.
const KEY: u8 = 0;

pub(super) fn check(history: &History) -> Findings {
    let mut registers: BTreeMap<(&str, &str), Vec<&Request>> = BTreeMap::new();
    for request in &history.requests {
        if let Action::Read(name) | Action::Write { name, .. } = &request.action {
            registers
                .entry((&request.sample.target, name))
                .or_default()
                .push(request);
        }
    }

    let mut findings = Findings::default();
    for ((target, name), requests) in registers {
        let regions = BTreeSet::from_iter(requests.iter().map(|request| request.sample.region.as_str()));
        let regions = Vec::from_iter(regions);
        let model_history = linearizability::History {
            operations: operations(&requests, &regions),
            ..Default::default()
        };
        findings.checked += model_history.operations.len();

        let problem = match linearizability::check(&model_history) {
            CheckResult::Linearizable => continue,
            CheckResult::Violation(text) => text,
            CheckResult::Unknown => "the search found no linearization within its step limit".to_owned(),
        };
        findings.violations.push(format!(
            "{name} of {target}, with members {regions:?} and revisions counted from 1: {problem}"
        ));
    }
    findings
}

/// Translates the requests for one register into operations of the model.
fn operations(requests: &[&Request], regions: &[&str]) -> Vec<Operation> {
    let mut revisions = BTreeSet::new();
    let mut values = BTreeSet::new();
    for request in requests {
        if let Outcome::Ok { revision, value } = request.outcome {
            revisions.insert(revision);
            values.insert(value);
        }
    }

    let ranks: BTreeMap<i64, i64> = revisions.into_iter().zip(1..).collect();
    // Zero, which stands for a register that does not exist, remains zero.
    let rank = |revision: i64| ranks.get(&revision).copied().unwrap_or(0);

    let mut operations = Vec::new();
    for (client, request) in requests.iter().enumerate() {
        let (input, output) = match (&request.action, request.outcome) {
            (Action::Read(_), Outcome::NotFound) => (OpInput::Get(KEY), Some(read_output(None))),
            (Action::Read(_), Outcome::Ok { revision, value }) => {
                let mod_revision = rank(revision);
                let found = VersionedValue { value, mod_revision };
                (OpInput::Get(KEY), Some(read_output(Some(found))))
            }
            (Action::Write { value, expected, .. }, Outcome::Ok { revision, .. }) => {
                (write(*value, expected.map(rank)), Some(write_output(rank(revision))))
            }
            (Action::Write { value, expected, .. }, Outcome::Indeterminate) if values.contains(value) => {
                (write(*value, expected.map(rank)), None)
            }
            _ => continue,
        };

        let sample = &request.sample;
        operations.push(Operation {
            client,
            member: regions.iter().position(|region| *region == sample.region).unwrap_or(0),
            input,
            call_time: sample.start,
            completion: output.map(|output| (sample.end, output)),
        });
    }
    operations
}

/// Returns the model's output for a read that found this value, or none.
fn read_output(found: Option<VersionedValue>) -> OpOutput {
    OpOutput {
        revision: found.map_or(0, |found| found.mod_revision),
        changed: false,
        found: found.map(|found| (KEY, found)).into_iter().collect(),
    }
}

/// Returns the model's output for a write that took effect at `revision`.
fn write_output(revision: i64) -> OpOutput {
    OpOutput {
        revision,
        changed: true,
        found: BTreeMap::new(),
    }
}

fn write(value: u64, expected: Option<i64>) -> OpInput {
    expected.map_or(OpInput::Put(KEY, value), |expected_revision| OpInput::Swap {
        key: KEY,
        other: KEY,
        expected_revision,
        value,
    })
}

//! Tests the checker with handwritten histories and with histories generated from the model.

use super::*;
use crate::linearizability::{OpInput, OpOutput, VersionedValue};
use std::collections::BTreeMap;

/// Builds a completed operation. Times are in milliseconds.
fn completed(client: usize, [call_time, return_time]: [u64; 2], input: OpInput, output: OpOutput) -> Operation {
    let at = Duration::from_millis;
    Operation {
        client,
        member: client,
        input,
        call_time: at(call_time),
        completion: Some((at(return_time), output)),
    }
}

fn indeterminate(client: usize, call_time: u64, input: OpInput) -> Operation {
    Operation {
        client,
        member: client,
        input,
        call_time: Duration::from_millis(call_time),
        completion: None,
    }
}

fn changed(revision: i64) -> OpOutput {
    OpOutput {
        revision,
        changed: true,
        found: BTreeMap::new(),
    }
}

fn read<const N: usize>(revision: i64, found: [(u8, u64, i64); N]) -> OpOutput {
    let found = found.map(|(key, value, modified)| {
        (
            key,
            VersionedValue {
                value,
                mod_revision: modified,
            },
        )
    });
    OpOutput {
        revision,
        changed: false,
        found: found.into(),
    }
}

fn check_operations(operations: Vec<Operation>) -> CheckResult {
    check(&History {
        initial_state: Model::default(),
        operations,
    })
}

fn expect_violation(operations: Vec<Operation>) -> String {
    match check_operations(operations) {
        CheckResult::Violation(text) => text,
        other => panic!("{other:?}"),
    }
}

#[test]
fn reads_concurrent_with_a_write_may_see_it_but_never_go_back() {
    let put = completed(0, [0, 100], OpInput::Put(1, 7), changed(1));
    let before = |times| completed(1, times, OpInput::Get(1), read(0, []));
    let after = |times| completed(2, times, OpInput::Get(1), read(1, [(1, 7, 1)]));
    assert_eq!(
        check_operations(vec![put.clone(), before([10, 20]), after([30, 40])]),
        CheckResult::Linearizable
    );
    // One read sees the write, and a later read does not.
    let text = expect_violation(vec![put, after([10, 20]), before([30, 40])]);
    assert!(text.contains("client 1 at member 1: get k1"), "{text}");
}

#[test]
fn stale_read_is_detected_and_explained() {
    let text = expect_violation(vec![
        completed(0, [0, 10], OpInput::Put(1, 7), changed(1)),
        completed(0, [11, 20], OpInput::Put(1, 8), changed(2)),
        completed(1, [30, 40], OpInput::Get(1), read(1, [(1, 7, 1)])),
    ]);
    let expected = [
        "of 3 operations, 2 can be linearized",
        "the store is then at revision 2: k1=8 (of revision 2)",
        "0.030000 to   0.040000  client 1 at member 1: get k1",
        "the model would return: revision 2: k1=8 (of revision 2)",
    ];
    for part in expected {
        assert!(text.contains(part), "{part:?} is not in:\n{text}");
    }
}

#[test]
fn lost_write_is_detected() {
    let put = completed(0, [0, 10], OpInput::Put(1, 7), changed(1));
    let gone = completed(1, [20, 30], OpInput::List, read(0, []));
    expect_violation(vec![put.clone(), gone]);
    // The loss is also detected if its revision is reused by another write.
    expect_violation(vec![put, completed(1, [20, 30], OpInput::Put(2, 8), changed(1))]);
}

#[test]
fn partially_visible_transaction_is_detected() {
    let swap = OpInput::Swap {
        key: 1,
        other: 2,
        expected_revision: 0,
        value: 7,
    };
    let done = completed(0, [0, 50], swap, changed(1));
    let all = completed(1, [10, 20], OpInput::List, read(1, [(1, 7, 1), (2, 7, 1)]));
    assert_eq!(check_operations(vec![done.clone(), all]), CheckResult::Linearizable);
    expect_violation(vec![done, completed(1, [10, 20], OpInput::List, read(1, [(1, 7, 1)]))]);
}

#[test]
fn two_successful_swaps_from_one_revision_are_detected() {
    let swap = |value| OpInput::Swap {
        key: 1,
        other: 1,
        expected_revision: 0,
        value,
    };
    let first = completed(0, [0, 50], swap(7), changed(1));
    let failed_swap = completed(1, [0, 50], swap(8), read(1, [(1, 7, 1)]));
    assert_eq!(
        check_operations(vec![first.clone(), failed_swap]),
        CheckResult::Linearizable
    );
    expect_violation(vec![first, completed(1, [0, 50], swap(8), changed(2))]);
}

#[test]
fn indeterminate_write_may_apply_late_or_never_but_not_twice() {
    let unknown = indeterminate(0, 0, OpInput::Put(1, 7));
    let other = completed(1, [10, 20], OpInput::Put(1, 8), changed(1));
    let reads = |output: OpOutput, times| completed(2, times, OpInput::Get(1), output);
    let never = read(1, [(1, 8, 1)]);
    let late = read(2, [(1, 7, 2)]);
    for outputs in [[never.clone(), never.clone()], [never.clone(), late.clone()]] {
        let [first, second] = outputs;
        let all = vec![
            unknown.clone(),
            other.clone(),
            reads(first, [30, 40]),
            reads(second, [50, 60]),
        ];
        assert_eq!(check_operations(all), CheckResult::Linearizable);
    }
    let undone = vec![
        unknown.clone(),
        other.clone(),
        reads(late, [30, 40]),
        reads(never, [50, 60]),
    ];
    expect_violation(undone);
    let again = read(3, [(1, 7, 3)]);
    expect_violation(vec![unknown, other, reads(again, [30, 40])]);
}

/// A history of a few thousand correct operations, many of them indeterminate, is decided quickly. A single wrong
/// output is detected.
#[test]
fn long_histories_are_decided() {
    const OPERATIONS: u64 = 4_000;
    let mut state = Model::default();
    let mut operations = Vec::new();
    for n in 0..OPERATIONS {
        let key = u8::try_from(n * 7 % 5).unwrap();
        let input = match n % 4 {
            0 => OpInput::Put(key, n),
            1 => OpInput::List,
            2 => OpInput::Swap {
                key,
                other: 0,
                expected_revision: state.keys.get(&key).map_or(0, |value| value.mod_revision),
                value: n,
            },
            _ => OpInput::Delete(key),
        };
        // Six operations overlap at any time.
        let call_time = 10 * n;
        let return_time = 10 * n + 60;
        if n % 37 == 4 {
            // Some indeterminate operations take effect anyway.
            if n % 2 == 0 {
                state.step(&input);
            }
            operations.push(indeterminate(0, call_time, input));
        } else {
            let output = state.step(&input);
            operations.push(completed(
                usize::try_from(n % 6).unwrap(),
                [call_time, return_time],
                input,
                output,
            ));
        }
    }
    assert_eq!(check_operations(operations.clone()), CheckResult::Linearizable);
    let read = operations
        .iter_mut()
        .filter(|operation| operation.input == OpInput::List);
    let (_, output) = read.last().unwrap().completion.as_mut().unwrap();
    output.found.clear();
    expect_violation(operations);
}

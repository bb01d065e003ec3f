//! The keys, values and etcd requests of the workloads.

use hanse_state::pb;
use hanse_state::pb::request_op::Request;

/// Size of a value, in bytes.
pub(super) const VALUE_BYTES: usize = 256;

pub(super) fn key(prefix: &str, number: u64) -> String {
    format!("{prefix}ns-{:04}/name-{number:010}", number % 1000)
}

pub(super) fn value(rng: &mut impl rand::Rng) -> Vec<u8> {
    let mut value = vec![0; VALUE_BYTES];
    rng.fill_bytes(&mut value);
    value
}

pub(super) fn put(key: String, value: Vec<u8>) -> pb::PutRequest {
    pb::PutRequest {
        key: key.into(),
        value: value.into(),
        ..Default::default()
    }
}

pub(super) fn get(key: &str) -> pb::RangeRequest {
    pb::RangeRequest {
        key: key.to_owned().into(),
        ..Default::default()
    }
}

/// Builds a transaction that puts the key if it is unchanged since `revision`, and otherwise gets it.
pub(super) fn update(key: &str, revision: i64, value: Vec<u8>) -> pb::TxnRequest {
    let unchanged = pb::Compare {
        result: pb::compare::CompareResult::Equal as i32,
        target: pb::compare::CompareTarget::Mod as i32,
        key: key.to_owned().into(),
        target_union: Some(pb::compare::TargetUnion::ModRevision(revision)),
        ..Default::default()
    };
    let op = |request| vec![pb::RequestOp { request: Some(request) }];
    pb::TxnRequest {
        compare: vec![unchanged],
        success: op(Request::RequestPut(put(key.to_owned(), value))),
        failure: op(Request::RequestRange(get(key))),
    }
}

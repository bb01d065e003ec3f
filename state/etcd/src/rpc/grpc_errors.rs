//! Translates errors that tonic generates into the codes and messages that etcd returns, because clients match on them.

use hanse_state::error::StoreError;
use tonic::{Code, Status};

/// Returns etcd's equivalent of an error that tonic generated, or `None` if no translation is needed.
pub(super) fn to_etcd_status(status: &Status) -> Option<Status> {
    match status.code() {
        Code::OutOfRange => {
            let sizes = status
                .message()
                .strip_prefix("Error, decoded message length too large: found ")?;
            let (found, limit) = sizes.strip_suffix(" bytes")?.split_once(" bytes, the limit is: ")?;
            let text = format!("grpc: received message larger than max ({found} vs. {limit})");
            Some(Status::resource_exhausted(text))
        }
        // Only nested transactions can reach the recursion limit.
        Code::Internal if status.message().contains("recursion limit reached") => Some(StoreError::TooManyOps.status()),
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn other_errors_are_not_translated() {
        for status in [
            StoreError::Compacted { compact_revision: 1 }.status(),
            StoreError::LeaseTtlTooLarge.status(),
            Status::internal("hanse: x"),
            Status::cancelled("the client is gone"),
        ] {
            assert!(to_etcd_status(&status).is_none(), "{status}");
        }
    }
}

//! Fixed limits of a single request. Most are the same as etcd's.

/// Maximum number of operations in each of a transaction's three lists. This is etcd's default.
pub const MAX_TXN_OPS: usize = 128;
/// Maximum number of compares and operations in a transaction and all its nested transactions. etcd has no such limit,
/// but the check for duplicate keys takes quadratic time.
pub(crate) const MAX_TXN_TOTAL_OPS: usize = 4096;
/// Maximum nesting depth of transactions. etcd has no separate limit, but here every logged command must be decodable.
/// The protobuf decoder stops at 100 nested messages, and each transaction uses two.
pub const MAX_TXN_DEPTH: usize = 40;
/// Maximum request size in bytes. This is etcd's default.
pub const MAX_REQUEST_BYTES: usize = 1_572_864;
/// Maximum lease TTL in seconds. Same as in etcd.
pub const MAX_LEASE_TTL: i64 = 9_000_000_000;
/// Minimum lease TTL in seconds. This is etcd's minimum with its default election timeout.
pub const MIN_LEASE_TTL: i64 = 2;
/// Size of the keys that a step of a restore copies from another key space, counted like the `live_bytes` of that. The
/// step ends with the key that reaches this size. All members must use the same value.
pub const RESTORE_COPY_BYTES: u64 = 2 << 20;

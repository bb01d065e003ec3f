//! The costs of single steps, in bytes of memory. The [budget](super::budget) of a transaction is made of them, and
//! they also measure reads, leases and the queues of watchers.

/// Returns the cost of stepping over a key in the index.
pub(crate) const fn step_cost(key: &[u8]) -> u64 {
    32 + key.len() as u64 / 8
}

/// Returns the cost of copying a key with `value` bytes into a response.
pub(crate) const fn read_cost(key: &[u8], value: u64) -> u64 {
    256 + key.len() as u64 + value
}

/// Returns the cost of replacing or deleting a key whose value has `value` bytes. The key is copied into two records,
/// the index and the event.
pub(crate) const fn change_cost(key: &[u8], value: u64) -> u64 {
    512 + 4 * key.len() as u64 + value
}

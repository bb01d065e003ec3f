//! State in memory for each project or tenant that is in use, such as a lock.

use parking_lot::Mutex;
use std::collections::HashMap;
use std::sync::Arc;

/// Number of entries at which those that are not in use are dropped.
const MAX_IDLE_ENTRIES: usize = 4096;

/// Shared values by name, which are created on first use.
#[derive(Default)]
pub struct Table<T>(Mutex<HashMap<String, Arc<T>>>);

impl<T: Default> Table<T> {
    /// Returns the value for `name`.
    pub fn get(&self, name: &str) -> Arc<T> {
        let mut entries = self.0.lock();
        if let Some(entry) = entries.get(name) {
            return Arc::clone(entry);
        }
        if entries.len() >= MAX_IDLE_ENTRIES {
            entries.retain(|_, entry| Arc::strong_count(entry) > 1);
        }
        Arc::clone(entries.entry(name.to_owned()).or_default())
    }
}

//! A bounded two-generation cache that approximates LRU.

use std::collections::HashMap;

/// Cache that holds up to twice `capacity` entries, in two generations. When the newer generation is full, the older
/// one is dropped. A hit moves the entry to the newer generation.
pub struct GenerationalCache<V> {
    newer: HashMap<Vec<u8>, V>,
    older: HashMap<Vec<u8>, V>,
    capacity: usize,
}

impl<V> std::fmt::Debug for GenerationalCache<V> {
    /// Shows only the number of entries, because they may be secret.
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("GenerationalCache")
            .field("len", &(self.newer.len() + self.older.len()))
            .finish_non_exhaustive()
    }
}

impl<V: Clone> GenerationalCache<V> {
    /// Creates an empty cache with `capacity` entries per generation.
    pub fn new(capacity: usize) -> Self {
        Self {
            newer: HashMap::new(),
            older: HashMap::new(),
            capacity,
        }
    }

    /// Returns the cached value for `key`.
    pub fn get(&mut self, key: &[u8]) -> Option<V> {
        if let Some(value) = self.newer.get(key) {
            return Some(value.clone());
        }
        let (key, value) = self.older.remove_entry(key)?;
        self.put(key, value.clone());
        Some(value)
    }

    /// Inserts or replaces the value for `key`.
    pub fn put(&mut self, key: Vec<u8>, value: V) {
        if self.newer.len() >= self.capacity {
            self.older = std::mem::take(&mut self.newer);
        }
        self.newer.insert(key, value);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn used_entries_survive_and_size_is_bounded() {
        let mut cache = GenerationalCache::new(10);
        cache.put(b"used".to_vec(), 0);
        for n in 0..1000_u32 {
            cache.put(n.to_be_bytes().to_vec(), n);
            assert_eq!(cache.get(b"used"), Some(0), "{n}");
            assert_eq!(cache.get(&n.to_be_bytes()), Some(n));
            assert!(cache.newer.len() + cache.older.len() <= 20);
        }
        assert_eq!(cache.get(&1_u32.to_be_bytes()), None);
        cache.put(b"used".to_vec(), 1);
        assert_eq!(cache.get(b"used"), Some(1));
    }
}

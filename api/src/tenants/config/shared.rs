//! Parses each definition once per process.
//!
//! A definition can take long to parse, and many caches, plans and requests need the result. Async code therefore gets
//! a [`SharedConfig`] and forces it on a blocking thread. While it is held, [`TenantConfig::of`] only looks it up. Each
//! server's cache holds those of all stored definitions.

use super::TenantConfig;
use crate::tenants::virtual_cluster_instance::definition;
use crate::tenants::{Definition, VirtualClusterInstance};
use sha2::{Digest, Sha256};
use std::collections::{BTreeMap, VecDeque};
use std::sync::{Arc, LazyLock, Mutex, PoisonError, Weak};

/// Number of new definitions that are kept without a holder, for the steps of their admission.
const MAX_RECENT: usize = 16;

type LazyConfig = LazyLock<TenantConfig, Box<dyn FnOnce() -> TenantConfig + Send>>;

/// A definition that is parsed on first use.
pub type SharedConfig = Arc<LazyConfig>;

struct Interner {
    by_digest: BTreeMap<[u8; 32], Weak<LazyConfig>>,
    recent: VecDeque<SharedConfig>,
    /// Number of entries at which those without a holder are removed.
    sweep_at: usize,
}

static INTERNER: Mutex<Interner> = Mutex::new(Interner {
    by_digest: BTreeMap::new(),
    recent: VecDeque::new(),
    sweep_at: 0,
});

impl TenantConfig {
    /// Returns the configuration that all equal definitions share. It parses no YAML.
    pub fn shared(definition: &Definition) -> SharedConfig {
        let digest: [u8; 32] = Sha256::digest(serde_json::to_vec(definition).unwrap_or_default()).into();
        let mut interner = INTERNER.lock().unwrap_or_else(PoisonError::into_inner);
        if let Some(config) = interner.by_digest.get(&digest).and_then(Weak::upgrade) {
            return config;
        }

        let copy = definition.clone();
        let config = Arc::new(LazyConfig::new(Box::new(move || Self::parse(&copy))));
        if definition.is_empty() {
            LazyLock::force(&config);
        }

        if interner.by_digest.len() >= interner.sweep_at {
            interner.by_digest.retain(|_, config| config.strong_count() > 0);
            interner.sweep_at = 2 * interner.by_digest.len();
        }
        interner.by_digest.insert(digest, Arc::downgrade(&config));
        interner.recent.push_front(Arc::clone(&config));
        interner.recent.truncate(MAX_RECENT);
        config
    }

    /// Returns the configuration of a stored tenant cluster or space, or the defaults if it cannot be decoded.
    pub fn of_stored(json: &[u8]) -> SharedConfig {
        let instance = crate::json::from_slice::<VirtualClusterInstance>(json);
        Self::shared(instance.as_ref().map_or(Definition::empty(), definition))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn definition_is_shared_for_as_long_as_it_is_held() {
        let shared = |n: usize| TenantConfig::shared(&Definition::with_values(format!("n: {n}")));
        let held = shared(0);
        let dropped = Arc::downgrade(&shared(1));
        (2..100).for_each(|n| drop(shared(n)));
        assert!(Arc::ptr_eq(&held, &shared(0)) && LazyLock::get(&held).is_none());
        assert!(dropped.upgrade().is_none());
    }
}

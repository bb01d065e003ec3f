//! The names and keys that the Raft port accepts.
//!
//! Every server holds the CA key, and a removed one still does, so a valid certificate does not prove membership. The
//! key of each member is stored above the Raft layer and passed down through [`PeerKeys`].
//!
//! A lagging member may not have the key of the leader, from which it would have to learn that key. So it also accepts
//! the keys in a newer list that a member it already trusts has sent in a status response.

use hanse_crypto::pki::sha256_hex;
use parking_lot::{Mutex, RwLock};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

/// Maximum number of keys that are taken from one peer.
const MAX_LEARNED_KEYS: usize = 256;
/// Number of rejected keys that are remembered, so that each is logged only once.
const MAX_LOGGED_KEYS: usize = 64;

/// The keys of the members at one revision of the management group.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct MemberKeys {
    /// Revision at which the keys were current.
    pub revision: i64,
    /// Key hash ([`hanse_crypto::pki::cert_key_sha256`]) of each member, by name.
    pub keys: BTreeMap<String, String>,
    /// Names of founding members whose key is not known yet. Any key is accepted under these names.
    pub unpinned: BTreeSet<String>,
}

impl MemberKeys {
    /// Returns a digest of the names and keys. A member learns nothing from a list with the digest of its own.
    pub fn digest(&self) -> String {
        let lines = String::from_iter(self.keys.iter().map(|(name, key)| format!("{name} {key}\n")));
        sha256_hex(lines.as_bytes())
    }

    fn accepts(&self, name: &str, key: &str) -> bool {
        self.keys.get(name).is_some_and(|pinned| pinned == key) || self.unpinned.contains(name)
    }
}

#[derive(Debug)]
struct State {
    local: MemberKeys,
    /// The lists of other members, by the sender's name.
    learned: BTreeMap<String, MemberKeys>,
    /// True once [`PeerKeys::set`] has been called.
    accepts_callers: bool,
}

/// The keys that this server accepts from its peers. Clones share the same state, and are equal to each other.
#[derive(Clone, Debug)]
pub struct PeerKeys {
    state: Arc<RwLock<State>>,
    logged: Arc<Mutex<BTreeSet<String>>>,
}

impl PartialEq for PeerKeys {
    fn eq(&self, other: &Self) -> bool {
        Arc::ptr_eq(&self.state, &other.state)
    }
}

impl Eq for PeerKeys {}

impl PeerKeys {
    /// Starts with the keys that are known before the store is open. They may be incomplete, so they apply only to
    /// outgoing connections, and all callers are rejected until [`Self::set`].
    pub fn new(local: MemberKeys) -> Self {
        let state = State {
            local,
            learned: BTreeMap::new(),
            accepts_callers: false,
        };
        Self {
            state: Arc::new(RwLock::new(state)),
            logged: Arc::default(),
        }
    }

    /// Replaces the keys. This applies to new and existing connections in both directions.
    pub fn set(&self, local: MemberKeys) {
        let mut state = self.state.write();
        if (&state.local.keys, &state.local.unpinned) != (&local.keys, &local.unpinned) {
            // A sender may have been removed. The others repeat their lists in their next status response.
            state.learned.clear();
        }
        state.local = local;
        state.accepts_callers = true;
    }

    /// Returns this server's own list, without what it has learned from others.
    pub(crate) fn local(&self) -> MemberKeys {
        self.state.read().local.clone()
    }

    /// Records the list that the authenticated member `sender` has sent.
    pub(crate) fn learn(&self, sender: &str, revision: i64, keys: impl Iterator<Item = (String, String)>) {
        let mut state = self.state.write();
        if state.local.keys.contains_key(sender) || state.local.unpinned.contains(sender) {
            let list = MemberKeys {
                revision,
                keys: keys.take(MAX_LEARNED_KEYS).collect(),
                unpinned: BTreeSet::new(),
            };
            state.learned.insert(sender.to_owned(), list);
        }
    }

    /// Returns true if `key` belongs to the member `name`.
    pub(crate) fn accepts(&self, name: &str, key: &str) -> bool {
        let state = self.state.read();
        let mut newer = state
            .learned
            .values()
            .filter(|list| list.revision > state.local.revision);
        state.local.accepts(name, key) || newer.any(|list| list.accepts(name, key))
    }

    /// Returns false while all callers are rejected.
    pub(crate) fn accepts_callers(&self) -> bool {
        self.state.read().accepts_callers
    }

    /// Logs that a peer was rejected, once per key.
    pub(crate) fn log_rejection(&self, name: &str, key: &str) {
        let mut logged = self.logged.lock();
        if logged.len() >= MAX_LOGGED_KEYS {
            logged.clear();
        }
        if logged.insert(key.to_owned()) {
            tracing::warn!(
                server = name,
                key_sha256 = key,
                "rejected a peer whose certificate is valid, but whose key is not known as that of a member; if this \
                 server should be trusted, see \"Replace a server's key\" in docs/guides/certificates.md"
            );
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn list(revision: i64, keys: &[(&str, &str)]) -> MemberKeys {
        let keys = keys.iter().map(|(name, key)| ((*name).to_owned(), (*key).to_owned()));
        MemberKeys {
            revision,
            keys: keys.collect(),
            unpinned: BTreeSet::new(),
        }
    }

    #[test]
    fn keys_are_learned_only_from_newer_lists_of_current_members() {
        let keys = PeerKeys::new(list(5, &[("a", "ka"), ("b", "kb")]));
        assert!(keys.accepts("a", "ka") && !keys.accepts("a", "kb") && !keys.accepts_callers());
        let learn = |sender, revision, name| keys.learn(sender, revision, list(0, &[(name, "k")]).keys.into_iter());
        learn("stranger", 9, "d");
        learn("a", 5, "d");
        assert!(!keys.accepts("d", "k"));
        learn("a", 9, "d");
        assert!(keys.accepts("d", "k") && !keys.accepts("d", "other"));
        learn("d", 9, "e");
        assert!(!keys.accepts("e", "k"), "a learned member cannot introduce another");
        keys.set(list(6, &[("a", "ka"), ("b", "kb")]));
        assert!(keys.accepts("d", "k") && keys.accepts_callers());
        keys.set(list(7, &[("b", "kb")]));
        assert!(!keys.accepts("a", "ka"));
        assert!(!keys.accepts("d", "k"), "the list of a removed member no longer counts");
    }
}

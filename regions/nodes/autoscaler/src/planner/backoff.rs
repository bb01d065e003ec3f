//! Pauses after failures. They are stored in the status, so they outlast a coordinator.

use crate::machine::true_since;
use crate::model::Input;
use hanse_api::Timestamp;
use hanse_api::nodes::claim::{INITIALIZED, NodeClaimSpec, NodeClaimStatus};
use hanse_api::nodes::drift::digest;
use hanse_api::nodes::pool_set::Backoff;
use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::time::Duration;

/// Maximum number of pauses. Those that end first are dropped.
const MAX_BACKOFFS: usize = 128;
/// Maximum number of times that a pause doubles.
const MAX_DOUBLINGS: u32 = 6;
/// Time after the end of a pause at which its failures are forgotten. It exceeds the time that an attempt may take.
const MEMORY: Duration = Duration::from_secs(3 * 3600);

pub(super) fn pool_key(pool: &str) -> String {
    format!("pool/{pool}")
}

pub(super) fn gang_key(gang: &str) -> String {
    format!("gang/{gang}")
}

pub(super) fn buffer_key(shape: &str) -> String {
    format!("buffer/{shape}")
}

pub(super) fn replacement_key(node: &str) -> String {
    format!("replace/{node}")
}

/// Returns the key that keeps a kind of machine from replacing nodes. A corrected image has another one.
pub(super) fn boot_key(spec: &NodeClaimSpec, status: &NodeClaimStatus) -> String {
    format!(
        "boot/{}/{}",
        spec.type_ref,
        digest(&(&spec.properties, &spec.taints, &spec.node_labels, &status.created_from))
    )
}

/// The key includes the number of pods, so that one rejected pod does not hold up others of its shape that come later.
pub(super) fn shape_key(id: &str, pods: u32) -> String {
    format!("shape/{id}/{pods}")
}

/// The pauses of one tenant cluster, by key.
pub(super) struct Backoffs {
    now: Timestamp,
    entries: BTreeMap<String, Backoff>,
}

impl Backoffs {
    /// Returns the pauses of the previous plan, without those that success or time has settled.
    pub(super) fn new(input: &Input<'_>) -> Self {
        let mut entries = BTreeMap::new();
        for backoff in &input.previous.backoffs {
            let until = backoff.until.unwrap_or_default();
            let has_recovered = backoff.key.strip_prefix("pool/").is_some_and(|pool| {
                let mut claims = input.claims.iter().filter(|claim| claim.status.pool == pool);
                claims.any(|claim| true_since(claim, INITIALIZED).is_some_and(|time| time >= until))
            });
            if !has_recovered && input.now < until.plus(MEMORY) {
                entries.insert(backoff.key.clone(), backoff.clone());
            }
        }
        Self {
            now: input.now,
            entries,
        }
    }

    /// Returns the pause of `key` if it has not ended.
    pub(super) fn active(&self, key: &str) -> Option<&Backoff> {
        self.entries.get(key).filter(|backoff| backoff.until > Some(self.now))
    }

    /// Returns the end of the latest pause of `key`.
    pub(super) fn until(&self, key: &str) -> Option<Timestamp> {
        self.entries.get(key)?.until
    }

    pub(super) fn failures(&self, key: &str) -> u32 {
        self.entries.get(key).map_or(0, |backoff| backoff.failures)
    }

    /// Starts a pause of `first`, doubled for each earlier failure. Failures during a pause belong to the same attempt.
    pub(super) fn fail(&mut self, key: String, first: Duration, message: String) {
        if self.active(&key).is_none() {
            let failures = self.failures(&key);
            let backoff = Backoff {
                key: key.clone(),
                failures: failures.saturating_add(1),
                until: Some(self.now.plus(first * (1_u32 << failures.min(MAX_DOUBLINGS)))),
                message,
            };
            self.entries.insert(key, backoff);
        }
    }

    pub(super) fn forget(&mut self, key: &str) {
        self.entries.remove(key);
    }

    /// Forgets the pauses of shapes unless `is_pending` returns true for their key.
    pub(super) fn retain_shapes(&mut self, is_pending: impl Fn(&str) -> bool) {
        self.entries
            .retain(|key, _| !key.starts_with("shape/") || is_pending(key));
    }

    pub(super) fn list(&self) -> Vec<Backoff> {
        let mut list = Vec::from_iter(self.entries.values().cloned());
        list.sort_by_key(|backoff| Reverse(backoff.until));
        list.truncate(MAX_BACKOFFS);
        list
    }
}

//! The limits on the number of concurrent calls to providers.

use std::collections::BTreeMap;
use std::sync::Arc;

use parking_lot::Mutex;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};

use super::attempt::Verb;

/// Maximum number of OpenTofu runs of one provider that create something on one server, and of those that delete
/// something. Further calls wait. It is below the limit of [`Tofu`](hanse_providers::Tofu), so that creations leave
/// some runs to releases.
const MAX_TERRAFORM_CALLS: usize = 12;
/// The same limit for the other providers, whose calls mostly wait.
const MAX_CALLS: usize = 256;

/// The right to make one call. Dropping it admits the next one.
pub(crate) struct Slot {
    _of_project: Option<OwnedSemaphorePermit>,
    _of_provider: Option<OwnedSemaphorePermit>,
}

/// The limits on calls that are in use, by name.
#[derive(Default)]
pub(super) struct Slots(Mutex<BTreeMap<String, Arc<Semaphore>>>);

impl Slots {
    /// Waits until a call may start. One project gets at most half of a provider's slots, and releases have their own,
    /// so that a module that hangs blocks neither other projects nor the release of machines.
    pub(super) async fn acquire(&self, provider: &str, is_terraform: bool, verb: Verb, namespace: &str) -> Slot {
        let limit = if is_terraform { MAX_TERRAFORM_CALLS } else { MAX_CALLS };
        let verb = if verb == Verb::Delete { verb } else { Verb::Create };
        // All OpenTofu providers share the server's runs, so a project has one share for all of them.
        let pool = if is_terraform { "OpenTofu" } else { provider };
        let of_project = self.semaphore(format!("{pool}/{verb:?}/{namespace}"), limit / 2);
        let of_provider = self.semaphore(format!("{provider}/{verb:?}"), limit);

        // Acquiring fails only if a semaphore is closed, and these never are.
        Slot {
            _of_project: of_project.acquire_owned().await.ok(),
            _of_provider: of_provider.acquire_owned().await.ok(),
        }
    }

    fn semaphore(&self, name: String, permits: usize) -> Arc<Semaphore> {
        let mut slots = self.0.lock();
        slots.retain(|_, semaphore| Arc::strong_count(semaphore) > 1);
        Arc::clone(slots.entry(name).or_insert_with(|| Arc::new(Semaphore::new(permits))))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use futures::FutureExt as _;

    #[test]
    fn project_has_one_share_of_the_runs_of_all_opentofu_providers() {
        let slots = Slots::default();
        let take = |provider: &str, verb, project: &str| slots.acquire(provider, true, verb, project).now_or_never();
        let held: Vec<_> = (0..16)
            .filter_map(|n| take(&n.to_string(), Verb::Create, "a"))
            .collect();
        assert_eq!(held.len(), MAX_TERRAFORM_CALLS / 2);
        assert!(take("0", Verb::Create, "b").is_some() && take("0", Verb::Delete, "a").is_some());
    }
}

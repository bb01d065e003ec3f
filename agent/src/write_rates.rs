//! Bounds the rate at which a namespace writes to the cluster's etcd, which keeps every revision until it is compacted.
//!
//! Admission has no memory, and pods reach the API server without the agent. So the agent watches the resources that
//! customers may write, and charges each revision to its namespace. While a namespace is too far in debt, an annotation
//! tells the admission policy (`host_limits/storage.yaml`) to reject its writes.

use hanse_k8s::{ApiClient, ApiError, Change, Event, Selection, Watcher};
use hanse_runtime::backoff::Backoff;
use hanse_runtime::rng::SharedRng;
use hanse_shares::rate::Buckets;
use parking_lot::Mutex;
use serde::Deserialize;
use serde_json::Value;
use serde_json::value::RawValue;
use std::convert::Infallible;
use std::num::NonZeroU32;
use std::time::Duration;

/// Annotation that tells the admission policy to reject the writes to a namespace.
pub(crate) const WRITES_PAUSED: &str = "hanse.dev/writes-paused";
/// Time whose writes a namespace may make at once.
const BURST: Duration = Duration::from_secs(256);
/// Minimum length of a pause. It limits the changes of the annotation.
const MIN_PAUSE: Duration = Duration::from_secs(10);
/// Delays after a failed watch or discovery.
const RETRY_BACKOFF: Backoff = Backoff::new(Duration::from_millis(500), Duration::from_secs(15));
/// Leaves out the busiest namespaces that cannot be a customer's.
const FIELD_SELECTOR: &str = "metadata.namespace!=kube-system,metadata.namespace!=kube-node-lease";

/// What each namespace has written recently.
pub(crate) struct WriteRates {
    kib_per_second: NonZeroU32,
    debts: Mutex<Buckets<String>>,
}

impl WriteRates {
    pub(crate) fn new(kib_per_second: NonZeroU32) -> Self {
        Self {
            kib_per_second,
            debts: Mutex::default(),
        }
    }

    /// Charges one revision of an object, given as JSON, to its namespace.
    fn charge(&self, object: &str, now: Duration) {
        #[derive(Deserialize)]
        struct Object {
            metadata: Metadata,
        }
        #[derive(Deserialize)]
        struct Metadata {
            namespace: String,
        }
        let Ok(Object { metadata }) = serde_json::from_str(object) else {
            return;
        };

        let bytes = u32::try_from(object.len()).unwrap_or(u32::MAX);
        let cost = Duration::from_secs(1) * bytes / 1024 / self.kib_per_second.get();
        self.debts.lock().charge(metadata.namespace, cost, now);
    }

    /// Returns true if the writes to `namespace` must be rejected. `is_paused` says whether they are at present.
    pub(crate) fn needs_pause(&self, namespace: &str, is_paused: bool, now: Duration) -> bool {
        let tolerated = if is_paused {
            BURST.saturating_sub(MIN_PAUSE)
        } else {
            BURST
        };
        self.debts.lock().debt(namespace, now) > tolerated
    }

    /// Charges the writes of `resource`, such as `jobs.batch`, in all namespaces.
    pub(crate) async fn meter(&self, api: ApiClient, resource: &str, rng: SharedRng) -> Infallible {
        let clock = api.clock.clone();
        let mut backoff = RETRY_BACKOFF;
        let path = loop {
            match collection(&api, resource).await {
                Ok(path) => break path,
                // An operator may list a custom resource before its definition exists.
                Err(error) => tracing::debug!(resource, %error, "cannot find a resource whose writes are limited"),
            }
            clock.sleep(backoff.next(&*rng)).await;
        };

        let selection = Selection::<Box<RawValue>>::at(path).with("fieldSelector", FIELD_SELECTOR);
        let mut watcher = Watcher::new(api, selection, RETRY_BACKOFF, rng).without_list();
        loop {
            match watcher.next().await {
                Event::Changed(Change::Applied(object)) => self.charge(object.get(), clock.mono()),
                Event::Reset(Some(error)) => tracing::warn!(resource, %error, "cannot meter the writes of a resource"),
                _ => {}
            }
        }
    }
}

/// Returns the path of `resource` in all namespaces, in the version that the API server prefers.
async fn collection(api: &ApiClient, resource: &str) -> Result<String, ApiError> {
    let Some((plural, group)) = resource.split_once('.') else {
        return Ok(format!("/api/v1/{resource}"));
    };

    let discovery: Value = api.get(&format!("/apis/{group}")).await?;
    let version = discovery["preferredVersion"]["version"].as_str();
    Ok(format!(
        "/apis/{group}/{}/{plural}",
        version.ok_or(ApiError::Malformed)?
    ))
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    #[test]
    fn namespace_that_writes_without_end_is_held_to_the_rate() {
        let rates = WriteRates::new(NonZeroU32::new(512).unwrap());
        let mebibyte = json!({ "metadata": { "namespace": "busy" }, "data": "a".repeat(1 << 20) }).to_string();

        let mut is_paused = false;
        let mut written_mib = 0;
        for now in (0..600).map(Duration::from_secs) {
            is_paused = rates.needs_pause("busy", is_paused, now);
            if !is_paused {
                (0..4).for_each(|_| rates.charge(&mebibyte, now));
                written_mib += 4;
            }
            assert!(!rates.needs_pause("quiet", false, now));
        }

        // The burst is 128 MiB, and ten minutes add 300.
        assert!((418..=432).contains(&written_mib), "{written_mib} MiB");
    }

    #[test]
    fn object_that_is_too_deep_to_decode_is_charged() {
        let rates = WriteRates::new(NonZeroU32::MIN);
        let nested = ["[".repeat(200 << 10), "]".repeat(200 << 10)].concat();
        let object = format!(r#"{{"spec": {nested}, "metadata": {{"namespace": "deep"}}}}"#);

        rates.charge(&object, Duration::ZERO);
        assert!(rates.needs_pause("deep", false, Duration::ZERO));
    }
}

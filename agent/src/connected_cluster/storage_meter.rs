//! Bounds what a project keeps in the cluster's etcd: its objects, and the old revisions that await a compaction.
//!
//! Admission has no memory and sees one namespace, and pods reach the API server without the agent. So the agent
//! watches the resources that customers may write, and adds them up by project. While a project is over a limit, an
//! annotation tells the admission policy (`host_limits/storage.yaml`) to reject writes in its namespaces.

use crate::config::LimitsConfig;
use hanse_base::backoff::Backoff;
use hanse_base::rng::SharedRng;
use hanse_k8s::{ApiClient, ApiError, Change, Event, Selection, Watcher};
use hanse_shares::rate::Bucket;
use parking_lot::Mutex;
use serde::Deserialize;
use serde_json::Value;
use serde_json::value::RawValue;
use std::collections::{BTreeMap, HashMap};
use std::convert::Infallible;
use std::num::NonZeroU32;
use std::time::Duration;

/// Annotation that tells the admission policy to reject the writes to a namespace. Its value names a [`Pause`].
pub(crate) const WRITES_PAUSED: &str = "hanse.dev/writes-paused";
/// Time whose writes a project may make at once.
const BURST: Duration = Duration::from_secs(256);
/// Minimum length of a pause. It limits the changes of the annotation.
const MIN_PAUSE: Duration = Duration::from_secs(10);
/// Delays after a failed watch or discovery.
const RETRY_BACKOFF: Backoff = Backoff::new(Duration::from_millis(500), Duration::from_secs(15));
/// Leaves out the busiest namespaces that cannot be a customer's.
const FIELD_SELECTOR: &str = "metadata.namespace!=kube-system,metadata.namespace!=kube-node-lease";

/// The reason why the writes to a namespace are rejected.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Pause {
    /// Its project writes too fast, and it has more than an equal share of that. No write is admitted.
    Rate,
    /// Its project stores too much. No object may be created or grow.
    Size,
}

impl Pause {
    /// Returns the value of [`WRITES_PAUSED`].
    pub(crate) const fn as_str(self) -> &'static str {
        match self {
            Self::Rate => "rate",
            Self::Size => "size",
        }
    }
}

/// The namespace and the name of an object.
#[derive(Debug, PartialEq, Eq, PartialOrd, Ord, Deserialize)]
struct ObjectKey {
    namespace: String,
    name: String,
}

impl ObjectKey {
    /// Reads the key of an object in JSON. The rest is skipped, because it can be too deep to decode.
    fn of(object: &str) -> Option<Self> {
        #[derive(Deserialize)]
        struct Object {
            metadata: ObjectKey,
        }
        serde_json::from_str(object).ok().map(|Object { metadata }| metadata)
    }
}

/// The size in bytes of each object of one resource.
#[derive(Default)]
struct Sizes {
    current: BTreeMap<ObjectKey, u64>,
    /// The objects of a list in progress. They replace `current` when it is complete.
    listed: BTreeMap<ObjectKey, u64>,
}

/// A namespace of a vCluster or a space.
struct Member {
    project: String,
    /// Its debt if it had an equal share of its project's rate.
    writes: Bucket,
}

#[derive(Default)]
struct Project {
    namespaces: u32,
    bytes: u64,
    writes: Bucket,
}

/// What all namespaces store and have written recently. It does no I/O.
struct Usage {
    kib_per_second: NonZeroU32,
    max_project_bytes: u64,
    /// Bytes of every namespace that has objects, because a list can arrive before the intent does.
    bytes: HashMap<String, u64>,
    members: HashMap<String, Member>,
    projects: HashMap<String, Project>,
}

impl Usage {
    fn new(config: &LimitsConfig) -> Self {
        Self {
            kib_per_second: config.write_kib_per_second,
            max_project_bytes: u64::from(config.project_mib.get()) << 20,
            bytes: HashMap::new(),
            members: HashMap::new(),
            projects: HashMap::new(),
        }
    }

    fn join(&mut self, namespace: &str, project: &str) {
        let totals = self.projects.entry(project.to_owned()).or_default();
        totals.namespaces += 1;
        totals.bytes += self.bytes.get(namespace).unwrap_or(&0);

        let member = Member {
            project: project.to_owned(),
            writes: Bucket::default(),
        };
        self.members.insert(namespace.to_owned(), member);
    }

    fn leave(&mut self, namespace: &str, now: Duration) {
        let member = self.members.remove(namespace);
        if let Some(totals) = member.and_then(|member| self.projects.get_mut(&member.project)) {
            totals.namespaces -= 1;
            totals.bytes -= self.bytes.get(namespace).unwrap_or(&0);
        }

        // A debt outlasts the namespaces that caused it.
        self.projects
            .retain(|_, totals| totals.namespaces > 0 || !totals.writes.debt(now).is_zero());
    }

    /// Records that an object in `namespace` has changed its size, which is zero if it does not exist.
    fn resize(&mut self, namespace: &str, old: u64, new: u64) {
        let bytes = self.bytes.remove(namespace).unwrap_or(0) + new - old;
        if bytes > 0 {
            self.bytes.insert(namespace.to_owned(), bytes);
        }

        let member = self.members.get(namespace);
        if let Some(totals) = member.and_then(|member| self.projects.get_mut(&member.project)) {
            totals.bytes = totals.bytes + new - old;
        }
    }

    /// Charges one revision of an object to the rates of its namespace and its project.
    fn charge(&mut self, namespace: &str, bytes: usize, now: Duration) {
        let Some(member) = self.members.get_mut(namespace) else {
            return;
        };
        let Some(totals) = self.projects.get_mut(&member.project) else {
            return;
        };

        let bytes = u32::try_from(bytes).unwrap_or(u32::MAX);
        let cost = Duration::from_secs(1) * bytes / 1024 / self.kib_per_second.get();
        totals.writes.charge(cost, now);
        member.writes.charge(cost.saturating_mul(totals.namespaces), now);
    }

    /// Applies an event of the resource that has these `sizes`.
    fn apply(&mut self, sizes: &mut Sizes, event: Event<&str>, now: Duration) {
        match event {
            Event::Reset(_) => sizes.listed.clear(),
            Event::Listed(object) => {
                let entry = ObjectKey::of(object).map(|key| (key, object.len() as u64));
                sizes.listed.extend(entry);
            }
            Event::Synced => {
                for (key, bytes) in &sizes.current {
                    self.resize(&key.namespace, *bytes, 0);
                }
                sizes.current = std::mem::take(&mut sizes.listed);
                for (key, bytes) in &sizes.current {
                    self.resize(&key.namespace, 0, *bytes);
                }
            }
            Event::Changed(Change::Applied(object)) => {
                let Some(key) = ObjectKey::of(object) else { return };
                let old = sizes.current.get(&key).copied().unwrap_or(0);
                self.resize(&key.namespace, old, object.len() as u64);
                self.charge(&key.namespace, object.len(), now);
                sizes.current.insert(key, object.len() as u64);
            }
            Event::Changed(Change::Deleted(object)) => {
                let Some(key) = ObjectKey::of(object) else { return };
                let old = sizes.current.remove(&key).unwrap_or(0);
                self.resize(&key.namespace, old, 0);
            }
            Event::Skipped | Event::Renewed => {}
        }
    }

    /// Returns the pause that `namespace` needs, given the one that it has.
    fn pause(&self, namespace: &str, current: Option<Pause>, now: Duration) -> Option<Pause> {
        let member = self.members.get(namespace)?;
        let totals = self.projects.get(&member.project)?;

        let tolerated = match current {
            Some(Pause::Rate) => BURST.saturating_sub(MIN_PAUSE),
            Some(Pause::Size) | None => BURST,
        };
        if totals.writes.debt(now).min(member.writes.debt(now)) > tolerated {
            return Some(Pause::Rate);
        }
        (totals.bytes > self.max_project_bytes).then_some(Pause::Size)
    }
}

/// Measures what the namespaces of vClusters and spaces store in the cluster.
pub(crate) struct StorageMeter(Mutex<Usage>);

/// A namespace that counts against its project until this is dropped.
pub(crate) struct MeteredNamespace<'a> {
    meter: &'a StorageMeter,
    namespace: String,
    /// Time of the latest check.
    checked_at: Duration,
}

impl MeteredNamespace<'_> {
    /// Returns the pause that the namespace needs, given the one that it has.
    pub(crate) fn check(&mut self, current: Option<Pause>, now: Duration) -> Option<Pause> {
        self.checked_at = now;
        self.meter.0.lock().pause(&self.namespace, current, now)
    }
}

impl Drop for MeteredNamespace<'_> {
    fn drop(&mut self) {
        self.meter.0.lock().leave(&self.namespace, self.checked_at);
    }
}

impl StorageMeter {
    pub(crate) fn new(config: &LimitsConfig) -> Self {
        Self(Mutex::new(Usage::new(config)))
    }

    /// Counts `namespace` against `project`. Returns `None` while it is still counted for another owner.
    pub(crate) fn include(&self, namespace: &str, project: &str) -> Option<MeteredNamespace<'_>> {
        let mut usage = self.0.lock();
        if usage.members.contains_key(namespace) {
            return None;
        }

        usage.join(namespace, project);
        Some(MeteredNamespace {
            meter: self,
            namespace: namespace.to_owned(),
            checked_at: Duration::ZERO,
        })
    }

    /// Measures the objects of `resource`, such as `jobs.batch`, in all namespaces.
    pub(crate) async fn watch(&self, api: ApiClient, resource: &str, rng: SharedRng) -> Infallible {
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
        let mut watcher = Watcher::new(api, selection, RETRY_BACKOFF, rng);
        let mut sizes = Sizes::default();
        loop {
            let event = watcher.next().await;
            if let Event::Reset(Some(error)) = &event {
                tracing::warn!(resource, %error, "cannot measure the objects of a resource");
            }
            self.0.lock().apply(&mut sizes, as_text(&event), clock.mono());
        }
    }
}

fn as_text(event: &Event<Box<RawValue>>) -> Event<&str> {
    match event {
        Event::Listed(object) => Event::Listed(object.get()),
        Event::Changed(Change::Applied(object)) => Event::Changed(Change::Applied(object.get())),
        Event::Changed(Change::Deleted(object)) => Event::Changed(Change::Deleted(object.get())),
        Event::Synced => Event::Synced,
        Event::Skipped => Event::Skipped,
        Event::Renewed => Event::Renewed,
        Event::Reset(error) => Event::Reset(error.clone()),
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

    /// Returns an object of a little more than `kib`.
    fn object(namespace: &str, name: &str, kib: usize) -> String {
        let data = "a".repeat(kib << 10);
        format!(r#"{{"metadata": {{"namespace": "{namespace}", "name": "{name}"}}, "data": "{data}"}}"#)
    }

    fn applied(object: &str) -> Event<&str> {
        Event::Changed(Change::Applied(object))
    }

    /// Returns the default limits at a scale of 1 to 64.
    fn small() -> Usage {
        Usage::new(&LimitsConfig {
            write_kib_per_second: NonZeroU32::new(8).unwrap(),
            project_mib: NonZeroU32::new(16).unwrap(),
            ..LimitsConfig::default()
        })
    }

    #[test]
    fn more_namespaces_get_a_project_no_higher_rate() {
        for count in [1, 2, 20] {
            let mut usage = small();
            let mut sizes = Sizes::default();
            let mut busy = Vec::from_iter((0..count).map(|number| (format!("busy-{number}"), None)));
            for (namespace, _) in &busy {
                usage.join(namespace, "hostile");
            }
            usage.join("calm", "hostile");
            usage.join("other", "shop");

            let mut written_kib = 0;
            for now in (0..600).map(Duration::from_secs) {
                for (namespace, pause) in &mut busy {
                    *pause = usage.pause(namespace, *pause, now);
                    if pause.is_none() {
                        usage.apply(&mut sizes, applied(&object(namespace, "a", 16)), now);
                        written_kib += 16;
                    }
                }
                assert_eq!(usage.pause("calm", None, now), None);
                assert_eq!(usage.pause("other", None, now), None);
            }

            // The burst is 2,048 KiB, and ten minutes add 4,800.
            assert!((6400..7200).contains(&written_kib), "{count}: {written_kib} KiB");
        }
    }

    #[test]
    fn objects_of_all_namespaces_count_against_their_project_until_they_are_gone() {
        let now = Duration::ZERO;
        let mut usage = small();
        let mut sizes = Sizes::default();
        let [first, second] = ["first", "second"].map(|namespace| object(namespace, "a", 9 << 10));
        let list = |usage: &mut Usage, sizes: &mut Sizes, objects: &[&str]| {
            usage.apply(sizes, Event::Reset(None), now);
            for object in objects {
                usage.apply(sizes, Event::Listed(object), now);
            }
            usage.apply(sizes, Event::Synced, now);
        };

        usage.join("first", "hostile");
        usage.join("other", "shop");
        list(&mut usage, &mut sizes, &[&first, &second]);
        assert_eq!(usage.pause("first", None, now), None);

        usage.join("second", "hostile");
        assert_eq!(usage.pause("first", None, now), Some(Pause::Size));
        assert_eq!(usage.pause("other", None, now), None);

        usage.apply(&mut sizes, Event::Reset(None), now);
        assert_eq!(usage.pause("first", None, now), Some(Pause::Size), "during a new list");
        list(&mut usage, &mut sizes, &[&first]);
        assert_eq!(usage.pause("first", None, now), None, "after a missed deletion");

        list(&mut usage, &mut sizes, &[&first, &second]);
        usage.apply(&mut sizes, applied(&object("second", "a", 1)), now);
        assert_eq!(usage.pause("first", None, now), None, "after an object has shrunk");

        list(&mut usage, &mut sizes, &[&first, &second]);
        usage.apply(&mut sizes, Event::Changed(Change::Deleted(&second)), now);
        assert_eq!(usage.pause("first", None, now), None, "after a deletion");

        list(&mut usage, &mut sizes, &[&first, &second]);
        usage.leave("second", now);
        assert_eq!(usage.pause("first", None, now), None, "after a namespace has left");
    }

    #[test]
    fn object_that_is_too_deep_to_decode_is_charged() {
        let mut usage = small();
        let nested = ["[".repeat(2 << 20), "]".repeat(2 << 20)].concat();
        let object = format!(r#"{{"spec": {nested}, "metadata": {{"namespace": "deep", "name": "a"}}}}"#);

        usage.join("deep", "hostile");
        usage.apply(&mut Sizes::default(), applied(&object), Duration::ZERO);
        assert_eq!(usage.pause("deep", None, Duration::ZERO), Some(Pause::Rate));
    }
}

//! Keeps an ingress controller from confusing the backends of two namespaces.
//!
//! Traefik names a backend `NAMESPACE-SERVICE-PORT`, and reduces each run of hyphens to one. So the Service `a-web` of
//! `team` and the Service `web` of `team-a` have one name, and one of them gets the requests for both
//! (<https://github.com/traefik/traefik/issues/10139>). Here, `team` is the **outer** namespace and `team-a` the
//! **inner** one.
//!
//! A name belongs to the inner namespace, unless the outer one already uses it. An annotation tells the admission
//! policy which backends a namespace must not add: `a-*` for `team`, and `web-80` for `team-a`. The outer namespace is
//! restricted first, and its Ingresses are read once the writes that were admitted before that have been stored.

use super::host_namespace::{LABEL_CLUSTER, cluster_label, owner_uid};
use super::ingresses::{Backend, for_each_backend};
use hanse_k8s::{ApiClient, ApiError, Selection, optional};
use k8s_openapi::api::core::v1::Namespace;
use kube::ResourceExt as _;
use serde_json::json;
use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::ops::ControlFlow;
use std::time::Duration;
use tokio::sync::Mutex;

/// Annotation of a namespace with the backends that it must not add, as `SERVICE-PORT` or `PREFIX*`, between commas.
const RESERVED_BACKENDS: &str = "hanse.dev/reserved-backends";
/// The entry of that annotation that reserves every backend.
const EVERY_BACKEND: &str = "*";
/// Maximum number of entries in that annotation. [`EVERY_BACKEND`] replaces a longer list.
const MAX_ENTRIES: usize = 1_000;
/// Maximum number of namespaces whose names are compared. Kubernetes supports 10,000.
const MAX_NAMESPACES: usize = 50_000;
/// Maximum number of backends of a namespace to adopt that are compared with those of others.
const MAX_BACKENDS: usize = 50_000;
/// Time within which all API servers learn of an annotation, and store the writes that they have admitted without it.
/// Kubernetes offers no way to wait for either.
pub(crate) const SETTLE_TIME: Duration = Duration::from_secs(3);

/// A namespace with its owner. A release removes the annotation, so the next owner needs it again.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Ownership {
    pub(crate) namespace_uid: String,
    pub(crate) owner_uid: String,
}

/// A namespace of the cluster.
#[derive(Debug, Default)]
struct Listed {
    name: String,
    ownership: Ownership,
    /// Time of its creation, in seconds since the Unix epoch.
    created: i64,
    /// The start of the names of its backends.
    prefix: String,
    /// The connected cluster whose agent owns it, as a label value.
    cluster: Option<String>,
    /// Its [`RESERVED_BACKENDS`].
    reserved: BTreeSet<String>,
}

impl Listed {
    /// Returns true if it belongs to the agent of the cluster with `label`.
    fn is_of(&self, label: &str) -> bool {
        self.cluster.as_deref() == Some(label)
    }
}

/// A backend that has the same name as one of another namespace.
pub(crate) struct Collision {
    pub(crate) service: String,
    /// Name of the other namespace.
    pub(crate) other: String,
}

/// Returns `name` as Traefik uses it: with each run of other characters than letters and digits as one hyphen.
pub(crate) fn traefik_name(name: &str) -> String {
    let words = name.split(|c: char| !c.is_alphanumeric());
    Vec::from_iter(words.filter(|word| !word.is_empty())).join("-")
}

fn prefix(namespace: &str) -> String {
    traefik_name(namespace) + "-"
}

fn full_name(namespace: &str, backend: &Backend) -> String {
    traefik_name(&format!("{namespace}-{}-{}", backend.service, backend.port))
}

async fn list_namespaces(api: &ApiClient) -> Result<Vec<Listed>, ApiError> {
    let mut namespaces = Vec::new();
    let keep = |namespace: Namespace| {
        let reserved = namespace.annotations().get(RESERVED_BACKENDS);
        let reserved = reserved.into_iter().flat_map(|list| list.split(','));
        namespaces.push(Listed {
            name: namespace.name_any(),
            ownership: Ownership {
                namespace_uid: namespace.uid().unwrap_or_default(),
                owner_uid: owner_uid(&namespace).unwrap_or_default().to_owned(),
            },
            created: namespace.creation_timestamp().map_or(0, |time| time.0.as_second()),
            prefix: prefix(&namespace.name_any()),
            cluster: namespace.labels().get(LABEL_CLUSTER).cloned(),
            reserved: reserved.map(str::to_owned).collect(),
        });

        if namespaces.len() < MAX_NAMESPACES {
            ControlFlow::Continue(())
        } else {
            ControlFlow::Break(())
        }
    };
    api.for_each(&Selection::of(None), keep).await?;
    Ok(namespaces)
}

/// Sorts `namespaces`, and returns each with the ones that are inside it. Of two with the same prefix, such as `a--b`
/// and `a-b`, the newer is the outer one, which can have no backend.
fn nest(namespaces: &mut [Listed]) -> impl Iterator<Item = (&Listed, &[Listed])> {
    namespaces.sort_by_cached_key(|listed| (listed.prefix.clone(), Reverse(listed.created), listed.name.clone()));

    let sorted = &*namespaces;
    sorted.iter().enumerate().map(|(index, outer)| {
        let later = &sorted[index + 1..];
        let count = later.partition_point(|other| other.prefix.starts_with(&outer.prefix));
        (outer, &later[..count])
    })
}

/// Returns the entries that keep `outer` from using a name of the `inner` namespaces.
fn inner_prefixes(outer: &Listed, inner: &[Listed]) -> BTreeSet<String> {
    let entry = |inner: &Listed| format!("{}*", &inner.prefix[outer.prefix.len()..]);
    inner.iter().map(entry).collect()
}

/// Reserves the names of backends in one cluster. Only a namespace that has a similar name ever waits.
#[derive(Debug, Default)]
pub(crate) struct BackendNames {
    /// Locked while annotations are read and written, but never during a wait.
    progress: Mutex<Progress>,
}

/// What the last complete update has found. An annotation cannot replace it, because it does not tell its age.
#[derive(Debug, Default)]
struct Progress {
    /// Monotonic time at which the writes in flight have been stored, for each of the agent's namespaces.
    settles_at: BTreeMap<Ownership, Duration>,
    /// Monotonic time at which the update began to read Ingresses.
    read_at: Duration,
}

impl Progress {
    /// Returns the time at which another update must read the Ingresses, before `ownership` can be used.
    fn due(&self, ownership: &Ownership) -> Option<Duration> {
        let settles_at = self.settles_at.get(ownership).copied();
        settles_at.filter(|&time| time > self.read_at)
    }

    async fn update(&mut self, api: &ApiClient, cluster: &str) -> Result<(), ApiError> {
        let label = cluster_label(cluster);
        let mut namespaces = list_namespaces(api).await?;
        let nested = restrict_outer(api, &label, &mut namespaces).await?;

        let read_at = api.clock.mono();
        reserve_taken(api, &label, &mut namespaces).await?;

        let mut settles_at = BTreeMap::new();
        for namespace in namespaces.into_iter().filter(|namespace| namespace.is_of(&label)) {
            let time = match self.settles_at.get(&namespace.ownership) {
                Some(&time) => time,
                None if nested.contains(&namespace.ownership) => read_at + SETTLE_TIME,
                None => read_at,
            };
            settles_at.insert(namespace.ownership, time);
        }

        *self = Self { settles_at, read_at };
        Ok(())
    }
}

impl BackendNames {
    /// Annotates the namespaces of `cluster` with the backends that they must not add.
    pub(crate) async fn update(&self, api: &ApiClient, cluster: &str) -> Result<(), ApiError> {
        self.progress.lock().await.update(api, cluster).await
    }

    /// Succeeds once the annotations separate the backends of `ownership` from those of all other namespaces.
    pub(crate) async fn reserve(&self, api: &ApiClient, cluster: &str, ownership: &Ownership) -> Result<(), ApiError> {
        // The time does not move, so the second attempt succeeds.
        while let Some(due) = self.try_reserve(api, cluster, ownership).await? {
            api.clock.sleep(due.saturating_sub(api.clock.mono())).await;
        }
        Ok(())
    }

    /// Returns the monotonic time at which to try again, if writes may still be in flight.
    async fn try_reserve(
        &self,
        api: &ApiClient,
        cluster: &str,
        ownership: &Ownership,
    ) -> Result<Option<Duration>, ApiError> {
        let mut progress = self.progress.lock().await;
        let is_new = !progress.settles_at.contains_key(ownership);
        let is_due = progress.due(ownership).is_some_and(|due| due <= api.clock.mono());
        if is_new || is_due {
            progress.update(api, cluster).await?;
        }
        Ok(progress.due(ownership))
    }
}

/// Keeps the namespaces with `label` from using the names of inner ones. Returns those that are nested in each other.
async fn restrict_outer(
    api: &ApiClient,
    label: &str,
    namespaces: &mut [Listed],
) -> Result<BTreeSet<Ownership>, ApiError> {
    let mut nested = BTreeSet::new();
    for (outer, inner) in nest(namespaces).filter(|(outer, _)| outer.is_of(label)) {
        if !outer.reserved.contains(EVERY_BACKEND) {
            annotate(api, outer, &outer.reserved | &inner_prefixes(outer, inner)).await?;
        }

        for inner in inner.iter().filter(|inner| inner.is_of(label)) {
            nested.extend([outer.ownership.clone(), inner.ownership.clone()]);
        }
    }
    Ok(nested)
}

/// Completes the annotations of the namespaces with `label`, with the names that outer ones already use.
async fn reserve_taken(api: &ApiClient, label: &str, namespaces: &mut [Listed]) -> Result<(), ApiError> {
    // The names that outer namespaces use, by the inner one. That comes later in the order.
    let mut taken = BTreeMap::<&str, BTreeSet<String>>::new();
    for (namespace, inner) in nest(namespaces) {
        if namespace.is_of(label) {
            let mut reserved = taken.remove(namespace.name.as_str()).unwrap_or_default();
            reserved.extend(inner_prefixes(namespace, inner));
            annotate(api, namespace, reserved).await?;
        }

        let own_inner = Vec::from_iter(inner.iter().filter(|inner| inner.is_of(label)));
        if own_inner.is_empty() {
            continue;
        }

        let record = |backend: Backend| {
            let name = full_name(&namespace.name, &backend);
            for inner in &own_inner {
                let Some(rest) = name.strip_prefix(&inner.prefix) else {
                    continue;
                };
                let entries = taken.entry(&inner.name).or_default();
                if entries.len() <= MAX_ENTRIES {
                    entries.insert(rest.to_owned());
                }
            }
            ControlFlow::Continue(())
        };
        for_each_backend(api, &namespace.name, record).await?;
    }
    Ok(())
}

async fn annotate(api: &ApiClient, namespace: &Listed, mut reserved: BTreeSet<String>) -> Result<(), ApiError> {
    if reserved.len() > MAX_ENTRIES {
        reserved = BTreeSet::from([EVERY_BACKEND.to_owned()]);
    }
    if reserved == namespace.reserved {
        return Ok(());
    }

    let list = Some(Vec::from_iter(reserved).join(",")).filter(|list| !list.is_empty());
    let patch = json!({"metadata": {"annotations": {RESERVED_BACKENDS: list}}});
    let path = format!("/api/v1/namespaces/{}", namespace.name);
    optional(api.merge(&path, &patch).await)?;
    Ok(())
}

/// Returns a backend of `namespace` that already has the same name as one of another namespace, if there is one.
pub(crate) async fn find_collision(api: &ApiClient, namespace: &str) -> Result<Option<Collision>, ApiError> {
    let mut services = BTreeMap::new();
    let keep = |backend: Backend| {
        services.insert(full_name(namespace, &backend), backend.service);
        if services.len() < MAX_BACKENDS {
            ControlFlow::Continue(())
        } else {
            ControlFlow::Break(())
        }
    };
    for_each_backend(api, namespace, keep).await?;

    for other in list_namespaces(api).await? {
        let first = services.range(other.prefix.clone()..).next();
        let may_collide = first.is_some_and(|(name, _)| name.starts_with(&other.prefix));
        if !may_collide || other.name == namespace {
            continue;
        }

        let mut found = None;
        let compare = |backend: Backend| {
            found = services.get(&full_name(&other.name, &backend));
            match found {
                Some(_) => ControlFlow::Break(()),
                None => ControlFlow::Continue(()),
            }
        };
        for_each_backend(api, &other.name, compare).await?;

        if let Some(service) = found {
            return Ok(Some(Collision {
                service: service.clone(),
                other: other.name,
            }));
        }
    }
    Ok(None)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn outer_namespace_leaves_the_names_of_inner_ones_alone() {
        let mut namespaces = ["team-a-b", "teams", "team", "team-a", "team--a", "team0"].map(|name| Listed {
            name: name.to_owned(),
            prefix: prefix(name),
            created: i64::from(name == "team-a"),
            ..Listed::default()
        });

        let entries = nest(&mut namespaces).map(|(outer, inner)| {
            let entries = Vec::from_iter(inner_prefixes(outer, inner));
            format!("{}: {}", outer.name, entries.join(","))
        });
        let expected = [
            "team: a-*,a-b-*",
            "team-a: *,b-*",
            "team--a: b-*",
            "team-a-b: ",
            "team0: ",
            "teams: ",
        ];
        assert_eq!(Vec::from_iter(entries), expected);
    }
}

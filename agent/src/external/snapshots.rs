//! Watches that keep only an extract of each object, because a Secret can have a megabyte.

use futures::stream::BoxStream;
use futures::{StreamExt as _, future};
use k8s_openapi::api::core::v1::Secret;
use kube::{Api, Resource, ResourceExt as _};
use kube_runtime::WatchStreamExt as _;
use kube_runtime::watcher::{Config, Event, watcher};
use serde::de::DeserializeOwned;
use std::collections::BTreeMap;
use std::fmt::Debug;

/// Number of objects in a page of a list.
const PAGE_SIZE: u32 = 50;

/// Returns the extracts of all selected objects, after the first list and then after each change. Errors are logged and
/// retried.
pub(super) fn watch<K, T>(api: Api<K>, config: Config, extract: fn(&K) -> Option<T>) -> BoxStream<'static, Vec<T>>
where
    K: Resource<DynamicType = ()> + Clone + Debug + DeserializeOwned + Send + 'static,
    T: Clone + PartialEq + Send + 'static,
{
    let mut extracts = BTreeMap::new();
    let mut apply = move |event: Event<K>| {
        let key = |object: &K| (object.namespace(), object.name_any());
        let has_changed = match event {
            Event::Init => {
                extracts.clear();
                false
            }
            Event::InitApply(object) => {
                extracts.extend(extract(&object).map(|value| (key(&object), value)));
                false
            }
            Event::InitDone => true,
            Event::Apply(object) => match extract(&object) {
                Some(value) => extracts.insert(key(&object), value.clone()) != Some(value),
                None => extracts.remove(&key(&object)).is_some(),
            },
            Event::Delete(object) => extracts.remove(&key(&object)).is_some(),
        };
        has_changed.then(|| extracts.values().cloned().collect())
    };
    let events = watcher(api, config.page_size(PAGE_SIZE)).default_backoff();
    let snapshots = events.filter_map(move |event| {
        if let Err(error) = &event {
            tracing::warn!(%error, kind = %K::kind(&()), "a watch for external tenants failed");
        }
        future::ready(event.ok().and_then(&mut apply))
    });
    snapshots.boxed()
}

/// Selects the objects with this name.
pub(super) fn named(name: &str) -> Config {
    Config::default().fields(&format!("metadata.name={name}"))
}

/// Returns an entry of a Secret, if it is text and not empty.
pub(super) fn text<'a>(secret: &'a Secret, key: &str) -> Option<&'a str> {
    let bytes = &secret.data.as_ref()?.get(key)?.0;
    std::str::from_utf8(bytes).ok().filter(|text| !text.is_empty())
}

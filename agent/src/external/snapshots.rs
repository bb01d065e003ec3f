//! Watches that keep only an extract of each object, because a Secret can have a megabyte.

use futures::stream::BoxStream;
use futures::{StreamExt as _, future};
use hanse_k8s::{Change, Event};
use k8s_openapi::api::core::v1::Secret;
use kube::{Resource, ResourceExt as _};
use std::collections::BTreeMap;

/// Returns the extracts of all selected objects, after the first list and then after each change. Errors are logged and
/// retried.
pub(super) fn of<K, T>(events: BoxStream<'static, Event<K>>, extract: fn(&K) -> Option<T>) -> BoxStream<'static, Vec<T>>
where
    K: Resource<DynamicType = ()> + Send + 'static,
    T: Clone + PartialEq + Send + 'static,
{
    let mut extracts = BTreeMap::new();
    let mut apply = move |event: Event<K>| {
        let key = |object: &K| (object.namespace(), object.name_any());
        let has_changed = match event {
            Event::Renewed => false,
            Event::Skipped => {
                tracing::warn!(kind = %K::kind(&()), "cannot decode an object of an external tenant");
                false
            }
            Event::Reset(error) => {
                if let Some(error) = error {
                    tracing::warn!(%error, kind = %K::kind(&()), "a watch for external tenants failed");
                }
                extracts.clear();
                false
            }
            Event::Listed(object) => {
                if let Some(value) = extract(&object) {
                    extracts.insert(key(&object), value);
                }
                false
            }
            Event::Synced => true,
            Event::Changed(Change::Applied(object)) => match extract(&object) {
                Some(value) => extracts.insert(key(&object), value.clone()) != Some(value),
                None => extracts.remove(&key(&object)).is_some(),
            },
            Event::Changed(Change::Deleted(object)) => extracts.remove(&key(&object)).is_some(),
        };
        has_changed.then(|| extracts.values().cloned().collect())
    };

    events.filter_map(move |event| future::ready(apply(event))).boxed()
}

/// Returns an entry of a Secret, if it is text and not empty.
pub(super) fn text<'a>(secret: &'a Secret, key: &str) -> Option<&'a str> {
    let bytes = &secret.data.as_ref()?.get(key)?.0;
    std::str::from_utf8(bytes).ok().filter(|text| !text.is_empty())
}

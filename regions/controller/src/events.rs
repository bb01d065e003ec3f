//! Records Kubernetes events, which `kubectl describe` and `kubectl events` show.
//!
//! There is one event per object and reason, with a count, so a flapping host does not flood the namespace. The caller
//! commits an event in the same transaction as the change that it describes.
//!
//! Users can write events too, so nothing about a stored event may fail that transaction. The recorder overwrites it
//! whatever its revision, and keeps none of its labels, annotations, owners or finalizers.

use std::collections::BTreeMap;

use hanse_api::event::{Event, InvolvedObject, Notice};
use hanse_api::kinds::{EVENTS, KindName, PLATFORM_NAMESPACE};
use hanse_api::name::SUBDOMAIN_MAX;
use hanse_api::{ObjectMeta, json};
use hanse_base::clock::SharedClock;
use hanse_base::rng::SharedRng;
use hanse_state::objects::{ObjectError, ObjectKey, Objects, Op};

/// Maximum number of characters of a reason in the name of an event.
const MAX_REASON_CHARS: usize = 63;

/// Turns notices into writes of events.
pub struct Recorder<'a> {
    objects: &'a Objects,
    clock: &'a SharedClock,
    rng: &'a SharedRng,
    component: &'static str,
}

impl<'a> Recorder<'a> {
    /// Creates a recorder that reports as `hanse.dev/regions`.
    pub const fn new(objects: &'a Objects, clock: &'a SharedClock, rng: &'a SharedRng) -> Self {
        Self {
            objects,
            clock,
            rng,
            component: "hanse.dev/regions",
        }
    }

    /// Reports as another component.
    #[must_use]
    pub const fn reporting_as(self, component: &'static str) -> Self {
        Self { component, ..self }
    }

    /// Returns the operations that record `notices`. Of several with one reason, the last counts. The events of a
    /// cluster-scoped object are in [`PLATFORM_NAMESPACE`].
    ///
    /// # Errors
    ///
    /// Returns an error if the store cannot be read.
    pub async fn record(&self, kind: KindName, about: &ObjectMeta, notices: &[Notice]) -> Result<Vec<Op>, ObjectError> {
        let involved = InvolvedObject {
            api_version: kind.api_version(),
            kind: kind.kind.to_owned(),
            namespace: about.namespace.clone().unwrap_or_default(),
            name: about.name.clone(),
            uid: about.uid.clone(),
        };
        let namespace = about.namespace.as_deref().unwrap_or(PLATFORM_NAMESPACE);
        let by_name = BTreeMap::from_iter(notices.iter().map(|new| (name(&about.name, &new.reason), new)));

        let mut ops = Vec::new();
        for (name, notice) in by_name {
            let key = ObjectKey::new(&EVENTS, namespace, &name);
            let mut event = Event::new(self.component, involved.clone(), notice, self.clock.wall());
            let meta = &mut event.metadata;
            meta.name = name;
            meta.namespace = Some(namespace.to_owned());
            meta.uid = self.rng.uuid();
            meta.creation_timestamp = event.first_timestamp;

            let stored = self.objects.get_local(&key).await?;
            // One that cannot be decoded starts over.
            let previous = stored.as_ref().and_then(|stored| json::from_slice(&stored.value).ok());
            let value = serde_json::json!(aggregate(event, previous)).to_string().into();
            ops.push(Op::Overwrite { key, value });
        }
        Ok(ops)
    }
}

fn name(object: &str, reason: &str) -> String {
    let suffix = String::from_iter(
        reason
            .chars()
            .filter(char::is_ascii_alphanumeric)
            .take(MAX_REASON_CHARS),
    );
    let prefix = &object[..object.floor_char_boundary(SUBDOMAIN_MAX - suffix.len() - 1)];
    format!("{prefix}.{}", suffix.to_lowercase())
}

/// Counts `event` as a repetition of `previous`, unless that is about another object with the same name.
fn aggregate(mut event: Event, previous: Option<Event>) -> Event {
    if let Some(previous) = previous.filter(|previous| previous.involved_object.uid == event.involved_object.uid) {
        event.repeat(previous, 1);
    }
    event
}

#[cfg(test)]
mod tests {
    use super::*;
    use hanse_api::Timestamp;

    #[test]
    fn repeated_event_is_counted_and_recreated_object_starts_over() {
        let notice = Notice::warning("AgentOffline", "");
        let at = Timestamp::from_millis;
        let record = |uid: &str, now: i64, previous| {
            let mut event = Event::new("", InvolvedObject::default(), &notice, at(now));
            (event.metadata.uid, event.involved_object.uid) = (now.to_string(), uid.to_owned());
            aggregate(event, previous)
        };
        let mut expected = record("u1", 1000, None);
        let second = record("u1", 5000, Some(expected.clone()));
        (expected.count, expected.last_timestamp) = (2, Some(at(5000)));
        assert_eq!(second, expected);
        assert_eq!(record("u2", 9000, Some(second)).count, 1);
    }
}

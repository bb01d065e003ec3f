//! Records the notices of the intent as events on pending pods. Each event is a write to the replicated store, so only
//! the oldest pods of a shape get one, at a limited rate.

use crate::observed::fingerprint::hash;
use crate::observed::pod::Pod;
use crate::observed::table::Table;
use crate::session::{CONCURRENCY, Session};
use futures::StreamExt;
use hanse_api::Timestamp;
use hanse_api::event::{Event, InvolvedObject, Notice};
use hanse_api::nodes::intent::PodNotice;
use hanse_k8s::{ApiClient, ApiError, Resource};
use serde_json::json;
use std::collections::BTreeMap;
use std::time::Duration;

/// Pause after a round, and the maximum number of events in one.
const ROUND_PAUSE: Duration = Duration::from_secs(1);
const MAX_EVENTS: usize = 10;
/// Maximum number of pods of one shape that get events.
const MAX_PODS_PER_SHAPE: usize = 20;
/// Time after which an event is repeated. The API server deletes events after an hour.
const REPEAT_AFTER: Duration = Duration::from_secs(600);
/// Minimum time between two events with the same reason for one pod, and before a failed event is sent again.
const UPDATE_AFTER: Duration = Duration::from_secs(30);

/// The latest event of a pod.
struct Recorded {
    reason: u64,
    /// Hash of the message. `None` if the request has failed.
    message: Option<u64>,
    at: Timestamp,
}

impl Recorded {
    fn is_due(&self, notice: &PodNotice, now: Timestamp) -> bool {
        let is_same = self.message == Some(hash(&notice.message));
        let interval = if is_same { REPEAT_AFTER } else { UPDATE_AFTER };
        self.reason != hash(&notice.reason) || now.since(self.at) >= interval
    }
}

/// A pod that needs an event.
struct DueEvent<'a> {
    /// Position of the pod among those of its shape, from the oldest.
    rank: usize,
    /// Its `namespace/name`.
    key: &'a str,
    uid: &'a str,
    notice: &'a PodNotice,
}

/// The latest event of each pending pod, by UID.
#[derive(Default)]
struct Recorder(BTreeMap<String, Recorded>);

impl Recorder {
    /// Returns the events of one round, and remembers them. `ids` has the reported shape of each pod.
    fn round(
        &mut self,
        notices: &[PodNotice],
        pods: &Table<Pod>,
        ids: &BTreeMap<String, String>,
        now: Timestamp,
    ) -> Vec<Event> {
        let mut shapes = BTreeMap::from_iter(
            notices
                .iter()
                .map(|notice| (&notice.shape, (notice, Vec::<(&str, &Pod)>::new()))),
        );
        let mut previous = std::mem::take(&mut self.0);
        for (key, pod) in pods.entries().iter().filter(|(_, pod)| pod.node.is_empty()) {
            if let Some((uid, recorded)) = previous.remove_entry(&pod.uid) {
                self.0.insert(uid, recorded);
            }
            if let Some((_, pods)) = ids.get(&pod.uid).and_then(|id| shapes.get_mut(id)) {
                pods.push((key.as_str(), pod));
            }
        }

        let mut due = Vec::new();
        for (notice, mut pods) in shapes.into_values() {
            pods.sort_unstable_by_key(|&(key, pod)| (pod.created_at, key));
            for (rank, (key, pod)) in pods.into_iter().take(MAX_PODS_PER_SHAPE).enumerate() {
                if self.0.get(&pod.uid).is_none_or(|recorded| recorded.is_due(notice, now)) {
                    due.push(DueEvent {
                        rank,
                        key,
                        uid: &pod.uid,
                        notice,
                    });
                }
            }
        }
        // Every shape gets its first event before any gets its second.
        due.sort_by_key(|event| event.rank);

        let mut events = Vec::new();
        for DueEvent { key, uid, notice, .. } in due.into_iter().take(MAX_EVENTS) {
            let recorded = Recorded {
                reason: hash(&notice.reason),
                message: Some(hash(&notice.message)),
                at: now,
            };
            self.0.insert(uid.to_owned(), recorded);
            events.push(event(key, uid, notice, now));
        }
        events
    }
}

fn event(key: &str, uid: &str, notice: &PodNotice, now: Timestamp) -> Event {
    let (namespace, name) = key.split_once('/').unwrap_or_default();
    let pod = InvolvedObject {
        api_version: "v1".to_owned(),
        kind: "Pod".to_owned(),
        namespace: namespace.to_owned(),
        name: name.to_owned(),
        uid: uid.to_owned(),
    };

    let notice = Notice::new(notice.is_warning, &notice.reason, &notice.message);
    let mut event = Event::new("hanse-autoscaler", pod, &notice, now);
    event.metadata.name = format!("{uid}.{:x}", now.as_millis());
    event.metadata.namespace = Some(namespace.to_owned());
    event
}

/// Creates an event. Returns the error with the UID of the pod.
async fn create(api: ApiClient, event: Event) -> Option<(String, ApiError)> {
    let namespace = Resource::core("namespaces", false).path("", &event.involved_object.namespace);
    let created = api.create(&format!("{namespace}/events"), &json!(event)).await;
    created.err().map(|error| (event.involved_object.uid, error))
}

/// Records events until the future is dropped.
pub(crate) async fn run(session: &Session) {
    let mut intents = session.intent.subscribe();
    let mut ids = session.pending_shapes.subscribe();
    let mut recorder = Recorder::default();

    loop {
        let intent = intents.borrow_and_update().clone();
        let intent = intent.filter(|intent| !intent.notices.is_empty());

        let mut is_limited = false;
        if let Some(intent) = &intent {
            let (events, pause) = session.measure(|| {
                recorder.round(
                    &intent.notices,
                    &session.pods.borrow(),
                    &ids.borrow_and_update(),
                    session.clock.wall(),
                )
            });
            is_limited = events.len() == MAX_EVENTS;

            let requests = futures::stream::iter(events).map(|event| create(session.api.clone(), event));
            let failures: Vec<_> = requests.buffer_unordered(CONCURRENCY).collect().await;
            for (uid, error) in failures.into_iter().flatten() {
                // The tenant's own quotas and webhooks are the usual cause.
                tracing::debug!(tenant = session.tenant, %error, "failed to record an event on a pending pod");
                if let Some(recorded) = recorder.0.get_mut(&uid) {
                    recorded.message = None;
                }
            }

            session.clock.sleep(pause + ROUND_PAUSE).await;
        }

        if !is_limited {
            tokio::select! {
                _ = intents.changed() => {}
                _ = ids.changed(), if intent.is_some() => {}
                () = session.clock.sleep(UPDATE_AFTER), if intent.is_some() => {}
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::fixtures::{at, pending, running, table};

    fn ids(pods: &Table<Pod>) -> BTreeMap<String, String> {
        pods.entries()
            .values()
            .map(|pod| (pod.uid.clone(), "shape".to_owned()))
            .collect()
    }

    fn notice(reason: &str, message: &str) -> [PodNotice; 1] {
        [PodNotice {
            shape: "shape".to_owned(),
            is_warning: true,
            reason: reason.to_owned(),
            message: message.to_owned(),
        }]
    }

    #[test]
    fn event_is_repeated_only_after_a_change_or_a_long_time() {
        let pods = table([pending("p"), running("r", "n")]);
        let mut recorder = Recorder::default();
        for (now, reason, message, expected) in [
            (0, "A", "one", 1),
            (1, "A", "one", 0),
            (2, "A", "two", 0),
            (30, "A", "two", 1),
            (31, "B", "two", 1),
            (630, "B", "two", 0),
            (631, "B", "two", 1),
        ] {
            let events = recorder.round(&notice(reason, message), &pods, &ids(&pods), at(now));
            assert_eq!(events.len(), expected, "at {now}");
        }
        recorder.round(&[], &table([running("p", "n")]), &ids(&pods), at(700));
        assert!(recorder.0.is_empty());
    }

    #[test]
    fn large_job_gets_a_bounded_number_of_events() {
        let pods = table((0..100).map(|n| pending(&format!("p{n}"))));
        let mut recorder = Recorder::default();
        let counts = [0, 1, 2].map(|now| recorder.round(&notice("A", ""), &pods, &ids(&pods), at(now)).len());
        assert_eq!(counts, [MAX_EVENTS, MAX_PODS_PER_SHAPE - MAX_EVENTS, 0]);
    }
}

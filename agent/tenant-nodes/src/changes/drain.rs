//! Evicts the pods of nodes that are cordoned for a drain.

use crate::observed::node::Node;
use crate::observed::pod::{Owner, Pod};
use crate::observed::table::Table;
use crate::session::{self, CONCURRENCY, Session, ignore_race, publish};
use futures::StreamExt;
use hanse_api::Timestamp;
use hanse_api::nodes::intent::NodesIntent;
use hanse_base::backoff::Backoff;
use hanse_k8s::{ApiClient, ApiError, Resource};
use serde_json::json;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

/// Pause between two rounds of requests.
const ROUND_PAUSE: Duration = Duration::from_millis(250);
/// Maximum number of requests per round.
const MAX_REQUESTS: usize = 32;
/// Time after the start of a drain during which the scheduler may still bind a pod that it has already assigned. The
/// start is stored in whole seconds, so the actual time is up to one second less.
const SETTLE_TIME: Duration = Duration::from_secs(2);
/// Time after the end of its grace period at which a pod no longer delays a drain. Its kubelet may be gone.
const STUCK_AFTER: Duration = Duration::from_secs(60);
/// Grace period of the pods that are deleted after the deadline.
const FINAL_GRACE_PERIOD: Duration = Duration::from_secs(30);
/// Time for which a node without pods waits for its volumes to be detached. A DaemonSet may still use one, and the
/// controller of its CSI driver may not run.
pub(crate) const DETACH_TIMEOUT: Duration = Duration::from_secs(120);

/// Returns true if a drain that has started at `since` must wait for `pod`.
pub(crate) fn delays_drain(pod: &Pod, since: Timestamp, now: Timestamp) -> bool {
    // Such a pod would be replaced on the same node after each eviction.
    let has_returned = pod.tolerates_drain && pod.created_at >= since;
    let is_stuck = pod.deleted_at.is_some_and(|at| at.plus(STUCK_AFTER) <= now);
    pod.owner != Owner::Node && !has_returned && !is_stuck
}

/// Returns true if no more pods are expected on a node whose drain has started at `since`.
pub(crate) fn has_settled(since: Timestamp, now: Timestamp) -> bool {
    since.plus(SETTLE_TIME) <= now
}

/// A pod to remove.
#[derive(Debug)]
struct Removal {
    /// `namespace/name` of the pod.
    key: String,
    uid: String,
    node: String,
    /// True if it is deleted instead of evicted.
    is_forced: bool,
}

/// The drain of a cordoned node.
struct Drain {
    since: Timestamp,
    /// Time from which pods are deleted instead of evicted. `None` for a voluntary drain.
    deadline: Option<Timestamp>,
}

/// Returns the pods that may be removed now.
fn removals(intent: &NodesIntent, nodes: &Table<Node>, pods: &Table<Pod>, now: Timestamp) -> Vec<Removal> {
    let mut drains = BTreeMap::<&str, Drain>::new();
    for claim in &intent.nodes {
        if let Some(drain) = &claim.drain
            && let Some(node) = nodes.entries().get(&claim.name)
            && node.belongs_to(&claim.claim_uid)
            && let Some(since) = node.draining_since()
        {
            let deadline = drain.deadline;
            drains.insert(&claim.name, Drain { since, deadline });
        }
    }

    let mut remaining = Vec::new();
    let mut nodes_with_ordinary_pods = BTreeSet::new();
    for (key, pod) in pods.entries() {
        if let Some(drain) = drains.get(pod.node.as_str())
            && delays_drain(pod, drain.since, now)
        {
            remaining.push((key, pod, drain));
            if !pod.is_critical {
                nodes_with_ordinary_pods.insert(pod.node.as_str());
            }
        }
    }

    let mut removals = Vec::new();
    for (key, pod, drain) in remaining {
        let is_forced = drain.deadline.is_some_and(|deadline| deadline <= now);
        // A drain without a deadline is voluntary, and nothing would bring such a pod back.
        let is_protected = pod.forbids_disruption || (drain.deadline.is_none() && pod.owner == Owner::None);
        // Critical pods are evicted last, because the others may need them to shut down.
        let must_wait = is_protected || (pod.is_critical && nodes_with_ordinary_pods.contains(pod.node.as_str()));

        let is_due = match pod.deleted_at {
            None => is_forced || !must_wait,
            Some(at) => is_forced && at > now.plus(FINAL_GRACE_PERIOD),
        };
        if is_due {
            removals.push(Removal {
                key: key.clone(),
                uid: pod.uid.clone(),
                node: pod.node.clone(),
                is_forced,
            });
        }
    }
    removals
}

/// The latest request for a pod that is still there.
struct Attempt {
    backoff: Backoff,
    /// Monotonic time of the next request.
    retry_at: Duration,
    node: String,
    refusal: Option<String>,
}

/// Drains nodes until the future is dropped.
pub(crate) async fn run(session: &Session) {
    let mut intents = session.intent.subscribe();
    // By UID and kind of request, so that a deletion does not wait for the backoff of an eviction.
    let mut attempts = BTreeMap::<(String, bool), Attempt>::new();

    loop {
        let intent = intents.borrow_and_update().clone();
        let Some(intent) = intent.filter(|intent| intent.nodes.iter().any(|node| node.drain.is_some())) else {
            attempts.clear();
            publish(&session.refusals, BTreeMap::new());
            if intents.changed().await.is_err() {
                return;
            }
            continue;
        };

        let (due, pause) = session.measure(|| {
            let all = removals(
                &intent,
                &session.nodes.borrow(),
                &session.pods.borrow(),
                session.clock.wall(),
            );
            select_due(all, &mut attempts, session.clock.mono())
        });
        let requests = futures::stream::iter(due).map(|removal| remove(session.api.clone(), removal));
        let results: Vec<_> = requests.buffer_unordered(CONCURRENCY).collect().await;

        for (removal, result) in results {
            let attempt = attempts.entry((removal.uid, removal.is_forced)).or_insert(Attempt {
                backoff: session::backoff(),
                retry_at: Duration::ZERO,
                node: removal.node,
                refusal: None,
            });
            attempt.retry_at = session.clock.mono() + attempt.backoff.next(&*session.rng);
            attempt.refusal = result
                .err()
                .map(|error| format!("pod {} cannot be evicted: {error}", removal.key));
        }

        let refusals = attempts
            .values()
            .filter_map(|attempt| Some((attempt.node.clone(), attempt.refusal.clone()?)));
        publish(&session.refusals, BTreeMap::from_iter(refusals));
        session.clock.sleep(pause + ROUND_PAUSE).await;
    }
}

/// Returns the removals of this round, those that have waited longest first, and forgets the pods that are gone.
fn select_due(all: Vec<Removal>, attempts: &mut BTreeMap<(String, bool), Attempt>, now: Duration) -> Vec<Removal> {
    let mut previous = std::mem::take(attempts);
    let mut due = Vec::new();
    for removal in all {
        let entry = previous.remove_entry(&(removal.uid.clone(), removal.is_forced));
        let retry_at = entry.as_ref().map_or(Duration::ZERO, |(_, attempt)| attempt.retry_at);
        attempts.extend(entry);
        if retry_at <= now {
            due.push((retry_at, removal));
        }
    }

    due.sort_by_key(|(retry_at, _)| *retry_at);
    due.into_iter().take(MAX_REQUESTS).map(|(_, removal)| removal).collect()
}

async fn remove(api: ApiClient, removal: Removal) -> (Removal, Result<(), ApiError>) {
    let (namespace, name) = removal.key.split_once('/').unwrap_or_default();
    let path = Resource::core("pods", true).path(namespace, name);
    let mut options = json!({ "preconditions": { "uid": removal.uid } });
    let result = if removal.is_forced {
        options["gracePeriodSeconds"] = FINAL_GRACE_PERIOD.as_secs().into();
        api.delete_with(&path, &options).await
    } else {
        let eviction = json!({
            "apiVersion": "policy/v1",
            "kind": "Eviction",
            "metadata": { "namespace": namespace, "name": name },
            "deleteOptions": options,
        });
        api.create(&format!("{path}/eviction"), &eviction).await
    };
    (removal, ignore_race(result))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::fixtures::{at, cordoned, daemon, do_not_disrupt, intent, node, running, table, with};
    use serde_json::Value;

    /// Returns the removed pods, and whether each is deleted. The drain has started at 100, and its deadline is 200.
    fn removed(node: Value, pods: Vec<Value>, now: i64) -> Vec<(String, bool)> {
        let intent = intent(json!([{ "name": "n", "drain": { "deadline": at(200) } }]));
        let removals = removals(&intent, &table([node]), &table(pods), at(now));
        removals
            .into_iter()
            .map(|removal| (removal.key, removal.is_forced))
            .collect()
    }

    #[test]
    fn pods_are_evicted_before_the_deadline_and_deleted_after_it() {
        let tolerant = json!({ "spec": { "tolerations": [{ "operator": "Exists" }] } });
        let late = json!({ "metadata": { "creationTimestamp": at(101) } });
        let ends_at = |seconds: i64| json!({ "metadata": { "deletionTimestamp": at(seconds) } });
        let mirror = json!({ "metadata": { "annotations": { "kubernetes.io/config.mirror": "x" } } });
        for (change, is_evicted, is_deleted) in [
            (json!({}), true, true),
            (json!({ "spec": { "nodeName": "other" } }), false, false),
            (daemon(), false, false),
            (mirror, false, false),
            (do_not_disrupt(), false, true),
            (ends_at(220), false, false),
            (ends_at(9000), false, true),
            (tolerant.clone(), true, true),
            (late.clone(), true, true),
            (with(tolerant, late), false, false),
        ] {
            let pod = with(running("p", "n"), change.clone());
            for (now, is_removed, is_forced) in [(199, is_evicted, false), (200, is_deleted, true)] {
                let expected = Vec::from_iter(is_removed.then(|| ("ml/p".to_owned(), is_forced)));
                assert_eq!(
                    removed(cordoned("n"), vec![pod.clone()], now),
                    expected,
                    "{change} at {now}"
                );
            }
        }
    }

    #[test]
    fn eviction_waits_for_the_cordon() {
        assert_eq!(removed(node("n"), vec![running("p", "n")], 150), []);
    }

    #[test]
    fn critical_pods_are_evicted_last() {
        let dns = with(running("dns", "n"), json!({ "spec": { "priority": 2_000_000_000 } }));
        let both = vec![dns.clone(), running("p", "n")];
        assert_eq!(removed(cordoned("n"), both, 150), [("ml/p".to_owned(), false)]);
        assert_eq!(removed(cordoned("n"), vec![dns], 150), [("ml/dns".to_owned(), false)]);
    }

    #[test]
    fn refused_pod_waits_for_its_backoff() {
        let removal = |uid: &str| Removal {
            key: String::new(),
            uid: uid.to_owned(),
            node: String::new(),
            is_forced: false,
        };
        let mut attempts = BTreeMap::from(["refused", "gone"].map(|uid| {
            let attempt = Attempt {
                backoff: session::backoff(),
                retry_at: Duration::from_secs(5),
                node: String::new(),
                refusal: None,
            };
            ((uid.to_owned(), false), attempt)
        }));
        for (now, expected) in [(4, vec!["new"]), (5, vec!["new", "refused"])] {
            let due = select_due(
                vec![removal("refused"), removal("new")],
                &mut attempts,
                Duration::from_secs(now),
            );
            assert_eq!(Vec::from_iter(due.iter().map(|removal| removal.uid.as_str())), expected);
            assert_eq!(attempts.len(), 1);
        }
    }
}

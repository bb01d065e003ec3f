use super::*;
use crate::fixtures::{Cluster, at, node, pending, running, table, with};
use crate::observed::pod::CONSUME;
use RequestStage::{Booked, Consuming, ScaleUp};

fn sets(counts: &[i64]) -> Value {
    let sets = counts
        .iter()
        .map(|count| json!({ "podTemplateRef": { "name": "t" }, "count": count }));
    json!({ "spec": { "podSets": Vec::from_iter(sets) } })
}

fn request(name: &str, change: Value) -> Value {
    let base = json!({
        "metadata": { "namespace": "ml", "name": name, "uid": "1", "creationTimestamp": at(0) },
        "spec": { "provisioningClassName": "best-effort-atomic-scale-up.autoscaling.x-k8s.io" },
    });
    with(with(base, sets(&[2])), change)
}

fn status(kinds: &[&str]) -> Value {
    let conditions = kinds
        .iter()
        .map(|kind| json!({ "type": kind, "status": "True", "lastTransitionTime": at(0) }));
    json!({ "status": { "conditions": Vec::from_iter(conditions) } })
}

/// Returns a request for two pods before its change, with a consumer for each `b` (bound) and `p` (pending).
fn cluster(change: Value, consumers: &str) -> Cluster {
    let pods = consumers.char_indices().map(|(index, state)| {
        let name = index.to_string();
        let pod = if state == 'b' {
            running(&name, "n")
        } else {
            pending(&name)
        };
        with(pod, json!({ "metadata": { "annotations": { CONSUME: "r" } } }))
    });
    let mut cluster = Cluster::new(node("n"), pods.collect());
    let pod = pending("t");
    cluster.templates = table([json!({ "metadata": pod["metadata"], "template": { "spec": pod["spec"] } })]);
    cluster.requests = table([request("r", change)]);
    cluster
}

#[test]
fn each_pod_of_a_request_is_reported_once() {
    for (change, consumers, expected) in [
        (json!({}), "", &[(2, ScaleUp)][..]),
        (json!({}), "pp", &[(2, ScaleUp)]),
        (sets(&[2, 3]), "", &[(5, ScaleUp)]),
        (sets(&[2, -1]), "", &[]),
        (sets(&[1; 33]), "", &[]),
        (json!({ "spec": { "provisioningClassName": "other" } }), "", &[]),
        (json!({ "metadata": { "deletionTimestamp": at(0) } }), "", &[]),
        (status(&[FAILED]), "", &[]),
        (status(&[PROVISIONED]), "b", &[(1, Booked)]),
        (status(&[PROVISIONED]), "bp", &[(1, Consuming)]),
        (status(&[PROVISIONED]), "bbb", &[]),
        (status(&[PROVISIONED, BOOKING_EXPIRED]), "pp", &[(2, Consuming)]),
    ] {
        let report = cluster(change.clone(), consumers).report(1);
        let found = Vec::from_iter(report.pending.values().map(|pods| (pods.count, pods.request.unwrap())));
        assert_eq!(found, expected, "{change} {consumers}");
        assert!(report.pending.keys().all(|id| report.shapes[id].gang.is_some()));
    }
}

#[test]
fn conditions_follow_the_plan_the_pods_and_the_time() {
    let parameter = |name: &str, value: &str| json!({ "spec": { "parameters": { name: value } } });
    let missing = || json!({ "spec": { "podSets": [{ "podTemplateRef": { "name": "x" }, "count": 1 }] } });
    let booked = || status(&[PROVISIONED]);
    for (change, consumers, reason, now, expected) in [
        (json!({}), "", "GpuQuotaExceeded", 9999, "Accepted"),
        (json!({}), "", CAPACITY_BOOKED, 1, "Accepted Provisioned"),
        (json!({}), "", UNSATISFIABLE, 1, "Accepted Failed"),
        (json!({}), "", CAPACITY_NOT_FOUND, 1, "Accepted"),
        (
            parameter("noRetry", "true"),
            "",
            CAPACITY_NOT_FOUND,
            1,
            "Accepted Failed",
        ),
        (parameter("ValidUntilSeconds", "9"), "", "Any", 8, "Accepted"),
        (parameter("ValidUntilSeconds", "9"), "", "Any", 9, "Accepted Failed"),
        (parameter("ValidUntilSeconds", "x"), "", "", 1, "Accepted Failed"),
        (sets(&[i64::MAX]), "", "", 1, "Accepted Failed"),
        (missing(), "", "", 119, "Accepted"),
        (missing(), "", "", 120, "Accepted Failed"),
        (booked(), "b", CAPACITY_LOST, 599, ""),
        (booked(), "", CAPACITY_BOOKED, 600, "Provisioned BookingExpired"),
        (booked(), "", CAPACITY_LOST, 1, "Provisioned BookingExpired"),
        (booked(), "bb", "", 1, "Provisioned BookingExpired"),
        (booked(), "pp", UNSATISFIABLE, 1, "Provisioned CapacityRevoked"),
        (status(&[FAILED]), "pp", UNSATISFIABLE, 9999, ""),
    ] {
        let mut cluster = cluster(change.clone(), consumers);
        let notices = cluster.report(now).pending.into_keys().map(|shape| PodNotice {
            shape,
            reason: reason.to_owned(),
            ..PodNotice::default()
        });
        cluster.intent.notices = notices.collect();
        cluster.report(now);
        let patch = cluster
            .reporter
            .request_patches
            .remove("ml/r")
            .unwrap_or_else(|| json!({}));
        let conditions = patch["status"]["conditions"].as_array().into_iter().flatten();
        let met = conditions
            .filter(|c| c["status"] == "True")
            .filter_map(|c| c["type"].as_str());
        assert_eq!(Vec::from_iter(met).join(" "), expected, "{change} {reason} {now}");
        cluster.requests = table([request("r", with(change, patch))]);
        cluster.report(now);
        assert_eq!(cluster.reporter.request_patches, BTreeMap::new(), "one write suffices");
    }
}

#[test]
fn many_requests_do_not_displace_a_booking() {
    let mut cluster = cluster(json!({}), "");
    let others = (0..2000).map(|n| request(&n.to_string(), json!({})));
    cluster.requests = table(others.chain([request("r", status(&[PROVISIONED]))]));
    let pending = cluster.report(1).pending;
    assert_eq!(pending.len(), MAX_SETS);
    assert!(pending.values().any(|pods| pods.request == Some(Booked)));
}

#[test]
fn request_with_oversized_metadata_from_an_aggregated_api_is_ignored() {
    for field in ["namespace", "name", "resourceVersion"] {
        let forged = request("r", json!({ "metadata": { field: "1".repeat(1000) } }));
        assert!(table::<Request>([forged]).entries().is_empty(), "{field}");
    }
}

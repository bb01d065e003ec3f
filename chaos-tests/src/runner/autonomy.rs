//! The checks and measurements of the `autonomy` scenario, which relate its history to its faults.

use std::collections::BTreeSet;
use std::time::Duration;

use anyhow::Result;
use serde_json::Value;

use crate::checkers::CheckResult;
use crate::history::{AutonomyHistory, Bill, History, StatusView, Work};
use crate::lab::{Fault, Lab};
use crate::report::{Event, Measurement};
use crate::workloads::Autonomy;

/// Number of measurements at each distance.
const SAMPLES: usize = 3;
/// Time after its restart from which a server must serve again.
const RESTART_TIME: Duration = Duration::from_secs(30);
/// Time before a kill in which a request may be cut off, or its audit event may not yet be stored.
const IN_FLIGHT: Duration = Duration::from_secs(5);
/// Longest time for which either side of a partition may complete no work.
const MAX_STALL: Duration = Duration::from_secs(120);

/// Measures wakes and calls to the provider, without and with an additional distance between the regions.
pub(super) async fn measure_distance(lab: &mut Lab, clients: &Autonomy) -> Result<Vec<Measurement>> {
    let mut measurements = Vec::new();
    for rtt in [0, 100] {
        super::progress(&format!("measuring with {rtt} ms more between the regions"));
        let delay = Fault::Delay { millis: rtt / 2 };
        lab.inject(&delay).await?;
        let mut samples = Vec::new();
        while samples.len() < SAMPLES
            && let Some(sample) = clients.expect(Box::pin(clients.measure()).await)
        {
            samples.push(sample);
        }
        lab.heal(&delay).await?;
        for (index, name) in ["Wake", "Pod to provider"].into_iter().enumerate() {
            measurements.push(Measurement {
                name: format!("{name}, round trip +{rtt} ms"),
                seconds: samples.iter().map(|sample| sample[index].as_secs_f64()).collect(),
            });
        }
    }
    Ok(measurements)
}

/// Measures the time from the end of each full partition of the region until both sides show the same status.
pub(super) fn measure_catch_up(history: &AutonomyHistory, events: &[Event]) -> Measurement {
    let catch_up = |event: &Event| {
        let mut current = history.views.iter().filter(|(_, view)| *view == StatusView::Current);
        Some(current.find_map(|(at, _)| at.checked_sub(event.end))?.as_secs_f64())
    };
    Measurement {
        name: "Status catch-up".to_owned(),
        seconds: partitions(events).filter_map(catch_up).collect(),
    }
}

fn partitions(events: &[Event]) -> impl Iterator<Item = &Event> {
    events
        .iter()
        .filter(|event| event.kind == "partition" && event.hits_host)
}

/// Returns true if `at` is shortly before the kill of a server, or at most `after` its restart.
fn is_near_kill(events: &[Event], at: Duration, after: Duration) -> bool {
    let mut kills = events.iter().filter(|event| event.kind == "kill-server");
    kills.any(|kill| at + IN_FLIGHT >= kill.start && at <= kill.end + after)
}

/// Runs the checkers that only this scenario has.
pub(super) fn check(all: &History, events: &[Event]) -> Vec<CheckResult> {
    let history = &all.autonomy;
    let requests = all.requests.iter().filter(|request| history.covers(&request.sample));
    let failures = history
        .failures
        .iter()
        .filter(|(at, _)| !is_near_kill(events, *at, RESTART_TIME));
    let failures = failures.map(|(at, reason)| format!("at {at:.1?}: {reason}"));

    let mut problems = history.problems.clone();
    // A later partition may begin while the other side holds the whole quota.
    if let Some(first) = partitions(events).next() {
        problems.extend(stalls(history, first));
    }

    vec![
        CheckResult::new("regional-requests", requests.count(), failures.collect()),
        CheckResult::new("regional-progress", history.work.len(), problems),
        CheckResult::new("regional-audit", history.audited.len(), audit(all, events)),
        CheckResult::new("gpu-quota", history.machines.len(), gpu_quota(history)),
        check_bills("usage", &history.bills),
        check_bills("gpu-usage", history.gpu_bill.as_slice()),
    ]
}

fn check_bills(name: &str, bills: &[Bill]) -> CheckResult {
    let wrong = bills.iter().filter(|bill| !bill.expected.contains(&bill.seconds));
    let violations = wrong.map(|bill| format!("{}: {} s instead of {:?}", bill.item, bill.seconds, bill.expected));
    CheckResult::new(name, bills.len(), violations.collect())
}

/// Checks that all work went on during `partition`, and that both sides showed its beginning and its end.
fn stalls(history: &AutonomyHistory, partition: &Event) -> Vec<String> {
    let mut violations = Vec::new();
    let during = partition.active..partition.end;
    for work in [Work::RegionalJob, Work::RivalJob, Work::Wake] {
        let spans = history
            .work
            .iter()
            .filter(|(kind, span)| *kind == work && during.contains(&span.start));
        let ends = Vec::from_iter(spans.map(|(_, span)| span.end).filter(|end| during.contains(end)));

        let times = [&[during.start], &ends[..], &[during.end]].concat();
        if ends.is_empty() || times.windows(2).any(|pair| pair[0] + MAX_STALL < pair[1]) {
            violations.push(format!(
                "{work:?} stalled during {during:.0?}, and completed at {ends:.0?}"
            ));
        }
    }

    for (expected, span) in [
        (StatusView::CutOff, during),
        (StatusView::Current, partition.end..Duration::MAX),
    ] {
        let was_seen = history
            .views
            .iter()
            .any(|(at, view)| *view == expected && span.contains(at));
        if !was_seen {
            violations.push(format!(
                "the status was not {expected:?} on both sides after {:.0?}",
                span.start
            ));
        }
    }
    violations
}

/// Checks that each object that was created in the region has exactly one audit event.
fn audit(history: &History, faults: &[Event]) -> Vec<String> {
    let events = history.audit_log.iter().flat_map(|log| &log.events);
    let events = events.filter_map(|(_, event)| serde_json::from_str::<Value>(event).ok());
    let created = events.filter(|event| event["responseStatus"]["code"] == 201);
    let names = Vec::from_iter(created.map(|event| event["objectRef"]["name"].clone()));

    let mut violations = Vec::new();
    for (at, name) in &history.autonomy.audited {
        let count = names.iter().filter(|other| *other == name).count();
        let is_right = count == 1 || (count == 0 && is_near_kill(faults, *at, Duration::ZERO));
        if !is_right {
            violations.push(format!("the creation of {name} at {at:.1?} has {count} audit events"));
        }
    }
    violations
}

/// Checks that the provider's machines reached the quota, and never exceeded it.
fn gpu_quota(history: &AutonomyHistory) -> Vec<String> {
    let mut running = BTreeSet::new();
    let mut peak = 0;
    let mut violations = Vec::new();

    for (at, change) in &history.machines {
        if change.released {
            running.remove(&change.claim);
        } else if running.insert(&change.claim) && running.len() > history.gpu_quota {
            violations.push(format!(
                "the quota is exceeded at {at:.1?}, by the machines of {running:?}"
            ));
        }
        peak = running.len().max(peak);
    }

    if peak < history.gpu_quota {
        violations.push(format!("only {peak} of {} GPUs were ever in use", history.gpu_quota));
    }
    violations
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::history::{AuditLog, MachineChange};
    use hanse_api::audit::Head;
    use hanse_crypto::pki::sha256_hex;

    const fn at(seconds: u64) -> Duration {
        Duration::from_secs(seconds)
    }

    fn correct_history() -> History {
        let machine = |(claim, released): (&str, bool)| {
            let claim = claim.to_owned();
            let revision = 1;
            (
                at(1),
                MachineChange {
                    claim,
                    revision,
                    released,
                },
            )
        };
        let autonomy = AutonomyHistory {
            gpu_quota: 1,
            machines: [("a", false), ("a", true), ("b", false)].map(machine).into(),
            work: [Work::RegionalJob, Work::RivalJob, Work::Wake]
                .map(|work| (work, at(20)..at(100)))
                .into(),
            views: vec![(at(50), StatusView::CutOff), (at(204), StatusView::Current)],
            failures: vec![(at(320), "restarting".to_owned())],
            audited: vec![(at(50), "a".to_owned()), (at(299), "lost".to_owned())],
            bills: vec![Bill {
                item: String::new(),
                seconds: 10,
                expected: 9..=11,
            }],
            ..AutonomyHistory::default()
        };
        let anchor = Head::start(0);
        let event = r#"{"objectRef":{"name":"a"},"responseStatus":{"code":201}}"#;
        let link = anchor.chain(1, 0, event, sha256_hex);
        let head = link.head();
        let events = vec![(link, event.to_owned())];
        History {
            autonomy,
            audit_log: Some(AuditLog { anchor, head, events }),
            ..History::default()
        }
    }

    #[test]
    fn each_violation_is_found_by_its_checker_alone() {
        let events = [("partition", 10, 200), ("kill-server", 300, 303)].map(|(kind, start, end)| Event {
            kind: kind.to_owned(),
            hits_host: true,
            start: at(start),
            active: at(start),
            end: at(end),
            ..Event::default()
        });
        type Edit = fn(&mut History);
        let cases: [(&str, Edit); 11] = [
            ("", |_| {}),
            ("regional-requests", |all| all.autonomy.failures[0].0 = at(10)),
            ("regional-progress", |all| all.autonomy.work[0].1.end = at(30)),
            ("regional-progress", |all| all.autonomy.work[2].1.start = at(5)),
            ("regional-progress", |all| all.autonomy.views.truncate(1)),
            ("regional-audit", |all| all.autonomy.audited[1].0 = at(305)),
            ("regional-audit", |all| {
                all.audit_log.as_mut().unwrap().events.extend_from_within(..)
            }),
            ("gpu-quota", |all| all.autonomy.machines.swap(1, 2)),
            ("gpu-quota", |all| all.autonomy.machines.clear()),
            ("usage", |all| all.autonomy.bills[0].seconds *= 2),
            ("gpu-usage", |all| {
                all.autonomy.bills[0].seconds *= 2;
                all.autonomy.gpu_bill = all.autonomy.bills.pop();
            }),
        ];
        for (expected, edit) in cases {
            let mut history = correct_history();
            edit(&mut history);
            let failed = check(&history, &events)
                .into_iter()
                .filter(|check| !check.violations.is_empty());
            assert_eq!(String::from_iter(failed.map(|check| check.name)), expected);
        }
        assert_eq!(measure_catch_up(&correct_history().autonomy, &events).seconds, [4.0]);
    }
}

//! Checks that each watch delivers every change once and in order, also across reconnects.
//!
//! A change is known if it was acknowledged, or if any watcher received it.

use super::Findings;
use crate::history::{History, Watch};
use std::collections::{BTreeMap, BTreeSet};

pub(super) fn check(history: &History) -> Findings {
    let mut findings = Findings::default();
    for target in BTreeSet::from_iter(history.watches.iter().map(|watch| watch.target.as_str())) {
        let watches = Vec::from_iter(history.watches.iter().filter(|watch| watch.target == target));
        let mut known: BTreeMap<i64, &str> = watches.iter().flat_map(|watch| changes(watch)).collect();
        known.extend(history.acknowledged(target).map(|(name, revision)| (revision, name)));
        for watch in watches {
            findings.checked += changes(watch).count();
            let region = &watch.region;
            let describe = |problem: String| format!("the watch of {target} through {region} {problem}");
            findings
                .violations
                .extend(problems(watch, &known).into_iter().map(describe));
        }
    }
    findings
}

fn changes(watch: &Watch) -> impl Iterator<Item = (i64, &str)> {
    watch
        .events
        .iter()
        .filter_map(|event| Some((event.revision, event.name.as_deref()?)))
}

fn problems(watch: &Watch, known: &BTreeMap<i64, &str>) -> Vec<String> {
    let mut problems = Vec::new();
    let mut position = watch.from;
    for event in &watch.events {
        if event.revision <= position {
            problems.push(format!("delivered revision {} after {position}", event.revision));
        }
        position = position.max(event.revision);
    }

    let received: BTreeMap<i64, &str> = changes(watch).collect();
    let covered = known
        .range(watch.from + 1..)
        .take_while(|(revision, _)| **revision <= position);
    for (revision, name) in covered {
        match received.get(revision) {
            None => problems.push(format!("skipped the change of {name} at revision {revision}")),
            Some(other) if other != name => {
                problems.push(format!(
                    "delivered {other} at revision {revision}, which changed {name}"
                ));
            }
            Some(_) => {}
        }
    }
    problems
}

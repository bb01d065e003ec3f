//! Checks the state after healing: every probe succeeds, all regions serve the same objects, and every watcher has
//! caught up.

use super::Findings;
use crate::history::History;
use std::collections::{BTreeMap, BTreeSet};

pub(super) fn check(history: &History) -> Findings {
    let mut violations = Vec::new();
    for probe in &history.probes {
        if let Some(problem) = &probe.problem {
            violations.push(format!("expected that {}, but: {problem}", probe.condition));
        }
    }

    let mut first_listings = BTreeMap::new();
    for listing in &history.listings {
        let first = *first_listings.entry(&listing.target).or_insert(listing);
        let ours = BTreeSet::from_iter(&listing.objects);
        let theirs = BTreeSet::from_iter(&first.objects);
        if let Some((name, _)) = ours.symmetric_difference(&theirs).next() {
            violations.push(format!(
                "{} and {} disagree about {name} of {}",
                first.region, listing.region, listing.target
            ));
        }
    }

    let mut positions = BTreeMap::new();
    // Of several watches with one target and region, only the last counts.
    for watch in &history.watches {
        positions.insert((&watch.target, &watch.region), watch.position());
    }
    for (&(target, region), &position) in &positions {
        let revisions = history.acknowledged(target).map(|(_, revision)| revision);
        let newest = revisions.max().unwrap_or(0);
        if position < newest {
            violations.push(format!(
                "the watch of {target} through {region} is stuck at revision {position}, before {newest}"
            ));
        }
    }

    Findings {
        checked: history.probes.len() + history.listings.len() + positions.len(),
        violations,
    }
}

//! Checks that every acknowledged write lasts, and that no write which failed for certain took effect.

use super::Findings;
use crate::history::{Action, History, Outcome, Request};
use std::collections::BTreeMap;

pub(super) fn check(history: &History) -> Findings {
    let mut deletions: BTreeMap<(&str, &str), Vec<Outcome>> = BTreeMap::new();
    for request in &history.requests {
        if let Action::Delete(name) = &request.action {
            deletions
                .entry((&request.sample.target, name))
                .or_default()
                .push(request.outcome);
        }
    }

    let mut findings = Findings::default();
    for request in &history.requests {
        let (Action::Create(name) | Action::Write { name, .. }) = &request.action else {
            continue;
        };

        let target = request.sample.target.as_str();
        let deletions = deletions.get(&(target, name.as_str())).map_or(&[][..], Vec::as_slice);
        let listings = history.listings.iter().filter(|listing| listing.target == target);
        let stored = Vec::from_iter(listings.map(|listing| listing.objects.get(name).copied()));

        let has_evidence = !stored.is_empty() || !deletions.is_empty();
        if has_evidence && request.acknowledged().is_some() {
            findings.checked += 1;
        }

        if let Some(problem) = problem(request, deletions, &stored) {
            let region = &request.sample.region;
            let at = request.sample.end;
            findings.violations.push(format!(
                "{name} of {target}, written through {region} at {at:.3?}: {problem}"
            ));
        }
    }
    findings
}

/// Compares a write with the outcomes of the object's deletions, and with its final revision in each region.
fn problem(write: &Request, deletions: &[Outcome], stored: &[Option<i64>]) -> Option<String> {
    let is_create = matches!(write.action, Action::Create(_));
    let exists = stored.iter().any(Option::is_some);
    if is_create && exists && !write.outcome.may_have_effect() {
        return Some("the object exists, although the response said that nothing was changed".to_owned());
    }
    if exists && deletions.iter().any(|outcome| matches!(outcome, Outcome::Ok { .. })) {
        return Some("the object exists, although its deletion was acknowledged".to_owned());
    }

    let (_, revision) = write.acknowledged()?;
    let is_missing = stored.contains(&None) || deletions.contains(&Outcome::NotFound);
    if is_missing && !deletions.iter().any(|outcome| outcome.may_have_effect()) {
        return Some(format!(
            "acknowledged at revision {revision}, but the object does not exist"
        ));
    }

    // A register may have been written again since, but an object that is only created keeps its revision.
    let mut revisions = stored.iter().flatten();
    let wrong = revisions.find(|found| **found < revision || (is_create && **found != revision))?;
    Some(format!(
        "acknowledged at revision {revision}, but the object has revision {wrong}"
    ))
}

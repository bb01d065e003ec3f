//! Checks that no machine outlives its claim, that no claim has two machines, and that one pod has one claim.

use super::Findings;
use crate::history::History;
use std::collections::{BTreeMap, BTreeSet};

pub(super) fn check(history: &History) -> Findings {
    let mut findings = Findings::default();

    // The revision at which each machine that is not released was created, by claim.
    let mut running: BTreeMap<&String, i64> = BTreeMap::new();
    for change in BTreeSet::from_iter(&history.machine_changes) {
        if change.released {
            running.remove(&change.claim);
            continue;
        }

        findings.checked += 1;
        if let Some(first) = running.insert(&change.claim, change.revision) {
            findings.violations.push(format!(
                "claim {} got a machine at revision {first}, and a second one at {}",
                change.claim, change.revision
            ));
        }
    }

    if let Some(last) = &history.final_claims {
        for (claim, created) in running {
            if created <= last.revision && !last.active.contains(claim) && !last.releasing.contains(claim) {
                findings.violations.push(format!(
                    "the machine of claim {claim} is leaked: the claim no longer exists"
                ));
            }
        }
    }

    for claims in history.claims.iter().filter(|claims| claims.active.len() > 1) {
        findings.violations.push(format!(
            "one pod has the claims {:?} at revision {}",
            claims.active, claims.revision
        ));
    }

    findings
}

//! The choice of the host for a standby API server (docs/design/failover.md#standbys).

use super::{Candidate, PlacementError, PlacementRequest, Rules, choose};
use crate::fleet::intent::Runtime;

/// The remedy that works for every standby that cannot be placed.
const TURN_OFF: &str = "turn the standby off with `--standby=false` (spec.standby: false)";

/// The host that runs the controllers of a tenant cluster.
#[derive(Clone, Copy, Debug)]
pub struct PrimaryHost<'a> {
    /// Its connected cluster.
    pub cluster: &'a str,
    /// Region of that cluster.
    pub region: &'a str,
    /// Runtime that the tenant cluster has there.
    pub runtime: Runtime,
}

/// Returns the best host for a standby: one in another region, or any other if `rules` allow only one region.
///
/// `rules` must be [confined](Rules::confined). `candidates` must describe a tenant cluster whose `status.runtime` is
/// that of `primary`, so that a host with only the `helm` runtime does not fit.
///
/// # Errors
///
/// Returns the reason why no host fits, with the remedy.
pub fn choose_standby(
    primary: PrimaryHost<'_>,
    rules: &Rules,
    candidates: &[Candidate],
) -> Result<Candidate, PlacementError> {
    if primary.runtime == Runtime::Helm {
        return Err(PlacementError(format!(
            "a vCluster cannot have a standby, because its pods belong to its host; create a tenant cluster with \
             private nodes, or {TURN_OFF}"
        )));
    }

    let has_one_region = rules.allowed_regions.as_ref().is_some_and(|regions| regions.len() == 1);
    let mut others = candidates.to_vec();
    others.retain(|other| other.cluster != primary.cluster && (has_one_region || other.region != primary.region));

    // A new policy moves no running tenant cluster, so the host may be outside the only allowed region.
    let needed = if has_one_region && rules.allows_region(primary.region) {
        format!(
            "a standby needs a second connected cluster in region {}",
            primary.region
        )
    } else {
        format!("a standby needs a connected cluster outside region {}", primary.region)
    };
    if others.is_empty() {
        let message = format!("{needed}, and there is none; connect one, or {TURN_OFF}");
        return Err(PlacementError(message));
    }

    match choose(&PlacementRequest::default(), &others) {
        Ok(best) => Ok(best.clone()),
        Err(error) => {
            let remedy = remedy_for(&others);
            Err(PlacementError(format!(
                "{needed}, and {error}; {remedy}, or {TURN_OFF}"
            )))
        }
    }
}

/// Returns the remedy for the first of `rejected` that is allowed, or else the ways to get an allowed host.
fn remedy_for(rejected: &[Candidate]) -> String {
    for host in rejected.iter().filter(|host| host.allowed && host.region_allowed) {
        if let Some((_, remedy)) = host.problem() {
            return format!("for {}, {remedy}", host.cluster);
        }
    }
    "connect a cluster that is allowed, or allow one of these in the placement policy and the project".to_owned()
}

/// Checks that a standby is possible, for admission. The arguments are those of [`choose_standby`]. A host that is
/// offline or drained counts, so that an outage does not reject requests.
///
/// # Errors
///
/// Returns the reason why no host fits, with the remedy.
pub fn check_standby(primary: PrimaryHost<'_>, rules: &Rules, candidates: &[Candidate]) -> Result<(), PlacementError> {
    let mut recovered = candidates.to_vec();
    for candidate in &mut recovered {
        candidate.online = true;
        candidate.draining = false;
    }
    choose_standby(primary, rules, &recovered).map(drop)
}

#[cfg(test)]
mod tests {
    use super::super::tests::candidate;
    use super::*;

    const PRIMARY: PrimaryHost<'static> = PrimaryHost {
        cluster: "eu",
        region: "eu",
        runtime: Runtime::Process,
    };

    #[test]
    fn standby_is_in_another_region_unless_only_one_is_allowed() {
        for (hosts, allowed, expected) in [
            ("eu eu-b us", None, "on us"),
            ("eu eu-b", None, "outside region eu, and there is none"),
            ("eu eu-b us", Some("eu"), "on eu-b"),
            ("eu", Some("eu"), "second connected cluster in region eu"),
            ("eu us", Some("eu"), "us: its region is not allowed"),
            ("eu us", Some("eu"), "; connect a cluster that is allowed"),
            ("eu us", Some("eu"), "`--standby=false`"),
            ("eu", None, "`--standby=false`"),
            ("eu us", Some("us"), "on us"),
            ("eu ap", Some("us"), "a connected cluster outside region eu"),
        ] {
            let rules = Rules {
                allowed_regions: allowed.map(|region| vec![region.to_owned()]),
                ..Rules::default()
            };
            let candidates = Vec::from_iter(hosts.split(' ').map(|name| Candidate {
                region: name.replace("-b", ""),
                region_allowed: rules.allows_region(&name.replace("-b", "")),
                ..candidate(name, 0)
            }));

            let chosen = choose_standby(PRIMARY, &rules, &candidates);
            let text = chosen.map_or_else(|error| error.0, |host| format!("on {}", host.cluster));
            assert!(text.contains(expected), "{hosts} {allowed:?}: {text}");
        }
    }

    #[test]
    fn admission_ignores_an_outage_but_not_a_full_host_or_a_vcluster() {
        let rules = Rules::default();
        let offline = [Candidate {
            online: false,
            ..candidate("us", 0)
        }];
        assert!(choose_standby(PRIMARY, &rules, &offline).is_err());
        assert_eq!(check_standby(PRIMARY, &rules, &offline), Ok(()));

        let full = check_standby(PRIMARY, &rules, &[candidate("us", 100)]);
        assert!(
            full.unwrap_err()
                .0
                .contains("us: it is full; for us, raise its tenant limit")
        );

        let vcluster = PrimaryHost {
            runtime: Runtime::Helm,
            ..PRIMARY
        };
        assert!(check_standby(vcluster, &rules, &offline).is_err());
    }
}

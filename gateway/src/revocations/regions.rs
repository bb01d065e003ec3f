//! Names the regions that a revocation has not reached, and the latest time until which access can last there.
//!
//! Every server is asked, because a region is marked as cut off only after a while, and only if it has a regional store
//! group. A server that lacks a write has had no confirmation of its replica since that write
//! ([`hanse_auth::freshness`]), so its bound on the age of the replica counts from now at the latest.

use crate::state::GatewayState;
use futures::future::join_all;
use hanse_api::Timestamp;
use hanse_api::fleet::{Region, Server};
use hanse_state::objects::ObjectError;
use std::collections::BTreeMap;
use std::time::Duration;

/// Maximum number of regions that get a warning of their own.
const MAX_NAMED_REGIONS: usize = 4;
/// Time that a server needs to end open requests. It also covers the fraction of a second that a warning omits.
const MARGIN: Duration = Duration::from_secs(2);

/// What a write may revoke, ordered by how long that can last on a server that is cut off.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Revoked {
    /// Access through the gateway, which ends when the replica is too old.
    Access,
    /// That, and the key of an agent or a server. Those stay connected however old the replica is.
    Peer,
}

/// The latest times at which a region stops accepting credentials.
#[derive(Clone, Copy, Debug)]
struct Deadlines {
    general: Timestamp,
    /// The time for its regional tenant clusters, if it has autonomy.
    regional: Option<Timestamp>,
}

impl Deadlines {
    /// Returns the deadlines of a region whose servers serve stale data for `staleness`.
    fn new(region: Option<&Region>, staleness: Duration, now: Timestamp) -> Self {
        let general = now.plus(staleness + MARGIN);

        let autonomy = region.map_or(0, |region| region.spec.autonomy_seconds);
        let current = now.plus(Duration::from_secs(autonomy.into()));
        let earlier = region.and_then(|region| region.status.earlier_autonomy_until);
        let regional = current.max(earlier.unwrap_or(now)).plus(MARGIN);
        Self {
            general,
            regional: (regional > general).then_some(regional),
        }
    }

    fn latest(&self) -> Timestamp {
        self.regional.unwrap_or(self.general)
    }
}

/// Returns the warnings about the regions that do not confirm `revision`. Any user may get them, so they name no
/// servers or tenant clusters. `whoami` and `/region` also tell every user the names of regions and their bounds.
pub(super) async fn warnings(state: &GatewayState, revoked: Revoked, revision: i64) -> Vec<String> {
    let warnings = match unconfirmed_regions(state, revision).await {
        Ok(regions) => describe(revoked, &regions),
        Err(error) => {
            tracing::warn!(%error, "cannot find the servers that lack a revocation");
            vec!["it is not known whether this change has reached every region; an administrator can check `hanse status`".to_owned()]
        }
    };

    if !warnings.is_empty() {
        state.metrics.unconfirmed_revocations.inc();
    }
    warnings
}

async fn unconfirmed_regions(state: &GatewayState, revision: i64) -> Result<Vec<(String, Deadlines)>, ObjectError> {
    let deps = &state.deps;
    let servers = deps.objects.api::<Server>().local().list().await?;
    let calls = servers
        .iter()
        .map(|server| deps.cluster_status.confirm_revision(server.name(), revision));

    // A server that has not recorded its own bound yet has inherited that of the others.
    let mut staleness = BTreeMap::new();
    for (server, is_confirmed) in servers.iter().zip(join_all(calls).await) {
        if !is_confirmed {
            let longest = staleness.entry(&server.spec.region).or_insert(deps.limits.staleness);
            *longest = Duration::from_secs(server.spec.max_staleness_seconds).max(*longest);
        }
    }

    let now = deps.clock.wall();
    let mut regions = Vec::new();
    for (name, staleness) in staleness {
        let region = deps.objects.api::<Region>().local().get_opt(name).await?;
        regions.push((name.clone(), Deadlines::new(region.as_deref(), staleness, now)));
    }
    Ok(regions)
}

fn describe(revoked: Revoked, regions: &[(String, Deadlines)]) -> Vec<String> {
    let consequence = "any access that the change removes can last there until";

    let mut warnings = Vec::new();
    for (name, Deadlines { general, regional }) in regions.iter().take(MAX_NAMED_REGIONS) {
        let autonomy = match regional {
            Some(until) => format!(
                ", and in regional tenant clusters until {until}, unless an administrator runs \
                 `hanse region end-autonomy {name}` there"
            ),
            None => String::new(),
        };
        warnings.push(format!(
            "region {name} has not confirmed this change and may be cut off; {consequence} {general}{autonomy}"
        ));
    }

    let others = regions.get(MAX_NAMED_REGIONS..).unwrap_or_default();
    if let Some(until) = others.iter().map(|(_, deadlines)| deadlines.latest()).max() {
        let count = others.len();
        warnings.push(format!(
            "{count} more of the regions did not confirm this change; {consequence} {until}"
        ));
    }

    if revoked == Revoked::Peer && !regions.is_empty() {
        let text = "that applies only to requests through the gateway; the revoked agent or server can stay connected \
                    there until the partition ends";
        warnings.push(text.to_owned());
    }
    warnings
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn regions_beyond_the_limit_are_counted_with_their_latest_time() {
        let deadlines = |number: u32| {
            let mut region = Region::default();
            region.spec.autonomy_seconds = if number == 20 { 3600 } else { 0 };
            Deadlines::new(Some(&region), Duration::from_secs(30), Timestamp::from_millis(0))
        };
        let regions = Vec::from_iter((0..50).map(|number| (format!("r{number}"), deadlines(number))));

        let warnings = describe(Revoked::Access, &regions);
        assert_eq!(warnings.len(), MAX_NAMED_REGIONS + 1);
        assert!(warnings[0].ends_with("until 1970-01-01T00:00:32Z"), "{warnings:?}");

        let last = &warnings[MAX_NAMED_REGIONS];
        assert!(last.starts_with("46 more") && last.ends_with("T01:00:02Z"), "{last}");
    }
}

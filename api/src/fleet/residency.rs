//! Residency: the regions in which a project's data may be stored (docs/guides/residency.md).

use super::store_group::StoreGroup;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// Condition of a project that is bound to regions. It is false while any of its data is elsewhere.
pub const CONDITION_RESIDENCY: &str = "ResidencySatisfied";
/// Reason why a project that is bound to regions cannot use its own bucket, with the remedy.
pub const OWN_BUCKET_PROBLEM: &str = "the project is bound to regions, and the location of its own bucket cannot be \
    verified; remove snapshots.auto.storage, so that the storage of the region is used";

/// The regions that a project is bound to.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", default)]
pub struct Residency {
    /// Regions that may have the project's stores, snapshots, backups and control planes. Empty means all regions.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub regions: Vec<String>,
}

impl Residency {
    /// Returns true if the project is bound to regions.
    pub const fn is_bound(&self) -> bool {
        !self.regions.is_empty()
    }

    /// Returns true if a host or a storage in `region` may be used. An empty name stands for an unknown location.
    pub fn allows_region(&self, region: &str) -> bool {
        !self.is_bound() || self.regions.iter().any(|name| name == region)
    }

    /// Returns true if `group` may be used. A multi-region group never satisfies a residency, because each server that
    /// joins gets a replica. Nor does an unknown learner, because a server of any region may take its name.
    pub fn allows_group<'a>(&self, group: &StoreGroup, region_of_server: impl Fn(&str) -> Option<&'a str>) -> bool {
        let spec = &group.spec;
        let allows = |server: &str, unknown: &str| self.allows_region(region_of_server(server).unwrap_or(unknown));
        (spec.is_regional() || !self.is_bound())
            && self.allows_region(&spec.region)
            && spec.voters.iter().all(|voter| allows(voter, &spec.region))
            && (spec.learner.is_empty() || allows(&spec.learner, ""))
    }

    /// Returns the region for a new snapshot, or an empty string for the installation's storage. `store_region` is that
    /// of the tenant cluster's regional group, or empty.
    pub fn snapshot_region<'a>(&'a self, store_region: &'a str) -> &'a str {
        let other = self.regions.first().filter(|_| !self.allows_region(store_region));
        other.map_or(store_region, String::as_str)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    #[test]
    fn every_replica_and_snapshot_must_be_in_the_regions() {
        let regions = vec!["eu".to_owned(), "uk".to_owned()];
        let bound = Residency { regions };
        let free = Residency::default();
        let region_of = |server: &str| ["eu", "uk", "us"].into_iter().find(|region| server.starts_with(region));
        for (spec, expected) in [
            (json!({ "region": "eu", "voters": ["eu-1", "gone"] }), true),
            (json!({ "region": "eu", "learner": "uk-1" }), true),
            (json!({ "region": "eu", "learner": "us-1" }), false),
            (json!({ "region": "eu", "learner": "gone" }), false),
            (json!({ "region": "eu", "voters": ["us-1"] }), false),
            (json!({ "region": "eu", "class": "MultiRegion" }), false),
            (json!({ "region": "us" }), false),
        ] {
            let group: StoreGroup = serde_json::from_value(json!({ "spec": spec })).unwrap();
            assert_eq!(bound.allows_group(&group, region_of), expected, "{spec}");
            assert!(free.allows_group(&group, region_of));
        }
        assert_eq!(["", "us", "uk"].map(|r| bound.snapshot_region(r)), ["eu", "eu", "uk"]);
        assert_eq!(["", "us"].map(|r| free.snapshot_region(r)), ["", "us"]);
    }
}

//! What is left of a tenant cluster's objects after the loss of a region that its store group does not survive.

use crate::fleet::MemberRole;
use crate::fleet::backup_status::BackupLocation;
use crate::fleet::residency::Residency;
use crate::fleet::store_group::StoreGroupMember;
use std::fmt;

/// The best copy outside a region. An operator has to recover from it, so it raises no level.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum OutsideCopy {
    None,
    /// A backup in an external storage, whose location Hanse does not know.
    ExternalBackup,
    /// A backup on a server.
    Backup,
    /// A learner, or a voter that has no quorum by itself.
    Replica,
}

/// The region that a tenant cluster's objects depend on, and their best copy elsewhere. It is displayed as a sentence.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Exposure {
    region: String,
    copy: OutsideCopy,
}

impl Exposure {
    /// Returns the exposure in a store group with these `members`, or `None` if no region has half of its voters.
    /// `backups` are the places of the scheduled backups that have the tenant cluster.
    pub fn new(members: &[StoreGroupMember], backups: &[&BackupLocation], residency: &Residency) -> Option<Self> {
        let voters = || members.iter().filter(|member| member.role == MemberRole::Voter);
        let votes_in = |region: &str| voters().filter(|voter| voter.region == region).count();
        let critical = voters().find(|voter| 2 * votes_in(&voter.region) >= voters().count())?;
        let region = critical.region.clone();

        let is_replica = |member: &StoreGroupMember| member.online && member.role != MemberRole::None;
        let is_outside = |backup: &&BackupLocation| backup.servers.values().any(|other| *other != region);
        let copy = if members.iter().any(|it| is_replica(it) && it.region != region) {
            OutsideCopy::Replica
        } else if residency.is_bound() {
            // Its backups stay in the region, even if other tenant clusters of the group have copies elsewhere.
            OutsideCopy::None
        } else if backups.iter().any(is_outside) {
            OutsideCopy::Backup
        } else if backups.iter().any(|backup| backup.is_external()) {
            OutsideCopy::ExternalBackup
        } else {
            OutsideCopy::None
        };
        Some(Self { region, copy })
    }

    /// Describes that `after` has lost the last copy outside its region, or returns `None` if that is not so.
    pub fn lowering(&self, after: &Self) -> Option<String> {
        let is_lower = self.copy != OutsideCopy::None && after.copy == OutsideCopy::None;
        is_lower.then(|| format!("its objects no longer have a copy outside region {}", after.region))
    }
}

impl fmt::Display for Exposure {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let region = &self.region;
        let source = match self.copy {
            OutsideCopy::None => {
                return write!(
                    f,
                    "No replica or scheduled backup would bring its objects back after the loss of region {region}."
                );
            }
            OutsideCopy::ExternalBackup => "a backup, without the later writes, if the storage is elsewhere",
            OutsideCopy::Backup => "a backup elsewhere, without the later writes",
            OutsideCopy::Replica => "a replica elsewhere, which can lack the latest writes",
        };
        write!(
            f,
            "After the loss of region {region}, an administrator must recover its objects from {source}."
        )
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::{Value, json};

    /// Each word is the region of a voter. One that ends in `+` is a learner, and one in `-` a learner that is down.
    fn exposure(members: &str, backup: Value, is_bound: bool) -> Option<Exposure> {
        let member = |word: &str| StoreGroupMember {
            region: word[..2].to_owned(),
            role: if word.len() == 2 {
                MemberRole::Voter
            } else {
                MemberRole::Learner
            },
            online: !word.ends_with('-'),
            ..StoreGroupMember::default()
        };
        let members = Vec::from_iter(members.split_whitespace().map(member));

        let backup: BackupLocation = serde_json::from_value(backup).unwrap();
        let regions = Vec::from_iter(is_bound.then(|| "eu".to_owned()));
        Exposure::new(&members, &[&backup], &Residency { regions })
    }

    #[test]
    fn best_copy_outside_the_region_is_named() {
        let inside = || json!({ "servers": { "eu-1": "eu", "eu-2": "eu" } });
        let outside = || json!({ "servers": { "eu-1": "eu", "us-1": "us" } });
        let bucket = || json!({ "url": "s3://backups" });

        for (members, backup, is_bound, expected) in [
            ("eu us ap", inside(), false, "none"),
            ("", inside(), false, "none"),
            ("us eu eu", inside(), false, "region eu, an administrator must recover"),
            ("eu us+", outside(), false, "from a replica elsewhere"),
            ("eu us-", outside(), false, "from a backup elsewhere"),
            ("eu eu eu", bucket(), false, "if the storage is elsewhere"),
            ("eu eu eu", inside(), false, "No replica or scheduled backup"),
            ("eu", outside(), true, "No replica or scheduled backup"),
            ("eu", bucket(), true, "No replica or scheduled backup"),
            ("eu uk+", inside(), true, "from a replica elsewhere"),
        ] {
            let text = exposure(members, backup, is_bound).map_or("none".to_owned(), |it| it.to_string());
            assert!(text.contains(expected), "{members}: {text}");
        }
    }

    #[test]
    fn only_the_loss_of_the_last_copy_is_a_lowering() {
        let [free, bound] =
            [false, true].map(|is_bound| exposure("eu", json!({ "servers": { "us-1": "us" } }), is_bound).unwrap());

        assert!(free.lowering(&bound).unwrap().contains("outside region eu"));
        assert_eq!(bound.lowering(&free), None);
        assert_eq!(bound.lowering(&bound), None);
    }
}

//! Chooses the name, the ID and the key of a restored server.

use crate::kit::Kit;
use hanse_api::fleet::{Cluster, RevokedKey, Server};
use hanse_consensus::{Member, NodeId};
use hanse_state::objects::{ObjectError, Objects};
use std::collections::{BTreeMap, BTreeSet};

/// The server that a restore creates.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Identity {
    /// Its member ID.
    pub id: u64,
    /// Its name.
    pub name: String,
    /// True if it has the name, the ID and the key of the kit's server. Agents and nodes then accept it, and a lost
    /// server that returns learns of its removal from it.
    pub is_from_kit: bool,
}

/// What a backup and a kit say about the servers of the lost installation.
#[derive(Debug, Default)]
pub(super) struct FormerServers {
    /// The servers in the backup.
    pub(super) members: BTreeMap<NodeId, Member>,
    /// The latest ID of each name that a server has ever had. A server gets a higher one when it rejoins.
    ids: BTreeMap<String, u64>,
    /// Names of the connected clusters. A server's host gets its name, so a new server must not have one of them.
    clusters: BTreeSet<String>,
    /// Hashes of the keys of removed servers.
    revoked_keys: BTreeSet<String>,
}

impl FormerServers {
    pub(super) async fn read(objects: &Objects, kit: &Kit) -> Result<Self, ObjectError> {
        let mut former = Self::default();
        for (id, name) in kit.members() {
            former.add(id, name);
        }

        for server in objects.api::<Server>().local().select(|_| true).await? {
            former.add(server.spec.id, &server.key.name);
            let member = Member {
                name: server.key.name.clone(),
                address: server.spec.raft.clone(),
            };
            former.members.insert(server.spec.id, member);
        }
        for key in objects.api::<RevokedKey>().local().select(|_| true).await? {
            former.add(key.spec.id, &key.spec.server);
            former.revoked_keys.insert(key.key.name);
        }
        for cluster in objects.api::<Cluster>().local().select(|_| true).await? {
            former.clusters.insert(cluster.key.name);
        }
        Ok(former)
    }

    /// Returns the servers in the backup that have joined or moved since a kit `listed` its servers.
    pub(super) fn unlisted(&self, listed: &BTreeMap<NodeId, Member>) -> BTreeMap<NodeId, Member> {
        let mut members = self.members.clone();
        members.retain(|id, member| listed.get(id) != Some(&*member));
        members
    }

    fn add(&mut self, id: u64, name: &str) {
        let latest = self.ids.entry(name.to_owned()).or_default();
        *latest = id.max(*latest);
    }

    /// Returns the server on a machine in `region` that succeeds the kit's, which has `name`, `home` and `key_sha256`.
    ///
    /// A removed server stays locked out. A server in another region needs another name, because store groups send
    /// their data to the servers that they name.
    pub(super) fn successor(&self, name: &str, home: &str, key_sha256: &str, region: &str) -> Identity {
        if region == home
            && !self.revoked_keys.contains(key_sha256)
            && let Some(id) = self.ids.get(name)
        {
            return Identity {
                id: *id,
                name: name.to_owned(),
                is_from_kit: true,
            };
        }

        let highest_id = self.ids.values().copied().max().unwrap_or_default();
        let is_free = |name: &String| !self.ids.contains_key(name) && !self.clusters.contains(name);
        let mut names = (1..=self.ids.len() + self.clusters.len() + 1).map(|number| format!("{region}-{number}"));
        Identity {
            id: highest_id.saturating_add(1),
            name: names.find(is_free).unwrap_or_default(),
            is_from_kit: false,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn servers_that_joined_or_moved_after_the_export_are_looked_for() {
        let at = |address: &str| Member {
            name: String::new(),
            address: address.to_owned(),
        };
        let former = FormerServers {
            members: BTreeMap::from([(1, at("eu")), (2, at("moved")), (3, at("joined"))]),
            ..FormerServers::default()
        };

        let unlisted = former.unlisted(&BTreeMap::from([(1, at("eu")), (2, at("us"))]));
        assert_eq!(unlisted, BTreeMap::from([(2, at("moved")), (3, at("joined"))]));
    }

    #[test]
    fn server_keeps_its_identity_unless_it_was_removed_or_changes_its_region() {
        let mut former = FormerServers::default();
        for (id, name) in [(4, "eu-1"), (1, "eu-1"), (7, "eu-2"), (2, "us-1")] {
            former.add(id, name);
        }
        former.revoked_keys.insert("revoked".to_owned());
        former.clusters.insert("us-2".to_owned());

        for (key, region, id, name, is_from_kit) in [
            ("valid", "eu", 4, "eu-1", true),
            ("revoked", "eu", 8, "eu-3", false),
            ("valid", "us", 8, "us-3", false),
        ] {
            let expected = Identity {
                id,
                name: name.to_owned(),
                is_from_kit,
            };
            assert_eq!(former.successor("eu-1", "eu", key, region), expected);
        }
    }
}

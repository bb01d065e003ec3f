//! Decides which keys the Raft port accepts (`docs/design/servers.md`).
//!
//! The keys come from the Server objects of the current members. A copy is kept in a file next to the store, because a
//! server talks to its peers before the store is open, and after it has lost the store.

use crate::changes::Changes;
use crate::config::{InitialClusterState, MemberConfig, ServerConfig};
use crate::error::ServerError;
use crate::relay::agent_sync::{list_local, server_keys};
use hanse_api::fleet::RevokedKey;
use hanse_api::kinds::{REVOKED_KEYS, SERVERS};
use hanse_base::clock::SharedClock;
use hanse_consensus::{Member, MemberKeys, Node, NodeId, PeerKeys};
use hanse_os::fs::{FileMode, write_atomic};
use hanse_state::objects::{ObjectError, Objects};
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::path::PathBuf;
use std::time::Duration;

/// Name of the file in the data directory.
const FILE: &str = "member-keys.json";
/// Interval between checks for changes of the membership and the keys.
const SYNC_INTERVAL: Duration = Duration::from_millis(250);
/// Number of such checks after which unchanged keys are read again. That advances their revision, by which a lagging
/// member recognizes a newer list also if only the membership has changed.
const CHECKS_PER_READ: u32 = 20;

/// The members and their keys at one revision of the management group.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
struct KeyRecord {
    revision: i64,
    /// Names of the members.
    members: BTreeSet<String>,
    /// Key hash in each Server object, by name.
    registered: BTreeMap<String, String>,
    /// Name of each removed server, by key hash.
    revoked: BTreeMap<String, String>,
    /// Name and Raft address of each member, for commands that cannot open the store.
    addresses: BTreeMap<NodeId, (String, String)>,
}

/// Returns the keys to accept, given the `configured` members and the state of the store.
fn accepted_keys(configured: &[MemberConfig], record: &KeyRecord) -> MemberKeys {
    let mut keys = record.registered.clone();
    keys.retain(|name, _| record.members.contains(name));

    let pins = configured
        .iter()
        .filter_map(|m| Some((m.name.clone(), m.key_sha256.clone()?)));
    keys.extend(pins.filter(|(_, key)| !record.revoked.contains_key(key)));

    // A founding member registers its key over the Raft port, so it has to be accepted by name until then.
    let is_unregistered_founder = |name: &String| {
        record.members.contains(name)
            && !keys.contains_key(name)
            && !record.revoked.values().any(|removed| removed == name)
    };
    let unpinned = configured
        .iter()
        .map(|m| m.name.clone())
        .filter(is_unregistered_founder)
        .collect();

    MemberKeys {
        revision: record.revision,
        keys,
        unpinned,
    }
}

/// Keeps the keys that the Raft port accepts up to date.
#[derive(Clone, Debug)]
pub(crate) struct MemberKeySync {
    path: PathBuf,
    name: String,
    has_joined: bool,
    configured: Vec<MemberConfig>,
    record: KeyRecord,
    peer_keys: PeerKeys,
}

impl MemberKeySync {
    /// Loads the keys that were last saved, or starts with the configured members.
    pub(crate) fn open(config: &ServerConfig) -> Result<Self, ServerError> {
        let path = config.data_dir.join(FILE);
        let saved = std::fs::read(&path).and_then(|bytes| Ok(serde_json::from_slice(&bytes)?));
        let record = match saved {
            Ok(record) => record,
            Err(error) if error.kind() == io::ErrorKind::NotFound => KeyRecord {
                members: config.members.iter().map(|member| member.name.clone()).collect(),
                ..KeyRecord::default()
            },
            Err(error) => {
                return Err(ServerError::File {
                    description: "the keys of the members",
                    path,
                    reason: format!("cannot be read ({error}): copy the file from another server"),
                });
            }
        };

        Ok(Self {
            path,
            name: config.name.clone(),
            has_joined: config.raft.initial_cluster_state == InitialClusterState::Existing,
            configured: config.members.clone(),
            peer_keys: PeerKeys::new(accepted_keys(&config.members, &record)),
            record,
        })
    }

    /// Returns the handle that the consensus layer checks its peers against.
    pub(crate) fn peer_keys(&self) -> PeerKeys {
        self.peer_keys.clone()
    }

    /// Returns the members that were last saved, if any.
    pub(crate) fn known_members(&self) -> Option<BTreeMap<NodeId, Member>> {
        let saved = self.record.addresses.clone().into_iter();
        let members: BTreeMap<_, _> = saved
            .map(|(id, (name, address))| (id, Member { name, address }))
            .collect();
        (!members.is_empty()).then_some(members)
    }

    /// Follows the local store until the future is dropped.
    pub(crate) async fn run(mut self, node: Node, clock: SharedClock) {
        let objects = Objects::new(node.management());
        let mut changes = Changes::new(&objects, &clock, &[SERVERS, REVOKED_KEYS]);
        let mut has_caught_up = false;
        loop {
            let read = read_record(&node, &objects).await;
            let read = read.inspect_err(|error| tracing::debug!(%error, "cannot read the keys of the members"));
            let current = read.ok().filter(|record| has_caught_up || self.is_recent(record));
            let is_behind = current.is_none();
            if let Some(record) = current {
                self.update(record);
            }
            self.peer_keys.set(accepted_keys(&self.configured, &self.record));
            if is_behind {
                has_caught_up |= node.catch_up().await.is_ok();
                clock.sleep(SYNC_INTERVAL).await;
            } else {
                self.wait_for_change(&node, &mut changes).await;
            }
        }
    }

    /// Waits until the record must be read again. The membership is in memory, and has no watch.
    async fn wait_for_change(&self, node: &Node, changes: &mut Changes<'_>) {
        for _ in 0..CHECKS_PER_READ {
            if changes.sleep(SYNC_INTERVAL).await
                || node.member_names() != self.record.members
                || addresses(node) != self.record.addresses
            {
                return;
            }
        }
    }

    /// Returns false while the store replays history that this server has already seen, or that predates its join. That
    /// history contains the keys of removed servers.
    fn is_recent(&self, record: &KeyRecord) -> bool {
        let own = self.configured.iter().find(|member| member.name == self.name);
        let registered = record.registered.get(&self.name);
        let has_join = match own.and_then(|member| member.key_sha256.as_ref()) {
            Some(key) => registered == Some(key),
            None => registered.is_some(),
        };
        !record.members.is_empty() && record.revision >= self.record.revision && (has_join || !self.has_joined)
    }

    fn update(&mut self, record: KeyRecord) {
        self.record.revision = record.revision;
        if self.record == record {
            return;
        }
        let bytes = serde_json::to_vec(&record).map_err(io::Error::from);
        if let Err(error) = bytes.and_then(|bytes| write_atomic(&self.path, &bytes, FileMode::Umask)) {
            tracing::error!(path = %self.path.display(), %error, "cannot save the keys of the members");
        }
        self.record = record;
    }
}

fn addresses(node: &Node) -> BTreeMap<NodeId, (String, String)> {
    let members = node.members().into_iter();
    members
        .map(|(id, member)| (id, (member.name, member.address)))
        .collect()
}

async fn read_record(node: &Node, objects: &Objects) -> Result<KeyRecord, ObjectError> {
    // A removal deletes the Server object and revokes its key in one transaction. In this order, a concurrent one
    // cannot make the server look like a founder without a key.
    let servers = list_local(objects, &SERVERS).await?;
    let revoked = objects.api::<RevokedKey>().local().select(|_| true).await?.into_iter();
    Ok(KeyRecord {
        revision: servers.revision,
        members: node.member_names(),
        addresses: addresses(node),
        registered: server_keys(&servers),
        revoked: revoked.map(|key| (key.key.name, key.object.spec.server)).collect(),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn map(pairs: &[(&str, &str)]) -> BTreeMap<String, String> {
        pairs.iter().map(|(a, b)| ((*a).to_owned(), (*b).to_owned())).collect()
    }

    fn member(name: &str, key: Option<&str>) -> MemberConfig {
        MemberConfig {
            id: 1,
            name: name.to_owned(),
            region: String::new(),
            gateway: String::new(),
            raft: String::new(),
            tunnel: String::new(),
            key_sha256: key.map(str::to_owned),
        }
    }

    #[test]
    fn only_members_are_accepted_and_only_unregistered_founders_by_name() {
        let members = ["founder", "late", "leaving", "rekeyed", "replaced", "joined", "joining"];
        let record = KeyRecord {
            revision: 7,
            addresses: BTreeMap::new(),
            members: members.map(str::to_owned).into(),
            registered: map(&[
                ("founder", "f"),
                ("rekeyed", "old"),
                ("replaced", "r2"),
                ("joined", "j"),
                ("not-restored", "n"),
            ]),
            revoked: map(&[("l", "leaving"), ("r1", "replaced"), ("g", "gone")]),
        };
        let configured = [
            member("founder", None),
            member("late", None),
            member("leaving", None),
            member("not-restored", None),
            member("rekeyed", Some("new")),
            member("replaced", Some("r1")),
            member("gone", Some("g")),
        ];
        let accepted = accepted_keys(&configured, &record);
        let expected = [
            ("founder", "f"),
            ("rekeyed", "new"),
            ("replaced", "r2"),
            ("joined", "j"),
        ];
        assert_eq!(accepted.keys, map(&expected));
        assert_eq!(accepted.unpinned, ["late".to_owned()].into());
    }

    #[test]
    fn replayed_history_does_not_replace_newer_keys() {
        let record = |revision, own_key: &str| KeyRecord {
            revision,
            members: ["me".to_owned()].into(),
            registered: map(&[("me", own_key)]),
            ..KeyRecord::default()
        };
        let sync = MemberKeySync {
            path: PathBuf::new(),
            name: "me".into(),
            has_joined: true,
            configured: vec![member("me", Some("mine"))],
            record: record(5, "mine"),
            peer_keys: PeerKeys::new(MemberKeys::default()),
        };
        let recent = [(4, "mine"), (6, "predecessor"), (5, "mine")].map(|(at, key)| sync.is_recent(&record(at, key)));
        assert_eq!(recent, [false, false, true]);
    }
}

//! Server identity: the ID stored in the data directory, and discovery of the ID that a running cluster has assigned.

use crate::codec::{self, AppliedState};
use crate::config::{NodeConfig, Settings, TlsPem};
use crate::error::ConsensusError;
use crate::transport::peers::{Peers, TrafficClass};
use crate::transport::tls::Tls;
use crate::types::{ClusterMembership, GROUPS, GroupId, Member, NodeId};
use hanse_runtime::clock::{SharedClock, timeout};
use hanse_state::StoreError;
use hanse_state::engine::{Cf, SharedEngine, marker_file};
use hanse_state::keys::{META_MARKER, meta_key, prefix_end};
use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;
use std::{fs, io};

/// Name of the ID file in the consensus data directory.
const ID_FILE: &str = "server-id";
/// First line of the file.
const HEADER: &str = "hanse server id 1";
/// Interval between discovery attempts.
const POLL_INTERVAL: Duration = Duration::from_millis(200);

fn file_error(operation: &'static str, path: &Path) -> impl FnOnce(io::Error) -> ConsensusError {
    let path = path.display().to_string();
    move |source| ConsensusError::File {
        operation,
        path,
        source,
    }
}

/// Returns the ID of the server that owns `data_dir` ([`NodeConfig::data_dir`]), or `None` for an unused directory.
///
/// # Errors
///
/// Returns an error if the ID file is unreadable or corrupt.
pub fn stored_id(data_dir: &Path) -> Result<Option<NodeId>, ConsensusError> {
    let path = data_dir.join(ID_FILE);
    let map_error = ConsensusError::from_file_error("read the server's id in", &path);
    let read = || -> io::Result<Option<NodeId>> {
        let Some(text) = marker_file::read(&path)? else {
            return Ok(None);
        };
        let mut lines = text.lines();
        let id = (lines.next() == Some(HEADER)).then(|| lines.next()).flatten();
        let id = id.and_then(|line| NodeId::from_str_radix(line, 16).ok());
        let damaged = || io::Error::new(io::ErrorKind::InvalidData, "the file does not contain a server ID");
        id.map(Some).ok_or_else(damaged)
    };
    read().map_err(map_error)
}

/// Returns the groups that have neither log entries nor applied state.
pub(crate) fn empty_groups(engine: &SharedEngine) -> Result<BTreeSet<GroupId>, ConsensusError> {
    let mut empty = BTreeSet::new();
    for id in GROUPS {
        let marker = engine
            .get(Cf::Meta, &meta_key(id, META_MARKER))
            .map_err(StoreError::from)?;
        let prefix = id.prefix();
        let last = engine
            .last(Cf::Log, &prefix, &prefix_end(&prefix))
            .map_err(StoreError::from)?;
        if last.is_none() && AppliedState::decode(marker)?.last.is_none() {
            empty.insert(id);
        }
    }
    Ok(empty)
}

/// Returns true if this server has been part of a cluster, and so already knows the membership.
///
/// # Errors
///
/// Returns an error if the engine cannot be read.
pub fn has_data(engine: &SharedEngine) -> Result<bool, ConsensusError> {
    Ok(!empty_groups(engine)?.contains(&GroupId::MANAGEMENT))
}

/// Verifies that the data directory belongs to this server. Creates it and stores the ID on first use.
pub(crate) fn claim(data_dir: &Path, id: NodeId) -> Result<(), ConsensusError> {
    fs::create_dir_all(data_dir).map_err(file_error("create the directory", data_dir))?;
    match stored_id(data_dir)? {
        Some(found) if found == id => return Ok(()),
        Some(found) => {
            let path = data_dir.display().to_string();
            return Err(ConsensusError::ForeignData { path, found, id });
        }
        None => {}
    }
    let path = data_dir.join(ID_FILE);
    marker_file::write(&path, &format!("{HEADER}\n{id:x}\n")).map_err(file_error("write the server's id to", &path))
}

/// Looks up the ID that a running cluster has assigned to this server's address.
#[derive(Debug)]
pub struct Discovery {
    /// This server's name, as in its certificate.
    pub name: String,
    /// This server's address, as it was added to the cluster.
    pub address: String,
    /// Addresses of running members.
    pub others: Vec<String>,
    /// Certificates and key.
    pub tls: TlsPem,
    /// Timeouts and peer authentication mode.
    pub settings: Settings,
}

/// The ID and membership with which a server joins a cluster.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct JoinInfo {
    /// This server's id.
    pub id: NodeId,
    /// All members, including this server under its own name.
    pub members: BTreeMap<NodeId, Member>,
}

/// Finds this server in `membership` by its address.
fn find_self(membership: &ClusterMembership, name: &str, address: &str) -> Option<JoinInfo> {
    let infos = membership.members.iter().map(|(id, info)| (*id, info.member.clone()));
    let mut members: BTreeMap<NodeId, Member> = infos.collect();
    let (id, me) = members.iter_mut().find(|(_, member)| member.address == address)?;
    let id = *id;
    name.clone_into(&mut me.name);
    // Skip members that were added but never started. They have no name yet and cannot respond.
    members.retain(|_, member| !member.name.is_empty());
    Some(JoinInfo { id, members })
}

impl Discovery {
    /// Polls the other servers until one of them lists this server as a member.
    ///
    /// # Errors
    ///
    /// Returns an error if the TLS configuration is invalid, or if no server lists this one within `limit`.
    pub async fn run(&self, clock: &SharedClock, limit: Duration) -> Result<JoinInfo, ConsensusError> {
        let deadline = clock.mono() + limit;
        let tls = Tls::from_settings(&self.settings, &self.tls, &self.name)?;
        let (contacts, config) = self.contacts_with_temporary_ids();
        let peers = Peers::new(&config, tls, Arc::clone(clock));
        loop {
            let mut any_responded = false;
            for (id, member) in &contacts {
                let Some(membership) = self.fetch_membership(&peers, *id, member).await else {
                    continue;
                };
                any_responded = true;
                if let Some(found) = find_self(&membership, &self.name, &self.address) {
                    return Ok(found);
                }
            }
            if clock.mono() >= deadline {
                return Err(if any_responded {
                    let address = self.address.clone();
                    ConsensusError::NotAdded { address }
                } else {
                    ConsensusError::Timeout {
                        group: GroupId::MANAGEMENT,
                        operation: "a response from a running member",
                        seconds: limit.as_secs(),
                    }
                });
            }
            clock.sleep(POLL_INTERVAL).await;
        }
    }

    /// Assigns temporary IDs to the other servers, whose real IDs are unknown.
    fn contacts_with_temporary_ids(&self) -> (BTreeMap<NodeId, Member>, NodeConfig) {
        let member = |address: &String| Member {
            name: String::new(),
            address: address.clone(),
        };
        let contacts = (1..).zip(self.others.iter().map(member)).collect();
        let config = NodeConfig::for_non_member(&self.name, &self.tls, &self.settings);
        (contacts, config)
    }

    async fn fetch_membership(&self, peers: &Peers, id: NodeId, member: &Member) -> Option<ClusterMembership> {
        let mut client = peers.client(id, member, TrafficClass::Control).ok()?;
        let call = client.status(codec::pb::StatusRequest {});
        let reply = timeout(peers.clock().as_ref(), self.settings.status_timeout, call).await;
        let groups = reply.ok()?.ok()?.into_inner().groups;
        let management = groups
            .into_iter()
            .find(|status| status.group == GroupId::MANAGEMENT.0)?;
        let raft_membership = codec::membership_from_pb(management.membership?).ok()?;
        Some(ClusterMembership::from_raft(&raft_membership)).filter(|membership| !membership.members.is_empty())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::types::MemberInfo;

    #[test]
    fn data_directory_belongs_to_one_server() {
        let dir = tempfile::tempdir().unwrap();
        assert_eq!(stored_id(dir.path()).unwrap(), None);
        claim(dir.path(), 0xfeed).unwrap();
        assert_eq!(stored_id(dir.path()).unwrap(), Some(0xfeed));
        claim(dir.path(), 0xfeed).unwrap();
        let error = claim(dir.path(), 7).unwrap_err().to_string();
        assert!(error.contains("feed") && error.contains("id 7"), "{error}");
        fs::write(dir.path().join(ID_FILE), "x\n").unwrap();
        assert!(
            stored_id(dir.path()).is_err(),
            "a corrupt ID file must not be treated as missing"
        );
    }

    #[test]
    fn server_finds_itself_by_address() {
        let info = |name: &str, address: &str| {
            MemberInfo::new(Member {
                name: name.into(),
                address: address.into(),
            })
        };
        let membership = ClusterMembership {
            members: BTreeMap::from([(1, info("a", "h:1")), (7, info("", "h:7")), (9, info("", "h:9"))]),
            voters: [1].into(),
            joint: false,
        };
        let found = find_self(&membership, "b", "h:9").unwrap();
        assert_eq!(
            (found.id, found.members[&9].name.as_str(), found.members.len()),
            (9, "b", 2),
            "the member that never started is excluded"
        );
        assert_eq!(find_self(&membership, "b", "h:2"), None);
    }
}

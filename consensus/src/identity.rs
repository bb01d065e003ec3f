//! Server identity: the ID and groups stored in the data directory, and discovery of the ID that a cluster assigned.

use crate::codec::{self, AppliedState, pb};
use crate::config::{NodeConfig, Settings, TlsPem};
use crate::error::ConsensusError;
use crate::transport::peers::{Peers, TrafficClass};
use crate::transport::status::request_status;
use crate::transport::tls::Tls;
use crate::types::{ClusterMembership, GroupId, GroupMembers, GroupSpec, Member, NodeId};
use hanse_base::clock::{SharedClock, timeout};
use hanse_state::StoreError;
use hanse_state::engine::{Cf, SharedEngine, WriteBatch, marker_file};
use hanse_state::keys::{META_MARKER, meta_key, prefix_end};
use prost::Message as _;
use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;
use std::{fs, io};

/// Name of the ID file in the consensus data directory.
const ID_FILE: &str = "server-id";
/// First line of the file.
const HEADER: &str = "hanse server id 1";
/// Key of the specs of all groups. It is local to a server, and not part of a snapshot.
const GROUPS_KEY: &[u8] = b"raft/groups";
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

/// Returns true if this server has log entries or applied state of a group.
pub(crate) fn group_has_data(engine: &SharedEngine, id: GroupId) -> Result<bool, ConsensusError> {
    let marker = engine
        .get(Cf::Meta, &meta_key(id, META_MARKER))
        .map_err(StoreError::from)?;
    let last = engine.last(Cf::Log, &id.prefix(), &prefix_end(&id.prefix()));
    Ok(last.map_err(StoreError::from)?.is_some() || AppliedState::decode(marker)?.last.is_some())
}

/// Returns the groups of which this server has data.
///
/// # Errors
///
/// Returns an error if the engine cannot be read.
pub fn stored_groups(engine: &SharedEngine) -> Result<BTreeSet<GroupId>, ConsensusError> {
    let mut groups = BTreeSet::new();
    for family in [Cf::Log, Cf::Meta] {
        let mut end = [u8::MAX; 4];
        while end != [0; 4]
            && let Some((key, _)) = engine.last(family, &[0; 4], &end).map_err(StoreError::from)?
            && let Some(prefix) = key.first_chunk::<4>()
        {
            end = *prefix;
            let id = GroupId(u32::from_be_bytes(end));
            groups.extend(group_has_data(engine, id)?.then_some(id));
        }
    }
    Ok(groups)
}

/// Returns the groups that this server was last given with [`crate::Node::set_groups`].
///
/// # Errors
///
/// Returns an error if the record cannot be read.
pub fn stored_specs(engine: &SharedEngine) -> Result<Vec<GroupSpec>, ConsensusError> {
    let stored = engine.get(Cf::Meta, &meta_key(GroupId::MANAGEMENT, GROUPS_KEY));
    let Some(bytes) = stored.map_err(StoreError::from)? else {
        return Ok(Vec::new());
    };

    let record: pb::GroupsRecord = codec::decode("group list", bytes)?;
    codec::check_format("group list", record.format)?;
    Ok(record.groups.into_iter().map(spec_from_pb).collect())
}

/// Returns the batch that replaces [`stored_specs`].
pub(crate) fn save_specs<'a>(specs: impl Iterator<Item = &'a GroupSpec>) -> WriteBatch {
    let record = pb::GroupsRecord {
        format: codec::FORMAT,
        groups: specs.map(spec_to_pb).collect(),
    };

    let mut batch = WriteBatch::new();
    batch.put(
        Cf::Meta,
        meta_key(GroupId::MANAGEMENT, GROUPS_KEY),
        record.encode_to_vec(),
    );
    batch
}

/// Adds [`stored_specs`] to the end of a `batch` that deletes the Raft records of the management group.
pub(crate) fn keep_specs(engine: &SharedEngine, batch: &mut WriteBatch) -> Result<(), ConsensusError> {
    let key = meta_key(GroupId::MANAGEMENT, GROUPS_KEY);
    if let Some(record) = engine.get(Cf::Meta, &key).map_err(StoreError::from)? {
        batch.put(Cf::Meta, key, record);
    }
    Ok(())
}

fn spec_from_pb(group: pb::groups_record::Group) -> GroupSpec {
    let members = if group.mirror {
        GroupMembers::Mirror
    } else {
        GroupMembers::Named {
            voters: group.voters.into_iter().collect(),
            learner: group.learner,
        }
    };

    GroupSpec {
        id: GroupId(group.id),
        name: group.name,
        members,
        founder: group.founder,
        generation: u16::try_from(group.generation).unwrap_or(u16::MAX),
    }
}

fn spec_to_pb(spec: &GroupSpec) -> pb::groups_record::Group {
    let (voters, learner) = match spec.members.clone() {
        GroupMembers::Mirror => (Vec::new(), None),
        GroupMembers::Named { voters, learner } => (voters.into_iter().collect(), learner),
    };

    pb::groups_record::Group {
        id: spec.id.0,
        name: spec.name.clone(),
        mirror: spec.members == GroupMembers::Mirror,
        voters,
        learner,
        founder: spec.founder,
        generation: spec.generation.into(),
    }
}

/// Returns true if this server has been part of a cluster, and so already knows the membership.
///
/// # Errors
///
/// Returns an error if the engine cannot be read.
pub fn has_data(engine: &SharedEngine) -> Result<bool, ConsensusError> {
    group_has_data(engine, GroupId::MANAGEMENT)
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
        let call = request_status(&mut client);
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

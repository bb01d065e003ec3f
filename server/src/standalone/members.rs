//! Membership of a `hanse store` cluster: etcd's member API, and how a member determines its own ID.

use crate::error::ServerError;
use crate::membership::recovery::{self, LocalMember, RecoveryHints, RejoinRecord};
use async_trait::async_trait;
use hanse_base::clock::{SharedClock, timeout};
use hanse_base::rng::SharedRng;
use hanse_base::shutdown::Shutdown;
use hanse_base::supervisor::error_chain;
use hanse_consensus::{
    ClusterMembership, ConsensusError, Discovery, Member, MemberStatus, MembershipChange, MembershipRejection, Node,
    NodeConfig, NodeId, Rejoin, identity,
};
use hanse_crypto::pki::sha256_hex;
use hanse_etcd::{ClusterAdmin, MemberChange, MemberChangeError, MemberErrorKind, MoveLeaderError};
use hanse_state::engine::SharedEngine;
use hanse_state::pb;
use hanse_state::{GroupId, StoreError};
use hanse_telemetry::metrics::MetricFamily;
use std::collections::BTreeMap;
use std::fmt;
use std::path::{Path, PathBuf};
use std::sync::{Mutex, PoisonError};
use std::time::Duration;

/// Time for which a joining member looks for itself in the running cluster.
const DISCOVERY_TIMEOUT: Duration = Duration::from_secs(30);

/// Minimum uptime before a member may be added or removed, as in etcd. Members that fail at startup have done so by
/// then.
const MIN_UPTIME: Duration = Duration::from_secs(5);

/// Recovery instructions for `hanse store`.
const HINTS: RecoveryHints = RecoveryHints {
    setting: "--hanse-rejoin",
    manual_steps: "remove this member and add it again (etcdctl member remove, member add), wipe its data directory and start it with \
           --initial-cluster-state=existing",
    no_peers: "--initial-cluster names no other member that could have the lost data: if there are others, add them \
         there and restart it",
};

/// Implements etcd's member and leader administration on a consensus node.
pub(crate) struct EtcdMemberAdmin {
    pub(crate) node: Node,
    pub(crate) clock: SharedClock,
    pub(crate) rng: SharedRng,
    /// Scheme of the peer URLs.
    pub(crate) scheme: &'static str,
    /// Timeout for a leadership transfer.
    pub(crate) transfer_timeout: Duration,
    /// Monotonic time at which this member started serving.
    pub(crate) serving_since: Duration,
    /// True if [`MIN_UPTIME`] is enforced.
    pub(crate) strict: bool,
    /// Last reported client URLs of each member, so that they are still listed while it is down.
    pub(crate) urls: Mutex<BTreeMap<NodeId, Vec<String>>>,
    /// This member's data directory.
    pub(crate) data_dir: PathBuf,
}

impl fmt::Debug for EtcdMemberAdmin {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("EtcdMemberAdmin")
            .field("node", &self.node)
            .finish_non_exhaustive()
    }
}

/// Converts a consensus error for the etcd API.
fn store_error(error: ConsensusError) -> StoreError {
    match error {
        ConsensusError::Store(error) => error,
        ConsensusError::Timeout { .. } => StoreError::Timeout,
        other => {
            tracing::warn!(error = error_chain(&other), "a membership request failed");
            StoreError::Timeout
        }
    }
}

fn to_member_error(error: ConsensusError) -> MemberChangeError {
    let rejection = match error {
        ConsensusError::ChangeRejected(rejection) => rejection,
        other => return store_error(other).into(),
    };
    tracing::warn!(reason = %rejection, "rejected a membership change");
    let kind = match &rejection {
        MembershipRejection::NoSuchMember { .. }
        | MembershipRejection::Gone { .. }
        | MembershipRejection::WrongIdentity { .. } => MemberErrorKind::NotFound,
        MembershipRejection::IdUsed { .. } => MemberErrorKind::IdExists,
        MembershipRejection::AddressTaken { .. } => MemberErrorKind::UrlExists,
        MembershipRejection::NotLearner { .. } => MemberErrorKind::NotLearner,
        MembershipRejection::NotCaughtUp { .. } => MemberErrorKind::NotReady,
        MembershipRejection::TooManyLearners => MemberErrorKind::TooManyLearners,
        MembershipRejection::TooFewStarted { .. } => MemberErrorKind::NotEnoughStarted,
        MembershipRejection::TooFewReachable { .. }
        | MembershipRejection::StillRunning { .. }
        | MembershipRejection::NeededByGroup { .. } => MemberErrorKind::Unhealthy,
    };
    MemberChangeError::rejected(kind, rejection)
}

/// Extracts `host:port` from a member's only peer URL.
fn peer_address(scheme: &str, urls: &[String]) -> Result<String, MemberChangeError> {
    let bad = |reason: String| Err(MemberChangeError::rejected(MemberErrorKind::BadUrls, reason));
    let [url] = urls else {
        return bad(format!("a member has one peer URL, not {}", urls.len()));
    };

    let url = url.trim();
    let Some((found, address)) = url.split_once("://") else {
        return bad(format!("{url:?} is not of the form {scheme}://host:port"));
    };
    if found != "http" && found != "https" {
        return bad(format!("{url:?} has a scheme other than http and https"));
    }
    if found != scheme {
        // etcd also accepts such a URL, although it could not connect to it.
        tracing::warn!(
            url,
            scheme,
            "the peer URL's scheme differs from the cluster's; using the cluster's scheme"
        );
    }

    match address.rsplit_once(':') {
        Some((host, port)) if !host.is_empty() && !host.contains('/') && port.parse::<u16>().is_ok() => {
            Ok(address.to_owned())
        }
        _ => bad(format!("{url:?} is not of the form {scheme}://host:port")),
    }
}

/// Derives an ID from the first 64 bits of a hash. It is never 0, which is not a valid ID in etcd.
pub(crate) fn id_from_hash(text: &str) -> NodeId {
    let hash = sha256_hex(text.as_bytes());
    u64::from_str_radix(&hash[..16], 16).map_or(1, |id| id.max(1))
}

impl EtcdMemberAdmin {
    /// Returns a random ID, which in practice has never been used.
    fn new_id(&self, address: &str) -> NodeId {
        let mut salt = [0; 16];
        self.rng.fill(&mut salt);
        id_from_hash(&format!("{address}\n{salt:?}"))
    }

    async fn list(&self) -> Vec<pb::Member> {
        let statuses = self.node.cluster_status().await;
        let membership = self.node.membership();
        let voting = membership.voters_and_promoting();

        let mut urls = self.urls.lock().unwrap_or_else(PoisonError::into_inner);
        urls.retain(|id, _| membership.members.contains_key(id));
        for status in statuses.iter().filter(|status| !status.extra.is_empty()) {
            let reported = String::from_utf8_lossy(&status.extra);
            urls.insert(status.id, reported.split(',').map(str::to_owned).collect());
        }

        let member = |status: &MemberStatus| pb::Member {
            id: status.id,
            name: status.name.clone(),
            peer_ur_ls: vec![format!("{}://{}", self.scheme, status.address)],
            client_ur_ls: urls.get(&status.id).cloned().unwrap_or_default(),
            is_learner: !voting.contains(&status.id),
        };
        statuses.iter().map(member).collect()
    }

    /// Rejects adding a member or removing a voter right after a start. A single-member cluster may always grow.
    fn check_uptime(&self, change: &MembershipChange) -> Result<(), MemberChangeError> {
        let membership = self.node.membership();
        let voting = membership.voters_and_promoting();
        // As in etcd, the error about a member that was never started takes precedence.
        let unstarted = membership
            .members
            .values()
            .any(|info| info.promoting && !info.has_acknowledged);

        let is_guarded = match change {
            MembershipChange::Add { .. } => true,
            MembershipChange::Remove(id) => voting.contains(id),
            MembershipChange::Promote(_) | MembershipChange::Demote(_) | MembershipChange::Update { .. } => false,
        };
        let age = self.clock.mono().saturating_sub(self.serving_since);
        if !self.strict || !is_guarded || unstarted || voting.len() < 2 || age >= MIN_UPTIME {
            return Ok(());
        }

        let reason = format!(
            "this member has been serving for only {} s: members must have been together for {} s before one is \
             added or removed",
            age.as_secs(),
            MIN_UPTIME.as_secs()
        );
        Err(MemberChangeError::rejected(MemberErrorKind::Unhealthy, reason))
    }

    fn to_membership_change(&self, change: MemberChange) -> Result<MembershipChange, MemberChangeError> {
        Ok(match change {
            MemberChange::Add { peer_urls, learner } => {
                let address = peer_address(self.scheme, &peer_urls)?;
                MembershipChange::Add {
                    id: self.new_id(&address),
                    // The name is unknown until the member starts.
                    member: Member {
                        name: String::new(),
                        address,
                    },
                    learner,
                }
            }
            MemberChange::Remove(id) => MembershipChange::Remove(id),
            MemberChange::Promote(id) => MembershipChange::Promote(id),
            MemberChange::Update { id, peer_urls } => MembershipChange::Update {
                id,
                address: peer_address(self.scheme, &peer_urls)?,
            },
        })
    }
}

fn member_id_of(change: &MembershipChange) -> NodeId {
    match change {
        MembershipChange::Add { id, .. }
        | MembershipChange::Promote(id)
        | MembershipChange::Demote(id)
        | MembershipChange::Remove(id)
        | MembershipChange::Update { id, .. } => *id,
    }
}

#[async_trait]
impl ClusterAdmin for EtcdMemberAdmin {
    async fn members(&self, linearizable: bool) -> Result<Vec<pb::Member>, StoreError> {
        if linearizable {
            self.node.catch_up().await.map_err(store_error)?;
        }
        Ok(self.list().await)
    }

    async fn change_members(
        &self,
        change: MemberChange,
    ) -> Result<(Option<pb::Member>, Vec<pb::Member>), MemberChangeError> {
        let change = self.to_membership_change(change)?;
        self.check_uptime(&change)?;
        self.node
            .change_membership(change.clone())
            .await
            .map_err(to_member_error)?;

        let id = member_id_of(&change);
        // A member that removed itself receives no more entries, so it responds from its last known state.
        if change != MembershipChange::Remove(self.node.id()) {
            self.node.catch_up().await.map_err(to_member_error)?;
        }

        let mut members = self.list().await;
        if matches!(change, MembershipChange::Remove(_)) {
            members.retain(|member| member.id != id);
        }
        Ok((members.iter().find(|member| member.id == id).cloned(), members))
    }

    async fn move_leader(&self, to: u64) -> Result<(), MoveLeaderError> {
        let group = GroupId::MANAGEMENT;
        let mut leadership = self.node.leadership(group).ok_or(MoveLeaderError::NotLeader)?;
        if !leadership.borrow().is_local {
            return Err(MoveLeaderError::NotLeader);
        }

        let ClusterMembership { voters, .. } = self.node.membership();
        if !voters.contains(&to) {
            return Err(MoveLeaderError::BadTransferee);
        }
        if to == self.node.id() {
            return Ok(());
        }

        if let Err(error) = self.node.transfer_leadership(group, to).await {
            tracing::warn!(error = error_chain(&error), "cannot transfer leadership");
            return Err(MoveLeaderError::Timeout);
        }
        let transferred = leadership.wait_for(|now| now.leader == Some(to));
        match timeout(self.clock.as_ref(), self.transfer_timeout, transferred).await {
            Ok(Ok(_)) => Ok(()),
            Ok(Err(_)) | Err(_) => Err(MoveLeaderError::Timeout),
        }
    }

    fn metric_families(&self) -> Vec<MetricFamily> {
        recovery::metric_families(&self.data_dir)
    }
}

/// Applies the ID stored in the data directory to `config`, and returns the rejoin record, if any. Also completes an
/// interrupted quarantine.
fn with_stored_identity(
    mut config: NodeConfig,
    data_dir: &Path,
) -> Result<(NodeConfig, Option<RejoinRecord>), ServerError> {
    let record = recovery::read_record(data_dir)?;
    if let Some(record) = &record {
        recovery::finish_quarantine(data_dir, record, record.id)?;
    }

    let stored = identity::stored_id(&config.data_dir).map_err(identity_error)?;
    let id = stored.or(record.as_ref().map(|record| record.id));
    if let Some(id) = id.filter(|id| *id != config.id)
        && let Some(me) = config.members.remove(&config.id)
    {
        config.members.insert(id, me);
        config.id = id;
    }
    Ok((config, record))
}

fn identity_error(error: ConsensusError) -> ServerError {
    ServerError::component("determining this member's id", error)
}

/// Returns the configuration of a rejoined member that has no data yet. It uses the peers' IDs from the record, and
/// prefers their addresses from the flags.
fn rejoined_config(mut config: NodeConfig, record: &RejoinRecord) -> NodeConfig {
    let mut listed = std::mem::take(&mut config.members);
    let own = listed.remove(&config.id);

    let named = record.members.iter().filter(|contact| !contact.name.is_empty());
    for contact in named {
        let found = listed.values().find(|member| member.name == contact.name);
        let recorded = || Member {
            name: contact.name.clone(),
            address: contact.raft.clone(),
        };
        config
            .members
            .insert(contact.id, found.cloned().unwrap_or_else(recorded));
    }

    if let Some(own) = own {
        config.members.insert(config.id, own);
    }
    config
}

/// Recovers from data loss by rejoining under a new ID. Returns true if the member may start again, or false if it is
/// shutting down.
pub(crate) async fn recover_from_data_loss(
    config: NodeConfig,
    data_dir: &Path,
    allowed: bool,
    clock: &SharedClock,
    stop: &Shutdown,
    loss: ServerError,
) -> Result<bool, ServerError> {
    let (config, _) = with_stored_identity(config, data_dir)?;
    let local = LocalMember {
        data_dir,
        id: config.id,
        allowed,
        others: config.members.len().saturating_sub(1),
        hints: &HINTS,
    };

    let own = config.members.get(&config.id).map(|me| me.address.clone());
    let request = Rejoin {
        old: config.id,
        name: config.name,
        address: own.unwrap_or_default(),
        members: config.members,
        tls: config.tls,
        settings: config.settings,
    };

    let record = recovery::recover(&local, &request, clock, stop, loss).await?;
    Ok(record.is_some())
}

/// Determines this member's ID and completes `config` with it. Also returns true if the member joins a cluster and must
/// not bootstrap one.
///
/// The ID comes from the data directory if there is one. Otherwise a new member of an `existing` cluster discovers it
/// from its peers, and an initial member keeps the configured one.
pub(crate) async fn resolve_identity(
    config: NodeConfig,
    data_dir: &Path,
    existing: bool,
    engine: &SharedEngine,
    clock: &SharedClock,
) -> Result<(NodeConfig, bool), ServerError> {
    let (mut config, record) = with_stored_identity(config, data_dir)?;
    let joins = existing || record.is_some();
    if !joins || identity::has_data(engine).map_err(identity_error)? {
        return Ok((config, joins));
    }
    if let Some(record) = record.filter(|record| record.id == config.id) {
        return Ok((rejoined_config(config, &record), joins));
    }

    let address = config.members.get(&config.id).map(|me| me.address.clone());
    let others = config.members.iter().filter(|(id, _)| **id != config.id);
    let discovery = Discovery {
        name: config.name.clone(),
        address: address.unwrap_or_default(),
        others: others.map(|(_, member)| member.address.clone()).collect(),
        tls: config.tls.clone(),
        settings: config.settings.clone(),
    };

    let joined = discovery.run(clock, DISCOVERY_TIMEOUT).await.map_err(identity_error)?;
    tracing::info!(
        id = format!("{:x}", joined.id),
        members = joined.members.len(),
        "discovered this member's id"
    );

    config.id = joined.id;
    config.members = joined.members;
    Ok((config, joins))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::membership::recovery::tests::{simulate_rejoin, with_data};
    use hanse_consensus::{Settings, TlsPem};

    /// Returns the configuration from the flags: three initial members, of which this is `s-3`.
    fn configured(dir: &Path) -> NodeConfig {
        let member = |n: u64| Member {
            name: format!("s-{n}"),
            address: format!("moved{n}:1"),
        };
        NodeConfig {
            id: 103,
            name: "s-3".to_owned(),
            listen: String::new(),
            data_dir: dir.join("raft"),
            tls: TlsPem {
                ca: String::new(),
                cert: String::new(),
                key: String::new(),
            },
            members: BTreeMap::from([(101, member(1)), (102, member(2)), (103, member(3))]),
            addresses: BTreeMap::new(),
            settings: Settings::default(),
            version: String::new(),
        }
    }

    #[test]
    fn rejoined_member_uses_the_recorded_ids_and_configured_addresses() {
        let dir = tempfile::tempdir().unwrap();
        let load = |dir: &Path| with_stored_identity(configured(dir), dir).unwrap();
        assert_eq!(load(dir.path()).0.id, 103, "an initial member that never started");
        with_data(dir.path(), 3);
        assert_eq!(load(dir.path()).0.id, 3, "the stored ID takes precedence");
        simulate_rejoin(dir.path(), 3, 7);
        let (config, record) = load(dir.path());
        assert_eq!(config.id, 7);
        let config = rejoined_config(config, &record.unwrap());
        let members: Vec<(u64, &str)> = config
            .members
            .iter()
            .map(|(id, one)| (*id, one.address.as_str()))
            .collect();
        assert_eq!(members, [(2, "moved2:1"), (5, "h5:1"), (7, "moved3:1")]);
        with_data(dir.path(), 7);
        let (config, record) = load(dir.path());
        assert_eq!((config.id, record.is_some()), (7, true));
    }

    #[test]
    fn member_must_have_exactly_one_valid_peer_url() {
        let urls = |all: &[&str]| -> Vec<String> { all.iter().map(|url| (*url).to_owned()).collect() };
        assert_eq!(
            peer_address("http", &urls(&["http://127.0.0.1:2380"])).unwrap(),
            "127.0.0.1:2380"
        );
        assert_eq!(peer_address("https", &urls(&[" https://[::1]:1 "])).unwrap(), "[::1]:1");
        assert_eq!(peer_address("https", &urls(&["http://h:1"])).unwrap(), "h:1");
        let bad: [&[&str]; 8] = [
            &[],
            &["http://a:1", "http://b:1"],
            &["a:1"],
            &["ftp://a:1"],
            &["http://a"],
            &["http://:1"],
            &["http://a:1/"],
            &["http://a:port"],
        ];
        for all in bad {
            assert!(peer_address("http", &urls(all)).is_err(), "{all:?}");
        }
    }
}

//! This server's replica of one Raft group: the group, and the components that are built on it.

use crate::election::pre_vote::PreVoteTracker;
use crate::group::Group;
use crate::propose::Proposer;
use crate::read::read_index::Reader;
use crate::recovery::peer_progress::PeerProgress;
use crate::types::{DesiredGroups, GROUPS, GroupId, GroupMembers, GroupSpec, group_name};
use hanse_base::BoxError;
use hanse_base::shutdown::Phase;
use hanse_base::supervisor::{Supervisor, TaskKind};
use parking_lot::RwLock;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use tokio::sync::watch;
use tokio_util::sync::CancellationToken;

/// A group with its write path, its read path and what it remembers about its peers.
pub(crate) struct Replica {
    pub(crate) group: Arc<Group>,
    pub(crate) proposer: Arc<Proposer>,
    pub(crate) reader: Arc<Reader>,
    /// The last pre-vote granted to another server.
    pub(crate) pre_votes: Arc<PreVoteTracker>,
    /// Durable log positions that leaders have reported to this server.
    pub(crate) peer_progress: PeerProgress,
    pub(crate) tasks: ReplicaTasks,
}

/// The tasks of a replica. They end with the server, or when the replica is retired.
pub(crate) struct ReplicaTasks {
    group: GroupId,
    supervisor: Supervisor,
    stop: CancellationToken,
    /// Cancelled if the replica stops while the server keeps running.
    pub(crate) retired: CancellationToken,
    /// Each running task holds a receiver.
    running: watch::Sender<()>,
}

impl ReplicaTasks {
    pub(crate) fn new(group: GroupId, supervisor: &Supervisor) -> Self {
        Self {
            group,
            supervisor: supervisor.clone(),
            stop: supervisor.shutdown_token().phase(Phase::Consensus).child_token(),
            retired: CancellationToken::new(),
            running: watch::Sender::new(()),
        }
    }

    /// Returns the signal at which the tasks must end.
    pub(crate) fn stop(&self) -> CancellationToken {
        self.stop.clone()
    }

    pub(crate) fn spawn(&self, name: &str, task: impl Future<Output = Result<(), BoxError>> + Send + 'static) {
        let name = format!("{name} of {}", group_name(self.group));
        let running = self.running.subscribe();
        let task = Box::pin(task);
        self.supervisor.spawn(TaskKind::Consensus, name, async move {
            let _running = running;
            task.await
        });
    }

    /// Stops the tasks and waits for them.
    pub(crate) async fn retire(&self) {
        self.retired.cancel();
        self.stop.cancel();
        self.running.closed().await;
    }
}

/// The running replicas of a server, and the groups that it knows of.
#[derive(Default)]
pub(crate) struct Replicas {
    running: RwLock<BTreeMap<GroupId, Arc<Replica>>>,
    pub(crate) desired: watch::Sender<DesiredGroups>,
    /// See [`crate::Node::set_written_off`].
    pub(crate) written_off: RwLock<BTreeSet<GroupId>>,
}

impl Replicas {
    pub(crate) fn get(&self, id: GroupId) -> Option<Arc<Replica>> {
        self.running.read().get(&id).cloned()
    }

    /// Returns the replicas in the order of their IDs.
    pub(crate) fn all(&self) -> Vec<Arc<Replica>> {
        self.running.read().values().cloned().collect()
    }

    pub(crate) fn insert(&self, replica: Arc<Replica>) {
        self.running.write().insert(replica.group.id, replica);
    }

    pub(crate) fn remove(&self, id: GroupId) -> Option<Arc<Replica>> {
        self.running.write().remove(&id)
    }

    pub(crate) fn spec(&self, id: GroupId) -> Option<GroupSpec> {
        self.desired.borrow().specs.get(&id).cloned()
    }

    /// Returns the desired members of a group, or `None` if it is unknown or removed.
    pub(crate) fn members(&self, id: GroupId) -> Option<GroupMembers> {
        let built_in = GROUPS.contains(&id).then_some(GroupMembers::Mirror);
        built_in.or_else(|| Some(self.spec(id)?.members))
    }

    /// Returns true if the group has the members of the management group.
    pub(crate) fn is_mirror(&self, id: GroupId) -> bool {
        self.members(id) == Some(GroupMembers::Mirror)
    }
}

//! Starts, stops and erases the replicas of the groups that are not built in.
//!
//! A server erases a replica only if the group was removed, or if the group's leader shows that the replica is no
//! longer needed. The desired state alone is never enough, because it may be stale.

use super::duty::Duty;
use super::startup::StartupContext;
use super::{Node, POLL_INTERVAL, raft_error};
use crate::codec::{self, pb};
use crate::error::ConsensusError;
use crate::group::Group;
use crate::identity;
use crate::log::erase::{Departure, erase_replica};
use crate::log::store::{LogStore, stored_term};
use crate::recovery::survivor::{self, NewGeneration};
use crate::replica::Replica;
use crate::replicated_store::ReplicatedStore;
use crate::state_machine::AppliedMembership;
use crate::status::{GroupStatus, group_statuses, initialized_replicas, replicas_of};
use crate::transport::status::fetch_statuses;
use crate::types::{
    ClusterMembership, GROUPS, GroupId, GroupSpec, MemberInfo, NodeId, generation_of, group_name, quorum,
};
use hanse_base::BoxError;
use hanse_base::clock::timeout;
use hanse_base::simulation::run_blocking;
use hanse_base::supervisor::error_chain;
use hanse_state::engine::{EngineError, SharedEngine, WriteBatch};
use hanse_state::mvcc::Machine;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::{OwnedMutexGuard, watch};
use tokio_util::sync::CancellationToken;

/// Interval at which a server asks whether a replica that it should not have is still needed.
const DEPARTURE_INTERVAL: Duration = Duration::from_millis(500);
/// Interval at which the founder of a group asks whether the other voters have started their replicas.
const FOUNDING_INTERVAL: Duration = Duration::from_millis(100);

/// The data with which a server begins a generation of a group.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum FirstState {
    /// Its replica, with the whole log applied.
    Replica,
    /// None. Its replica is erased, if it has one.
    Empty,
}

/// State that is locked while replicas are started, stopped or rewritten.
#[derive(Default)]
pub(super) struct Lifecycle {
    /// True once the node has shut down.
    pub(super) stopped: bool,
    /// The specs on disk.
    pub(super) saved: BTreeMap<GroupId, GroupSpec>,
    /// The state machines of stopped replicas. Callers may still be reading from them.
    pub(super) retired: BTreeMap<GroupId, Arc<Machine>>,
}

/// Returns a leader's proof that the group does not rely on the data of `me`, which has the given `term`.
fn find_departure(spec: &GroupSpec, me: NodeId, term: u64, replies: &[pb::StatusReply]) -> Option<Departure> {
    let leaders = replicas_of(spec.id, replies).filter(|(_, status)| status.leads_quorum);
    let (leader, status) = leaders.max_by_key(|(_, status)| status.term)?;

    let generation = generation_of(status.term);
    let is_needed = generation == generation_of(term) && status.membership.as_ref()?.members.contains_key(&me);
    let is_current = status.term >= term && generation >= spec.generation;
    if is_needed || !is_current {
        return None;
    }

    Some(Departure {
        leader: leader.id,
        term: status.term,
        membership: codec::log_id_from_pb(status.membership_committed_at?),
    })
}

impl Node {
    /// Adds or updates the desired groups, and erases those in `removed`. A group in neither stays as it is. The work
    /// is done in the background. Every server needs the specs of all groups, and keeps them across restarts.
    pub fn set_groups(&self, specs: Vec<GroupSpec>, removed: BTreeSet<GroupId>) {
        self.inner.replicas.desired.send_if_modified(|desired| {
            let before = desired.clone();
            desired.update(specs, removed);
            *desired != before
        });
    }

    /// Sets the groups that an administrator has given up. Their voters can be removed if they do not respond.
    pub fn set_written_off(&self, groups: BTreeSet<GroupId>) {
        *self.inner.replicas.written_off.write() = groups;
    }

    /// Subscribes to the stores of the local replicas. A new replica is listed once it has applied its own addition to
    /// the group. If a replica is restarted, a new store replaces the old one.
    pub fn stores(&self) -> watch::Receiver<BTreeMap<GroupId, Arc<ReplicatedStore>>> {
        self.inner.stores.subscribe()
    }

    /// Returns the name of a group.
    pub fn group_name(&self, group: GroupId) -> String {
        self.inner
            .replicas
            .spec(group)
            .map_or_else(|| group_name(group), |spec| spec.name)
    }

    /// Returns the latest membership of a group in the local log, if this server has a replica.
    pub fn group_membership(&self, group: GroupId) -> Option<ClusterMembership> {
        Some(self.inner.replicas.get(group)?.group.membership())
    }

    /// Asks all servers, and returns the status of every group of which a replica with data responds.
    pub async fn group_statuses(&self) -> BTreeMap<GroupId, GroupStatus> {
        group_statuses(&self.inner.membership_manager.fetch_replies().await)
    }

    /// Returns the latest generation of a group that this server has heard of.
    pub fn known_generation(&self, group: GroupId) -> u16 {
        self.inner.replicas.spec(group).map_or(0, |spec| spec.generation)
    }

    /// Makes this server the only voter of `generation` of a group with named members, unless it has done so before.
    /// Writes that are not in its `state` are lost. Each generation must be given to one server only.
    ///
    /// `prepare` may change the group's state while it is stopped. It is repeated if the call is interrupted.
    ///
    /// # Errors
    ///
    /// Returns an error if this server lacks the spec of that generation or the replica, or if `prepare` or the disk
    /// fails.
    pub async fn begin_generation(
        &self,
        id: GroupId,
        generation: u16,
        state: FirstState,
        prepare: impl FnOnce(&SharedEngine) -> Result<(), BoxError> + Send + 'static,
    ) -> Result<(), BoxError> {
        let mut lifecycle = self.lock_with_saved_spec(id, generation).await?;
        if survivor::stored_generation(self.inner.writer.engine(), id)? >= generation {
            return Ok(());
        }

        let me = self.id();
        let member = self.members().remove(&me).ok_or("this server was removed")?;
        let first = NewGeneration {
            number: generation,
            highest_index: 0,
            voter: me,
            members: BTreeMap::from([(me, MemberInfo::new(member))]),
        };

        self.stop_replica(&mut lifecycle, id).await?;
        if state == FirstState::Empty {
            self.erase(&mut lifecycle, id, None).await?;
        }

        let inner = self.inner.clone();
        let rewrite = move || -> Result<(), BoxError> {
            let _lifecycle = lifecycle;
            let engine = inner.writer.engine();
            let data_dir = &inner.config.data_dir;
            let end = survivor::read_log_end(engine, data_dir, id)?;
            if state == FirstState::Replica && !identity::group_has_data(engine, id)? {
                return Err("this server has no replica of the group".into());
            }

            survivor::apply_log(engine, id)?;
            prepare(engine)?;
            survivor::begin_generation(engine, data_dir, id, &first)?;

            tracing::warn!(group = %id, generation, last_index = end.index, "this server is now the only voter");
            // Wake `run_groups`, which starts the replica again.
            inner.replicas.desired.send_modify(|_| ());
            Ok(())
        };
        run_blocking(rewrite).await?
    }

    /// Locks the replicas once the spec of `generation` is on disk. That keeps a half-rewritten replica from starting
    /// after a crash.
    async fn lock_with_saved_spec(
        &self,
        id: GroupId,
        generation: u16,
    ) -> Result<OwnedMutexGuard<Lifecycle>, ConsensusError> {
        let inner = &self.inner;
        let limit = inner.config.settings.request_timeout;
        let deadline = inner.clock.mono() + limit;
        while inner.clock.mono() < deadline {
            let lifecycle = Arc::clone(&inner.lifecycle).lock_owned().await;
            let saved = lifecycle.saved.get(&id).map(|spec| spec.generation);
            if saved == Some(generation) && !lifecycle.stopped {
                return Ok(lifecycle);
            }

            drop(lifecycle);
            inner.clock.sleep(POLL_INTERVAL).await;
        }

        Err(ConsensusError::Timeout {
            group: id,
            operation: "this server to learn of the new generation",
            seconds: limit.as_secs(),
        })
    }

    /// Keeps the local replicas in line with the desired groups until `stop` is cancelled.
    pub(super) async fn run_groups(self, stop: CancellationToken) -> Result<(), BoxError> {
        let mut changes = self.inner.replicas.desired.subscribe();
        let mut replies = Vec::new();
        loop {
            let is_settled = self.reconcile_replicas(&replies).await?;
            let next = async {
                if is_settled {
                    changes.changed().await.ok();
                    return Vec::new();
                }
                timeout(self.inner.clock.as_ref(), DEPARTURE_INTERVAL, changes.changed())
                    .await
                    .ok();
                fetch_statuses(&self.inner.peers, &self.members()).await
            };
            match stop.run_until_cancelled(next).await {
                Some(fetched) => replies = fetched,
                None => return Ok(()),
            }
        }
    }

    /// Returns false if a replica is waiting for its departure. `replies` must be newer than the previous call.
    async fn reconcile_replicas(&self, replies: &[pb::StatusReply]) -> Result<bool, BoxError> {
        let mut lifecycle = self.inner.lifecycle.lock().await;
        if lifecycle.stopped {
            return Ok(true);
        }

        let desired = self.inner.replicas.desired.borrow().clone();
        for id in &desired.removed {
            if lifecycle.saved.contains_key(id) || identity::group_has_data(self.inner.writer.engine(), *id)? {
                self.stop_replica(&mut lifecycle, *id).await?;
                self.erase(&mut lifecycle, *id, None).await?;
            }
        }

        if lifecycle.saved != desired.specs {
            let batch = identity::save_specs(desired.specs.values());
            self.inner.writer.write(batch).await?;
            lifecycle.saved.clone_from(&desired.specs);
        }

        let mut is_settled = true;
        for spec in desired.specs.values() {
            is_settled &= self.reconcile_replica(&mut lifecycle, spec, replies).await?;
        }
        Ok(is_settled)
    }

    async fn reconcile_replica(
        &self,
        lifecycle: &mut Lifecycle,
        spec: &GroupSpec,
        replies: &[pb::StatusReply],
    ) -> Result<bool, BoxError> {
        let inner = &self.inner;
        let id = spec.id;
        let term = stored_term(inner.writer.engine(), id)?;
        let duty = Duty::of(spec, &inner.config.name, term);
        let departure = match term {
            Some(term) if duty != Duty::Member => find_departure(spec, self.id(), term, replies),
            Some(_) | None => None,
        };

        match inner.replicas.get(id).map(|replica| replica.group.generation) {
            // The group may have added this server again since it responded. Ask once more after the replica has
            // stopped, when it can no longer acknowledge entries.
            Some(generation) if !duty.runs() || departure.is_some() || generation < spec.generation => {
                self.stop_replica(lifecycle, id).await?;
                return Ok(false);
            }
            None if departure.is_some() => self.erase(lifecycle, id, departure).await?,
            None if duty.runs() => {
                tracing::info!(group = %id, ?spec, "starting a replica");
                let log = LogStore::open(id, inner.writer.clone(), Some(&inner.config.data_dir))?;
                let replica = self.context().replica(id, log).await?;
                lifecycle.retired.remove(&id);
                self.attach(&replica);
            }
            Some(_) | None => {}
        }

        let has_unwanted_data = term.is_some() && duty != Duty::Member;
        Ok(!has_unwanted_data)
    }

    fn context(&self) -> StartupContext<'_> {
        StartupContext {
            config: &self.inner.config,
            peers: &self.inner.peers,
            writer: &self.inner.writer,
            rng: &self.inner.rng,
            supervisor: &self.inner.supervisor,
            replicas: &self.inner.replicas,
        }
    }

    /// Creates the store of a started replica, and the tasks that need the whole node.
    pub(super) fn attach(&self, replica: &Arc<Replica>) {
        let inner = &self.inner;
        let group = Arc::clone(&replica.group);
        let tasks = &replica.tasks;
        let store = ReplicatedStore::new(
            Arc::clone(replica),
            inner.writer.clone(),
            Arc::clone(&inner.rng),
            Arc::clone(&inner.local_status.disk_monitor),
            inner.supervisor.clone(),
        );

        let counter = Arc::clone(store.metrics()).count_leader_changes(group.leadership.subscribe(), tasks.stop());
        tasks.spawn("leader change counter", counter);
        let reconciler = Arc::clone(&inner.membership_manager).run_reconciler(Arc::clone(&group), tasks.stop());
        tasks.spawn("membership reconciler", reconciler);

        let id = group.id;
        let me = group.me;
        let mut applied = group.applied_membership.clone();
        let is_member = move |applied: &Arc<AppliedMembership>| applied.membership.get_node(&me).is_some();
        if GROUPS.contains(&id) || is_member(&applied.borrow()) {
            self.publish_store(id, store);
            return;
        }

        let node = self.clone();
        let stop = tasks.stop();
        let join = async move {
            node.found(&group).await?;
            if applied.wait_for(is_member).await.is_ok() {
                node.publish_store(id, store);
            }
            Ok::<_, BoxError>(())
        };
        tasks.spawn("first start", async move {
            match stop.run_until_cancelled(join).await {
                Some(joined) if !stop.is_cancelled() => joined,
                // An error does not count if the replica is being stopped.
                Some(_) | None => Ok(()),
            }
        });
    }

    fn publish_store(&self, id: GroupId, store: Arc<ReplicatedStore>) {
        self.inner.stores.send_modify(|stores| {
            stores.insert(id, store);
        });
    }

    /// Initializes the group if this server is its founder. That happens only once: a server that lost its data has
    /// another ID, and one that left the group has kept its vote.
    async fn found(&self, group: &Group) -> Result<(), BoxError> {
        let is_founder = |spec: &GroupSpec| spec.founder == group.me && spec.generation == 0;
        while let Some(spec) = self.inner.replicas.spec(group.id).filter(is_founder)
            && !group.raft.is_initialized().await?
        {
            if let Some(mut first) = self.inner.membership_manager.desired_membership(&spec.members)
                && first.members.contains_key(&group.me)
            {
                first.voters.insert(group.me);
                let mut voters = self.members();
                voters.retain(|id, _| first.voters.contains(id));
                let replies = fetch_statuses(&group.peers, &voters).await;
                if initialized_replicas(group.id, &replies).next().is_some() {
                    break;
                }

                // An earlier election would fail, and be repeated only after a timeout.
                if replicas_of(group.id, &replies).count() + 1 >= quorum(first.voters.len()) {
                    tracing::info!(group = %group.id, voters = ?first.voters, "initializing the group");
                    // The reconciler adds the learners.
                    first.members.retain(|id, _| first.voters.contains(id));
                    return Ok(Self::bootstrap(group, first.members).await?);
                }
            }
            group.clock().sleep(FOUNDING_INTERVAL).await;
        }
        Ok(())
    }

    /// Stops a replica, if it is running, and waits until it writes nothing more.
    async fn stop_replica(&self, lifecycle: &mut Lifecycle, id: GroupId) -> Result<(), BoxError> {
        let Some(replica) = self.inner.replicas.remove(id) else {
            return Ok(());
        };

        tracing::info!(group = %id, "stopping a replica");
        replica.tasks.retire().await;
        self.inner
            .stores
            .send_if_modified(|stores| stores.remove(&id).is_some());

        let group = &replica.group;
        group.raft.shutdown().await.map_err(raft_error(id, "stop"))?;
        // The state machine runs in a task of its own, and closes this channel when it ends.
        let mut applied = group.applied_membership.clone();
        while applied.changed().await.is_ok() {}

        group
            .leadership
            .send_modify(|leadership| *leadership = Default::default());
        group.machine.close_watches();

        // The empty write is a barrier: when it completes, all earlier writes are durable.
        self.inner.writer.write(WriteBatch::new()).await?;
        lifecycle.retired.insert(id, Arc::clone(&group.machine));
        Ok(())
    }

    async fn erase(
        &self,
        lifecycle: &mut Lifecycle,
        id: GroupId,
        departure: Option<Departure>,
    ) -> Result<(), BoxError> {
        let inner = self.inner.clone();
        let machine = lifecycle.retired.remove(&id);

        let work = move || {
            let mut erase = || {
                let erased = erase_replica(inner.writer.engine(), &inner.config.data_dir, id, departure);
                erased.map_err(|error| EngineError::Write(error_chain(error.as_ref())))
            };
            match machine {
                // A late reader must find that its key space is gone, and not that it is empty.
                Some(machine) => machine.replace_state(&mut erase),
                None => erase().map_err(Into::into),
            }
        };
        run_blocking(work).await??;
        tracing::info!(group = %id, ?departure, "erased a replica");
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::types::{GroupMembers, first_term};

    #[test]
    fn replica_is_erased_only_on_the_word_of_a_current_leader() {
        for (case, generation, term, listed, committed, expected) in [
            ("removed", 0, 5, 2, true, true),
            ("still a member", 0, 5, 1, true, false),
            ("the removal is not committed", 0, 5, 2, false, false),
            ("a deposed leader", 0, 4, 2, true, false),
            ("a leader from before the repair", 1, 6, 2, true, false),
            ("the leader after the repair", 1, first_term(1), 1, true, true),
        ] {
            let spec = GroupSpec {
                id: GroupId(2),
                name: String::new(),
                members: GroupMembers::Mirror,
                founder: 1,
                generation,
            };
            let mut status = pb::GroupStatus {
                group: 2,
                term,
                leads_quorum: true,
                membership_committed_at: committed.then(pb::LogId::default),
                ..Default::default()
            };
            let members = &mut status.membership.get_or_insert_default().members;
            members.insert(listed, pb::Member::default());
            let mut reply = pb::StatusReply::default();
            reply.groups.push(status);
            assert_eq!(find_departure(&spec, 1, 5, &[reply]).is_some(), expected, "{case}");
        }
    }
}

//! Chooses the replica for a call, and repeats the call while it has certainly had no effect.

use super::directory::Directory;
use super::remote::{self, Head};
use hanse_base::backoff::Backoff;
use hanse_base::clock::SharedClock;
use hanse_consensus::{Node, NodeId};
use hanse_controller::SharedCache;
use hanse_state::{GroupId, Store, StoreError};
use hanse_telemetry::metrics::{IntCounter, Registry, counter, register};
use std::sync::Arc;
use std::time::Duration;
use tonic::body::Body;

/// Maximum time for which a call waits for an owner or a leader. An agent then tries another server.
const MAX_HOLD: Duration = Duration::from_secs(5);
/// Delay between the attempts of a held call.
const BACKOFF: Backoff = Backoff::new(Duration::from_millis(5), Duration::from_millis(100));

/// A replica of a store group.
#[derive(Clone)]
pub(super) enum Replica {
    Local(Arc<dyn Store>),
    Remote(NodeId),
}

/// How a call is routed.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Mode {
    /// To the owner of the key space.
    Owner,
    /// To the owner, but without waiting for a leader, because the agent can try other servers.
    OwnerWithLeader,
    /// To this group, whether or not it is the owner.
    Group(GroupId),
}

/// The routing state of a server.
pub(crate) struct Router {
    pub(super) node: Node,
    pub(super) directory: Arc<SharedCache<Directory>>,
    pub(super) held: IntCounter,
    relayed: IntCounter,
    clock: SharedClock,
}

impl Router {
    pub(crate) fn new(
        node: &Node,
        directory: Arc<SharedCache<Directory>>,
        clock: &SharedClock,
        metrics: &Registry,
    ) -> Arc<Self> {
        let held = "Store calls that waited for a migration, or for a store group on other servers.";
        let relayed = "Store calls that were sent to another server, because this one has no usable replica.";
        Arc::new(Self {
            node: node.clone(),
            directory,
            held: register(metrics, counter("hanse_store_held_calls_total", held)),
            relayed: register(metrics, counter("hanse_store_relayed_calls_total", relayed)),
            clock: Arc::clone(clock),
        })
    }

    /// Returns the replicas to try: the local one, or else those of the voters, nearest first.
    fn replicas(&self, group: u32, mode: Mode) -> Vec<Replica> {
        let local = match self.node.store(GroupId(group)) {
            Some(store) if store.has_leader() => return vec![Replica::Local(store)],
            local => local,
        };

        let voters = self.directory.read(|directory| directory.voters(group).to_vec());
        let mut members = self.node.members();
        members.retain(|_, member| voters.is_empty() || voters.contains(&member.name));
        // Any other replica without a leader may have been removed from its group.
        let belongs = members.remove(&self.node.id()).is_some() || voters.is_empty();
        if belongs && let Some(store) = local {
            if mode == Mode::OwnerWithLeader {
                return Vec::new();
            }
            return vec![Replica::Local(store)];
        }

        let mut ids = Vec::from_iter(members.into_keys());
        let round_trips = self.node.round_trips().current();
        ids.sort_by_key(|id| round_trips.get(id).copied().unwrap_or(Duration::MAX));
        ids.into_iter().map(Replica::Remote).collect()
    }

    /// Calls `attempt` with a replica, and with `head` for its group. [`StoreError::NoLeader`] selects the next
    /// replica, and [`StoreError::NotOwner`] the next group.
    pub(super) async fn route<T, F: Future<Output = Result<T, StoreError>>>(
        &self,
        head: &Head,
        mode: Mode,
        attempt: impl Fn(Replica, Head) -> F,
    ) -> Result<T, StoreError> {
        let deadline = self.clock.mono() + MAX_HOLD;
        let mut round = 0;
        loop {
            let groups = match mode {
                Mode::Group(group) => vec![group.0],
                _ => self.directory.read(|directory| directory.groups_of(&head.tenant)),
            };

            let mut is_leaderless = false;
            'groups: for group in groups {
                for replica in self.replicas(group, mode) {
                    match attempt(replica, Head { group, ..head.clone() }).await {
                        Err(StoreError::NoLeader) => {}
                        Err(StoreError::NotOwner { .. }) if !matches!(mode, Mode::Group(_)) => continue 'groups,
                        result => return result,
                    }
                }
                is_leaderless = true;
            }

            let is_late = self.clock.mono() >= deadline;
            if is_leaderless && (is_late || mode == Mode::OwnerWithLeader) {
                return Err(StoreError::NoLeader);
            }
            if is_late {
                tracing::info!(tenant = head.tenant, head.method, "no store group serves the key space");
                return Err(StoreError::NotOwner(head.tenant.clone()));
            }

            if round == 0 {
                self.held.inc();
            }
            self.clock.sleep(BACKOFF.delay(round)).await;
            round += 1;
        }
    }

    /// Sends a call to a [`Replica::Remote`].
    pub(super) async fn relay(
        &self,
        member: NodeId,
        lane: (&'static str, usize),
        head: &Head,
        body: Body,
    ) -> Result<http::Response<Body>, StoreError> {
        self.relayed.inc();
        // Boxed, because most calls are local and their futures should stay small.
        Box::pin(remote::call(&self.node, &*self.clock, member, lane, head, body)).await
    }
}

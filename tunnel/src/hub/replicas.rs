//! The sessions of one agent, and the choice between its replicas (docs/design/agents.md#replicas-of-an-agent).

use super::Inner;
use super::session::Session;
use crate::error_code::Code;
use crate::identity::Protocol;
use crate::settings::suspect_after;
use crate::silence::Silence;
use crate::wire::{ReplicaAck, ReplicaState, Target};
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

/// Maximum number of replicas of one agent. Further ones are rejected, and keep trying.
pub(crate) const REPLICAS_MAX: usize = 8;

/// The replica that should get a request.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Recipient {
    Any,
    Leader,
}

impl Recipient {
    pub(super) const fn of(target: &Target) -> Self {
        match target {
            Target::Tenant { .. } | Target::TenantWithToken { .. } => Self::Any,
            Target::Cluster | Target::Logs { .. } | Target::GpuSamples | Target::AdoptionPlan { .. } => Self::Leader,
        }
    }
}

/// The sessions of one agent with this server.
#[derive(Default)]
pub(super) struct AgentSessions {
    /// At most one session per replica and protocol, oldest first.
    pub(super) all: Vec<Arc<Session>>,
    /// Boot ID of the most recently superseded session. If it reconnects, two agents are sharing one identity.
    pub(super) superseded_boot_id: Option<String>,
    /// Datagrams of the store connections that have ended, so that the end of one does not look like activity.
    past_datagrams: u64,
}

impl AgentSessions {
    pub(super) fn of(&self, protocol: Protocol) -> impl Iterator<Item = &Arc<Session>> {
        self.all.iter().filter(move |session| session.protocol == protocol)
    }

    /// Returns the session for `protocol` of the replica that `session` belongs to.
    pub(super) fn sibling(&self, session: &Session, protocol: Protocol) -> Option<&Arc<Session>> {
        self.of(protocol).find(|other| other.replica == session.replica)
    }

    /// Removes and returns the sessions that match.
    pub(super) fn remove(&mut self, matches: impl Fn(&Session) -> bool) -> Vec<Arc<Session>> {
        let removed = Vec::from_iter(self.all.extract_if(.., |session| matches(session)));
        let stores = removed.iter().filter(|session| session.protocol == Protocol::Store);
        self.past_datagrams += stores.map(|session| session.conn.received()).sum::<u64>();
        removed
    }

    /// Returns the number of datagrams that store connections have received, or `None` if there is no such connection.
    pub(super) fn datagrams(&self) -> Option<u64> {
        let counts = self.of(Protocol::Store).map(|session| session.conn.received());
        Some(self.past_datagrams + counts.reduce(|sum, count| sum + count)?)
    }

    /// Returns whether all replicas have declared themselves idle, or `None` if none has a control session.
    pub(super) fn is_idle(&self) -> Option<bool> {
        let replicas = self.of(Protocol::Control).map(|control| control.state.lock().is_idle);
        replicas.reduce(|all, is_idle| all && is_idle)
    }

    fn highest_term(&self) -> u64 {
        let terms = self.all.iter().map(|session| session.state.lock().term);
        terms.max().unwrap_or(0)
    }

    fn is_leader(&self, control: &Session) -> bool {
        let term = control.state.lock().term;
        term > 0 && term >= self.highest_term()
    }

    /// Returns how unsuitable a replica is, or 0 if none could be better. Servers compare these numbers with each
    /// other, so they are part of the protocol.
    fn penalty(&self, control: &Session, recipient: Recipient) -> u32 {
        if control.replica.is_empty() {
            return 0;
        }
        let state = *control.state.lock();
        let store = self.sibling(control, Protocol::Store);
        let worst_first = [
            store.is_some_and(|store| store.is_silent.load(Ordering::Relaxed)),
            !state.is_serving,
            state.is_draining,
            recipient == Recipient::Leader && !self.is_leader(control),
            store.is_none(),
        ];
        worst_first.into_iter().fold(0, |sum, flaw| 2 * sum + u32::from(flaw))
    }

    /// Returns the least recently used of the most suitable control sessions, with its penalty.
    pub(super) fn best(&self, recipient: Recipient) -> Option<(&Arc<Session>, u32)> {
        self.of(Protocol::Control)
            .map(|control| (control, self.penalty(control, recipient)))
            .min_by_key(|(control, penalty)| (*penalty, control.last_use.load(Ordering::Relaxed)))
    }
}

impl Inner {
    fn with_agent<T: Default>(&self, session: &Session, read: impl FnOnce(&AgentSessions) -> T) -> T {
        let sessions = self.sessions.read();
        sessions.get(&session.info.cluster).map(read).unwrap_or_default()
    }

    /// Returns true if `control` belongs to the leader, or to an agent without replicas.
    pub(super) fn may_report(&self, control: &Session) -> bool {
        control.replica.is_empty() || self.with_agent(control, |agent| agent.is_leader(control))
    }

    /// Records the state of a replica, and makes the sessions of all replicas send a [`ReplicaAck`].
    pub(super) fn set_replica_state(&self, control: &Session, mut state: ReplicaState) {
        let was_draining = control.state.lock().is_draining;
        // A drain is final, so an agent cannot cause a flood of changes.
        state.is_draining |= was_draining;
        *control.state.lock() = state;
        if state.is_draining != was_draining {
            self.changes.send_modify(|n| *n += 1);
        }
        self.with_agent(control, |agent| {
            agent.of(Protocol::Control).for_each(|other| other.ack.notify_one());
        });
    }

    pub(super) fn replica_ack(&self, control: &Session) -> ReplicaAck {
        let is_draining = control.state.lock().is_draining;
        ReplicaAck {
            is_draining,
            highest_term: self.with_agent(control, AgentSessions::highest_term),
        }
    }

    /// Marks a replica as silent while its `store` connection is. If that lasts while another replica is heard, the
    /// network is not the cause: this closes the replica's connections, which fails its requests, and returns.
    pub(super) async fn watch_replica(&self, store: &Session) {
        let settings = &self.settings;
        let step = self.settings.watchdog_step;
        let is_any_heard = |agent: &AgentSessions| {
            let mut stores = agent.of(Protocol::Store);
            stores.any(|other| !other.is_silent.load(Ordering::Relaxed))
        };
        // Without a control session, the replica cannot tell.
        let may_be_idle = |agent: &AgentSessions| {
            let control = agent.sibling(store, Protocol::Control);
            control.is_none_or(|control| control.state.lock().is_idle)
        };

        let mut silence = Silence::default();
        let mut silent_alone = Duration::ZERO;
        loop {
            self.deps.clock.sleep(step).await;
            let limit = suspect_after(settings.suspect_after, settings.store.keep_alive, store.conn.rtt());
            let allowance = settings.idle_allowance(self.with_agent(store, may_be_idle));
            let silent = silence.step(store.conn.received(), step, allowance);

            let is_silent = silent >= limit;
            if store.is_silent.swap(is_silent, Ordering::Relaxed) != is_silent {
                self.changes.send_modify(|n| *n += 1);
            }

            let is_alone = is_silent && self.with_agent(store, is_any_heard);
            silent_alone = if is_alone { silent_alone + step } else { Duration::ZERO };
            // After a failure of the network, idle replicas fall silent up to one of their intervals apart.
            if silent_alone >= limit + allowance {
                break;
            }
        }

        self.with_agent(store, |agent| {
            for session in &agent.all {
                if session.info.boot_id == store.info.boot_id {
                    session.conn.close(Code::Unresponsive, "liveness check failed");
                }
            }
        });
    }
}

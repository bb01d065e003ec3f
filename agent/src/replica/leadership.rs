//! The role of this process among the replicas of an agent (docs/design/agents.md#replicas-of-an-agent).

use crate::error::AgentError;
use hanse_base::clock::{Clock, timeout};
use std::collections::BTreeSet;
use std::future::pending;
use std::time::Duration;
use tokio::sync::watch;

/// Maximum time for which a change waits for an overdue renewal of the Lease.
const CONFIRMATION_TIMEOUT: Duration = Duration::from_secs(5);

/// The roles, in the only order in which a process takes them.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Role {
    Follower,
    Leader,
    Resigned,
}

/// Whether this process may change the connected cluster and its tenants. Cheap to clone.
#[derive(Clone, Debug)]
pub struct Leadership {
    role: watch::Sender<Role>,
    /// Monotonic time before which no other replica can take the Lease.
    exclusive_until: watch::Sender<Duration>,
}

impl Leadership {
    /// Returns the leadership of an agent without replicas, which leads from its start.
    pub fn sole() -> Self {
        let sole = Self::follower();
        sole.extend(Duration::MAX);
        sole.promote();
        sole
    }

    /// Returns the leadership of a replica that has just started.
    pub fn follower() -> Self {
        Self {
            role: watch::Sender::new(Role::Follower),
            exclusive_until: watch::Sender::default(),
        }
    }

    /// Makes this process the leader, unless it has resigned.
    pub fn promote(&self) {
        self.role.send_modify(|role| *role = Role::Leader.max(*role));
    }

    pub(crate) fn extend(&self, until: Duration) {
        self.exclusive_until.send_replace(until);
    }

    /// Succeeds once there cannot be a successor. A leader that was cut off or paused may not know of one yet, so it
    /// calls this before it changes or deletes a control plane.
    pub(crate) async fn confirm(&self, clock: &dyn Clock) -> Result<(), AgentError> {
        let mut until = self.exclusive_until.subscribe();
        let renewed = async { until.wait_for(|until| clock.mono() < *until).await.is_ok() };
        match timeout(clock, CONFIRMATION_TIMEOUT, renewed).await {
            Ok(true) => Ok(()),
            Ok(false) | Err(_) => Err(AgentError::SharedState(hanse_k8s::ApiError::Timeout)),
        }
    }

    /// Stops all work of the leader, for the rest of the process.
    pub fn resign(&self) {
        self.role.send_replace(Role::Resigned);
    }

    /// Returns true between the promotion and the resignation.
    pub fn is_leader(&self) -> bool {
        *self.role.borrow() == Role::Leader
    }

    /// Waits until this process leads. Never returns after a resignation.
    pub async fn acquired(&self) {
        wait_until(&self.role, |role| *role == Role::Leader).await;
    }

    /// Waits until this process, whether leader or follower, begins to drain.
    pub async fn resigned(&self) {
        wait_until(&self.role, |role| *role == Role::Resigned).await;
    }

    /// Runs `work` while this process leads. A resignation drops it, and the result then stays pending.
    pub fn lead<F: Future>(&self, work: F) -> impl Future<Output = F::Output> + use<F> {
        let leadership = self.clone();
        let work = Box::pin(work);
        async move {
            tokio::select! {
                biased;
                () = leadership.resigned() => {}
                output = async { leadership.acquired().await; work.await } => return output,
            }
            pending().await
        }
    }
}

/// The tenants whose traffic this process can carry, or that have none.
#[derive(Debug, Default)]
pub struct DataPaths(parking_lot::Mutex<BTreeSet<String>>);

impl DataPaths {
    /// Records that the readiness of this replica need not wait for `tenant`.
    pub fn set_up(&self, tenant: &str) {
        self.0.lock().insert(tenant.to_owned());
    }

    pub(crate) fn remove(&self, tenant: &str) {
        self.0.lock().remove(tenant);
    }

    pub(crate) fn contains(&self, tenant: &str) -> bool {
        self.0.lock().contains(tenant)
    }
}

async fn wait_until(role: &watch::Sender<Role>, condition: fn(&Role) -> bool) {
    // The channel stays open, because its sender is borrowed.
    let _is_open = role.subscribe().wait_for(condition).await.is_ok();
}

#[cfg(test)]
mod tests {
    use super::*;
    use futures::FutureExt as _;

    #[tokio::test]
    async fn leader_with_an_expired_lease_waits_for_its_renewal() {
        let leadership = Leadership::follower();
        let clock = hanse_base::clock::SystemClock::new();
        leadership.promote();
        leadership.extend(clock.mono());
        let mut confirmed = Box::pin(leadership.confirm(&clock));
        assert!(confirmed.as_mut().now_or_never().is_none());
        leadership.extend(Duration::MAX);
        confirmed.await.unwrap();
    }

    #[test]
    fn work_runs_only_between_promotion_and_resignation() {
        let leadership = Leadership::follower();
        let lock = tokio::sync::Mutex::new(());
        let mut work = Box::pin(leadership.lead(async {
            let _held = lock.lock().await;
            pending::<()>().await;
        }));
        let mut is_running = || work.as_mut().now_or_never().is_some() || lock.try_lock().is_err();
        assert!(!is_running());
        leadership.promote();
        assert!(is_running());
        leadership.resign();
        leadership.promote();
        assert!(!is_running() && !leadership.is_leader());
    }
}

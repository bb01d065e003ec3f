//! Delays readiness after a start until agents have reconnected.
//!
//! Agents redial a restarted server with backoff. If a load balancer selected it before they arrive, it could not reach
//! their tenant clusters. `/readyz` therefore waits, for a bounded time, until the agents that are connected to other
//! servers can be reached from this one.
//!
//! A relay is enough, except for an agent that is connected to several servers. Such an agent is about to connect to
//! this one too, and a rolling restart should not stop its other servers before it has.

use crate::status::{connected_agents, reported_agents};
use hanse_base::clock::SharedClock;
use hanse_base::supervisor::{Supervisor, TaskKind};
use hanse_consensus::{MemberStatus, Node, NodeId};
use hanse_state::Store as _;
use hanse_tunnel::AgentHub;
use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;
use tokio_util::sync::CancellationToken;

/// Maximum wait, measured from the first contact with a leader. It slightly exceeds the time that an agent needs to
/// reconnect (`dial` plus the maximum `backoff` of [`hanse_tunnel::Settings`]). An agent that cannot reach this server
/// at all must not keep it from serving the others.
const MAX_WAIT: Duration = Duration::from_secs(10);
/// Interval between checks.
const POLL_INTERVAL: Duration = Duration::from_millis(200);
/// Maximum number of missing agents to log after the timeout.
const MAX_LOGGED_AGENTS: usize = 10;

/// Starts waiting for agents. The returned token is cancelled when the wait is over.
pub fn await_agents(
    node: &Node,
    hub: Arc<dyn AgentHub>,
    clock: &SharedClock,
    supervisor: &Supervisor,
) -> CancellationToken {
    let done = CancellationToken::new();
    // The guard makes the server ready however the task ends.
    let guard = done.clone().drop_guard();

    let node = node.clone();
    let clock = Arc::clone(clock);
    let stop = supervisor.shutdown_token();
    supervisor.spawn(TaskKind::BestEffort, "waiting for agents", async move {
        let _guard = guard;
        tokio::select! {
            () = wait(&node, hub.as_ref(), &clock) => {}
            () = stop.cancelled() => {}
        }
        Ok(())
    });

    done
}

async fn wait(node: &Node, hub: &dyn AgentHub, clock: &SharedClock) {
    while !node.management().has_leader() {
        clock.sleep(POLL_INTERVAL).await;
    }
    let started = clock.mono();
    loop {
        let live = node.cluster_status().await;
        let missing = missing_agents(&live, node.id(), &connected_agents(hub), &hub.reachable());
        if missing.is_empty() {
            return;
        }
        if clock.mono().saturating_sub(started) >= MAX_WAIT {
            let sample: Vec<&String> = missing.iter().take(MAX_LOGGED_AGENTS).collect();
            tracing::warn!(
                missing = missing.len(),
                agents = ?sample,
                "becoming ready without a direct connection to some agents that are connected to other servers"
            );
            return;
        }
        clock.sleep(POLL_INTERVAL).await;
    }
}

/// Returns the agents of other servers for which this one (`own`) waits.
fn missing_agents(
    live: &[MemberStatus],
    own: NodeId,
    local: &BTreeSet<String>,
    reachable: &BTreeSet<String>,
) -> BTreeSet<String> {
    let others = live.iter().filter(|member| member.id != own);
    let mut seen = BTreeSet::new();
    let is_missing = |agent: &String| {
        let has_several_servers = !seen.insert(agent.clone());
        !local.contains(agent) && (has_several_servers || !reachable.contains(agent))
    };
    others.flat_map(reported_agents).filter(is_missing).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn member(id: NodeId, agents: &[&str]) -> MemberStatus {
        MemberStatus {
            id,
            online: true,
            extra: serde_json::to_vec(&serde_json::json!({ "agents": agents })).unwrap(),
            ..MemberStatus::default()
        }
    }

    #[test]
    fn relay_is_enough_for_an_agent_with_one_server() {
        let live = [member(1, &[]), member(2, &["eu", "us"]), member(3, &["us"])];
        let reachable = ["eu".to_owned(), "us".to_owned()].into();
        let missing = missing_agents(&live, 1, &BTreeSet::new(), &reachable);
        assert_eq!(Vec::from_iter(missing), ["us"]);
    }

    #[test]
    fn agents_connected_to_any_other_server_are_awaited() {
        let offline = MemberStatus {
            id: 3,
            ..MemberStatus::default()
        };
        let set = |names: &[&str]| names.iter().map(|n| (*n).to_owned()).collect::<BTreeSet<_>>();
        let cases: [(&[MemberStatus], &[&str], &[&str]); 5] = [
            (&[member(1, &[]), member(2, &[]), member(3, &[])], &[], &[]),
            (
                &[member(1, &[]), member(2, &["eu"]), member(3, &["eu", "us"])],
                &[],
                &["eu", "us"],
            ),
            (&[member(1, &["eu"]), member(2, &["eu", "us"])], &["eu"], &["us"]),
            // This server's own last report is ignored.
            (&[member(1, &["ap"]), member(2, &["eu"])], &["eu"], &[]),
            (&[member(1, &[]), offline], &[], &[]),
        ];
        for (live, local, expected) in cases {
            assert_eq!(
                missing_agents(live, 1, &set(local), &set(local)),
                set(expected),
                "{live:?}"
            );
        }
    }
}

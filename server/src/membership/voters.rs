//! Chooses the servers that vote in the management group, and so in every multi-region store group.

use crate::status::pinged_servers;
use hanse_api::fleet::{MemberRole, Server};
use hanse_base::clock::SharedClock;
use hanse_base::supervisor::error_chain;
use hanse_consensus::{MembershipChange, Node, NodeId};
use hanse_state::objects::Objects;
use hanse_state::{Role, Store as _};
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

/// Maximum number of servers that do not vote.
pub(crate) const MAX_LEARNERS: usize = 64;
/// Number of servers up to which all of them vote.
const FEW_VOTERS: usize = 3;
/// Number of voters of a larger installation.
const MANY_VOTERS: usize = 5;
/// Interval between checks.
const CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// Returns true if a new server joins as a learner, which [`run`] may then promote.
pub(super) fn joins_as_learner(node: &Node) -> bool {
    node.tenants().machine().requires_ownership() && node.members().len() >= FEW_VOTERS
}

/// The rank of a server among the candidates for a vote. The lowest ranks vote.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct Rank {
    /// Position among the candidates of its region, from 1.
    turn: usize,
    is_learner: bool,
    id: NodeId,
}

/// Returns the servers that should vote. Regions take turns, and a server that votes is preferred, even while it is
/// offline. Five vote unless that makes one of at least three regions indispensable.
fn desired(servers: &[Server]) -> BTreeSet<NodeId> {
    let is_learner = |server: &Server| server.status.role == MemberRole::Learner;
    let mut candidates = Vec::from_iter(servers.iter().filter(|s| s.status.online || !is_learner(s)));
    candidates.sort_by_key(|server| (is_learner(server), server.spec.id));

    let mut regions = BTreeMap::<&str, usize>::new();
    let mut ranked = Vec::new();
    for server in candidates {
        let turn = regions.entry(&server.spec.region).or_default();
        *turn += 1;
        ranked.push(Rank {
            turn: *turn,
            is_learner: is_learner(server),
            id: server.spec.id,
        });
    }
    ranked.sort_unstable();

    let count = match ranked.get(MANY_VOTERS - 1) {
        Some(last) if last.turn <= MANY_VOTERS / 2 || regions.len() < FEW_VOTERS => MANY_VOTERS,
        _ => FEW_VOTERS,
    };
    ranked.into_iter().take(count).map(|rank| rank.id).collect()
}

/// Returns the next change toward the [`desired`] voters. A vote is taken away only while all of those can be used.
fn next_change(servers: &[Server]) -> Option<MembershipChange> {
    let desired = desired(servers);
    let (chosen, others): (Vec<&Server>, Vec<&Server>) = servers.iter().partition(|s| desired.contains(&s.spec.id));
    if let Some(learner) = chosen.iter().find(|s| s.status.role == MemberRole::Learner) {
        return Some(MembershipChange::Promote(learner.spec.id));
    }
    let votes = |server: &Server| server.status.role == MemberRole::Voter;
    let surplus = others.into_iter().find(|server| votes(server))?;
    let is_safe = chosen.iter().all(|server| votes(server) && server.status.online);
    is_safe.then_some(MembershipChange::Demote(surplus.spec.id))
}

/// Promotes and demotes servers while this one leads the management group, until the future is dropped.
pub(crate) async fn run(node: Node, objects: Objects, clock: SharedClock) {
    loop {
        clock.sleep(CHECK_INTERVAL).await;
        let membership = node.membership();
        let members = membership.members.len();
        if (members <= FEW_VOTERS && membership.voters.len() == members)
            || node.management().status().role != Role::Leader
            || !node.tenants().machine().requires_ownership()
        {
            continue;
        }
        let mut servers = pinged_servers(&node, &objects).await;
        servers.retain(|server| server.status.role != MemberRole::None);
        // The region of a member is unknown until its Server object has its ID.
        let Some(change) = next_change(&servers).filter(|_| servers.len() == members) else {
            continue;
        };
        tracing::info!(?change, "spreading the voters over the regions");
        if let Err(error) = node.change_membership(change).await {
            tracing::info!(error = error_chain(&error), "cannot change the voters yet");
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn voters_converge_to_three_or_five_that_are_spread_over_regions() {
        // A letter is a region, in upper case for a voter. A server with `!` is offline.
        for (before, after) in [
            ("E e e", "E E E"),
            ("E E E u a", "E e e U A"),
            ("E U A e e", "E U A e e"),
            ("E U A e e u", "E U A E e U"),
            ("E E E e e e", "E E E E E e"),
            ("U A e! e", "U A e! E"),
            ("E! U A e", "E! U A e"),
            ("E U! A E", "E U! A E"),
        ] {
            let server = |(id, word): (NodeId, &str)| {
                let mut server = Server::default();
                (server.spec.id, server.spec.region) = (id, word[..1].to_lowercase());
                server.status.online = !word.ends_with('!');
                server.status.role = match word.starts_with(char::is_uppercase) {
                    true => MemberRole::Voter,
                    false => MemberRole::Learner,
                };
                server
            };
            let [mut servers, expected] =
                [before, after].map(|text| Vec::from_iter((0..).zip(text.split(' ')).map(server)));
            for _ in 0..10 {
                let (id, role) = match next_change(&servers) {
                    Some(MembershipChange::Promote(id)) => (id, MemberRole::Voter),
                    Some(MembershipChange::Demote(id)) => (id, MemberRole::Learner),
                    _ => break,
                };
                servers[usize::try_from(id).unwrap()].status.role = role;
            }
            assert!(servers == expected && next_change(&servers).is_none(), "{before}");
        }
    }
}

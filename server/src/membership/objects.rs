//! Keeps the Server objects in line with the Raft membership, and logs the progress of a joining server.

use hanse_api::fleet::{GroupProgress, MemberRole, Server};
use hanse_base::BoxError;
use hanse_base::clock::{SharedClock, timeout};
use hanse_base::rng::{Rng, SharedRng};
use hanse_base::supervisor::error_chain;
use hanse_consensus::membership::replace::successor;
use hanse_consensus::{
    ClusterMembership, ConsensusError, GroupId, MembershipChange, MembershipRejection, Node, NodeId,
};
use hanse_gateway::MembershipError;
use hanse_regions::servers::join::{retire, update_rejoined_id};
use hanse_state::objects::Objects;
use hanse_state::{Store as _, StoreError};
use std::collections::BTreeSet;
use std::time::Duration;
use tokio_util::sync::CancellationToken;

/// Interval at which the management leader checks for Server objects of removed members.
const CLEANUP_INTERVAL: Duration = Duration::from_secs(2);
/// Interval at which a joining server checks its progress.
const PROGRESS_INTERVAL: Duration = Duration::from_millis(500);

/// Returns the role of a server in the membership.
fn member_role(membership: &ClusterMembership, id: NodeId) -> MemberRole {
    match membership.members.get(&id) {
        _ if membership.voters.contains(&id) => MemberRole::Voter,
        Some(info) if info.promoting => MemberRole::Promoting,
        Some(_) => MemberRole::Learner,
        None => MemberRole::None,
    }
}

/// Returns the role to show for a server. The management group promotes it first, but an operator can rely on its vote
/// only when it also votes in the `mirrored` groups. `groups` is what it reports, which is nothing if it is offline.
pub(crate) fn reported_role(
    membership: &ClusterMembership,
    id: NodeId,
    groups: &[GroupProgress],
    mirrored: &[u32],
) -> MemberRole {
    let role = member_role(membership, id);
    let votes_in = |id: &u32| groups.iter().any(|group| group.group == *id && group.role != "Learner");
    if role == MemberRole::Voter && !groups.is_empty() && !mirrored.iter().all(votes_in) {
        return MemberRole::Promoting;
    }
    role
}

/// Removes a server from all groups, and then deletes its Server object.
///
/// A server that removes itself can no longer write afterwards. The remaining leader then deletes the object in
/// [`run_server_cleanup`].
pub(crate) async fn remove(
    node: &Node,
    objects: &Objects,
    rng: &dyn Rng,
    name: &str,
    id: NodeId,
) -> Result<(), MembershipError> {
    // The Server object may still have the ID from before a rejoin.
    if let Err(error) = node.catch_up().await {
        tracing::debug!(
            error = error_chain(&error),
            "cannot catch up with the latest membership"
        );
    }

    let id = successor(&node.membership(), id).unwrap_or(id);
    tracing::info!(name, id, "removing a server");
    match node.change_membership(MembershipChange::Remove(id)).await {
        // A server that never became a member, or no longer is one, has only its Server object.
        Ok(()) | Err(ConsensusError::ChangeRejected(MembershipRejection::NoSuchMember { .. })) => {}
        Err(error) => return Err(to_change_error(error)),
    }
    if id == node.id() {
        return Ok(());
    }

    let retired = retire(objects, rng, name, id).await;
    retired.map_err(|error| {
        tracing::warn!(
            name,
            error = error_chain(&error),
            "cannot delete the entry of a removed server yet"
        );
        MembershipError::Store(StoreError::Timeout)
    })
}

/// Updates the Raft address of the member `id`.
pub(crate) async fn update_address(node: &Node, id: NodeId, address: &str) -> Result<(), MembershipError> {
    let address = address.to_owned();
    node.change_membership(MembershipChange::Update { id, address })
        .await
        .map_err(to_change_error)?;
    // Catch up, because the client is likely to read from this server next. A failure here does not affect the change.
    if let Err(error) = node.catch_up().await {
        tracing::debug!(
            error = error_chain(&error),
            "this server has not applied the change yet"
        );
    }
    Ok(())
}

fn to_change_error(error: ConsensusError) -> MembershipError {
    match error {
        ConsensusError::ChangeRejected(rejection) => MembershipError::Rejected(rejection.to_string()),
        ConsensusError::Store(error) => MembershipError::Store(error),
        error => {
            tracing::warn!(
                error = error_chain(&error),
                "the outcome of the membership change is unknown"
            );
            MembershipError::Store(StoreError::Timeout)
        }
    }
}

/// Finds Server objects whose ID has been removed. Returns the name, that ID, and the current ID if the server has
/// rejoined, possibly several times.
fn stale_servers(
    registered: impl IntoIterator<Item = Server>,
    removed: &BTreeSet<NodeId>,
    membership: &ClusterMembership,
) -> Vec<(String, NodeId, Option<NodeId>)> {
    let stale = |Server { metadata, spec, .. }| {
        let id = spec.id;
        let by_name = || {
            let mut infos = membership.members.iter();
            infos
                .find(|(_, info)| info.member.name == metadata.name)
                .map(|(id, _)| *id)
        };
        removed
            .contains(&id)
            .then(|| (metadata.name.clone(), id, successor(membership, id).or_else(by_name)))
    };
    registered.into_iter().filter_map(stale).collect()
}

/// Deletes the Server objects of removed members, and updates the IDs of rejoined ones, while this server leads the
/// management group. This also completes removals that were interrupted.
pub(crate) async fn run_server_cleanup(
    node: Node,
    objects: Objects,
    clock: SharedClock,
    rng: SharedRng,
    stop: CancellationToken,
) -> Result<(), BoxError> {
    let leadership = node.leadership(GroupId::MANAGEMENT);
    while timeout(clock.as_ref(), CLEANUP_INTERVAL, stop.cancelled())
        .await
        .is_err()
    {
        let is_leader = leadership.as_ref().is_some_and(|observed| observed.borrow().is_local);
        let removed = node.removed();
        if !is_leader || removed.is_empty() {
            continue;
        }

        let registered = match objects.api::<Server>().local().select(|_| true).await {
            Ok(list) => Vec::from_iter(list.into_iter().map(|server| server.object)),
            Err(error) => {
                tracing::debug!(%error, "cannot list the servers");
                continue;
            }
        };

        for (name, id, successor) in stale_servers(registered, &removed, &node.membership()) {
            if let Some(new) = successor {
                match update_rejoined_id(&objects, &name, id, new).await {
                    Ok(()) => tracing::info!(
                        name,
                        old_id = id,
                        new_id = new,
                        "updated the entry of a rejoined server to its new id"
                    ),
                    Err(error) => tracing::debug!(name, %error, "cannot update the entry of a rejoined server yet"),
                }
                continue;
            }

            // Do not revoke its key while any group still lists it, because it may have to transfer leadership.
            if !node.is_fully_removed(id).await {
                continue;
            }
            if let Err(error) = retire(&objects, rng.as_ref(), &name, id).await {
                tracing::debug!(name, %error, "cannot delete the entry of a removed server yet");
            }
        }
    }
    Ok(())
}

/// Logs this server's progress until it becomes a voter or `stop` is cancelled.
pub(crate) async fn log_join_progress(node: Node, clock: SharedClock, stop: CancellationToken) -> Result<(), BoxError> {
    let mut last_logged = None;
    while timeout(clock.as_ref(), PROGRESS_INTERVAL, stop.cancelled())
        .await
        .is_err()
    {
        let membership = node.membership();
        let role = member_role(&membership, node.id());
        let voters = membership.voters.len();
        let revision = node.management().revision().max(0);
        if last_logged == Some(role) && role != MemberRole::Promoting {
            continue;
        }

        match role {
            MemberRole::Voter if !node.is_voter(node.id()) => continue,
            MemberRole::Voter => {
                tracing::info!(voters, revision, "this server is a voter");
                return Ok(());
            }
            MemberRole::Promoting if last_logged != Some(role) => {
                tracing::info!(
                    revision,
                    "this server is a learner and will be promoted once it has caught up"
                );
            }
            MemberRole::Promoting => tracing::debug!(revision, "this server is catching up"),
            MemberRole::Learner => tracing::info!(revision, "this server is a learner"),
            MemberRole::None => tracing::info!("this server is waiting to be added to the membership"),
        }
        last_logged = Some(role);
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use hanse_consensus::Member;
    use hanse_consensus::MemberInfo as RaftMemberInfo;
    use std::collections::BTreeMap;

    #[test]
    fn role_is_derived_from_the_membership() {
        let promoting = RaftMemberInfo {
            promoting: true,
            ..RaftMemberInfo::default()
        };
        let membership = ClusterMembership {
            members: BTreeMap::from([(1, promoting.clone()), (2, promoting), (3, RaftMemberInfo::default())]),
            voters: BTreeSet::from([1]),
            joint: false,
        };
        let roles = [1, 2, 3, 4].map(|id| member_role(&membership, id));
        assert_eq!(
            roles,
            [
                MemberRole::Voter,
                MemberRole::Promoting,
                MemberRole::Learner,
                MemberRole::None
            ]
        );
        for (in_tenant_group, expected) in [("Learner", MemberRole::Promoting), ("Follower", MemberRole::Voter)] {
            let groups = [(0, "Follower"), (1, in_tenant_group), (2, "Learner")].map(|(group, role)| GroupProgress {
                group,
                role: role.to_owned(),
                ..GroupProgress::default()
            });
            assert_eq!(reported_role(&membership, 1, &groups, &[0, 1]), expected);
        }
    }

    #[test]
    fn removed_servers_are_stale_and_rejoined_ones_get_their_new_ids() {
        let entry = |name: &str, id: u64| {
            let mut server = Server::default();
            (server.metadata.name, server.spec.id) = (name.to_owned(), id);
            server
        };
        let rejoined = RaftMemberInfo {
            replaces: 3,
            ..RaftMemberInfo::default()
        };
        let twice = RaftMemberInfo {
            replaces: 9,
            ..RaftMemberInfo::new(Member {
                name: "d".into(),
                address: "h:1".into(),
            })
        };
        let membership = ClusterMembership {
            members: BTreeMap::from([(1, RaftMemberInfo::default()), (10, rejoined), (11, twice)]),
            ..ClusterMembership::default()
        };
        let registered = [entry("a", 1), entry("b", 2), entry("c", 3), entry("d", 4)];
        let stale = stale_servers(registered, &BTreeSet::from([2, 3, 4, 9]), &membership);
        let expected = [("b", 2, None), ("c", 3, Some(10)), ("d", 4, Some(11))];
        assert_eq!(stale, expected.map(|(name, id, new)| (name.to_owned(), id, new)));
    }
}

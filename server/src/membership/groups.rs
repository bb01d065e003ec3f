//! Hands the StoreGroup objects to the consensus node, and completes the creation of groups.

use crate::backup::ownership;
use crate::changes::Changes;
use hanse_api::fleet::RegionalRegistry;
use hanse_api::fleet::store_group::{BUILT_IN_ID, IDS_NAME, StoreGroup, StoreGroupIds};
use hanse_api::kinds::{REGIONAL_REGISTRIES, STORE_GROUP_IDS, STORE_GROUPS};
use hanse_base::clock::SharedClock;
use hanse_base::supervisor::error_chain;
use hanse_consensus::{GroupId, GroupMembers, GroupSpec, Node};
use hanse_state::key_spaces::require_ownership;
use hanse_state::objects::{ObjectError, Objects, Stored};
use hanse_state::{Role, Store as _};
use std::time::Duration;
use tokio::sync::watch;

/// Interval between checks of conditions in memory.
const CHECK_INTERVAL: Duration = Duration::from_millis(100);
/// Delay after a failure.
const RETRY_INTERVAL: Duration = Duration::from_millis(500);

/// This server's part in the life of store groups.
pub(crate) struct StoreGroups {
    pub(crate) node: Node,
    pub(crate) objects: Objects,
    pub(crate) clock: SharedClock,
}

fn spec_of(group: &StoreGroup) -> GroupSpec {
    let named = || GroupMembers::Named {
        voters: group.spec.voters.iter().cloned().collect(),
        learner: Some(group.spec.learner.clone()).filter(|name| !name.is_empty()),
    };
    GroupSpec {
        id: GroupId(group.status.id),
        name: group.metadata.name.clone(),
        members: if group.spec.is_regional() {
            named()
        } else {
            GroupMembers::Mirror
        },
        // A founder that was restored without its replica must not start the group again, with no key spaces.
        founder: if group.status.established {
            0
        } else {
            group.status.founder
        },
        generation: ownership::generation(group),
    }
}

impl StoreGroups {
    /// Runs until the future is dropped. Only `follow` is needed to serve, and it never waits for a quorum.
    pub(crate) async fn run(self) {
        let (sender, groups) = watch::channel(Vec::new());
        tokio::join!(self.enable(), self.follow(sender), self.advance_all(groups));
    }

    /// Makes the built-in group require ownership. Other groups exist only afterwards.
    async fn enable(&self) {
        let tenants = self.node.tenants();
        while !tenants.machine().requires_ownership() {
            if tenants.status().role == Role::Leader
                && let Err(error) = require_ownership(tenants.as_ref()).await
            {
                tracing::info!(%error, "cannot enable store groups yet");
                self.clock.sleep(RETRY_INTERVAL).await;
            }
            self.clock.sleep(CHECK_INTERVAL).await;
        }
        tracing::info!("store groups are enabled");
    }

    async fn follow(&self, sender: watch::Sender<Vec<Stored<StoreGroup>>>) {
        let kinds = [STORE_GROUPS, STORE_GROUP_IDS, REGIONAL_REGISTRIES];
        let mut changes = Changes::new(&self.objects, &self.clock, &kinds);
        loop {
            match self.hand_over().await {
                Ok(groups) => {
                    sender.send_replace(groups);
                    changes.next().await;
                }
                Err(error) => {
                    tracing::warn!(%error, "cannot read the store groups; will retry");
                    self.clock.sleep(RETRY_INTERVAL).await;
                }
            }
        }
    }

    async fn hand_over(&self) -> Result<Vec<Stored<StoreGroup>>, ObjectError> {
        let ids = self.objects.api::<StoreGroupIds>().local().get_opt(IDS_NAME).await?;
        let ids = ids.map(|ids| ids.object.spec).unwrap_or_default();
        let has_own_id = |group: &StoreGroup| group.status.id > BUILT_IN_ID;
        let groups = self.objects.api().local().select(has_own_id).await?;
        let removed = (0..=ids.last).filter(|id| ids.is_removed(*id)).map(GroupId);
        let specs = groups.iter().map(|group| spec_of(group));
        self.node.set_groups(specs.collect(), removed.collect());

        let is_void = |registry: &RegionalRegistry| registry.spec.is_void();
        let registries = self.objects.api().local().select(is_void).await?;
        let written_off = registries.iter().map(|registry| GroupId(registry.spec.group));
        self.node.set_written_off(written_off.collect());
        Ok(groups)
    }

    async fn advance_all(&self, mut latest: watch::Receiver<Vec<Stored<StoreGroup>>>) {
        loop {
            let groups = latest.borrow_and_update().clone();
            let mut is_waiting = groups.iter().any(|group| !group.status.established);
            for group in groups {
                let name = group.key.name.clone();
                if let Err(error) = self.advance(group).await {
                    tracing::warn!(
                        name,
                        error = error_chain(&error),
                        "cannot update a store group; will retry"
                    );
                    self.clock.sleep(RETRY_INTERVAL).await;
                    is_waiting = true;
                }
            }
            if is_waiting {
                self.clock.sleep(CHECK_INTERVAL).await;
            } else if latest.changed().await.is_err() {
                return;
            }
        }
    }

    async fn advance(&self, mut group: Stored<StoreGroup>) -> Result<(), ObjectError> {
        let id = GroupId(group.status.id);
        if !group.status.established && self.leads_all_voters(&group) {
            group.status.established = true;
            self.objects.commit(vec![group.update()?]).await?;
            tracing::info!(name = group.key.name, %id, "a store group is established");
        }
        Ok(())
    }

    /// Returns true if this server leads `group`, and every server that should vote in it does.
    fn leads_all_voters(&self, group: &StoreGroup) -> bool {
        let id = GroupId(group.status.id);
        let all = self.node.membership();
        let mut expected = all.members.iter().filter(|(id, info)| {
            if group.spec.is_regional() {
                group.spec.voters.contains(&info.member.name)
            } else {
                all.voters.contains(id)
            }
        });

        let actual = self.node.group_membership(id).unwrap_or_default();
        let leads = self
            .node
            .store(id)
            .is_some_and(|store| store.status().role == Role::Leader);
        leads && !actual.joint && expected.all(|(id, _)| actual.voters.contains(id))
    }
}

//! The allocator of host epochs (docs/design/failover.md#host-epochs).

use crate::meta::is_default;
use crate::time::Timestamp;
use hanse_meta::HostFence;
use serde::{Deserialize, Serialize};
use std::time::Duration;

/// Minimum increase after a loss. It exceeds the number of times that a tenant cluster can have moved unobserved.
/// It is only ten seconds, because the time no longer keeps recoveries apart while an epoch is ahead of the clock.
const LOSS_GAP: u64 = 10_000;

/// Longest time for which a leaving host may finish its requests. It is fenced afterwards.
pub const MAX_DRAIN_TIME: Duration = Duration::from_secs(15);

/// What a host does for a tenant cluster (docs/design/failover.md#standbys). A change restarts no API server.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum HostRole {
    /// It runs the API server and the controllers, and no other host can write.
    #[default]
    Sole,
    /// It runs the API server and the controllers, and another host can write too.
    Primary,
    /// It runs only the API server. A promoted host keeps this role until its predecessor is fenced.
    Standby,
    /// It rejects new requests, finishes the others, and runs no controllers.
    Leaving,
}

impl HostRole {
    /// Returns true if the host runs the controllers, reports the nodes and applies objects.
    pub const fn runs_controllers(self) -> bool {
        matches!(self, Self::Sole | Self::Primary)
    }
}

/// A host that may write besides the current one: a standby, or one that is leaving.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct SecondHost {
    /// Its connected cluster.
    pub cluster: String,
    /// Its host epoch.
    pub epoch: u64,
    /// True if it is the previous host or a dismissed standby. It then never serves again with this epoch.
    #[serde(skip_serializing_if = "is_default")]
    pub is_leaving: bool,
    /// Time at which it became a standby, or began to leave.
    pub since: Timestamp,
}

/// The host epochs of one tenant cluster, and its second host. The methods are the only way to obtain a new epoch.
///
/// A new epoch exceeds every epoch that was issued, so a fence at it excludes all earlier holders. The caller commits
/// the record at the revision at which it was read, and so no two hosts get the same epoch.
///
/// The second host goes from none to standby to leaving to none. A new epoch of the current host also removes it.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct HostEpochs {
    /// Epoch of the current host.
    epoch: u64,
    /// Epoch of a restart that has begun. No host has it yet, but the fence may already have been raised to it.
    #[serde(skip_serializing_if = "Option::is_none")]
    announced_epoch: Option<u64>,
    #[serde(skip_serializing_if = "Option::is_none")]
    second_host: Option<Box<SecondHost>>,
    /// Highest epoch of a former standby, or 0.
    #[serde(skip_serializing_if = "is_default")]
    revoked_through: u64,
}

impl HostEpochs {
    /// The epochs of a new key space.
    pub const FIRST: Self = Self {
        epoch: 1,
        announced_epoch: None,
        second_host: None,
        revoked_through: 0,
    };

    /// Returns the epoch of the current host.
    pub const fn current(&self) -> u64 {
        self.epoch
    }

    /// Returns the highest epoch that any host has received.
    pub fn highest(&self) -> u64 {
        let second = self.second().map_or(0, |second| second.epoch);
        self.epoch.max(second).max(self.revoked_through)
    }

    /// Returns the standby or the leaving host.
    pub fn second(&self) -> Option<&SecondHost> {
        self.second_host.as_deref()
    }

    /// Returns the second host if it is a standby.
    pub fn standby(&self) -> Option<&SecondHost> {
        self.second().filter(|second| !second.is_leaving)
    }

    /// Returns the second host if it is leaving.
    pub fn leaving(&self) -> Option<&SecondHost> {
        self.second().filter(|second| second.is_leaving)
    }

    /// Returns the role of the current host.
    pub fn role(&self) -> HostRole {
        match self.second() {
            None => HostRole::Sole,
            // Only its predecessor has a lower epoch, and the controllers of that one can still write.
            Some(second) if second.epoch < self.epoch => HostRole::Standby,
            Some(_) => HostRole::Primary,
        }
    }

    /// Returns the fence that admits the hosts in this record and later ones, and no earlier one. It is safe to raise
    /// the fence to that of any committed record, however old.
    pub fn fence(&self) -> HostFence {
        let second = self.second().map_or(self.epoch, |second| second.epoch);
        HostFence {
            epoch: self.epoch.min(second),
            revoked_through: self.revoked_through,
        }
    }

    /// Makes `cluster` the standby, with a new epoch. Returns false and changes nothing if there is a second host or an
    /// announced epoch.
    pub(super) fn add_standby(&mut self, cluster: &str, now: Timestamp) -> bool {
        if self.second_host.is_some() || self.announced().is_some() {
            return false;
        }
        self.second_host = Some(Box::new(SecondHost {
            cluster: cluster.to_owned(),
            epoch: self.unused(1),
            is_leaving: false,
            since: now,
        }));
        true
    }

    /// Swaps the standby with the `current` host, which then leaves. Returns the new host, or `None` without a change
    /// if there is no standby, or if an announced epoch may have fenced it.
    pub(super) fn promote(&mut self, current: &str, now: Timestamp) -> Option<String> {
        let standby = self.standby().filter(|_| self.announced().is_none())?.clone();
        self.second_host = Some(Box::new(SecondHost {
            cluster: current.to_owned(),
            epoch: self.epoch,
            is_leaving: true,
            since: now,
        }));
        self.epoch = standby.epoch;
        Some(standby.cluster)
    }

    /// Makes the standby leave, if there is one.
    pub fn dismiss_standby(&mut self, now: Timestamp) {
        if let Some(standby) = self.second_host.as_mut().filter(|second| !second.is_leaving) {
            standby.is_leaving = true;
            standby.since = now;
        }
    }

    /// Removes the leaving host, if there is one. The caller must raise the fence to [`Self::fence`] before it commits
    /// the result, because that may start the controllers on the current host.
    pub fn release_leaving(&mut self) {
        if let Some(leaving) = self.second_host.take_if(|second| second.is_leaving)
            && leaving.epoch > self.epoch
        {
            self.revoked_through = leaving.epoch;
        }
    }

    /// Returns the epoch of an unfinished restart on another host. The fence may then exclude both hosts.
    pub fn announced(&self) -> Option<u64> {
        self.announced_epoch.filter(|announced| *announced > self.epoch)
    }

    /// Reserves the epoch of a restart on another host and returns it. One that is resumed gets the same one again.
    pub fn announce(&mut self) -> u64 {
        let epoch = self.announced().unwrap_or_else(|| self.unused(1));
        self.announced_epoch = Some(epoch);
        epoch
    }

    /// Makes the epoch that [`Self::announce`] returns the current one.
    pub fn complete_move(&mut self) {
        let epoch = self.announce();
        self.begin(epoch);
    }

    /// Begins a new epoch, which restarts the control plane. It supersedes an unfinished move.
    pub fn advance(&mut self) {
        self.begin(self.unused(1));
    }

    /// Begins an epoch beyond those that a lost region, majority or installation may have issued. The time keeps two
    /// recoveries from the same data apart.
    pub fn advance_after_loss(&mut self, now: Timestamp) {
        let millis = u64::try_from(now.as_millis()).unwrap_or(0);
        self.begin(self.unused(LOSS_GAP).max(millis));
    }

    /// Returns the epoch that is `gap` above the highest one in this record.
    fn unused(&self, gap: u64) -> u64 {
        let highest = self.announced().unwrap_or_else(|| self.highest());
        highest.saturating_add(gap)
    }

    fn begin(&mut self, epoch: u64) {
        *self = Self {
            epoch,
            ..Self::default()
        };
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn after_loss(mut epochs: HostEpochs, seconds: i64) -> HostEpochs {
        epochs.advance_after_loss(Timestamp::from_millis(1_800_000_000_000 + seconds * 1000));
        epochs
    }

    /// Applies one operation as the controllers do, with the write to the fence that it needs.
    fn apply(operation: usize, epochs: &mut HostEpochs, fence: &mut HostFence) {
        let now = Timestamp::default();
        match operation {
            0 => {
                epochs.add_standby("standby", now);
            }
            1 => drop(epochs.promote("previous", now)),
            2 => epochs.dismiss_standby(now),
            3 => epochs.release_leaving(),
            _ => epochs.advance(),
        }
        *fence = fence.raised_to(epochs.fence());
    }

    #[test]
    fn fence_admits_exactly_the_listed_hosts_after_any_operations() {
        const OPERATIONS: usize = 5;
        const LENGTH: u32 = 7;

        for sequence in 0..OPERATIONS.pow(LENGTH) {
            let mut epochs = HostEpochs::FIRST;
            let mut fence = epochs.fence();
            let mut issued = 1;
            for position in 0..LENGTH {
                let operation = sequence / OPERATIONS.pow(position) % OPERATIONS;
                let before = [Some(epochs.current()), epochs.second().map(|second| second.epoch)];
                apply(operation, &mut epochs, &mut fence);

                let listed = [Some(epochs.current()), epochs.second().map(|second| second.epoch)];
                for epoch in listed.into_iter().flatten() {
                    assert!(before.contains(&Some(epoch)) || epoch > issued, "reused in {epochs:?}");
                }
                issued = issued.max(epochs.highest());
                for epoch in 0..=issued {
                    assert_eq!(fence.admits(epoch), listed.contains(&Some(epoch)), "{epochs:?}");
                }
                assert!(fence.admits(issued + 1), "{epochs:?}");
            }
        }
    }

    #[test]
    fn promoted_host_runs_controllers_only_once_its_predecessor_is_released() {
        let now = Timestamp::default();
        let mut epochs = HostEpochs::FIRST;
        assert!(epochs.add_standby("us", now));
        assert_eq!(epochs.role(), HostRole::Primary);

        assert_eq!(epochs.promote("eu", now).as_deref(), Some("us"));
        assert_eq!(epochs.role(), HostRole::Standby);
        assert!(!epochs.add_standby("ap", now));

        epochs.release_leaving();
        assert_eq!(epochs.role(), HostRole::Sole);
    }

    #[test]
    fn standby_is_not_promoted_behind_an_announced_epoch() {
        let now = Timestamp::default();
        let mut epochs = HostEpochs::FIRST;
        assert!(epochs.add_standby("us", now));
        assert_eq!(epochs.announce(), 3);
        assert_eq!(epochs.promote("eu", now), None);

        epochs.complete_move();
        assert_eq!(epochs.second(), None);
    }

    #[test]
    fn resumed_move_keeps_its_epoch() {
        let mut epochs = HostEpochs::FIRST;
        assert_eq!(epochs.announce(), 2);
        assert_eq!(epochs.announce(), 2);
        assert_eq!(epochs.current(), 1);

        epochs.complete_move();
        assert_eq!(epochs.current(), 2);
        assert_eq!(epochs.announced(), None);
    }

    #[test]
    fn new_epoch_supersedes_an_unfinished_move() {
        let mut epochs = HostEpochs::FIRST;
        let announced = epochs.announce();

        epochs.advance();
        assert!(epochs.current() > announced);
        assert_eq!(epochs.announced(), None);
    }

    #[test]
    fn epoch_after_a_loss_exceeds_unobserved_moves_and_earlier_recoveries() {
        let first = after_loss(HostEpochs::FIRST, 0);
        let third = after_loss(after_loss(first.clone(), 60), 120);

        for (case, known, seconds, lost) in [
            ("the same data, a minute later", HostEpochs::FIRST, 60, &first),
            ("a clock that is behind", first.clone(), -3600, &first),
            ("a backup from before two recent recoveries", first.clone(), 180, &third),
        ] {
            assert!(after_loss(known, seconds).current() > lost.current() + 1000, "{case}");
        }
    }
}

//! The allocator of host epochs (docs/design/failover.md#host-epochs).

use crate::time::Timestamp;
use serde::{Deserialize, Serialize};

/// Minimum increase after a loss. It exceeds the number of times that a tenant cluster can have moved unobserved.
/// It is only ten seconds, because the time no longer keeps recoveries apart while an epoch is ahead of the clock.
const LOSS_GAP: u64 = 10_000;

/// The host epochs of one tenant cluster. Its methods are the only way to obtain a new one.
///
/// A new epoch exceeds every epoch in this record, so a fence at it excludes all earlier holders. The caller commits
/// the record at the revision at which it was read, and so no two hosts get the same epoch.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct HostEpochs {
    /// Epoch of the current host.
    epoch: u64,
    /// Epoch of a move that has begun. No host has it yet, but the fence may already have been raised to it.
    #[serde(skip_serializing_if = "Option::is_none")]
    announced_epoch: Option<u64>,
}

impl HostEpochs {
    /// The epochs of a new key space.
    pub const FIRST: Self = Self {
        epoch: 1,
        announced_epoch: None,
    };

    /// Returns the epoch of the current host. The store rejects writes with an older one.
    pub const fn current(&self) -> u64 {
        self.epoch
    }

    /// Returns the epoch of an unfinished move. The fence may then exclude the current host.
    pub fn announced(&self) -> Option<u64> {
        self.announced_epoch.filter(|announced| *announced > self.epoch)
    }

    /// Reserves the epoch of a move and returns it. A move that is resumed gets the same one again.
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
        let highest = self.announced().unwrap_or(self.epoch);
        highest.saturating_add(gap)
    }

    const fn begin(&mut self, epoch: u64) {
        self.epoch = epoch;
        self.announced_epoch = None;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn after_loss(mut epochs: HostEpochs, seconds: i64) -> HostEpochs {
        epochs.advance_after_loss(Timestamp::from_millis(1_800_000_000_000 + seconds * 1000));
        epochs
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
        let third = after_loss(after_loss(first, 60), 120);

        for (case, known, seconds, lost) in [
            ("the same data, a minute later", HostEpochs::FIRST, 60, first),
            ("a clock that is behind", first, -3600, first),
            ("a backup from before two recent recoveries", first, 180, third),
        ] {
            assert!(after_loss(known, seconds).current() > lost.current() + 1000, "{case}");
        }
    }
}

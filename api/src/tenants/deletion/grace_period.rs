//! The grace period before the automatic deletion of a space.
//!
//! The deletion of a space cannot be undone. When it is due, the space is therefore put to sleep for as long as a
//! deleted tenant cluster would be kept. The end of that period becomes the time of a new final warning, so everything
//! that cancels such a warning in [`super::auto`] also ends the grace period.

use super::auto::Stage;
use crate::fleet::uptime::Expiry;
use crate::tenants::VirtualClusterInstance;
use crate::tenants::deleted::GracePeriod;
use crate::tenants::sleep::{SleepType, fall_asleep, last_activity};
use crate::time::Timestamp;
use std::time::Duration;

/// Ends the grace period of a space that has been woken since it began. Under a short limit, the space may be due
/// again before a controller has seen it awake.
pub fn end_if_woken(space: &mut VirtualClusterInstance) {
    let Some(grace_period) = space.status.deletion.grace_period else {
        return;
    };

    if !space.status.is_asleep() || last_activity(space) > grace_period.since {
        space.status.deletion.grace_period = None;
        space.status.deletion.scheduled_at = None;
    }
}

/// Returns what takes the place of [`Stage::Delete`] for a space, and starts a grace period of `length` unless it has
/// one. `uptime_seconds` is the installation's uptime.
pub fn defer(space: &mut VirtualClusterInstance, length: Duration, uptime_seconds: u64, now: Timestamp) -> Stage {
    if let Some(grace_period) = space.status.deletion.grace_period {
        let expiry = Expiry {
            time: now,
            uptime_seconds: grace_period.expires_uptime_seconds,
        };
        let end = expiry.earliest(now, uptime_seconds);
        if end <= now {
            return Stage::Delete;
        }
        return Stage::FinalWarning {
            at: end.ceil_to_second(),
        };
    }

    if !space.status.is_asleep() {
        fall_asleep(space, SleepType::Inactivity, None, now);
    }
    space.status.deletion.grace_period = Some(GracePeriod {
        since: now,
        expires_uptime_seconds: uptime_seconds.saturating_add(length.as_secs()),
    });
    Stage::FinalWarning {
        at: now.plus(length).ceil_to_second(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::tenants::sleep::{Client, WakeCause, wake};

    const DAY: Duration = Duration::from_secs(86_400);

    fn at(seconds: i64) -> Timestamp {
        Timestamp::from_millis(1_700_000_000_000 + seconds * 1000)
    }

    fn in_grace_period() -> VirtualClusterInstance {
        let mut space = VirtualClusterInstance::default();
        assert_eq!(
            defer(&mut space, DAY, 500, at(0)),
            Stage::FinalWarning { at: at(86_400) }
        );
        assert!(space.status.is_asleep());
        space
    }

    #[test]
    fn grace_period_must_also_pass_in_uptime() {
        for (uptime_seconds, expected) in [
            (86_900, Stage::Delete),
            (83_240, Stage::FinalWarning { at: at(90_000) }),
        ] {
            assert_eq!(defer(&mut in_grace_period(), DAY, uptime_seconds, at(86_400)), expected);
        }
    }

    #[test]
    fn wake_ends_the_grace_period_even_if_the_space_sleeps_again() {
        let mut space = in_grace_period();
        end_if_woken(&mut space);
        assert!(space.status.deletion.grace_period.is_some());

        wake(&mut space, WakeCause::Request, Client::default(), at(10));
        fall_asleep(&mut space, SleepType::Forced, None, at(20));
        end_if_woken(&mut space);
        assert!(space.status.deletion.is_empty());
    }
}

//! Decides whether a NetworkPolicy is enforced, from probes of a port that it closes
//! (docs/design/isolation.md#egress). The tenant can crash the scheduler that listens there.

use std::time::Duration;

/// Time that a network plugin has to apply the policy to a new pod.
const GRACE: Duration = Duration::from_secs(10);
/// Time that a kubelet has to report the exit of a container.
const STATUS_DELAY: Duration = Duration::from_secs(5);

/// What is known about the policy of a pod or a tenant.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) enum Verdict {
    #[default]
    Unknown,
    Enforced,
    Exposed,
}

impl Verdict {
    /// Returns the next verdict on a tenant, given those on its pods.
    pub(super) fn next(self, pods: &[Self]) -> Self {
        match self {
            _ if pods.contains(&Self::Exposed) => Self::Exposed,
            Self::Exposed if pods.contains(&Self::Unknown) => self,
            _ if pods.contains(&Self::Enforced) => Self::Enforced,
            _ => self,
        }
    }
}

/// The evidence on one pod.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct Canary {
    pub(super) verdict: Verdict,
    /// The restart count of the scheduler, while it listens.
    pub(super) run: Option<i32>,
    /// The time from which an observation of the same run confirms a failed probe.
    pub(super) confirm_at: Option<Duration>,
}

impl Canary {
    /// Records a probe that began during `run`, of a pod that has been known for `age`.
    pub(super) fn probed(&mut self, run: Option<i32>, is_open: bool, age: Duration, now: Duration) {
        if is_open {
            self.confirm_at = None;
            if age >= GRACE {
                self.verdict = Verdict::Exposed;
            }
        } else if run.is_some() && run == self.run {
            self.confirm_at.get_or_insert(now + STATUS_DELAY);
        }
    }

    /// Records the scheduler's run as of `at`.
    pub(super) fn observed(&mut self, run: Option<i32>, at: Duration) {
        if std::mem::replace(&mut self.run, run) != run {
            self.confirm_at = None;
        } else if self.confirm_at.is_some_and(|due| at >= due) {
            self.verdict = Verdict::Enforced;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::Verdict::{Enforced, Exposed, Unknown};
    use super::*;

    #[test]
    fn only_a_closed_port_of_a_running_scheduler_proves_enforcement() {
        // An event every three seconds: an open (o) or closed (x) port, or the observed run (- for none).
        for (before, events, expected) in [
            (Unknown, "0x0", Unknown),
            (Unknown, "0xx0", Enforced),
            (Unknown, "-xx-", Unknown),
            (Enforced, "0oo", Enforced),
            (Enforced, "0oooox11", Exposed),
            (Exposed, "0xx-", Exposed),
            (Exposed, "0ooooxx0", Enforced),
        ] {
            let mut canary = Canary::default();
            let mut now = Duration::ZERO;
            for event in events.chars() {
                match event {
                    'o' | 'x' => canary.probed(canary.run, event == 'o', now, now),
                    run => canary.observed(run.to_string().parse().ok(), now),
                }
                now += Duration::from_secs(3);
            }
            assert_eq!(before.next(&[canary.verdict]), expected, "{events}");
        }
        assert_eq!(Exposed.next(&[Enforced, Unknown]), Exposed);
    }
}

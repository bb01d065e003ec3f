//! Decides whether a tenant cluster is up, from its status and from which agents are heard.

use std::time::Duration;

use hanse_api::fleet::{HostChangeReason, Routes};
use hanse_api::tenants::availability::{OutageCause, Service};
use hanse_api::tenants::virtual_cluster_instance::host;
use hanse_api::tenants::{VciStatus, VirtualClusterInstance};
use hanse_api::{Conditions as _, Timestamp};
use hanse_base::fault_injection::Bug;
use hanse_base::simulation::is_planted;

use crate::cache::Silence;
use crate::tenants::conditions::ONLINE;

/// Time for which a wake counts as sleep. Gateways hold requests for as long.
const WAKE_ALLOWANCE: Duration = Duration::from_secs(30);
/// Longest time by which an outage is dated back. It covers the takeover of a lease.
const MAX_BACKDATING: Duration = Duration::from_secs(30);
/// Time after the return of a host within which its reports reach the status. It covers the takeover of a lease.
const REPORT_DELAY: Duration = Duration::from_secs(6);

/// What a control plane does, and since when.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct Finding {
    pub(super) service: Service,
    pub(super) since: Timestamp,
}

/// Returns the time at which a wake in progress becomes an outage.
pub(super) fn wake_deadline(status: &VciStatus) -> Option<Timestamp> {
    let wake = status.sleep.last_wake.as_ref().filter(|_| status.sleep.is_waking())?;
    Some(wake.time.plus(WAKE_ALLOWANCE))
}

/// Returns what the control plane of `tenant` does, given what it was `recorded` to do. `lost_at` returns the time at
/// which the agent of a connected cluster was last heard, unless it still is.
pub(super) fn assess(
    tenant: &VirtualClusterInstance,
    recorded: Option<&Service>,
    lost_at: impl Fn(&str) -> Option<Timestamp>,
    now: Timestamp,
) -> Finding {
    let status = &tenant.status;
    let from_now = |service: Service| Finding { service, since: now };
    if status.is_asleep() && !is_planted(Bug::SleepAsOutage) {
        return from_now(Service::Asleep);
    }

    // A gateway chooses the host in the same way.
    let primary = host(tenant);
    let routes = Routes {
        primary: primary.to_owned(),
        ..Routes::of(&status.placement)
    };
    let is_unavailable = |cluster: &str| lost_at(cluster).is_some() || (cluster == primary && !status.online);
    let chosen = routes.choose(is_unavailable);
    if !is_unavailable(chosen) && !status.is_held_by_restore() {
        let cluster = chosen.to_owned();
        return from_now(Service::Up { cluster });
    }

    if wake_deadline(status).is_some_and(|deadline| now < deadline) {
        return from_now(Service::Asleep);
    }

    match recorded {
        // The steps of a recovery are not causes, and need no commit.
        Some(down @ Service::Down { .. }) => return from_now(down.clone()),
        Some(Service::Up { cluster }) => {
            if let Some(last_heard) = lost_at(cluster.as_str()) {
                let service = Service::Down {
                    cause: OutageCause::HostLost,
                    cluster: cluster.clone(),
                };
                let since = last_heard.max(now.minus(MAX_BACKDATING)).min(now);
                return Finding { service, since };
            }
        }
        Some(Service::Asleep) | None => {}
    }

    from_now(Service::Down {
        cause: cause_of(status, !primary.is_empty() && lost_at(primary).is_some()),
        cluster: primary.to_owned(),
    })
}

/// Returns the time from which a status that has not changed since a `silence` of its host is believed.
pub(super) fn report_deadline(silence: Silence) -> Timestamp {
    silence.until.plus(REPORT_DELAY)
}

/// Corrects a `finding` by the latest `silence` of the tenant cluster's host, given what was `recorded` and since when.
///
/// A host may have restarted in its silence. The status then shows the control plane as ready until a report arrives,
/// although it has been down since the silence began.
pub(super) fn account_for_silence(
    finding: Finding,
    tenant: &VirtualClusterInstance,
    recorded: &Finding,
    silence: Silence,
    now: Timestamp,
) -> Finding {
    let primary = host(tenant);
    let up = Service::Up {
        cluster: primary.to_owned(),
    };
    let down = |cause| Service::Down {
        cause,
        cluster: primary.to_owned(),
    };
    let awaits_report = now < report_deadline(silence);
    let dated = |service: Service, since: Timestamp| Finding {
        service,
        since: since.max(now.minus(MAX_BACKDATING)).min(now),
    };

    let has_failed = recorded.service == up && finding.service == down(OutageCause::NotReady);
    if has_failed && awaits_report && silence.from >= recorded.since {
        return dated(down(OutageCause::HostLost), silence.from);
    }

    let has_returned = recorded.service == down(OutageCause::HostLost) && finding.service == up;
    let online = tenant.status.conditions.find(ONLINE);
    let is_unconfirmed = online.is_some_and(|condition| condition.last_transition_time < silence.from);
    if !has_returned || !is_unconfirmed || silence.until < recorded.since {
        finding
    } else if awaits_report {
        dated(down(OutageCause::HostLost), now)
    } else {
        dated(up, silence.until)
    }
}

fn cause_of(status: &VciStatus, is_host_lost: bool) -> OutageCause {
    let last_change = status.placement.history.last();
    let is_moving = last_change.is_some_and(|change| {
        change.reason != HostChangeReason::Failover && change.ready_at.is_none() && !change.asleep
    });

    if status.is_held_by_restore() || !status.store.restore_command.is_empty() {
        OutageCause::Restore
    } else if is_host_lost {
        OutageCause::HostLost
    } else if status.sleep.is_waking() {
        OutageCause::SlowWake
    } else if is_moving {
        OutageCause::Move
    } else {
        OutageCause::NotReady
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::START;
    use hanse_api::Condition;
    use hanse_api::fleet::{HostChange, StandbyStatus};
    use hanse_api::tenants::sleep::{Client, SleepTransition, WakeCause};

    fn ago(seconds: u64) -> Timestamp {
        START.minus(Duration::from_secs(seconds))
    }

    /// Returns a tenant cluster on the host `eu`.
    fn tenant(facts: &str) -> VirtualClusterInstance {
        let mut tenant = VirtualClusterInstance::default();
        let status = &mut tenant.status;
        status.placement.cluster = "eu".into();
        status.online = facts.contains("online");
        status.sleep.sleeping_since = facts.contains("asleep").then_some(START);

        if facts.contains("standby") {
            status.placement.standby = Some(StandbyStatus {
                cluster: "us".into(),
                region: "us".into(),
                ready: !facts.contains("starting"),
                failing_since: None,
            });
        }
        if facts.contains("woken") {
            let time = ago(if facts.contains("long ago") { 30 } else { 29 });
            status.sleep.transition = Some(SleepTransition::Starting);
            status.sleep.last_wake = Some(Box::new(Client::default().wake(WakeCause::Request, time)));
        }
        if facts.contains("moved") {
            status.placement.history.push(HostChange {
                reason: HostChangeReason::Move,
                ..HostChange::default()
            });
        }
        if facts.contains("no data") {
            status.store.restore_command = "hanse backup restore".into();
        }
        tenant
    }

    fn up(cluster: &str) -> Service {
        let cluster = cluster.to_owned();
        Service::Up { cluster }
    }

    fn down(cause: OutageCause, cluster: &str) -> Service {
        let cluster = cluster.to_owned();
        Service::Down { cause, cluster }
    }

    #[test]
    fn outage_covers_a_silence_in_which_the_host_has_restarted() {
        let lost = || down(OutageCause::HostLost, "eu");
        let not_ready = || down(OutageCause::NotReady, "eu");

        // The facts, the recorded service and its age, the age of the end of a silence of 3 s, and what is expected.
        for (facts, recorded, recorded_age, silence_age, expected, age) in [
            ("restarted", up("eu"), 60, 2, lost(), 5),
            ("crashed much later", up("eu"), 60, 20, not_ready(), 0),
            ("started after the silence", up("eu"), 1, 2, not_ready(), 0),
            ("online", up("eu"), 60, 2, up("eu"), 0),
            ("online, but it may have restarted", lost(), 5, 2, lost(), 0),
            ("online, and it has not restarted", lost(), 9, 6, up("eu"), 6),
            ("online, confirmed", lost(), 5, 2, up("eu"), 0),
            ("online, silence before the outage", lost(), 5, 20, up("eu"), 0),
        ] {
            let mut tenant = tenant(facts);
            let changed_at = ago(if facts.contains("confirmed") { 0 } else { 100 });
            let online = Condition::yes(ONLINE, "Reachable", "it is reachable");
            tenant.status.conditions.set(online, 1, changed_at);

            let silence = Silence {
                from: ago(silence_age + 3),
                until: ago(silence_age),
            };
            let recorded = Finding {
                service: recorded,
                since: ago(recorded_age),
            };
            let finding = assess(&tenant, Some(&recorded.service), |_| None, START);
            let finding = account_for_silence(finding, &tenant, &recorded, silence, START);
            assert_eq!((finding.service, finding.since), (expected, ago(age)), "{facts}");
        }
    }

    #[test]
    fn tenant_is_up_while_a_gateway_has_a_host_for_it() {
        use OutageCause::{HostLost, Move, NotReady, Restore, SlowWake};

        // The facts, the hosts that were last heard 4 s ago, the recorded and the expected service, and its age.
        for (facts, lost, recorded, expected, age) in [
            ("online", "", up("eu"), up("eu"), 0),
            ("online", "eu", up("eu"), down(HostLost, "eu"), 4),
            ("online, standby", "eu", up("eu"), up("us"), 0),
            ("standby", "", up("eu"), up("us"), 0),
            ("online, standby starting", "eu", up("eu"), down(HostLost, "eu"), 4),
            ("online, standby", "eu us", up("us"), down(HostLost, "us"), 4),
            ("online, standby starting", "eu", up("us"), down(HostLost, "eu"), 0),
            ("failed over already", "ap", up("ap"), down(HostLost, "ap"), 4),
            ("failed over already", "", down(HostLost, "ap"), down(HostLost, "ap"), 0),
            ("crashed", "", up("eu"), down(NotReady, "eu"), 0),
            ("moved", "", up("ap"), down(Move, "eu"), 0),
            ("no data", "", up("eu"), down(Restore, "eu"), 0),
            ("asleep", "eu", up("eu"), Service::Asleep, 0),
            ("woken", "", Service::Asleep, Service::Asleep, 0),
            ("woken long ago", "", Service::Asleep, down(SlowWake, "eu"), 0),
            ("woken long ago", "eu", Service::Asleep, down(HostLost, "eu"), 0),
        ] {
            let lost_at = |cluster: &str| lost.contains(cluster).then(|| ago(4));
            let finding = assess(&tenant(facts), Some(&recorded), lost_at, START);
            assert_eq!(
                (finding.service, finding.since),
                (expected, ago(age)),
                "{facts}; lost {lost}"
            );
        }
    }
}

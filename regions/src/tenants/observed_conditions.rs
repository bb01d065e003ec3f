//! Derives a tenant cluster's conditions from the state of its host and from the agent's report.

use hanse_api::Condition;
use hanse_api::fleet::intent::{TenantReport, TenantState};
use hanse_controller::ObjectRef;

use super::conditions::{DEPLOYED, ISOLATED, ONLINE, READY};
use crate::cache::ManagementCache;

/// State of the connected cluster that hosts a tenant.
pub(crate) struct HostState<'a> {
    pub(crate) cluster: &'a str,
    pub(crate) exists: bool,
    pub(crate) online: bool,
}

impl<'a> HostState<'a> {
    pub(crate) fn from_cache(cache: &ManagementCache, cluster: &'a str) -> Self {
        let object = cache.clusters.get_by_name(cluster);
        let exists = object.is_some() || cache.clusters.is_unreadable(&ObjectRef::cluster_scoped(cluster));
        Self {
            cluster,
            exists,
            online: object.is_some_and(|c| c.object.status.online),
        }
    }

    /// Returns a reason and message if the host is removed or offline.
    pub(crate) fn unavailable(&self) -> Option<(&'static str, String)> {
        let cluster = self.cluster;
        if !self.exists {
            let message = format!("cluster {cluster} was removed; connect it again, or delete this tenant cluster");
            return Some(("ClusterNotFound", message));
        }
        (!self.online).then(|| {
            let message = format!(
                "the agent of cluster {cluster} is not connected, so the control plane there is unreachable; start the \
                 agent or restore its network, or run `hanse region replace REGION` if its machine is gone"
            );
            ("AgentOffline", message)
        })
    }
}

pub(crate) fn deployed(host: &HostState<'_>, report: Option<&TenantReport>) -> Condition {
    let cluster = host.cluster;
    let Some(report) = report else {
        let (reason, message) = host.unavailable().unwrap_or_else(|| {
            (
                "WaitingForAgent",
                format!("the agent of cluster {cluster} has not reported the tenant cluster yet"),
            )
        });
        return Condition::no(DEPLOYED, reason, message);
    };

    match report.state {
        TenantState::Failed => Condition::no(
            DEPLOYED,
            "DeployFailed",
            message_or(report, "the agent cannot run the control plane"),
        ),
        TenantState::Stopping | TenantState::Sleeping => Condition::no(
            DEPLOYED,
            "Stopping",
            message_or(report, "the agent is stopping the control plane"),
        ),
        TenantState::Starting | TenantState::Ready | TenantState::Unhealthy => Condition::yes(
            DEPLOYED,
            "ControlPlaneDeployed",
            format!("the control plane is deployed on cluster {cluster}"),
        ),
    }
}

pub(crate) fn ready(host: &HostState<'_>, report: Option<&TenantReport>) -> Condition {
    if let Some((reason, message)) = host.unavailable() {
        return Condition::unknown(READY, reason, message);
    }
    let Some(report) = report else {
        return Condition::no(READY, "NotDeployed", "the control plane is not running yet");
    };

    match report.state {
        TenantState::Ready => Condition::yes(READY, "ApiServerReady", "the API server is ready"),
        TenantState::Starting => Condition::no(READY, "Starting", message_or(report, "the control plane is starting")),
        TenantState::Unhealthy => Condition::no(
            READY,
            "Unhealthy",
            message_or(report, "the API server is not responding"),
        ),
        TenantState::Stopping | TenantState::Sleeping => Condition::no(
            READY,
            "Stopping",
            message_or(report, "the agent is stopping the control plane"),
        ),
        TenantState::Failed => Condition::no(
            READY,
            "DeployFailed",
            message_or(report, "the agent cannot run the control plane"),
        ),
    }
}

pub(crate) fn online(host: &HostState<'_>, ready: bool) -> Condition {
    match (host.unavailable(), ready) {
        (Some((reason, message)), _) => Condition::no(ONLINE, reason, message),
        (None, true) => Condition::yes(ONLINE, "Reachable", "the API server is reachable through the agent"),
        (None, false) => Condition::no(ONLINE, "NotReady", "the API server is not ready"),
    }
}

/// Returns the `Isolated` condition. Its reason names the most serious gap, and its message lists all with remedies.
pub(crate) fn isolated(host: &HostState<'_>, report: &TenantReport) -> Condition {
    let cluster = host.cluster;
    let Some(isolation) = report.isolation else {
        let message =
            format!("the agent of cluster {cluster} has not reported any isolation; check its log if this lasts");
        return Condition::unknown(ISOLATED, "NotReported", message);
    };

    let gaps = [
        (
            isolation.exec_on_host,
            "ExecOnHost",
            "`kubectl exec` runs commands on the host (set simulation.exec_on_host = false)",
        ),
        (
            !isolation.own_user,
            "SharedUser",
            "the control plane runs as the agent's user (run the agent as root, with isolation.separate_users)",
        ),
        (
            !isolation.limited,
            "NoResourceLimits",
            "memory and CPU are not limited (give the agent a cgroup of its own, with Delegate=yes under systemd)",
        ),
        (
            !isolation.read_only,
            "WritableFileSystem",
            "the host's files are not read-only, so volume claims are not bound (enable Landlock in the kernel)",
        ),
    ];
    let gaps = Vec::from_iter(gaps.into_iter().filter(|(is_open, ..)| *is_open));
    let Some((_, reason, _)) = gaps.first() else {
        let message = "the control plane has its own user and resource limits, and cannot change the host's files";
        return Condition::yes(ISOLATED, "Isolated", message);
    };

    let texts = Vec::from_iter(gaps.iter().map(|(.., text)| *text)).join("; ");
    Condition::no(ISOLATED, reason, format!("on cluster {cluster}, {texts}"))
}

fn message_or(report: &TenantReport, default_message: &str) -> String {
    if report.message.is_empty() {
        default_message.to_owned()
    } else {
        report.message.clone()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use hanse_api::fleet::intent::TenantIsolation;

    #[test]
    fn every_gap_in_the_isolation_has_a_reason_and_a_remedy() {
        let host = HostState {
            cluster: "eu",
            exists: true,
            online: true,
        };
        let with = |own_user, limited, read_only, exec_on_host| {
            Some(TenantIsolation {
                own_user,
                limited,
                read_only,
                exec_on_host,
            })
        };
        for (isolation, status, reason, text) in [
            (with(true, true, true, false), "True", "Isolated", "own user"),
            (with(true, true, true, true), "False", "ExecOnHost", "exec_on_host"),
            (with(false, true, true, false), "False", "SharedUser", "as root"),
            (with(true, false, true, false), "False", "NoResourceLimits", "Delegate"),
            (
                with(true, true, false, false),
                "False",
                "WritableFileSystem",
                "Landlock",
            ),
            (with(false, false, true, false), "False", "SharedUser", "Delegate"),
            (None, "Unknown", "NotReported", "check its log"),
        ] {
            let report = TenantReport {
                isolation,
                ..TenantReport::default()
            };
            let condition = isolated(&host, &report);
            assert_eq!((condition.status.as_str(), condition.reason.as_str()), (status, reason));
            assert!(condition.message.contains(text), "{}", condition.message);
        }
    }
}

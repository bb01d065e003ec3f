//! Derives a tenant cluster's conditions from the state of its host and from the agent's report.

use hanse_api::intent::{TenantReport, TenantState};
use hanse_controller::ObjectRef;

use crate::cache::ManagementCache;
use crate::conditions::{DEPLOYED, ONLINE, ObservedCondition, READY};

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
                "the agent of cluster {cluster} is not connected; its tenant clusters keep running but are \
                 unreachable; start the agent or restore its network"
            );
            ("AgentOffline", message)
        })
    }
}

pub(crate) fn deployed(host: &HostState<'_>, report: Option<&TenantReport>) -> ObservedCondition {
    let cluster = host.cluster;
    let Some(report) = report else {
        let (reason, message) = host.unavailable().unwrap_or_else(|| {
            (
                "WaitingForAgent",
                format!("the agent of cluster {cluster} has not reported the tenant cluster yet"),
            )
        });
        return ObservedCondition::no(DEPLOYED, reason, message);
    };
    match report.state {
        TenantState::Failed => ObservedCondition::no(
            DEPLOYED,
            "DeployFailed",
            message_or(report, "the agent cannot run the control plane"),
        ),
        TenantState::Stopping => ObservedCondition::no(
            DEPLOYED,
            "Stopping",
            message_or(report, "the agent is stopping the control plane"),
        ),
        TenantState::Starting | TenantState::Ready | TenantState::Unhealthy => ObservedCondition::yes(
            DEPLOYED,
            "ControlPlaneDeployed",
            format!("the control plane is deployed on cluster {cluster}"),
        ),
    }
}

pub(crate) fn ready(host: &HostState<'_>, report: Option<&TenantReport>) -> ObservedCondition {
    if let Some((reason, message)) = host.unavailable() {
        return ObservedCondition::unknown(READY, reason, message);
    }
    let Some(report) = report else {
        return ObservedCondition::no(READY, "NotDeployed", "the control plane is not running yet");
    };
    match report.state {
        TenantState::Ready => ObservedCondition::yes(READY, "ApiServerReady", "the API server is ready"),
        TenantState::Starting => {
            ObservedCondition::no(READY, "Starting", message_or(report, "the control plane is starting"))
        }
        TenantState::Unhealthy => ObservedCondition::no(
            READY,
            "Unhealthy",
            message_or(report, "the API server is not responding"),
        ),
        TenantState::Stopping => ObservedCondition::no(
            READY,
            "Stopping",
            message_or(report, "the agent is stopping the control plane"),
        ),
        TenantState::Failed => ObservedCondition::no(
            READY,
            "DeployFailed",
            message_or(report, "the agent cannot run the control plane"),
        ),
    }
}

pub(crate) fn online(host: &HostState<'_>, ready: bool) -> ObservedCondition {
    match (host.unavailable(), ready) {
        (Some((reason, message)), _) => ObservedCondition::no(ONLINE, reason, message),
        (None, true) => ObservedCondition::yes(ONLINE, "Reachable", "the API server is reachable through the agent"),
        (None, false) => ObservedCondition::no(ONLINE, "NotReady", "the API server is not ready"),
    }
}

fn message_or(report: &TenantReport, default_message: &str) -> String {
    if report.message.is_empty() {
        default_message.to_owned()
    } else {
        report.message.clone()
    }
}

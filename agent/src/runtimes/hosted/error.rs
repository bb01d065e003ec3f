//! Failures of the `helm` and `pod` runtimes, and the messages that users see for them.

use crate::adoption::AdoptionError;
use crate::connected_cluster::host_limits::LimitsError;
use crate::connected_cluster::host_namespace::NamespaceError;
use crate::error::AgentError;
use crate::helm::HelmError;
use hanse_api::tenants::kubernetes_version::VersionError;
use hanse_base::supervisor::error_chain;
use std::time::Duration;

/// Timeout of the requests of one step. It is longer than the default timeout of an admission webhook.
pub(crate) const REQUEST_TIMEOUT: Duration = Duration::from_secs(15);
/// Group of the users as which helm runs. It has no rights unless the cluster's administrator grants some.
pub(crate) const INSTALLER_GROUP: &str = "hanse:vcluster-installers";

/// Length of the longest message that the servers keep whole.
const MAX_MESSAGE_BYTES: usize = 256;
/// Start of the API server's message when an admission webhook denies a request.
const WEBHOOK_DENIAL: &str = "admission webhook \"";

/// Error of a step.
#[derive(Debug, thiserror::Error)]
pub(crate) enum Error {
    /// The chart or the values were rejected before anything changed.
    #[error(transparent)]
    Check(HelmError),
    #[error(transparent)]
    Helm(#[from] HelmError),
    #[error(transparent)]
    Agent(AgentError),
    #[error(transparent)]
    Namespace(NamespaceError),
    /// The text has the remedy.
    #[error("{0}")]
    NotAdopted(String),
    #[error(transparent)]
    Limits(#[from] LimitsError),
    #[error("the connected cluster failed a request: {0}; the agent retries, so check its API server if this lasts")]
    Api(String),
    #[error("the connected cluster refused a request: {0}; ask its administrator to allow the request")]
    Refused(String),
    #[error(
        "cannot {0} within {seconds} s; the agent retries, so check the connected cluster's API server if this lasts",
        seconds = REQUEST_TIMEOUT.as_secs()
    )]
    Timeout(&'static str),
    #[error(
        "cannot run Kubernetes {0}: {1}; request another version, or add it to the agent's helm.kubernetes_versions"
    )]
    Version(String, VersionError),
    #[error("the chart did not create a vCluster control plane; check the chart's name and source")]
    NotVcluster,
    #[error(
        "a change to the control plane was undone; check the connected cluster's mutating webhooks and controllers"
    )]
    NoEffect,
    #[error("the agent does not offer the tenant store; set kubernetes.store_service in its configuration")]
    NoStoreService,
    #[error("the pod runtime of its host is turned off; turn it on, or use `hanse move` to choose another host")]
    WrongRuntime,
    #[error(
        "the connected cluster has no admission policy that limits the domains of Ingresses; remove \
         sync.toHost.ingresses, or ask an administrator for a template that sets it"
    )]
    NoIngressPolicy,
    #[error("its control plane pod has not started")]
    NoPod,
    #[error("its control plane has not written its credentials yet")]
    NoCredentials,
    #[error(
        "vCluster could uninstall what it has installed from experimental.deploy; undo the change, and repeat it \
         when the tenant cluster is ready and no other change is in progress"
    )]
    WouldUninstall,
    #[error(
        "vCluster has not installed all charts of experimental.deploy, and could uninstall the release {0}; put that \
         entry back, and first correct or remove the chart that fails"
    )]
    StillDeploying(String),
}

impl From<kube::Error> for Error {
    fn from(error: kube::Error) -> Self {
        match error {
            kube::Error::Api(status) if matches!(status.code, 400 | 403 | 422) => Self::Refused(status.message),
            kube::Error::Api(status) => Self::Api(format!("status {}: {}", status.code, status.message.trim())),
            other => Self::Api(error_chain(&other)),
        }
    }
}

impl From<NamespaceError> for Error {
    fn from(error: NamespaceError) -> Self {
        match error {
            NamespaceError::Api(_, source) => (*source).into(),
            other => Self::Namespace(other),
        }
    }
}

impl From<AdoptionError> for Error {
    fn from(error: AdoptionError) -> Self {
        match error {
            AdoptionError::Refused(reason) => Self::NotAdopted(reason),
            AdoptionError::Api(error) => Self::Api(error.to_string()),
        }
    }
}

impl From<AgentError> for Error {
    fn from(error: AgentError) -> Self {
        match error {
            AgentError::HostApi { source, .. } => (*source).into(),
            other => Self::Agent(other),
        }
    }
}

impl Error {
    /// Returns true if the step may succeed on retry, without manual intervention.
    pub(crate) fn retryable(&self) -> bool {
        match self {
            // helm reads its Secrets first, which fails until its new RoleBinding has taken effect.
            Self::Helm(HelmError::Forbidden(message)) => message.contains("cannot list resource \"secrets\""),
            Self::Helm(error) => error.retryable(),
            Self::Agent(error) => error.retryable(),
            Self::Namespace(error) => error.retryable(),
            Self::Api(_) | Self::Limits(_) | Self::Timeout(_) | Self::NoEffect | Self::WouldUninstall => true,
            Self::NoPod | Self::NoCredentials => true,
            Self::Check(_) | Self::Refused(_) | Self::Version(..) | Self::StillDeploying(_) | Self::NoIngressPolicy => {
                false
            }
            Self::NotAdopted(_) | Self::NotVcluster | Self::NoStoreService | Self::WrongRuntime => false,
        }
    }

    /// Returns the message for the tenant's status.
    pub(crate) fn message(&self) -> String {
        let text = error_chain(self);
        if let Self::Helm(_) = self
            && let Some((start, _)) = text.split_once(" at the cluster scope")
            && let Some((_, denied)) = start.rsplit_once(" cannot ")
        {
            let problem = format!("the values need rights outside the host namespace ({denied})");
            let remedy = format!("change them, or ask the cluster's administrator to authorize {INSTALLER_GROUP}");
            return with_remedy(&problem, &remedy);
        }
        let (problem, remedy) = text.rsplit_once("; ").unwrap_or((&text, ""));
        with_remedy(problem, remedy)
    }
}

/// Joins a problem and its remedy on one line. The problem is shortened so that the servers keep the remedy.
pub(crate) fn with_remedy(problem: &str, remedy: &str) -> String {
    let (problem, remedy) = match problem.find(WEBHOOK_DENIAL) {
        Some(start) => (
            &problem[start..],
            "ask the connected cluster's administrator to allow it",
        ),
        None => (problem, remedy),
    };
    let mut message = Vec::from_iter(problem.split_whitespace()).join(" ");
    let capacity = MAX_MESSAGE_BYTES
        .saturating_sub(remedy.len() + "...; ".len())
        .max(MAX_MESSAGE_BYTES / 2);
    if message.len() > capacity {
        message.truncate(message.floor_char_boundary(capacity));
        message.push_str("...");
    }
    match remedy {
        "" => message,
        _ => format!("{message}; {remedy}"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn long_message_keeps_its_cause_and_remedy() {
        let message = Error::Refused("é\n".repeat(500)).message();
        assert!(message.len() <= MAX_MESSAGE_BYTES && message.ends_with("allow the request"));
        let denial = format!("{} admission webhook \"a\" denied the request: no", "x".repeat(500));
        let error = Error::Helm(HelmError::Forbidden(denial));
        assert!(error.message().starts_with("admission webhook \"a\" denied") && !error.retryable());
    }
}

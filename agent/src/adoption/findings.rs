//! What a namespace contains, as far as that decides whether it can be adopted.

use super::host_access::{ANNOTATION_ADOPTABLE, host_access, is_unchecked_volume};
use super::vcluster::{self, Release};
use super::{AdoptionError, bindings, list, path};
use crate::connected_cluster::backend_names::{self, Collision};
use crate::connected_cluster::host_limits::ACTIVE_PODS;
use crate::connected_cluster::host_namespace;
use crate::external::SERVICE_SELECTOR;
use hanse_api::tenants::host_namespace::is_system_namespace;
use hanse_api::tenants::kubernetes_version::Version;
use hanse_k8s::{ApiClient, ApiError, Selection};
use k8s_openapi::api::core::v1::{Namespace, PersistentVolume, Pod, Service};
use kube::ResourceExt as _;

/// Start of the entries of [`Findings::privileged_bindings`] that the chart of an agent creates.
const AGENT_BINDING: &str = "ClusterRoleBinding hanse-agent:";
/// Maximum number of volumes that one blocker names.
const MAX_VOLUMES: usize = 5;

/// One reading of a namespace.
pub(super) struct Findings {
    pub(super) namespace: Namespace,
    /// The bindings that give its service accounts rights beyond it.
    pub(super) privileged_bindings: Vec<String>,
    /// The name of a pod that reaches its node, and by what means.
    privileged_pod: Option<(String, &'static str)>,
    /// Names of its volumes that may have the data of others.
    unchecked_volumes: Vec<String>,
    /// A backend of its Ingresses that has the same name as one of another namespace.
    collision: Option<Collision>,
    /// Its vCluster with the Kubernetes version, or why that cannot be adopted. `None` if it has no vCluster.
    pub(super) vcluster: Option<Result<(Release, Version), String>>,
}

impl Findings {
    pub(super) async fn read(api: &ApiClient, namespace: Namespace) -> Result<Self, ApiError> {
        let name = namespace.name_any();
        let mut findings = Self {
            namespace,
            privileged_bindings: Vec::new(),
            privileged_pod: None,
            unchecked_volumes: Vec::new(),
            collision: None,
            vcluster: None,
        };
        // The contents of another owner's namespace must not choose the agent's peers.
        if !findings.blockers().is_empty() {
            return Ok(findings);
        }

        findings.privileged_bindings = bindings::privileged(api, &name).await?;

        let pods = Selection::<Pod>::at(format!("{}/pods?{ACTIVE_PODS}", path(&name)));
        let privileged = list(api, pods, 1, |pod| host_access(pod).is_some()).await?;
        findings.privileged_pod = privileged
            .first()
            .and_then(|pod| Some((pod.name_any(), host_access(pod)?)));

        let volumes = Selection::<PersistentVolume>::of(None);
        let is_unchecked = |volume: &PersistentVolume| is_unchecked_volume(volume, &name);
        let unchecked = Box::pin(list(api, volumes, MAX_VOLUMES, is_unchecked)).await?;
        findings.unchecked_volumes = unchecked.iter().map(PersistentVolume::name_any).collect();

        findings.collision = Box::pin(backend_names::find_collision(api, &name)).await?;

        let services = Selection::<Service>::of(Some(&name)).labels(SERVICE_SELECTOR);
        let is_main = |service: &Service| service.labels().get("release") == Some(&service.name_any());
        findings.vcluster = match list(api, services, 2, is_main).await?.as_slice() {
            [] => None,
            [service] => Some(
                match Box::pin(vcluster::examine(api, &name, &service.name_any())).await {
                    Ok(found) => Ok(found),
                    Err(AdoptionError::Refused(reason)) => Err(reason),
                    Err(AdoptionError::Api(error)) => return Err(error),
                },
            ),
            _ => Some(Err(
                "it has several vClusters; add them as external tenant clusters".to_owned()
            )),
        };
        Ok(findings)
    }

    /// Returns the reasons why the namespace cannot be adopted, each with its remedy.
    pub(super) fn blockers(&self) -> Vec<String> {
        let mut blockers = Vec::new();
        let mut bindings = self.privileged_bindings.iter();
        if is_system_namespace(&self.namespace.name_any()) || bindings.any(|it| it.starts_with(AGENT_BINDING)) {
            blockers.push("it is a system namespace; move the workloads to another one".to_owned());
        }
        if self.namespace.metadata.deletion_timestamp.is_some() {
            blockers.push("it is being deleted; choose another one".to_owned());
        }
        if host_namespace::owner_uid(&self.namespace).is_some() {
            let problem = "it belongs to a tenant cluster or a space; if that is gone, remove the namespace's labels \
                           hanse.dev/owner-*, and its ResourceQuotas and RoleBindings that begin with hanse-";
            blockers.push(problem.to_owned());
        }
        if let Some((pod, means)) = &self.privileged_pod {
            blockers.push(format!(
                "the pod {pod} has {means}, so the project's members could reach the node and the pods of others \
                 through it; move it to another namespace, or remove that"
            ));
        }
        for volume in &self.unchecked_volumes {
            blockers.push(format!(
                "the project's members could mount the PersistentVolume {volume}, which no provisioner has created; \
                 if it has only this namespace's data, annotate it with {ANNOTATION_ADOPTABLE}=true"
            ));
        }
        if let Some(Collision { service, other }) = &self.collision {
            blockers.push(format!(
                "Traefik confuses its Service {service} with one in the namespace {other}, so the project's members \
                 could get that one's requests; rename the Service, and change the Ingresses that lead to it"
            ));
        }

        match (&self.vcluster, self.privileged_bindings.first()) {
            (Some(Err(reason)), _) => blockers.push(reason.clone()),
            (None, Some(binding)) => blockers.push(format!(
                "the users of a space would gain the rights of {binding}; remove its service accounts from that"
            )),
            // The pods of a vCluster do not get the tokens of the host's service accounts.
            (Some(Ok(_)), _) | (None, None) => {}
        }
        blockers
    }
}

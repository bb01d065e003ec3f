//! The dry run of an adoption, which a server requests for a user who may update the connected cluster.

use super::findings::Findings;
use super::trial::{Trial, Verdicts};
use super::vcluster::Release;
use super::{list, path};
use crate::config::LimitsConfig;
use crate::connected_cluster::host_limits::{ACTIVE_PODS, LimitsError};
use crate::connected_cluster::host_namespace::{self, OwnerKind};
use crate::tenant::Host;
use hanse_api::name::check_label;
use hanse_api::tenants::adoption::AdoptionPlan;
use hanse_api::tenants::helm_status::LABEL_SYNCED;
use hanse_api::{ApiResult, Reason, Status};
use hanse_k8s::{ApiClient, Selection, optional};
use k8s_openapi::api::core::v1::{Namespace, Pod, Service};
use kube::ResourceExt as _;
use tokio::sync::Mutex;

/// Maximum number of pods that are tried.
const MAX_PODS: usize = 500;
/// Labels with which vCluster Platform marks the namespaces that it manages.
const PLATFORM_LABELS: [&str; 2] = ["loft.sh/space-instance-name", "loft.sh/vcluster-instance-name"];
/// Sections of the values that vCluster Platform carries out. Hanse reads them only from a tenant cluster's definition.
const PLATFORM_VALUES: [&str; 5] = ["deletion", "external.platform", "sleep", "sleepMode", "snapshots"];

/// Makes the plans of one agent, one at a time.
#[derive(Debug)]
pub(crate) struct Planner {
    cluster: String,
    running: Mutex<()>,
}

impl Planner {
    pub(crate) fn new(cluster: &str) -> Self {
        Self {
            cluster: cluster.to_owned(),
            running: Mutex::default(),
        }
    }

    /// Returns the plan for `namespace`, or the status for the server.
    pub(crate) async fn plan(&self, host: &Host, namespace: &str) -> ApiResult<AdoptionPlan> {
        let failure = |reason, message: String| Box::new(Status::new(reason, message));
        check_label(namespace).map_err(|error| failure(Reason::BadRequest, error.to_string()))?;
        let Some(access) = host.cluster_access.get() else {
            let message = "its agent has no Kubernetes cluster; name a cluster of `hanse cluster add`";
            return Err(failure(Reason::BadRequest, message.to_owned()));
        };

        let _running = self.running.lock().await;
        let api = ApiClient::new(access.client.clone(), host.clock.clone());
        let trial_name = format!("hanse-adoption-{}", host.rng.uuid());
        let planned = Box::pin(plan(&api, &self.cluster, &host.limits, namespace, trial_name)).await;
        planned.map_err(|error| failure(Reason::BadGateway, error.to_string()))
    }
}

/// Examines the namespace `name`, and tries its pods in a temporary namespace that is called `trial_name`.
pub(super) async fn plan(
    api: &ApiClient,
    cluster: &str,
    config: &LimitsConfig,
    name: &str,
    trial_name: String,
) -> Result<AdoptionPlan, LimitsError> {
    let mut plan = AdoptionPlan {
        namespace: name.to_owned(),
        ..AdoptionPlan::default()
    };
    let Some(namespace) = optional(api.get::<Namespace>(&path(name)).await)? else {
        plan.blockers
            .push("it does not exist; check the name and the cluster".to_owned());
        return Ok(plan);
    };

    let findings = Box::pin(Findings::read(api, namespace)).await?;
    plan.blockers = findings.blockers();
    if !plan.blockers.is_empty() {
        return Ok(plan);
    }

    plan.adoption.namespace_uid = findings.namespace.uid().unwrap_or_default();
    let pods = Selection::<Pod>::at(format!("{}/pods?{ACTIVE_PODS}", path(name)));
    let pods = list(api, pods, MAX_PODS, |_| true).await?;
    let kind = if let Some(Ok((release, version))) = &findings.vcluster {
        plan.release.clone_from(&release.name);
        plan.adoption.chart_version.clone_from(&release.chart_version);
        plan.adoption.kubernetes_version = version.to_string();
        plan.warnings = vcluster_warnings(release, &findings.privileged_bindings, &pods);
        OwnerKind::Tenant
    } else {
        let exposed = list(api, Selection::<Service>::of(Some(name)), 1, is_exposed).await?;
        plan.warnings = space_warnings(exposed.first(), &pods);
        OwnerKind::Space
    };

    let trial = Trial {
        api,
        cluster,
        config,
        kind,
        name: trial_name,
    };
    let verdicts = Box::pin(trial.run(&findings.namespace, &pods)).await?;
    plan.warnings
        .extend(general_warnings(&findings.namespace, &pods, &verdicts));
    plan.rejected_pods = verdicts.rejected;
    plan.changes = changes(&findings.namespace, kind, config);
    Ok(plan)
}

fn is_exposed(service: &Service) -> bool {
    let kind = service.spec.as_ref().and_then(|spec| spec.type_.as_deref());
    matches!(kind, Some("LoadBalancer" | "NodePort"))
}

fn general_warnings(namespace: &Namespace, pods: &[Pod], verdicts: &Verdicts) -> Vec<String> {
    let mut warnings = Vec::new();
    if PLATFORM_LABELS.iter().any(|key| namespace.labels().contains_key(*key)) {
        let text = "vCluster Platform manages it, and would delete it with its own instance; stop the Platform and \
                    its agent first";
        warnings.push(text.to_owned());
    }
    for (key, value) in namespace.annotations() {
        if key.starts_with("allow.hanse.dev/") {
            warnings.push(format!(
                "its annotation {key}={value} relaxes the rules on shared nodes; remove it unless you have set it"
            ));
        }
    }
    if pods.len() == MAX_PODS {
        warnings.push(format!("only the first {MAX_PODS} pods were checked"));
    }
    if let Some(pod) = verdicts.unchecked.first() {
        let count = verdicts.unchecked.len();
        warnings.push(format!(
            "{count} of its pods could not be checked, such as {}: {}",
            pod.name, pod.reason
        ));
    }
    warnings
}

fn space_warnings(exposed: Option<&Service>, pods: &[Pod]) -> Vec<String> {
    let mut warnings = Vec::new();
    if let Some(service) = exposed {
        warnings.push(format!(
            "the NetworkPolicy of a space blocks the outside clients of Service {}; first add one that selects all \
             pods and allows them",
            service.name_any()
        ));
    }
    if let Some(pod) = pods.iter().find(|pod| pod.owner_references().is_empty()) {
        warnings.push(format!(
            "a sleep loses the pods without a controller, such as {}",
            pod.name_any()
        ));
    }
    warnings
}

fn vcluster_warnings(release: &Release, privileged_bindings: &[String], pods: &[Pod]) -> Vec<String> {
    let mut warnings = Vec::new();
    if let Some(binding) = privileged_bindings.first() {
        warnings.push(format!(
            "it keeps the rights of {binding}; an upgrade fails unless the group hanse:vcluster-installers may manage \
             that"
        ));
    }
    if !release.sets("policies.networkPolicy.enabled") {
        let text = "it has no NetworkPolicies, so its pods can reach other namespaces; set \
                    policies.networkPolicy.enabled in an upgrade";
        warnings.push(text.to_owned());
    }
    for path in PLATFORM_VALUES.into_iter().filter(|path| release.sets(path)) {
        warnings.push(format!(
            "Hanse does not carry out the value {path} of the release; configure that again"
        ));
    }

    let is_foreign =
        |pod: &&Pod| !pod.labels().contains_key(LABEL_SYNCED) && pod.labels().get("release") != Some(&release.name);
    if let Some(pod) = pods.iter().find(is_foreign) {
        warnings.push(format!(
            "pods such as {} are not part of the vCluster; they do not sleep, and are deleted with the namespace",
            pod.name_any()
        ));
    }
    warnings
}

fn changes(namespace: &Namespace, kind: OwnerKind, config: &LimitsConfig) -> Vec<String> {
    let mut changes = vec!["the namespace gets labels and annotations that begin with hanse.dev/"];
    if !host_namespace::enforces_pod_security(namespace) {
        changes.push("new pods must meet the baseline Pod Security Standard");
    }
    if config.admission_policy {
        changes.push("new and changed objects must follow the rules on shared nodes, which limit their number");
        changes.push("a new or changed Ingress needs a domain that the cluster's administrator has allowed");
    }

    if kind == OwnerKind::Space {
        changes.extend([
            "the ResourceQuota hanse-space-quota limits its objects, and what the project limits",
            "the NetworkPolicy hanse-space-isolation keeps other spaces and vClusters out, unless it has its own",
            "the RoleBindings hanse-space-admin, -edit and -view admit its users; existing bindings stay",
        ]);
    } else {
        changes.extend([
            "the ResourceQuotas hanse-objects and hanse-pods limit its objects",
            "the RoleBinding hanse-installer lets Hanse upgrade the release, which no other tool may do from now on",
            "role bindings inside the vCluster admit the users of Hanse",
        ]);
    }
    changes.into_iter().map(str::to_owned).collect()
}

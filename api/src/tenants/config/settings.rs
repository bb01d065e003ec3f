//! What is known about the settings of `vcluster.yaml` that no section reads: which exist, and what is lost without
//! them. A path is keys joined by dots, without the indexes of lists.

use crate::compatibility::Impact::{self, Harmless, Lost};
use crate::suggest::did_you_mean;
use serde_json::Value;

/// Sections that the values of many other charts have too.
const COMMON_SECTIONS: [&str; 5] = ["global", "logging", "plugins", "rbac", "telemetry"];
/// Sections that identify the values of vCluster before 0.20.
const OLD_SECTIONS: [&str; 4] = ["fallbackHostDns", "isolation", "mapServices", "syncer"];

/// Sections, each with all keys that Hanse or a version of vCluster has in it. The keys of other sections are not
/// checked.
const KEYS: &[(&str, &str)] = &[
    (
        "",
        "controlPlane deletion deploy experimental exportKubeConfig external global integrations logging networking \
         platform plugin plugins policies privateNodes pro rbac serviceCIDR sleep sleepMode snapshots sync telemetry",
    ),
    (
        "controlPlane",
        "advanced audit backingStore coredns distro endpoint hostName hostPathMapper ingress proxy publicIssuer \
         service serviceMonitor standalone statefulSet tlsRoute",
    ),
    (
        "controlPlane.advanced",
        "cloudControllerManager defaultImageRegistry globalMetadata headlessService konnectivity kubeVip \
         podDisruptionBudget registry serviceAccount virtualScheduler workloadServiceAccount",
    ),
    ("controlPlane.audit", "level"),
    (
        "controlPlane.coredns",
        "deployment embedded enabled overwriteConfig overwriteManifests priorityClassName security service",
    ),
    ("controlPlane.distro", "eks k0s k3s k8s"),
    (
        "controlPlane.distro.k8s",
        "apiServer controllerManager enabled env image imagePullPolicy resources scheduler securityContext version",
    ),
    (
        "controlPlane.distro.k8s.apiServer",
        "command enabled extraArgs image imagePullPolicy",
    ),
    (
        "controlPlane.distro.k8s.controllerManager",
        "command enabled extraArgs image imagePullPolicy",
    ),
    ("controlPlane.distro.k8s.image", "registry repository tag"),
    (
        "controlPlane.distro.k8s.scheduler",
        "command enabled extraArgs image imagePullPolicy",
    ),
    ("controlPlane.publicIssuer", "enabled"),
    ("deletion", "auto prevent"),
    ("deletion.auto", "afterInactivity"),
    (
        "deploy",
        "argoCD cni csi ingressNginx kubeProxy localPathProvisioner metallb metricsServer networkPolicy stacks \
         volumeSnapshotController",
    ),
    (
        "experimental",
        "denyProxyRequests deploy docker genericSync isolatedControlPlane multiNamespaceMode nodeMonitors proxy \
         reuseNamespace sleepMode syncSettings virtualClusterKubeConfig",
    ),
    ("experimental.deploy", "host vcluster"),
    ("experimental.deploy.vcluster", "helm manifests manifestsTemplate"),
    (
        "experimental.deploy.vcluster.helm",
        "bundle chart release timeout values",
    ),
    (
        "experimental.deploy.vcluster.helm.chart",
        "insecure name password repo username version",
    ),
    ("experimental.deploy.vcluster.helm.release", "name namespace"),
    (
        "networking",
        "advanced podCIDR replicateServices resolveDNS serviceCIDR",
    ),
    ("networking.advanced", "clusterDomain fallbackHostCluster proxyKubelets"),
    (
        "policies",
        "centralAdmission limitRange networkPolicy podSecurityStandard resourceQuota",
    ),
    ("policies.centralAdmission", "mutatingWebhooks validatingWebhooks"),
    (
        "policies.limitRange",
        "annotations default defaultRequest enabled labels max min",
    ),
    (
        "policies.resourceQuota",
        "annotations enabled labels quota scopeSelector scopes",
    ),
    (
        "privateNodes",
        "autoNodes autoUpgrade daemon defaultProfile enabled importNodeBinaries joinNode kubelet vpn",
    ),
    ("privateNodes.autoNodes", "dynamic properties provider static"),
    (
        "privateNodes.autoNodes.dynamic",
        "disruption expireAfter limits name nodeLabels nodeTypeSelector profile properties taints \
         terminationGracePeriod weight",
    ),
    (
        "privateNodes.autoNodes.dynamic.disruption",
        "budgets consolidateAfter consolidationPolicy",
    ),
    (
        "privateNodes.autoNodes.static",
        "disruption expireAfter name nodeLabels nodeTypeSelector profile properties quantity taints \
         terminationGracePeriod",
    ),
    ("privateNodes.autoNodes.static.disruption", "budgets"),
    ("sleep", "auto"),
    ("sleep.auto", "afterInactivity exclude schedule timezone wakeup"),
    ("sleep.auto.wakeup", "schedule"),
    ("snapshots", "auto"),
    (
        "snapshots.auto",
        "enabled historyHours retention schedule storage timezone volumes",
    ),
    ("snapshots.auto.retention", "maxSnapshots period"),
    ("sync", "fromHost toHost"),
    (
        "sync.toHost",
        "configMaps customResources endpointSlices endpoints gatewayApi ingresses namespaces networkPolicies \
         persistentVolumeClaims persistentVolumes podDisruptionBudgets pods priorityClasses resourceClaimTemplates \
         resourceClaims secrets serviceAccounts services storageClasses volumeSnapshotContents volumeSnapshots",
    ),
];

/// What it means that settings have no effect, with the reason and their paths. The longest path that matches applies.
const RULES: &[(Impact, &str, &str)] = &[
    (
        Harmless,
        "only the helm runtime installs a chart",
        "controlPlane.advanced.globalMetadata controlPlane.advanced.headlessService \
         controlPlane.advanced.podDisruptionBudget controlPlane.advanced.serviceAccount controlPlane.distro.k8s.image \
         controlPlane.distro.k8s.imagePullPolicy controlPlane.distro.k8s.resources \
         controlPlane.distro.k8s.securityContext controlPlane.proxy controlPlane.service controlPlane.statefulSet \
         experimental.syncSettings global logging rbac",
    ),
    (
        Harmless,
        "the state is in Hanse's replicated store",
        "controlPlane.backingStore",
    ),
    (
        Harmless,
        "Hanse provides this itself",
        "controlPlane.advanced.konnectivity controlPlane.advanced.virtualScheduler controlPlane.coredns \
         networking.advanced.proxyKubelets",
    ),
    (
        Harmless,
        "Hanse has no licences and sends no telemetry",
        "external.platform.apiKey platform pro telemetry",
    ),
    (
        Harmless,
        "pods run on the tenant cluster's own nodes, so nothing is synced",
        "sync.fromHost.csiDrivers sync.fromHost.csiNodes sync.fromHost.csiStorageCapacities sync.fromHost.events \
         sync.fromHost.nodes sync.toHost",
    ),
    (
        Harmless,
        "the tenant cluster shares no pod network with others",
        "policies.networkPolicy",
    ),
    (
        Lost,
        "there is no host cluster to serve it; install a controller for it inside the tenant cluster",
        "integrations sync.toHost.customResources sync.toHost.gatewayApi sync.toHost.ingresses",
    ),
    (
        Lost,
        "there is no host cluster",
        "controlPlane.advanced.workloadServiceAccount controlPlane.hostPathMapper experimental.deploy.host \
         networking.advanced.fallbackHostCluster networking.replicateServices networking.resolveDNS sync.fromHost \
         sync.toHost.namespaces",
    ),
    (
        Lost,
        "it is not enforced; put a webhook or an admission policy into objects",
        "sync.toHost.pods.enforceTolerations sync.toHost.pods.patches sync.toHost.pods.priorityClassName \
         sync.toHost.pods.runtimeClassName sync.toHost.pods.translateImage",
    ),
    (
        Lost,
        "clients connect through Hanse's gateway; use `hanse connect` or controlPlane.hostName",
        "controlPlane.endpoint controlPlane.ingress controlPlane.tlsRoute exportKubeConfig",
    ),
    (
        Lost,
        "control planes run on connected clusters, with upstream Kubernetes",
        "controlPlane.distro.eks controlPlane.distro.k0s controlPlane.distro.k3s controlPlane.standalone",
    ),
    (
        Lost,
        "a control plane without private nodes has one replica",
        "controlPlane.statefulSet.highAvailability.replicas",
    ),
    (
        Lost,
        "CoreDNS keeps its default configuration",
        "controlPlane.coredns.overwriteConfig controlPlane.coredns.overwriteManifests",
    ),
    (
        Lost,
        "the default entries of the chart are not added; list the entries that you need",
        "policies.limitRange.enabled policies.resourceQuota.enabled",
    ),
    (
        Lost,
        "it is not enforced; restrict the network of the nodes",
        "policies.networkPolicy.workload",
    ),
    (
        Lost,
        "this older form is not read; move its settings to snapshots.auto, with storage in S3, GCS or Azure",
        "external.platform.autoSnapshot",
    ),
    (Lost, "there is no syncer to load plugins", "plugin plugins"),
    (
        Lost,
        "nodes must be able to reach each other without a VPN",
        "privateNodes.vpn",
    ),
    (
        Lost,
        "its actions are not evaluated; put the manifests into the objects of a template",
        "experimental.deploy.vcluster.manifestsTemplate",
    ),
    (
        Lost,
        "a chart with a bundle or a password is not installed; list it in charts, with repoURL and passwordRef",
        "experimental.deploy.vcluster.helm",
    ),
];

/// Returns true if `path` is inside the section `parent`.
fn is_below(path: &str, parent: &str) -> bool {
    path.strip_prefix(parent).is_some_and(|rest| rest.starts_with('.'))
}

fn rules() -> impl Iterator<Item = (&'static str, Impact, &'static str)> {
    RULES
        .iter()
        .flat_map(|(impact, reason, paths)| paths.split(' ').map(move |path| (path, *impact, *reason)))
}

fn rule(path: &str) -> Option<(&'static str, Impact, &'static str)> {
    let matching = rules().filter(|(own, ..)| *own == path || is_below(path, own));
    matching.max_by_key(|(own, ..)| own.len())
}

/// Returns what it means that the setting at `path` has no effect, and the reason.
pub(super) fn explain(path: &str) -> (Impact, &'static str) {
    rule(path).map_or((Lost, "it is not supported"), |(_, impact, reason)| (impact, reason))
}

/// Returns true if one explanation covers the whole section at `path`.
pub(super) fn is_uniform(path: &str) -> bool {
    rule(path).is_some() && !rules().any(|(own, ..)| is_below(own, path))
}

/// Returns a remedy if `section` has no such `key`.
pub(super) fn correct(section: &str, key: &str) -> Option<String> {
    let (_, keys) = KEYS.iter().find(|(path, _)| *path == section)?;
    let keys = Vec::from_iter(keys.split(' '));
    (!keys.contains(&key)).then(|| did_you_mean(key, &keys).unwrap_or_else(|| "check its name and indentation".into()))
}

/// Returns true if a document looks like the values of the vCluster chart, of any version.
pub fn is_values(document: &Value) -> bool {
    let Some(sections) = document.as_object() else {
        return false;
    };

    let has_known_setting = sections.iter().any(|(section, settings)| {
        let mut settings = settings.as_object().into_iter().flatten();
        settings.any(|(key, _)| is_known(section, key))
    });
    let has_known_sections_only = sections.keys().all(|section| is_known("", section));
    let has_own_section = sections
        .keys()
        .any(|section| !COMMON_SECTIONS.contains(&section.as_str()));
    let is_old = OLD_SECTIONS.iter().any(|section| sections.contains_key(*section));
    has_known_setting || (has_known_sections_only && has_own_section) || is_old
}

fn is_known(section: &str, key: &str) -> bool {
    let found = KEYS.iter().find(|(path, _)| *path == section);
    found.is_some_and(|(_, keys)| keys.split(' ').any(|known| known == key))
}

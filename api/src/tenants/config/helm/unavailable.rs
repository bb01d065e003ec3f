//! The settings that the open-source vCluster does not have. It would fail with some of them and silently ignore the
//! others, so they are reported and never reach the chart.

use crate::compatibility::Finding;
use crate::compatibility::Impact::{self, Harmless, Lost};
use crate::tenants::config::reader::{Reader, field};
use crate::tenants::config::unsupported;
use serde_json::Value;

const NEEDS_LICENCE: &str = "it needs a licence of vCluster, and Hanse installs the open-source edition";
/// Key of the rewrite rules that each synced resource can have.
const PATCHES: &str = "patches";
/// Maximum number of keys between `sync` and [`PATCHES`], as in `toHost.gatewayApi.httpRoutes`.
const MAX_PATCH_DEPTH: usize = 3;

/// What it means that settings are left out, with the reason and their paths.
const RULES: [(Impact, &str, &str); 4] = [
    (Harmless, "CoreDNS runs in its own pod", "controlPlane.coredns.embedded"),
    (
        Lost,
        NEEDS_LICENCE,
        "controlPlane.advanced.kubeVip controlPlane.hostPathMapper.central controlPlane.standalone deploy.argoCD \
         deploy.ingressNginx deploy.metallb deploy.stacks experimental.proxy integrations.argoCD \
         integrations.certManager integrations.externalSecrets integrations.istio integrations.kubeVirt \
         integrations.netris networking.resolveDNS sync.fromHost.customResources sync.fromHost.deviceClasses \
         sync.toHost.customResources sync.toHost.namespaces sync.toHost.pods.hybridScheduling \
         sync.toHost.resourceClaimTemplates sync.toHost.resourceClaims",
    ),
    (
        Lost,
        "vCluster has removed it",
        "controlPlane.distro.eks controlPlane.distro.k0s controlPlane.distro.k3s \
         controlPlane.distro.k8s.apiServer.image controlPlane.distro.k8s.apiServer.imagePullPolicy \
         controlPlane.distro.k8s.controllerManager.image controlPlane.distro.k8s.controllerManager.imagePullPolicy \
         controlPlane.distro.k8s.scheduler.image controlPlane.distro.k8s.scheduler.imagePullPolicy \
         deploy.volumeSnapshotController experimental.genericSync experimental.isolatedControlPlane \
         experimental.multiNamespaceMode experimental.reuseNamespace experimental.sleepMode \
         rbac.enableVolumeSnapshotRules sync.fromHost.volumeSnapshotClasses sync.toHost.volumeSnapshotContents \
         sync.toHost.volumeSnapshots",
    ),
    (
        Lost,
        "a vCluster runs in its connected cluster, and has no nodes of its own",
        "deploy.networkPolicy experimental.docker",
    ),
];

/// Removes the settings from `values`, and returns a finding for each that asks for something.
pub(super) fn take(values: &mut Reader) -> Vec<Finding> {
    let mut findings = Vec::new();
    for (impact, reason, paths) in RULES {
        for path in paths.split(' ') {
            findings.extend(take_one(values, path, impact, reason));
        }
    }

    for path in patches(values.peek("sync"), "sync", MAX_PATCH_DEPTH) {
        findings.extend(take_one(values, &path, Lost, NEEDS_LICENCE));
    }
    unsupported::most_serious(findings)
}

fn take_one(values: &mut Reader, path: &str, impact: Impact, reason: &str) -> Option<Finding> {
    let value = values.take(path)?;
    let is_requested = !unsupported::findings_of(path, &value).is_empty();
    is_requested.then(|| Finding::new(field(path), impact, reason))
}

/// Returns the paths of the rewrite rules that are at most `depth` sections below `section`, which is at `path`.
fn patches(section: &Value, path: &str, depth: usize) -> Vec<String> {
    let mut found = Vec::new();
    for (key, child) in section.as_object().into_iter().flatten() {
        let path = format!("{path}.{key}");
        if key == PATCHES {
            found.push(path);
        } else if depth > 0 {
            found.extend(patches(child, &path, depth - 1));
        }
    }
    found
}

//! Pinned versions of third-party programs, read from `deploy/kube-tools/versions.toml`.

use std::fs;
use std::path::PathBuf;

use anyhow::{Context, Result};
use serde::Deserialize;

use crate::cargo;

/// Pinned versions, without a leading `v`.
#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct Versions {
    pub(super) prebuilt: PrebuiltVersions,
    pub(super) maven: MavenVersions,
    pub(super) go: GoVersions,
    pub(super) cargo: CargoVersions,
    pub(super) node: NodeVersions,
}

/// Versions of conda-forge packages.
#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct PrebuiltVersions {
    /// Kubernetes versions, newest first.
    pub(super) kubernetes: Vec<String>,
    pub(super) helm: String,
    /// The Go toolchain, for machines without a recent one.
    pub(super) go: String,
    pub(super) seaweedfs: String,
    pub(super) opentofu: String,
    pub(super) argocd: String,
    pub(super) redis: String,
    /// OpenTofu's provider for Kubernetes.
    pub(super) kubernetes_provider: String,
    /// OpenTofu's provider for AWS.
    pub(super) aws_provider: String,
    pub(super) moto: String,
    pub(super) java: String,
    pub(super) maven: String,
    pub(super) vault: String,
    pub(super) ray: String,
    pub(super) traefik: String,
    pub(super) prometheus: String,
}

/// Versions of Maven artifacts.
#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct MavenVersions {
    pub(super) dependency_plugin: String,
    pub(super) keycloak: String,
}

/// Versions of programs that are built from Go modules.
#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct GoVersions {
    pub(super) kubernetes: String,
    pub(super) kubernetes_newest: String,
    pub(super) kwok: String,
    pub(super) etcd: String,
    pub(super) etcd_benchmark: String,
    pub(super) helm: String,
    pub(super) vcluster: String,
    pub(super) coredns: String,
    pub(super) flannel: String,
    pub(super) kube_router: String,
    pub(super) local_path_provisioner: String,
    pub(super) metallb: String,
    pub(super) metrics_server: String,
    pub(super) conformance: String,
    pub(super) kubevirt: String,
    pub(super) kueue: String,
    pub(super) kuberay: String,
    pub(super) custom_metrics: String,
    pub(super) fake_gcs_server: String,
    pub(super) otelcol: String,
    pub(super) govulncheck: String,
    /// Version of the build flags and of the Go sources in this repository. It is part of every cache key.
    pub(super) recipe: u32,
}

/// Versions of Cargo subcommands.
#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct CargoVersions {
    pub(super) deny: String,
    pub(super) mdbook: String,
    pub(super) nextest: String,
}

/// Versions of Node.js and npm, for machines without a recent Node.js.
#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct NodeVersions {
    pub(super) node: String,
    pub(super) npm: String,
}

impl Versions {
    pub(super) fn read() -> Result<Self> {
        let path = modules_dir().join("versions.toml");
        let text = fs::read_to_string(&path).with_context(|| format!("read {}", path.display()))?;
        toml::from_str(&text).with_context(|| format!("parse {}", path.display()))
    }
}

/// Returns the directory that contains `versions.toml` and the pinned Go modules.
pub(super) fn modules_dir() -> PathBuf {
    cargo::root().join("deploy/kube-tools")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn go_modules_pin_the_listed_versions() {
        let go = Versions::read().unwrap().go;
        let go_mod = |dir: &str| fs::read_to_string(modules_dir().join(dir).join("go.mod")).unwrap();
        for (dir, module, version) in [
            ("kube", "k8s.io/kubernetes", &go.kubernetes),
            ("kube-newest", "k8s.io/kubernetes", &go.kubernetes_newest),
            ("kube", "sigs.k8s.io/kwok", &go.kwok),
            ("kube", "kubevirt.io/api", &go.kubevirt),
            ("etcd", "go.etcd.io/etcd/server/v3", &go.etcd),
            ("etcd", "go.etcd.io/etcd/etcdctl/v3", &go.etcd),
            ("etcd-suite", "go.etcd.io/etcd/tests/v3", &go.etcd),
            ("etcd-suite", "go.etcd.io/etcd/etcdutl/v3", &go.etcd),
            ("etcd-benchmark", "go.etcd.io/etcd/v3", &go.etcd_benchmark),
            ("helm", "helm.sh/helm/v4", &go.helm),
            ("vcluster", "github.com/loft-sh/vcluster", &go.vcluster),
            ("coredns", "github.com/coredns/coredns", &go.coredns),
            ("addons", "github.com/flannel-io/flannel", &go.flannel),
            ("addons", "github.com/cloudnativelabs/kube-router/v2", &go.kube_router),
            (
                "addons",
                "github.com/rancher/local-path-provisioner",
                &go.local_path_provisioner,
            ),
            ("addons", "go.universe.tf/metallb", &go.metallb),
            ("addons", "sigs.k8s.io/metrics-server", &go.metrics_server),
            ("gpu", "sigs.k8s.io/kueue", &go.kueue),
            ("gpu", "github.com/ray-project/kuberay/ray-operator", &go.kuberay),
            ("gpu", "sigs.k8s.io/custom-metrics-apiserver", &go.custom_metrics),
            ("conformance", "k8s.io/kubernetes", &go.conformance),
            (
                "fake-gcs-server",
                "github.com/fsouza/fake-gcs-server",
                &go.fake_gcs_server,
            ),
            ("otelcol", "go.opentelemetry.io/collector/otelcol", &go.otelcol),
            ("govulncheck", "golang.org/x/vuln", &go.govulncheck),
        ] {
            let text = go_mod(dir);
            let words = Vec::from_iter(text.split_whitespace());
            let pinned = words.windows(2).any(|pair| pair == [module, &format!("v{version}")]);
            assert!(pinned, "{dir}/go.mod does not pin {module} v{version}");
        }
        // The libraries of Kubernetes 1.x.y are published as v0.x.y.
        let libraries = go.kubernetes.replacen("1.", "v0.", 1);
        let kube = go_mod("kube");
        let replacements = Vec::from_iter(kube.lines().filter(|line| line.contains(" => ")));
        assert!(replacements.len() > 30);
        assert!(replacements.iter().all(|line| line.ends_with(&libraries)));
    }
}

//! The installation of the tests that need a connected Kubernetes cluster.
//!
//! Starting a cluster is slow, so tests attach to an installation that is already running: the one that
//! `cargo xtask e2e vcluster` starts for the whole suite, or one of `cargo xtask up --with-kubernetes`. A test uses
//! names of its own, and removes its objects with [`Installation::defer`].

use super::{Installation, Ownership};
use crate::kube_cluster::KubeCluster;
use anyhow::{Context as _, Result};
use std::path::PathBuf;

/// Name of the shared cluster, and of its kubeconfig context.
pub const CLUSTER: &str = "prod-us";
/// Region of the shared cluster.
pub const REGION: &str = "us";
/// URL at which pods read [`Installation::charts_dir`].
pub const CHART_REPOSITORY: &str = "http://charts.hanse.test";
/// Version of the vCluster chart.
pub const CHART_VERSION: &str = "0.36.1";
/// A later version, which has the same chart and images.
pub const NEXT_CHART_VERSION: &str = "0.36.2";
/// An image with a shell, which every cluster has.
pub const BUSYBOX: &str = "localhost/busybox:local";

/// What one project may store in the cluster, in MiB. The default would take half an hour to fill.
pub const PROJECT_MIB: u32 = 48;
/// Environment variable with the home directory of the installation.
const HOME_VARIABLE: &str = "HANSE_TEST_HOME";

impl Installation {
    /// Logs in as the administrator of the installation with a connected cluster, and adds the context [`CLUSTER`].
    /// Connects that cluster if no earlier test has. Scripts can also use `helm` and `vcluster`.
    ///
    /// # Errors
    ///
    /// Returns an error if the installation is not running, or if the cluster cannot be connected.
    pub fn attach() -> Result<Self> {
        let home = std::env::var_os(HOME_VARIABLE).map(PathBuf::from);
        let home = home.context(format!(
            "{HOME_VARIABLE} is not set; run this through `cargo xtask e2e vcluster`"
        ))?;

        let admin = Self::log_in_as_admin(&std::env::temp_dir(), &home, Ownership::Guest)?;
        admin.add_tools(&["helm", "vcluster"])?;
        admin.cluster().add_context(CLUSTER, &admin.kubeconfig())?;

        admin.run(&format!(
            "kubectl get cluster {CLUSTER} -o jsonpath={{.status.runtime}} | grep helm ||
               hanse cluster add {CLUSTER} --kube-context {CLUSTER} --region {REGION} \
                 --set limits.project_mib={PROJECT_MIB}"
        ))?;
        Ok(admin)
    }

    /// Returns the directory of the chart repository, which scripts know as `$CHARTS`.
    pub fn charts_dir(&self) -> PathBuf {
        self.home.join("kubernetes/charts")
    }

    /// Returns the shared cluster.
    pub fn cluster(&self) -> KubeCluster {
        KubeCluster::attach(self.home.join("kubernetes/clusters").join(CLUSTER))
    }

    /// Starts another cluster with the same images and charts, and adds a context for it. It is not connected.
    ///
    /// # Errors
    ///
    /// Returns an error if the cluster does not start.
    pub fn start_cluster(&self, context: &str) -> Result<KubeCluster> {
        let cluster = KubeCluster::start_with_packages(&self.home.join("kubernetes"))?;
        cluster.add_context(context, &self.kubeconfig())?;
        Ok(cluster)
    }
}

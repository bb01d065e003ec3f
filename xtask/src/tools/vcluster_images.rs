//! Builds the images and the chart repository with which a cluster that has no image registry runs vCluster.

use std::path::PathBuf;
use std::process::Command;

use anyhow::Result;

use super::versions::Versions;
use super::{cache, go, kubernetes, local_node, programs};
use crate::cargo;

const BUILDER: &str = "deploy/local-cluster/vcluster.sh";
const FILES: [&str; 2] = ["images/vcluster.tar", "charts/index.yaml"];

/// Returns the Kubernetes versions that have an image, newest first.
pub(crate) fn kubernetes_versions() -> Result<Vec<String>> {
    Ok(Versions::read()?.prebuilt.kubernetes)
}

/// Returns a directory that contains `images` and `charts`.
pub(crate) fn ensure() -> Result<PathBuf> {
    let versions = Versions::read()?;
    let mut inputs = vec![programs::vcluster_syncer()?, programs::etcd()?, programs::helm()?];
    for version in &kubernetes_versions()? {
        inputs.push(kubernetes::ensure_version(version)?.join("bin"));
    }

    let parent = cache::root()?.join("vcluster");
    let key = local_node::cache_key(BUILDER, &inputs)?;
    cache::ensure("vCluster images", &parent, &key, &FILES, |step, out| {
        let source = go::module_dir("vcluster", "github.com/loft-sh/vcluster")?;
        let mut build = Command::new(cargo::root().join(BUILDER));
        step.run(build.arg(out).arg(&versions.go.vcluster).arg(source).args(&inputs))
    })
}

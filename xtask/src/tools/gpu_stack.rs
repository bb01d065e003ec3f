//! Builds Kueue, a stand-in for NVIDIA's device plugin and exporter, and their images for local nodes.

use std::path::PathBuf;
use std::process::Command;

use anyhow::Result;

use super::programs::from_go;
use super::versions::Versions;
use super::{ai_conformance, cache, go, local_node};
use crate::cargo;

const BUILDER: &str = "e2e/tests/it/e2e_gpu/images.sh";

/// Builds the device plugin and exporter of fake GPUs.
pub(crate) fn fake_gpu() -> Result<PathBuf> {
    let source = local_node::cache_key("deploy/kube-tools/gpu/fake-gpu/main.go", &Versions::read()?.go.kueue)?;
    from_go("fake-gpu", &source, "gpu", "./fake-gpu", "")
}

/// Installs the files of the nodes, and points `local-node/gpu` in the cache at them.
pub(crate) fn ensure() -> Result<()> {
    let version = Versions::read()?.go.kueue;
    let inputs = [
        local_node::ensure_with_addons()?,
        fake_gpu()?,
        from_go("kueue", &version, "gpu", "sigs.k8s.io/kueue/cmd/kueue", "")?,
    ];

    let parent = cache::root()?.join("local-node");
    let key = local_node::cache_key(BUILDER, &inputs)?;
    let dir = cache::ensure("GPU images", &parent, &key, &["cpu/images/kueue.tar"], |step, out| {
        let chart = go::module_dir("gpu", "sigs.k8s.io/kueue")?.join("charts/kueue");
        let mut build = Command::new(cargo::root().join(BUILDER));
        step.run(build.arg(out).args(&inputs).arg(&version).arg(chart))
    })?;

    cache::relink(&parent.join("gpu"), &dir)?;
    ai_conformance::ensure(&dir)
}

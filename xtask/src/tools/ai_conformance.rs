//! Builds the images of KubeRay, Ray, Traefik, Prometheus and a metrics adapter, for `docs/conformance/ai.md`.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context, Result};

use super::go::Optimization;
use super::versions::{Versions, modules_dir};
use super::{cache, conda, go, local_node, programs};
use crate::cargo;

const BUILDER: &str = "deploy/conformance/ai/images.sh";
const KUBERAY: &str = "github.com/ray-project/kuberay/ray-operator";

/// Adds the images to those of the nodes in `gpu_tools`, and points `local-node/ai` in the cache at the result.
pub(super) fn ensure(gpu_tools: &Path) -> Result<()> {
    let versions = Versions::read()?;
    let adapter = &versions.go.custom_metrics;
    let inputs = [
        gpu_tools.to_owned(),
        kuberay(&format!("{}-r{}", versions.go.kuberay, versions.go.recipe))?,
        programs::from_go("metrics-adapter", adapter, "gpu", "./metrics-adapter", "")?,
        go::module_dir("gpu", KUBERAY)?,
        // KubeRay is built with this module.
        go::module_dir("gpu", "sigs.k8s.io/gateway-api")?,
    ];
    let packages = [
        format!("ray-default={}", versions.prebuilt.ray),
        format!("traefik={}", versions.prebuilt.traefik),
        format!("prometheus={}", versions.prebuilt.prometheus),
    ];

    let parent = cache::root()?.join("local-node");
    let key = local_node::cache_key(BUILDER, &(&inputs, &packages))?;
    let dir = cache::ensure("AI images", &parent, &key, &["images/ray.tar"], |step, out| {
        conda::install(step, out, &packages, &[])?;
        step.run(Command::new(cargo::root().join(BUILDER)).arg(out).args(&inputs))
    })?;
    cache::relink(&parent.join("ai"), &dir)
}

/// Installs KubeRay's operator. It needs an older controller-runtime than Kueue, and shares all other packages.
fn kuberay(version: &str) -> Result<PathBuf> {
    programs::ensure("kuberay", version, |step, out| {
        for file in ["go.mod", "go.sum"] {
            fs::copy(modules_dir().join("gpu").join(file), out.join(file)).with_context(|| format!("copy {file}"))?;
        }
        let replace = "-replace=sigs.k8s.io/controller-runtime=sigs.k8s.io/controller-runtime@v0.22.4";
        step.run(go::command("gpu")?.current_dir(out).args(["mod", "edit", replace]))?;
        step.run(go::build("gpu", KUBERAY, Optimization::Off, "", &out.join("bin/kuberay"))?.current_dir(out))
    })
}

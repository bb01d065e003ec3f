//! Builds the images with which nodes that reach no image registry run Kubernetes' conformance tests.

use std::path::PathBuf;
use std::process::Command;

use anyhow::Result;

use super::{cache, go, local_node, programs};
use crate::cargo;

const BUILDER: &str = "deploy/conformance/images.sh";

/// Returns a directory of OCI archives.
pub(crate) fn ensure() -> Result<PathBuf> {
    let inputs = [
        programs::kubernetes_suite()?,
        programs::conformance_workload("agnhost", "k8s.io/kubernetes/test/images/agnhost")?,
        programs::conformance_workload("nonewprivs", "k8s.io/kubernetes/test/images/nonewprivs")?,
        programs::conformance_workload("sample-apiserver", "k8s.io/sample-apiserver")?,
        programs::etcd()?,
    ];
    let parent = cache::root()?.join("conformance");
    let key = local_node::cache_key(BUILDER, &inputs)?;
    let dir = cache::ensure("test images", &parent, &key, &["images/agnhost.tar"], |step, out| {
        let source = go::module_dir("conformance", "k8s.io/kubernetes")?;
        let mut build = Command::new(cargo::root().join(BUILDER));
        step.run(build.arg(out).arg(source).args(&inputs))
    })?;
    Ok(dir.join("images"))
}

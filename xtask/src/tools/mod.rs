//! Installs third-party programs and libraries into the user's cache.
//!
//! A program comes prebuilt from conda-forge if a conda client is on `PATH`, and is built from pinned sources
//! otherwise. `docs/BUILDING.md` describes the layout of the cache.

use anyhow::Result;

mod ai_conformance;
pub(crate) mod cache;
mod conda;
pub(crate) mod conformance_images;
pub(crate) mod go;
pub(crate) mod gpu_stack;
pub(crate) mod integrations;
pub(crate) mod kubernetes;
pub(crate) mod local_node;
pub(crate) mod node;
pub(crate) mod npm;
pub(crate) mod packages;
pub(crate) mod programs;
pub(crate) mod rocksdb;
pub(crate) mod vcluster_images;
mod versions;

/// Installs what Cargo needs to build the workspace.
pub(crate) fn ensure_build_dependencies() -> Result<()> {
    packages::install_build_packages()?;
    rocksdb::ensure()
}

/// Installs a browser, and the programs that a local installation runs.
pub(crate) fn ensure_browser_test_tools() -> Result<()> {
    packages::install_test_packages()?;
    kubernetes::ensure_all().map(drop)
}

/// Installs the programs that `cargo xtask test` runs.
pub(crate) fn ensure_test_tools() -> Result<()> {
    // Downloads come first, because the Go compiler may have to wait for an idle core.
    packages::install_test_packages()?;
    programs::helm()?;
    programs::tofu()?;
    programs::prometheus()?;
    npm::oidc_provider()?;

    kubernetes::ensure_all()?;
    programs::etcd()?;
    programs::etcdctl()?;
    programs::etcdutl()?;
    programs::gotemplate()?;
    programs::kubevirt_crds()?;
    programs::kms_plugin()?;
    Ok(())
}

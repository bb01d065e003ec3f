//! Installs what a real node in local namespaces needs: containerd, runc, CNI plugins, the kubelet and images.

use std::fs;
use std::hash::{DefaultHasher, Hash, Hasher};
use std::path::PathBuf;
use std::process::Command;

use anyhow::{Context, Result};

use super::{cache, kubernetes, packages, programs};
use crate::cargo;

const INSTALLER: &str = "deploy/examples/nodes/local/install.sh";
const ADDONS: &str = "deploy/examples/nodes/local/addons.sh";
const CONTROL_PLANE: &str = "deploy/local-cluster/control-plane.sh";
/// Functions that the scripts which build images share.
const LIBRARY: &str = "deploy/examples/nodes/local/oci.sh";
const FILES: [&str; 3] = ["bin/kubelet", "bin/containerd", "images/kube-proxy.tar"];

/// Installs the files for all Kubernetes versions, and points `local-node/current` in the cache at them.
pub(crate) fn ensure() -> Result<PathBuf> {
    let control_plane = kubernetes::ensure_default()?.context("HANSE_KUBE_TOOLS must name a directory")?;
    let kubernetes = kubernetes::ensure_node_programs(&control_plane)?;

    let older = kubernetes::ensure_older()?.into_iter().map(|dir| dir.join("env/bin"));
    let kubernetes = std::env::join_paths([kubernetes].into_iter().chain(older))?;

    let installer = cargo::root().join(INSTALLER);
    let probe = programs::node_probe()?;
    let parent = cache::root()?.join("local-node");
    let key = cache_key(INSTALLER, &(&kubernetes, &probe))?;
    let dir = cache::ensure("local node", &parent, &key, &FILES, |step, out| {
        step.report("unpacking Debian packages and building images");
        let installed = step.run(Command::new(&installer).arg(out).arg(&kubernetes).arg(&probe));
        installed.context("install the programs of a node; this needs apt-get, after `apt-get update`")
    })?;
    cache::relink(&parent.join("current"), &dir)?;
    Ok(dir)
}

/// Returns a directory like that of [`ensure`], which also has the default images of all add-ons. Points
/// `local-node/addons` in the cache at it.
pub(crate) fn ensure_with_addons() -> Result<PathBuf> {
    let tools = ensure()?;
    let addons = programs::addons()?;

    let parent = cache::root()?.join("local-node");
    let key = cache_key(ADDONS, &(&tools, &addons))?;
    let dir = cache::ensure("add-on images", &parent, &key, &FILES, |step, out| {
        let mut build = Command::new(cargo::root().join(ADDONS));
        build.arg(out).arg(&tools);
        for (program, version) in &addons {
            build.arg(program).arg(version);
        }
        step.run(&mut build)
    })?;
    cache::relink(&parent.join("addons"), &dir)?;
    Ok(dir)
}

/// Builds the images of the `pod` runtime, and points `local-node/control-plane` in the cache at their directory.
pub(crate) fn ensure_control_plane() -> Result<PathBuf> {
    let mut versions = kubernetes::ensure_older()?;
    versions.extend(kubernetes::ensure_default()?);

    let parent = cache::root()?.join("local-node");
    let key = cache_key(CONTROL_PLANE, &versions)?;
    let dir = cache::ensure("control plane images", &parent, &key, &["busybox"], |step, out| {
        let mut build = Command::new(cargo::root().join(CONTROL_PLANE));
        step.run(build.arg(out).args(versions.iter().map(|dir| dir.join("bin"))))
    })?;
    cache::relink(&parent.join("control-plane"), &dir)?;
    Ok(dir)
}

/// Installs a minimal Debian with only what the join script needs, and points `local-node/stock` in the cache at it.
pub(crate) fn ensure_stock_os() -> Result<()> {
    const RELEASE: &str = "bookworm";
    const PACKAGES: &str = "systemd,curl,ca-certificates,iptables";

    let parent = cache::root()?.join("local-node");
    let key = format!("{RELEASE}-{PACKAGES}");
    packages::install_debootstrap()?;
    let dir = cache::ensure("stock OS", &parent, &key, &["root/usr/bin/curl"], |step, out| {
        // An interrupted debootstrap would leave its mounts behind.
        let mut command = Command::new("unshare");
        command.args(["--mount", "/usr/sbin/debootstrap", "--variant=minbase"]);
        step.run(
            command
                .arg(format!("--include={PACKAGES}"))
                .arg(RELEASE)
                .arg(out.join("root")),
        )
    })?;
    cache::relink(&parent.join("stock"), &dir)
}

/// Returns a key that changes with a script that builds images, and with its arguments.
pub(super) fn cache_key(script: &str, arguments: &impl Hash) -> Result<String> {
    let read = |file| fs::read(cargo::root().join(file)).with_context(|| format!("read {file}"));
    let mut inputs = DefaultHasher::new();
    (read(script)?, read(LIBRARY)?, arguments).hash(&mut inputs);
    Ok(format!("{:016x}", inputs.finish()))
}

//! Installs single programs for checks, tests and benchmarks.
//!
//! Each function returns the program's path. The program is also linked into `tools/bin` in the cache, where
//! `hanse-testkit` finds it.

use std::fs;
use std::path::{Path, PathBuf};

use anyhow::{Context, Result};

use super::go::Optimization;
use super::versions::Versions;
use super::{cache, conda, go, kubernetes, packages};
use crate::cargo;
use crate::progress;
use crate::step::Step;

pub(crate) fn etcd() -> Result<PathBuf> {
    let version = Versions::read()?.go.etcd;
    from_go("etcd", &version, "etcd", "go.etcd.io/etcd/server/v3", "")
}

pub(crate) fn etcdctl() -> Result<PathBuf> {
    let version = Versions::read()?.go.etcd;
    from_go("etcdctl", &version, "etcd", "go.etcd.io/etcd/etcdctl/v3", "")
}

pub(crate) fn etcdutl() -> Result<PathBuf> {
    let version = Versions::read()?.go.etcd;
    from_go("etcdutl", &version, "etcd-suite", "go.etcd.io/etcd/etcdutl/v3", "")
}

/// Installs etcd's `benchmark` tool as `etcd-benchmark`.
pub(crate) fn etcd_benchmark() -> Result<PathBuf> {
    let version = Versions::read()?.go.etcd_benchmark;
    from_go(
        "etcd-benchmark",
        &version,
        "etcd-benchmark",
        "go.etcd.io/etcd/v3/tools/benchmark",
        "",
    )
}

/// Installs the test binary of etcd's end-to-end suite.
pub(crate) fn etcd_suite() -> Result<PathBuf> {
    ensure("etcd-suite", &Versions::read()?.go.etcd, |step, out| {
        let mut build = go::command("etcd-suite")?;
        build
            .args(["test", "-tags=e2e", "-c", "-o"])
            .arg(out.join("bin/etcd-suite"));
        step.run(build.arg("go.etcd.io/etcd/tests/v3/common"))
    })
}

/// Installs the test binary of Kubernetes' end-to-end suite, which includes the conformance tests.
pub(crate) fn kubernetes_suite() -> Result<PathBuf> {
    let version = Versions::read()?.go.conformance;
    ensure("kubernetes-suite", &version, |step, out| {
        step.report("building");
        let flags = kubernetes::version_flags(&version)?;
        let out = out.join("bin/kubernetes-suite");
        step.run(&mut go::build_tests(
            "conformance",
            "k8s.io/kubernetes/test/e2e",
            &flags,
            &out,
        )?)
    })
}

/// Installs a program that the conformance tests run in pods.
pub(super) fn conformance_workload(name: &'static str, package: &str) -> Result<PathBuf> {
    from_go(name, &Versions::read()?.go.conformance, "conformance", package, "")
}

/// Installs the programs of a tenant cluster's add-ons, and returns each with its version.
pub(super) fn addons() -> Result<Vec<(PathBuf, String)>> {
    let go = Versions::read()?.go;
    let mut programs = vec![
        (from_go("coredns", &go.coredns, "coredns", ".", "")?, go.coredns),
        (flanneld(&format!("{}-r{}", go.flannel, go.recipe))?, go.flannel),
    ];

    let mut add = |name: &'static str, version: &str, package: &str| -> Result<()> {
        programs.push((from_go(name, version, "addons", package, "")?, version.to_owned()));
        Ok(())
    };
    add(
        "kube-router",
        &go.kube_router,
        "github.com/cloudnativelabs/kube-router/v2/cmd/kube-router",
    )?;
    add(
        "local-path-provisioner",
        &go.local_path_provisioner,
        "github.com/rancher/local-path-provisioner",
    )?;
    add("metallb-controller", &go.metallb, "go.universe.tf/metallb/controller")?;
    add("metallb-speaker", &go.metallb, "go.universe.tf/metallb/speaker")?;
    add(
        "metrics-server",
        &go.metrics_server,
        "sigs.k8s.io/metrics-server/cmd/metrics-server",
    )?;
    Ok(programs)
}

/// Installs Flannel without two backends that Hanse does not use. One needs a cloud's SDK, and the other cgo.
fn flanneld(version: &str) -> Result<PathBuf> {
    ensure("flanneld", version, |step, out| {
        let source = go::module_dir("addons", "github.com/flannel-io/flannel")?.join("main.go");
        let source = fs::read_to_string(source).context("read Flannel's main.go")?;
        let is_used = |line: &&str| !line.contains("/backend/tencentvpc") && !line.contains("/backend/udp");
        let main = out.join("main.go");
        let program = out.join("bin/flanneld");
        fs::write(&main, Vec::from_iter(source.lines().filter(is_used)).join("\n")).context("write main.go")?;
        let main = main.to_string_lossy();
        step.run(&mut go::build("addons", &main, Optimization::Off, "", &program)?)
    })
}

/// Installs the mock CSI driver for the tests of real nodes.
pub(crate) fn csi_mock() -> Result<PathBuf> {
    conformance_workload("csi-mock", "./csi-mock")
}

/// Installs a small program that runs a client-go informer and prints its events.
pub(crate) fn informer() -> Result<PathBuf> {
    from_go("informer", &Versions::read()?.go.kubernetes, "kube", "./informer", "")
}

/// Installs the program of the pods in the tests of real nodes.
pub(super) fn node_probe() -> Result<PathBuf> {
    from_go("node-probe", &Versions::read()?.go.kubernetes, "kube", "./probe", "")
}

/// Installs a small program that renders templates with Go's `text/template` and the Sprig version that Helm uses.
pub(crate) fn gotemplate() -> Result<PathBuf> {
    from_go("gotemplate", &Versions::read()?.go.helm, "helm", "./gotemplate", "")
}

/// Installs a small program that derives custom resource definitions from KubeVirt's Go types.
pub(super) fn kubevirt_crds() -> Result<PathBuf> {
    let version = Versions::read()?.go.kubevirt;
    from_go("kubevirt-crds", &version, "kube", "./kubevirt-crds", "")
}

/// Installs a KMS v2 plugin for tests, which is built on Kubernetes' library for plugins.
pub(super) fn kms_plugin() -> Result<PathBuf> {
    let version = Versions::read()?.go.kubernetes;
    from_go("kms-plugin", &version, "kube", "./kms-plugin", "")
}

pub(crate) fn vcluster() -> Result<PathBuf> {
    let version = Versions::read()?.go.vcluster;
    // Without this flag the CLI reports version 0.0.1 and asks for an upgrade on every run.
    let flags = format!("-X main.version={version}");
    from_go(
        "vcluster",
        &version,
        "vcluster",
        "github.com/loft-sh/vcluster/cmd/vclusterctl",
        &flags,
    )
}

/// Installs the control plane of the open-source vCluster.
pub(super) fn vcluster_syncer() -> Result<PathBuf> {
    let version = Versions::read()?.go.vcluster;
    let flags = format!("-X github.com/loft-sh/vcluster/pkg/telemetry.SyncerVersion={version}");
    let package = "github.com/loft-sh/vcluster/cmd/vcluster";
    from_go("vcluster-syncer", &version, "vcluster", package, &flags)
}

pub(crate) fn helm() -> Result<PathBuf> {
    let Versions { prebuilt, go, .. } = Versions::read()?;
    prebuilt_or("helm", "kubernetes-helm", &prebuilt.helm, || {
        let flags = format!("-X helm.sh/helm/v4/internal/version.version=v{}", go.helm);
        from_go("helm", &go.helm, "helm", "helm.sh/helm/v4/cmd/helm", &flags)
    })
}

/// Installs OpenTofu. Without a conda client, it uses the `tofu` on `PATH`.
pub(crate) fn tofu() -> Result<PathBuf> {
    if conda::client().is_none() {
        return packages::on_path("tofu").context("install OpenTofu, or micromamba so that xtask can install it");
    }
    let version = Versions::read()?.prebuilt.opentofu;
    let packages = [format!("opentofu={version}")];
    ensure("tofu", &version, |step, out| {
        conda::install(step, out, &packages, &["tofu"])
    })
}

/// Installs Traefik, the ingress controller of the tests. It needs a conda client.
pub(crate) fn traefik() -> Result<PathBuf> {
    let version = Versions::read()?.prebuilt.traefik;
    let packages = [format!("traefik={version}")];
    ensure("traefik", &version, |step, out| {
        conda::install(step, out, &packages, &["traefik"])
    })
}

/// Installs Prometheus and promtool, unless both are on `PATH`. They come from the distribution, because conda-forge
/// has no promtool.
pub(crate) fn prometheus() -> Result<PathBuf> {
    if let Some(program) = packages::on_path("promtool").and(packages::on_path("prometheus")) {
        return Ok(program);
    }

    let program = ensure("prometheus", "debian", |step, out| {
        packages::unpack(step, "prometheus", out)?;
        // It has its own package since Debian 13.
        if !out.join("usr/bin/promtool").is_file() {
            packages::unpack(step, "promtool", out)?;
        }
        cache::relink(&out.join("bin"), Path::new("usr/bin"))
    });
    let program = program.context("install Prometheus; without apt-get, put prometheus and promtool on PATH")?;

    let link = cache::root()?.join("tools/bin/promtool");
    cache::relink(&link, &program.with_file_name("promtool"))?;
    Ok(program)
}

/// Installs SeaweedFS, an S3 server. Without a conda client, it uses the `weed` on `PATH`.
pub(crate) fn seaweedfs() -> Result<PathBuf> {
    if conda::client().is_none() {
        return packages::on_path("weed").context("install SeaweedFS, or micromamba so that xtask can install it");
    }
    let version = Versions::read()?.prebuilt.seaweedfs;
    let packages = [format!("seaweedfs={version}")];
    ensure("weed", &version, |step, out| {
        conda::install(step, out, &packages, &["weed"])
    })
}

/// Installs an emulator of Google Cloud Storage.
pub(crate) fn fake_gcs_server() -> Result<PathBuf> {
    let version = Versions::read()?.go.fake_gcs_server;
    from_go("fake-gcs-server", &version, "fake-gcs-server", ".", "")
}

/// Installs an OpenTelemetry Collector that receives OTLP and writes files.
pub(crate) fn otelcol() -> Result<PathBuf> {
    from_go("otelcol", &Versions::read()?.go.otelcol, "otelcol", ".", "")
}

pub(crate) fn govulncheck() -> Result<PathBuf> {
    let version = Versions::read()?.go.govulncheck;
    let package = "golang.org/x/vuln/cmd/govulncheck";
    from_go("govulncheck", &version, "govulncheck", package, "")
}

pub(crate) fn cargo_deny() -> Result<PathBuf> {
    from_crate("cargo-deny", &Versions::read()?.cargo.deny)
}

pub(crate) fn cargo_nextest() -> Result<PathBuf> {
    from_crate("cargo-nextest", &Versions::read()?.cargo.nextest)
}

pub(crate) fn mdbook() -> Result<PathBuf> {
    from_crate("mdbook", &Versions::read()?.cargo.mdbook)
}

fn from_crate(name: &'static str, version: &str) -> Result<PathBuf> {
    prebuilt_or(name, name, version, || {
        ensure(name, version, |step, out| {
            step.report("building with cargo install");
            let mut install = cargo::command();
            install
                .args(["install", name, "--locked", "--version", version, "--root"])
                .arg(out);
            // Outside the checkout, so that its Cargo configuration does not apply.
            step.run(install.current_dir(out).env_remove("CARGO_TARGET_DIR"))
        })
    })
}

/// Installs the conda-forge `package`. Calls `build` instead if there is no conda client or the download fails.
fn prebuilt_or(
    name: &'static str,
    package: &str,
    version: &str,
    build: impl FnOnce() -> Result<PathBuf>,
) -> Result<PathBuf> {
    if conda::client().is_none() {
        return build();
    }
    let packages = [format!("{package}={version}")];
    ensure(name, version, |step, out| conda::install(step, out, &packages, &[name])).or_else(|error| {
        progress::print(&format!(
            "{name}: no prebuilt package, building from source instead: {error:#}"
        ));
        build()
    })
}

pub(super) fn from_go(
    name: &'static str,
    version: &str,
    module: &str,
    package: &str,
    linker_flags: &str,
) -> Result<PathBuf> {
    let version = format!("{version}-r{}", Versions::read()?.go.recipe);
    // etcd is the peer of benchmarks, and the vCluster control plane is under load in tests.
    let is_hot = module.starts_with("etcd") || module == "vcluster";
    let optimization = if is_hot { Optimization::On } else { Optimization::Off };
    ensure(name, &version, |step, out| {
        step.report(&format!("building from {package}"));
        step.run(&mut go::build(
            module,
            package,
            optimization,
            linker_flags,
            &out.join("bin").join(name),
        )?)
    })
}

/// Returns the cached program, or calls `install` to create `bin/<name>` in the given directory.
pub(super) fn ensure(
    name: &'static str,
    version: &str,
    install: impl FnOnce(&Step, &Path) -> Result<()>,
) -> Result<PathBuf> {
    let tools = cache::root()?.join("tools");
    let program = format!("bin/{name}");
    let dir = cache::ensure(name, &tools, &format!("{name}-{version}"), &[&program], install)?;
    fs::create_dir_all(tools.join("bin")).with_context(|| format!("create {}/bin", tools.display()))?;
    cache::relink(&tools.join(&program), &dir.join(&program))?;
    Ok(dir.join(program))
}

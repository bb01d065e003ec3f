//! Installs the programs of `cargo xtask e2e integrations` and `cargo xtask e2e clouds`.

use std::fs;
use std::path::Path;
use std::process::Command;

use anyhow::{Context, Result};

use super::versions::Versions;
use super::{cache, conda, packages, programs};
use crate::step::Step;

const KUBERNETES_PROVIDER: &str = "terraform-provider-kubernetes";

/// Installs Argo CD, Redis, Vault, OpenTofu's Kubernetes provider and Keycloak.
pub(crate) fn ensure() -> Result<()> {
    let versions = Versions::read()?;
    let prebuilt = &versions.prebuilt;
    for (name, package, version) in [
        ("argocd", "argocd-cli", &prebuilt.argocd),
        ("redis-server", "redis-server", &prebuilt.redis),
        ("vault", "vault", &prebuilt.vault),
    ] {
        programs::ensure(name, version, |step, out| {
            conda::install(step, out, &[format!("{package}={version}")], &[name])
        })?;
    }

    ensure_provider(KUBERNETES_PROVIDER, &prebuilt.kubernetes_provider)?;
    let key = format!("{}-java{}", versions.maven.keycloak, prebuilt.java);
    programs::ensure("kc.sh", &key, |step, out| install_keycloak(step, out, &versions)).map(drop)
}

/// Installs moto, and OpenTofu's providers for AWS and Kubernetes.
pub(crate) fn ensure_clouds() -> Result<()> {
    let prebuilt = Versions::read()?.prebuilt;
    ensure_provider(KUBERNETES_PROVIDER, &prebuilt.kubernetes_provider)?;
    ensure_provider("terraform-provider-aws", &prebuilt.aws_provider)?;
    // The package's own scripts stop working when its directory is renamed.
    let install = |step: &Step, out: &Path| {
        conda::install(step, out, &[format!("moto={}", prebuilt.moto)], &[])?;
        cache::relink(&out.join("bin/moto-python"), Path::new("../env/bin/python"))
    };
    programs::ensure("moto-python", &prebuilt.moto, install).map(drop)
}

fn ensure_provider(name: &'static str, version: &str) -> Result<()> {
    programs::ensure(name, version, |step, out| install_provider(step, out, name, version)).map(drop)
}

fn install_provider(step: &Step, out: &Path, name: &str, version: &str) -> Result<()> {
    conda::install(step, out, &[format!("{name}={version}")], &[])?;
    // The package has the layout of a provider mirror: HOST/NAMESPACE/TYPE/VERSION/PLATFORM/PROGRAM.
    let mut path = out.join("env/plugins");
    while path.is_dir() {
        let first = fs::read_dir(&path).context("read the provider's package")?.next();
        path = first.with_context(|| format!("{} is empty", path.display()))??.path();
    }
    cache::relink(
        &out.join("bin").join(name),
        &Path::new("..").join(path.strip_prefix(out)?),
    )
}

/// Unpacks Keycloak into `out/keycloak`, next to its Java in `out/env`, and builds it for an in-memory database.
fn install_keycloak(step: &Step, out: &Path, versions: &Versions) -> Result<()> {
    let Versions { prebuilt, maven, .. } = versions;
    let packages = [
        format!("openjdk={}", prebuilt.java),
        format!("maven={}", prebuilt.maven),
    ];
    conda::install(step, out, &packages, &[])?;

    let command = |program: &str| {
        let mut command = Command::new(out.join(program));
        command.env("JAVA_HOME", out.join("env/lib/jvm"));
        command
    };

    let plugin = &maven.dependency_plugin;
    let version = &maven.keycloak;
    step.report(&format!("downloading Keycloak {version} with Maven"));
    // The machine's own Maven knows its mirrors and certificate authorities.
    let mut download = packages::on_path("mvn").map_or_else(|| command("env/bin/mvn"), Command::new);
    step.run(download.current_dir(out).args([
        "--batch-mode",
        "--strict-checksums",
        "-Dmaven.repo.local=download",
        &format!("org.apache.maven.plugins:maven-dependency-plugin:{plugin}:copy"),
        &format!("-Dartifact=org.keycloak:keycloak-quarkus-dist:{version}:tar.gz"),
        "-DoutputDirectory=download",
    ]))?;

    let archive = format!("download/keycloak-quarkus-dist-{version}.tar.gz");
    step.run(Command::new("tar").current_dir(out).args(["-xzf", &archive]))?;
    cache::remove_dir(&out.join("download"))?;
    fs::rename(out.join(format!("keycloak-{version}")), out.join("keycloak")).context("rename Keycloak's directory")?;

    step.report("building Keycloak's configuration");
    step.run(command("keycloak/bin/kc.sh").args(["build", "--db=dev-mem"]))?;
    cache::relink(&out.join("bin/kc.sh"), Path::new("../keycloak/bin/kc.sh"))
}

//! Installs the programs of a tenant control plane: Kubernetes, and kwok for simulated nodes.
//!
//! Each Kubernetes version has its own directory under `kube-tools` in the cache, with `bin/` and `kwok-stages/`. The
//! link `kube-tools/current` points at the default version. Agents offer all of them.

use std::fs;
use std::path::{Path, PathBuf};

use anyhow::{Context, Result, bail, ensure};

use super::go::Optimization;
use super::packages::on_path;
use super::versions::Versions;
use super::{cache, conda, go};
use crate::progress;
use crate::step::Step;

/// Environment variable that names a directory to use instead of the cache, or contains the word `PATH`.
const OVERRIDE_VARIABLE: &str = "HANSE_KUBE_TOOLS";
const KUBERNETES_PROGRAMS: [&str; 4] = ["kube-apiserver", "kube-controller-manager", "kube-scheduler", "kubectl"];
const NODE_PROGRAMS: [&str; 2] = ["kubelet", "kube-proxy"];
/// Binary built from `deploy/kube-tools/kube`. It acts as the Kubernetes program by whose name it is called.
const MULTICALL_BINARY: &str = "kube-multicall";
/// kwok's stage files, which define how simulated nodes and pods behave, as directory and file name in its module.
const KWOK_STAGES: [(&str, &str); 5] = [
    ("node/fast", "node-initialize.yaml"),
    ("node/heartbeat-with-lease", "node-heartbeat-with-lease.yaml"),
    ("pod/fast", "pod-ready.yaml"),
    ("pod/fast", "pod-complete.yaml"),
    ("pod/fast", "pod-delete.yaml"),
];

/// Installs the default Kubernetes version and points `current` at it.
///
/// Returns the directory, or `None` if `HANSE_KUBE_TOOLS` selects the programs on `PATH`.
pub(crate) fn ensure_default() -> Result<Option<PathBuf>> {
    if let Some(choice) = std::env::var_os(OVERRIDE_VARIABLE).filter(|value| !value.is_empty()) {
        return check_override(Path::new(&choice));
    }

    let versions = Versions::read()?;
    let from_source = || install(&versions, &versions.go.kubernetes);
    let dir = match versions.prebuilt.kubernetes.first() {
        Some(newest) if conda::client().is_some() => install(&versions, newest).or_else(|error| {
            progress::print(&format!(
                "Kubernetes: no prebuilt package, building from source instead: {error:#}"
            ));
            from_source()
        })?,
        _ => from_source()?,
    };

    cache::relink(&dir.with_file_name("current"), &dir)?;
    Ok(Some(dir))
}

/// Installs the default version like [`ensure_default`], and the older prebuilt versions beside it, so that tenant
/// clusters can be upgraded. A failure to install an older version is only reported.
pub(crate) fn ensure_all() -> Result<Option<PathBuf>> {
    let default = ensure_default()?;
    ensure_older()?;
    Ok(default)
}

/// Installs the older prebuilt versions that are available, and returns their directories.
pub(super) fn ensure_older() -> Result<Vec<PathBuf>> {
    let mut dirs = Vec::new();
    let is_overridden = std::env::var_os(OVERRIDE_VARIABLE).is_some_and(|value| !value.is_empty());
    if is_overridden || conda::client().is_none() {
        return Ok(dirs);
    }

    let versions = Versions::read()?;
    for version in versions.prebuilt.kubernetes.iter().skip(1) {
        match install(&versions, version) {
            Ok(dir) => dirs.push(dir),
            Err(error) => progress::print(&format!("Kubernetes {version} is not installed: {error:#}")),
        }
    }
    Ok(dirs)
}

/// Installs the Kubernetes version that matches `requested`, such as `1.33`, and returns its directory.
pub(crate) fn ensure_version(requested: &str) -> Result<PathBuf> {
    let versions = Versions::read()?;
    let available = versions.prebuilt.kubernetes.iter().chain([&versions.go.kubernetes]);
    install(
        &versions,
        resolve(requested, &Vec::from_iter(available.map(String::as_str)))?,
    )
}

/// Builds the newest minor version, and returns its directory. It is in a place where agents do not find it.
pub(crate) fn ensure_newest() -> Result<PathBuf> {
    let versions = Versions::read()?;
    install(&versions, &versions.go.kubernetes_newest)
}

/// Returns the directory with the kubelet and kube-proxy that match the control plane in `dir`. Builds them if the
/// control plane was built from source.
pub(super) fn ensure_node_programs(dir: &Path) -> Result<PathBuf> {
    let candidates = [dir.join("bin"), dir.join("env/bin")];
    if let Some(prebuilt) = candidates.into_iter().find(|bin| bin.join("kubelet").is_file()) {
        return Ok(prebuilt);
    }

    let versions = Versions::read()?;
    let version = &versions.go.kubernetes;
    ensure!(
        dir.ends_with(cache_key(&versions, version)),
        "{} has no kubelet; add kubelet and kube-proxy to its bin/, or unset {OVERRIDE_VARIABLE}",
        dir.display()
    );

    let parent = cache::root()?.join("tools");
    let key = format!("kubelet-{version}-r{}", versions.go.recipe);
    cache::ensure("kubelet", &parent, &key, &NODE_PROGRAMS, |step, out| {
        let flags = version_flags(version)?;
        let program = out.join(MULTICALL_BINARY);
        step.run(&mut go::build("kube", "./node", Optimization::On, &flags, &program)?)?;

        for name in NODE_PROGRAMS {
            fs::hard_link(&program, out.join(name)).with_context(|| format!("create {name}"))?;
        }
        Ok(())
    })
}

/// Returns the available version that equals `requested` or is a patch release of it.
fn resolve<'a>(requested: &str, available: &[&'a str]) -> Result<&'a str> {
    let wanted = requested.trim_start_matches('v');
    let matches =
        |version: &&str| *version == wanted || version.rsplit_once('.').is_some_and(|(minor, _)| minor == wanted);
    let version = available.iter().copied().find(matches);
    version.with_context(|| {
        format!(
            "Kubernetes {requested} is not available; choose from {}",
            available.join(", ")
        )
    })
}

fn required_files() -> Vec<String> {
    let programs = KUBERNETES_PROGRAMS
        .iter()
        .chain(&["kwok"])
        .map(|name| format!("bin/{name}"));
    programs
        .chain(KWOK_STAGES.map(|(_, file)| format!("kwok-stages/{file}")))
        .collect()
}

fn check_override(choice: &Path) -> Result<Option<PathBuf>> {
    let use_path = choice == Path::new("PATH");
    let mut missing = required_files();
    missing.retain(|file| match file.strip_prefix("bin/") {
        Some(program) if use_path => on_path(program).is_none(),
        _ => !use_path && !choice.join(file).is_file(),
    });
    ensure!(
        missing.is_empty(),
        "{OVERRIDE_VARIABLE} is {}, which lacks {}; add the missing files or unset the variable",
        choice.display(),
        missing.join(", ")
    );
    Ok((!use_path).then(|| choice.to_owned()))
}

fn cache_key(versions: &Versions, version: &str) -> String {
    format!("kubernetes-{version}-kwok-{}-r{}", versions.go.kwok, versions.go.recipe)
}

fn install(versions: &Versions, version: &str) -> Result<PathBuf> {
    let key = cache_key(versions, version);
    let is_newest = version == versions.go.kubernetes_newest;
    let parent = cache::root()?.join(if is_newest { "tools" } else { "kube-tools" });
    cache::ensure("Kubernetes", &parent, &key, &required_files(), |step, out| {
        let optimization = if version == versions.go.kubernetes {
            build_kubernetes(step, "kube", version, &out.join("bin"))?;
            // Most of kwok's packages have just been compiled that way.
            Optimization::On
        } else if is_newest {
            build_kubernetes(step, "kube-newest", version, &out.join("bin"))?;
            Optimization::Off
        } else {
            let packages = ["server", "client"].map(|part| format!("kubernetes-{part}={version}"));
            conda::install(step, out, &packages, &KUBERNETES_PROGRAMS)?;
            Optimization::Off
        };

        step.report("waiting for kwok");
        fs::copy(ensure_kwok(versions, optimization)?, out.join("bin/kwok")).context("copy kwok")?;
        copy_kwok_stages(&out.join("kwok-stages"))
    })
}

/// Builds kwok, which is not available prebuilt, once for all Kubernetes versions. Returns its path.
///
/// `optimization` only selects the compiled packages that Go can reuse, so it is not part of the cache key.
fn ensure_kwok(versions: &Versions, optimization: Optimization) -> Result<PathBuf> {
    let parent = cache::root()?.join("tools");
    let key = format!("kwok-{}-r{}", versions.go.kwok, versions.go.recipe);

    let dir = cache::ensure("kwok", &parent, &key, &["kwok"], |step, out| {
        let mut build = go::build("kube", "./kwok", optimization, "", &out.join("kwok"))?;
        step.report("building whenever a core is idle");
        step.run(&mut build)
    })?;
    Ok(dir.join("kwok"))
}

fn build_kubernetes(step: &Step, module: &str, version: &str, bin: &Path) -> Result<()> {
    step.report("building from source (with micromamba on PATH, the default version is downloaded)");
    step.run(&mut go::build(
        module,
        ".",
        Optimization::On,
        &version_flags(version)?,
        &bin.join(MULTICALL_BINARY),
    )?)?;
    for name in KUBERNETES_PROGRAMS {
        cache::relink(&bin.join(name), Path::new(MULTICALL_BINARY))?;
    }
    Ok(())
}

/// Returns the linker flags that set the version. Without them, the programs report v0.0.0-master.
pub(super) fn version_flags(version: &str) -> Result<String> {
    let [major, minor, _patch] = Vec::from_iter(version.split('.'))[..] else {
        bail!("versions.toml: go.kubernetes must have the form 1.2.3, not {version}");
    };
    let values = [
        ("gitVersion", &*format!("v{version}")),
        ("gitMajor", major),
        ("gitMinor", minor),
        ("gitTreeState", "clean"),
        // A module does not record its commit, and the default is an unexpanded `$Format` placeholder.
        ("gitCommit", "unknown"),
    ];
    Ok(values
        .map(|(name, value)| format!("-X k8s.io/component-base/version.{name}={value}"))
        .join(" "))
}

fn copy_kwok_stages(destination: &Path) -> Result<()> {
    let stages = go::module_dir("kube", "sigs.k8s.io/kwok")?.join("kustomize/stage");
    fs::create_dir_all(destination).with_context(|| format!("create {}", destination.display()))?;
    for (dir, file) in KWOK_STAGES {
        let source = stages.join(dir).join(file);
        // `fs::copy` would keep the read-only mode of Go's module cache.
        let content = fs::read(&source).with_context(|| format!("read {}", source.display()))?;
        fs::write(destination.join(file), content).with_context(|| format!("write {file}"))?;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn requested_version_resolves_to_a_patch_release() {
        let available = ["1.34.3", "1.33.4"];
        for requested in ["1.33", "v1.33", "1.33.4"] {
            assert_eq!(resolve(requested, &available).unwrap(), "1.33.4");
        }
        for requested in ["1", "1.3", "1.33.5", ""] {
            let error = resolve(requested, &available).unwrap_err().to_string();
            assert!(error.ends_with("choose from 1.34.3, 1.33.4"), "{error}");
        }
    }

    #[test]
    fn incomplete_override_lists_the_missing_files() {
        let error = check_override(Path::new("/nonexistent")).unwrap_err().to_string();
        assert!(
            error.contains("bin/kube-apiserver") && error.contains("pod-ready.yaml"),
            "{error}"
        );
    }
}

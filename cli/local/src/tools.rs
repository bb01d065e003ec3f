//! Locates the Kubernetes binaries, by the same rules as the agent (docs/design/0002-build-and-tools.md).

use crate::error::{Error, Result};
use std::path::{Path, PathBuf};

/// Binaries of a tenant control plane.
const BINARIES: &[&str] = &["kube-apiserver", "kube-controller-manager", "kube-scheduler", "kwok"];
/// Environment variable that names the tools directory. The value `PATH` selects the search path.
pub(crate) const TOOLS_ENV_VAR: &str = "HANSE_KUBE_TOOLS";

/// Location of the binaries.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ToolsLocation {
    /// A directory with `bin/` and `kwok-stages/`.
    Directory(PathBuf),
    /// The directories in `PATH`.
    Path,
}

/// Locates the binaries. The error lists the missing ones and how to get them.
pub(crate) fn find() -> Result<ToolsLocation> {
    let variable = |name: &str| std::env::var_os(name).filter(|v| !v.is_empty()).map(PathBuf::from);
    let cache = variable("XDG_CACHE_HOME")
        .filter(|p| p.is_absolute())
        .or_else(|| variable("HOME").map(|home| home.join(".cache")))
        .map(|cache| cache.join("hanse/kube-tools/current"));
    choose(
        variable(TOOLS_ENV_VAR).as_deref(),
        cache.as_deref(),
        &variable("PATH").unwrap_or_default(),
    )
}

fn choose(configured: Option<&Path>, cache: Option<&Path>, path: &Path) -> Result<ToolsLocation> {
    let on_path = || missing(&std::env::split_paths(path.as_os_str()).collect::<Vec<_>>());
    let configured = configured
        .filter(|n| *n != Path::new("PATH"))
        .map(|n| (n, true))
        .or(configured.map(|n| (n, false)));
    match configured {
        Some((directory, true)) => match &missing(&[directory.join("bin")])[..] {
            [] => Ok(ToolsLocation::Directory(directory.to_owned())),
            absent => Err(Error::failed(format!(
                "{TOOLS_ENV_VAR} is set to {}, which lacks {}",
                directory.display(),
                absent.join(", ")
            ))
            .with_hint("add the missing binaries, or unset the variable")),
        },
        None if cache.is_some_and(|c| missing(&[c.join("bin")]).is_empty()) => {
            Ok(ToolsLocation::Directory(cache.unwrap_or(Path::new("")).to_owned()))
        }
        Some((_, false)) | None => match &on_path()[..] {
            [] => Ok(ToolsLocation::Path),
            absent => Err(
                Error::failed(format!("Kubernetes binaries not found: {}", absent.join(", "))).with_hint(format!(
                    "build them with `cargo xtask kube-tools`, or set {TOOLS_ENV_VAR} to a directory that has them \
                     in bin/"
                )),
            ),
        },
    }
}

/// Returns the binaries that are in none of `dirs`.
fn missing(dirs: &[PathBuf]) -> Vec<&'static str> {
    let exists = |name: &str| dirs.iter().any(|directory| directory.join(name).is_file());
    BINARIES.iter().copied().filter(|name| !exists(name)).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn tools_dir(binaries: &[&str]) -> tempfile::TempDir {
        let dir = tempfile::tempdir().unwrap();
        std::fs::create_dir(dir.path().join("bin")).unwrap();
        for name in binaries {
            std::fs::write(dir.path().join("bin").join(name), "").unwrap();
        }
        dir
    }

    #[test]
    fn first_match_wins_and_missing_binaries_are_listed() {
        let (full, part, none) = (tools_dir(BINARIES), tools_dir(&["kwok"]), tools_dir(&[]));
        let bin = full.path().join("bin");
        let nowhere = Path::new("");
        let found = |p: &tempfile::TempDir| ToolsLocation::Directory(p.path().to_owned());
        assert_eq!(
            choose(Some(full.path()), Some(none.path()), nowhere).unwrap(),
            found(&full)
        );
        assert_eq!(choose(None, Some(full.path()), nowhere).unwrap(), found(&full));
        assert_eq!(choose(None, Some(none.path()), &bin).unwrap(), ToolsLocation::Path);
        assert_eq!(
            choose(Some(Path::new("PATH")), Some(full.path()), &bin).unwrap(),
            ToolsLocation::Path
        );
        let error = choose(Some(part.path()), Some(full.path()), &bin).unwrap_err();
        assert!(
            error.to_string().contains("lacks kube-apiserver") && !error.to_string().contains("kwok"),
            "{error}"
        );
        let error = choose(None, None, nowhere).unwrap_err();
        assert!(error.hint().unwrap().contains("cargo xtask kube-tools"));
    }
}

//! Installs the npm packages that tests run, from lock files.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context, Result};
use serde_json::Value;

use super::{cache, node, programs};
use crate::cargo;
use crate::step::Step;

/// A package that a lock file pins.
struct Package {
    name: &'static str,
    /// Directory of `package.json` and its lock file, relative to the checkout.
    dir: &'static str,
}

/// The OpenID provider of the login tests. The same lock file has the Standard Webhooks library, which the webhook
/// tests verify signatures with.
const OIDC_PROVIDER: Package = Package {
    name: "oidc-provider",
    dir: "gateway/tests/oidc-provider",
};
const AZURITE: Package = Package {
    name: "azurite",
    dir: "deploy/kube-tools/azurite",
};

impl Package {
    fn file(&self, name: &str) -> PathBuf {
        cargo::root().join(self.dir).join(name)
    }

    /// Returns the cache key: the pinned version and a hash of the lock file.
    fn key(&self) -> Result<String> {
        let path = self.file("package-lock.json");
        let text = fs::read_to_string(&path).with_context(|| format!("read {}", path.display()))?;
        let lock: Value = serde_json::from_str(&text).with_context(|| format!("parse {}", path.display()))?;
        let version = lock["packages"][format!("node_modules/{}", self.name)]["version"].as_str();
        let version = version.with_context(|| format!("{} does not pin {}", path.display(), self.name))?;

        // FNV-1a: stable across machines and Rust versions. It only names a directory.
        let hash = text.bytes().fold(0xcbf2_9ce4_8422_2325_u64, |hash, byte| {
            (hash ^ u64::from(byte)).wrapping_mul(0x0100_0000_01b3)
        });
        Ok(format!("{version}-{hash:016x}"))
    }

    /// Installs everything that the lock file lists into `out/node_modules`.
    fn install(&self, step: &Step, out: &Path) -> Result<()> {
        for file in ["package.json", "package-lock.json"] {
            let source = self.file(file);
            fs::copy(&source, out.join(file)).with_context(|| format!("copy {}", source.display()))?;
        }
        step.run(
            Command::new("npm")
                .current_dir(out)
                .args(["ci", "--ignore-scripts", "--no-audit", "--no-fund"]),
        )
    }
}

/// Installs the OpenID provider and points the link `oidc-provider/current` in the cache at it.
pub(super) fn oidc_provider() -> Result<()> {
    let package = OIDC_PROVIDER;
    let parent = cache::root()?.join(package.name);
    let files = [format!("node_modules/{}/package.json", package.name)];
    let install = |step: &Step, out: &Path| package.install(step, out);
    let dir = cache::ensure("OpenID provider", &parent, &package.key()?, &files, install)?;
    cache::relink(&parent.join("current"), &dir)
}

/// Installs Azurite, the emulator of Azure Storage, as `azurite-blob`. It needs a later Node.js than the web UI does,
/// so it gets the pinned one as `azurite-node`.
pub(crate) fn azurite() -> Result<PathBuf> {
    let program = programs::ensure("azurite-blob", &AZURITE.key()?, |step, out| {
        AZURITE.install(step, out)?;
        cache::relink(&out.join("bin"), Path::new("node_modules/.bin"))
    })?;

    let link = cache::root()?.join("tools/bin/azurite-node");
    cache::relink(&link, &node::install()?.join("bin/node"))?;
    Ok(program)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_package_is_pinned_with_its_checksum() {
        for package in [OIDC_PROVIDER, AZURITE] {
            let text = fs::read_to_string(package.file("package-lock.json")).unwrap();
            let lock: Value = serde_json::from_str(&text).unwrap();
            let locked = lock["packages"].as_object().unwrap();
            assert!(locked.len() > 10);
            for (name, entry) in locked.iter().filter(|(name, _)| !name.is_empty()) {
                assert!(
                    entry["integrity"].as_str().is_some_and(|i| i.starts_with("sha512-")),
                    "{name}"
                );
            }

            let manifest = fs::read_to_string(package.file("package.json")).unwrap();
            let manifest: Value = serde_json::from_str(&manifest).unwrap();
            let version = manifest["dependencies"][package.name].as_str().unwrap();
            assert!(
                version.chars().all(|c| c.is_ascii_digit() || c == '.'),
                "{version} must be an exact version, not a range"
            );
            assert!(package.key().unwrap().starts_with(version));
        }
    }
}

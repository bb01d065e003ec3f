//! Installs the OpenID provider that the login tests run against: a pinned npm package. The same lock file has
//! the Standard Webhooks library, which the webhook tests verify signatures with.

use std::fs;
use std::path::PathBuf;
use std::process::Command;

use anyhow::{Context, Result};
use serde_json::Value;

use super::cache;
use crate::cargo;

const PACKAGE: &str = "oidc-provider";

/// Returns the directory with `package.json` and its lock file.
fn manifest_dir() -> PathBuf {
    cargo::root().join("gateway/tests/oidc-provider")
}

/// Installs the provider and points the link `oidc-provider/current` in the cache at it.
pub(super) fn ensure() -> Result<()> {
    let parent = cache::root()?.join(PACKAGE);
    let files = [format!("node_modules/{PACKAGE}/package.json")];
    let dir = cache::ensure("OpenID provider", &parent, &key()?, &files, |step, out| {
        for file in ["package.json", "package-lock.json"] {
            let source = manifest_dir().join(file);
            fs::copy(&source, out.join(file)).with_context(|| format!("copy {}", source.display()))?;
        }
        step.run(
            Command::new("npm")
                .current_dir(out)
                .args(["ci", "--ignore-scripts", "--no-audit", "--no-fund"]),
        )
    })?;
    cache::relink(&parent.join("current"), &dir)
}

/// Returns the cache key: the pinned version and a hash of the lock file.
fn key() -> Result<String> {
    let path = manifest_dir().join("package-lock.json");
    let text = fs::read_to_string(&path).with_context(|| format!("read {}", path.display()))?;
    let lock: Value = serde_json::from_str(&text).with_context(|| format!("parse {}", path.display()))?;
    let version = lock["packages"][format!("node_modules/{PACKAGE}")]["version"].as_str();
    let version = version.with_context(|| format!("{} does not pin {PACKAGE}", path.display()))?;

    // FNV-1a: stable across machines and Rust versions. It only names a directory.
    let hash = text.bytes().fold(0xcbf2_9ce4_8422_2325_u64, |hash, byte| {
        (hash ^ u64::from(byte)).wrapping_mul(0x0100_0000_01b3)
    });
    Ok(format!("{version}-{hash:016x}"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_package_is_pinned_with_its_checksum() {
        let text = fs::read_to_string(manifest_dir().join("package-lock.json")).unwrap();
        let lock: Value = serde_json::from_str(&text).unwrap();
        let packages = lock["packages"].as_object().unwrap();
        assert!(packages.len() > 10);
        for (name, package) in packages.iter().filter(|(name, _)| !name.is_empty()) {
            assert!(
                package["integrity"].as_str().is_some_and(|i| i.starts_with("sha512-")),
                "{name}"
            );
        }
        let manifest = fs::read_to_string(manifest_dir().join("package.json")).unwrap();
        let manifest: Value = serde_json::from_str(&manifest).unwrap();
        let version = manifest["dependencies"][PACKAGE].as_str().unwrap();
        assert!(
            version.chars().all(|c| c.is_ascii_digit() || c == '.'),
            "{version} must be an exact version, not a range"
        );
        assert!(key().unwrap().starts_with(version));
    }
}

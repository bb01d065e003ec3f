//! Release builds. The compiler is led by a profile: what the program did under load, recorded by `cargo xtask profile`. What that
//! gains: docs/design/0002-build-and-tools.md.

use std::fs;
use std::hash::{DefaultHasher, Hasher};
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context, Result, anyhow, ensure};
use serde_json::Value;

use crate::step::Step;
use crate::{cargo, root};

/// Words that choose the program that users run.
pub(crate) const PROGRAM: [&str; 4] = ["--package", "hanse", "--bin", "hanse"];

/// The recorded profile.
pub(crate) fn profile() -> PathBuf {
    root().join("deploy/hanse.profdata.xz")
}

/// Builds `what`, the words after `cargo build --release`, and gives the folder of the programs.
pub(crate) fn build(step: &Step, what: &[&str]) -> Result<PathBuf> {
    let target = target_dir()?;
    let mut command = Command::new(cargo());
    command.args(["build", "--release"]).args(what).current_dir(root());
    match unpack(&profile(), &target.join("profile")) {
        Ok(profile) => {
            command.args(rustflags(&led_by(&profile)));
        }
        Err(error) => eprintln!("built without the recorded profile, which makes a slower program: {error:#}"),
    }
    step.run(&mut command)?;
    Ok(target.join("release"))
}

/// The compiler's flags for an unpacked profile.
fn led_by(profile: &Path) -> [String; 3] {
    [
        format!("-Cprofile-use={}", profile.display()),
        // A function that has changed since is optimised as ever.
        "-Cllvm-args=-no-pgo-warn-mismatch".to_owned(),
        // In millionths of all counts; rarer code is made small instead of fast. At LLVM's 95 % that hits what runs once per request.
        "-Cllvm-args=-pgso-cutoff-instr-prof=999000".to_owned(),
    ]
}

/// Arguments that make cargo hand `flags` to the compiler. Flags from the environment take their place.
pub(crate) fn rustflags(flags: &[String]) -> [String; 2] {
    ["--config".to_owned(), format!("build.rustflags={flags:?}")]
}

/// The profile as the compiler reads it, in `dir`. Cargo sees only the name of the file, so another profile gets another one.
fn unpack(packed: &Path, dir: &Path) -> Result<PathBuf> {
    let bytes = fs::read(packed).with_context(|| format!("read {}", packed.display()))?;
    let mut hasher = DefaultHasher::new();
    hasher.write(&bytes);
    let path = dir.join(format!("{:016x}.profdata", hasher.finish()));
    if path.is_file() {
        return Ok(path);
    }
    let unpacked = Command::new("xz")
        .args(["--decompress", "--stdout"])
        .arg(packed)
        .output();
    let unpacked = unpacked.context("run xz")?;
    let said = String::from_utf8_lossy(&unpacked.stderr);
    ensure!(unpacked.status.success(), "xz cannot read the profile: {}", said.trim());
    fs::create_dir_all(dir).with_context(|| format!("create {}", dir.display()))?;
    // It has its name only when it is whole.
    let part = dir.join(format!("{}.part", std::process::id()));
    fs::write(&part, unpacked.stdout).with_context(|| format!("write {}", part.display()))?;
    fs::rename(&part, &path).with_context(|| format!("write {}", path.display()))?;
    Ok(path)
}

/// Where cargo puts what it builds.
pub(crate) fn target_dir() -> Result<PathBuf> {
    let output = Command::new(cargo())
        .args(["metadata", "--no-deps", "--format-version", "1"])
        .current_dir(root())
        .output()
        .context("run cargo metadata")?;
    let graph: Value = serde_json::from_slice(&output.stdout)
        .with_context(|| String::from_utf8_lossy(&output.stderr).into_owned())
        .context("cargo metadata failed")?;
    let dir = graph["target_directory"].as_str();
    Ok(PathBuf::from(
        dir.ok_or_else(|| anyhow!("cargo metadata names no target folder"))?,
    ))
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A profile that the compiler cannot read would end every release build.
    #[test]
    fn the_compiler_reads_the_recorded_profile() -> Result<()> {
        let dir = std::env::temp_dir().join(format!("hanse-profile-{}", std::process::id()));
        let unpacked = unpack(&profile(), &dir)?;
        assert_eq!(unpack(&profile(), &dir)?, unpacked, "the second time it is there");
        let source = dir.join("empty.rs");
        fs::write(&source, "")?;
        let rustc = std::env::var_os("RUSTC").unwrap_or_else(|| "rustc".into());
        let mut compiler = Command::new(rustc);
        compiler.args(["--crate-type=lib", "--emit=obj", "--out-dir"]).arg(&dir);
        compiler.args(led_by(&unpacked));
        let said = compiler.arg(source).current_dir(root()).output()?;
        assert!(said.status.success(), "{}", String::from_utf8_lossy(&said.stderr));
        fs::remove_dir_all(dir)?;
        Ok(())
    }

    #[test]
    fn flags_are_one_setting_of_cargos() {
        let flags = rustflags(&["-Ca=/x y".to_owned(), "-Cb".to_owned()]);
        assert_eq!(flags, ["--config", r#"build.rustflags=["-Ca=/x y", "-Cb"]"#]);
    }
}

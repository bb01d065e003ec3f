//! Release builds. The compiler is led by a profile: what the program did under load, recorded by `cargo xtask profile`. What that
//! gains: docs/design/0002-build-and-tools.md.

use std::collections::BTreeSet;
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

/// Most crates that a warning names.
const NAMED: usize = 8;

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

/// Says so if the profile has not led the build of `program`, or of parts of it. The compiler says nothing: it knows a function by a name
/// that has its crate's hash, and that changes with every dependency below the crate.
pub(crate) fn check_fit(program: &Path) {
    let compare = || -> Result<Vec<String>> {
        let recorded = fs::read(unpack(&profile(), &target_dir()?.join("profile"))?).context("read the profile")?;
        let symbols = Command::new("nm").arg("-a").arg(program).output().context("run nm")?;
        ensure!(symbols.status.success(), "nm cannot read {}", program.display());
        Ok(outdated(&recorded, &symbols.stdout))
    };
    match compare() {
        Ok(crates) if crates.is_empty() => {}
        Ok(crates) => eprintln!(
            "warning: the recorded profile is of another build of {} crates ({}), which makes a slower program: dependencies, compiler \
             or its flags have changed. `cargo xtask profile` records it anew",
            crates.len(),
            crates[..crates.len().min(NAMED)].join(", ")
        ),
        Err(error) => eprintln!("whether the recorded profile fits the program is not known: {error:#}"),
    }
}

/// Crates that `profile` knows by another hash than a program's `symbols` do.
fn outdated(profile: &[u8], symbols: &[u8]) -> Vec<String> {
    let (recorded, built) = (units(profile), units(symbols));
    let names = recorded.difference(&built).filter_map(|unit| unit.split_once('.'));
    names.map(|(name, _hash)| name.to_owned()).collect()
}

/// Each `CRATE.HASH` that stands before `-cgu.`: so both name the files that the compiler made.
fn units(bytes: &[u8]) -> BTreeSet<String> {
    let text = String::from_utf8_lossy(bytes);
    let words = text.split(|c: char| !c.is_ascii_alphanumeric() && !"_.-".contains(c));
    let units = words.filter_map(|word| word.split_once("-cgu."));
    units.map(|(unit, _number)| unit.to_owned()).collect()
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
        let known = units(&fs::read(&unpacked)?);
        assert!(known.iter().any(|unit| unit.starts_with("hanse_state.")), "{known:?}");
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
    fn a_crate_with_another_hash_than_in_the_profile_is_named() {
        let profile = b"\xff\0tokio.1a-cgu.0;_ZN1aE\0\0hanse_state.2b-cgu.0;_ZN1bE\0hanse_state.2b-cgu.0;_ZN1cE";
        let symbols = |hash| format!("00 a rarely.9-cgu.0\n00 a tokio.1a-cgu.0\n00 a hanse_state.{hash}-cgu.0\n");
        assert_eq!(outdated(profile, symbols("2b").as_bytes()), [""; 0]);
        assert_eq!(outdated(profile, symbols("3c").as_bytes()), ["hanse_state"]);
    }

    #[test]
    fn flags_are_one_setting_of_cargos() {
        let flags = rustflags(&["-Ca=/x y".to_owned(), "-Cb".to_owned()]);
        assert_eq!(flags, ["--config", r#"build.rustflags=["-Ca=/x y", "-Cb"]"#]);
    }
}

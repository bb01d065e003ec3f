//! Profile-guided optimization (PGO): `cargo xtask record-profile` and the build of `cargo xtask dist --pgo`.
//!
//! Each recording has other counts, and so gives another program. The profile is therefore kept in git, and a release
//! is built with the profile of the program that was tested.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context, Result, ensure};

use crate::bench::{self, Benchmark};
use crate::build::{self, Profile};
use crate::step::{self, Step};
use crate::{cargo, tools};

/// The compressed profile, relative to the checkout.
const PROFILE: &str = "deploy/pgo/hanse.profdata.xz";
/// The checksum of the [`inputs`] with which the profile was recorded, relative to the checkout.
const INPUTS: &str = "deploy/pgo/inputs.sha256";

/// Workloads that record the profile, with their arguments and weights.
///
/// The compiler treats the most frequently executed code as hot. A real API server handles thousands of requests while
/// the store alone handles hundreds of thousands, so the proxy path needs a higher weight to count as hot.
const WORKLOADS: [(Benchmark, &[&str], u32); 3] = [
    (
        Benchmark::Store,
        &["--runs=1", "--seconds=1", "--kills=0", "--keys=0"],
        1,
    ),
    (Benchmark::Api, &["--runs=1", "--seconds=1"], 1),
    (Benchmark::Gateway, &["--requests=300"], 10),
];

/// Runs the workloads on an instrumented binary, and replaces the profile in the checkout.
pub(crate) fn record() -> Result<()> {
    let mut merge = Command::new(llvm_profdata()?);
    tools::packages::install_xz()?;
    build::prepare(Profile::Lto)?;

    let work_dir = work_dir()?;
    let inputs = inputs(&work_dir)?;

    // Counts of an earlier binary do not match this one.
    let counts = work_dir.join("counts");
    tools::cache::remove_dir(&counts)?;
    let live_counts = counts.join("live");
    let generate = [format!("-Cprofile-generate={}", live_counts.display())];
    let instrumented = build_with_flags("instrumented binary", &work_dir.join("instrumented"), &generate)?;

    let merged = counts.join("hanse.profdata");
    merge.args(["merge", "--sparse", "--output"]).arg(&merged);
    for (index, (benchmark, args, weight)) in WORKLOADS.into_iter().enumerate() {
        let mut args = Vec::from_iter(args.iter().map(|&arg| arg.to_owned()));
        if benchmark != Benchmark::Gateway {
            // The results of an instrumented binary must not replace those in docs/bench.
            args.push(format!("--out={}", work_dir.join("results").display()));
        }
        bench::run_against(&instrumented, benchmark, &args)?;

        let recorded = counts.join(index.to_string());
        fs::rename(&live_counts, &recorded).context("the workload recorded no profile")?;
        merge.arg(format!("--weighted-input={weight},{}", recorded.display()));
    }

    let step = Step::start("profile", "merging");
    step.run(&mut merge)?;
    step.run(Command::new("xz").arg("-9").arg(&merged))?;
    store(&cargo::root(), &merged.with_extension("profdata.xz"), &inputs)?;
    step.finish(&format!("written to {PROFILE}"));
    Ok(())
}

/// Builds `hanse` with the profile of the checkout, and returns its path.
pub(super) fn build() -> Result<PathBuf> {
    tools::packages::install_xz()?;
    let work_dir = work_dir()?;
    let profile = load(&cargo::root(), &inputs(&work_dir)?, &work_dir)?;

    build::prepare(Profile::Lto)?;
    let flags = [
        format!("-Cprofile-use={}", profile.display()),
        // A function that has changed since the recording is optimized without its counts.
        "-Cllvm-args=-no-pgo-warn-mismatch".to_owned(),
        // In millionths of all counts; rarer code is optimized for size. LLVM's default of 95% would apply that to
        // code that runs once per request.
        "-Cllvm-args=-pgso-cutoff-instr-prof=999000".to_owned(),
    ];
    build_with_flags("optimized binary", &work_dir.join("optimized"), &flags)
}

fn work_dir() -> Result<PathBuf> {
    let dir = cargo::target_dir()?.join("pgo");
    fs::create_dir_all(&dir).with_context(|| format!("create {}", dir.display()))?;
    Ok(dir)
}

/// Returns the checksum of what Cargo puts into the hashes of crates: the compiler, its settings and the dependencies.
///
/// A profile identifies functions by names that contain these hashes. The compiler ignores names that it does not find,
/// so a build with other inputs would succeed, and silently be slower.
fn inputs(work_dir: &Path) -> Result<String> {
    let root = cargo::root();
    let compiler = step::stdout(Command::new("rustc").arg("-vV").current_dir(&root))?;

    let manifest = fs::read_to_string(root.join("Cargo.toml")).context("read Cargo.toml")?;
    let manifest: toml::Table = manifest.parse().context("parse Cargo.toml")?;
    let mut settings = String::new();
    for name in ["release", "release-lto"] {
        let profile = manifest.get("profile").and_then(|profiles| profiles.get(name));
        let profile = profile.with_context(|| format!("Cargo.toml has no profile {name}"))?;
        settings.push_str(&profile.to_string());
    }

    let mut tree = cargo::command();
    tree.args(["tree", "--package=hanse", "--edges=normal,build"]);
    tree.args(["--color=never", "--prefix=depth", "--format={p} [{f}]"]);
    // The location of the checkout is not part of the hashes.
    let crates = step::stdout(&mut tree)?.replace(&format!("({}", root.display()), "(");

    let file = work_dir.join("inputs.txt");
    fs::write(&file, [compiler, settings, crates].join("\n")).with_context(|| format!("write {}", file.display()))?;
    step::sha256(&file)
}

/// Replaces the profile of the checkout `root` with the file `compressed`, which was recorded with `inputs`.
fn store(root: &Path, compressed: &Path, inputs: &str) -> Result<()> {
    let profile = root.join(PROFILE);
    fs::create_dir_all(profile.parent().unwrap_or(root)).with_context(|| format!("create the folder of {PROFILE}"))?;
    fs::copy(compressed, profile).with_context(|| format!("write {PROFILE}"))?;
    fs::write(root.join(INPUTS), format!("{inputs}\n")).with_context(|| format!("write {INPUTS}"))
}

/// Unpacks the profile of the checkout `root` into `work_dir`, and returns its path. Fails if it was not recorded with
/// `inputs`.
fn load(root: &Path, inputs: &str, work_dir: &Path) -> Result<PathBuf> {
    const REMEDY: &str = "run `cargo xtask record-profile`";

    let recorded = fs::read_to_string(root.join(INPUTS)).with_context(|| format!("cannot read {INPUTS}; {REMEDY}"))?;
    ensure!(
        recorded.trim() == inputs,
        "{PROFILE} was recorded with another compiler, version or set of dependencies; {REMEDY}"
    );

    // The checksum in the name makes Cargo build again exactly when the profile has changed.
    let compressed = root.join(PROFILE);
    let profile = work_dir.join(format!("{}.profdata", step::sha256(&compressed)?));
    if !profile.is_file() {
        let part = profile.with_extension("part");
        let output = fs::File::create(&part).with_context(|| format!("create {}", part.display()))?;
        let mut xz = Command::new("xz");
        step::stdout(xz.args(["--decompress", "--stdout"]).arg(compressed).stdout(output))?;
        fs::rename(&part, &profile).with_context(|| format!("create {}", profile.display()))?;
    }
    Ok(profile)
}

fn build_with_flags(name: &'static str, target_dir: &Path, flags: &[String]) -> Result<PathBuf> {
    let mut build = build::command("build", Profile::Lto)?;
    let step = Step::start(name, "building (about an hour on two cores)");
    build.args(["--package=hanse", "--bin=hanse", "--target-dir"]);
    // This variable takes precedence over RUSTFLAGS and allows spaces in paths.
    step.run(build.arg(target_dir).env("CARGO_ENCODED_RUSTFLAGS", flags.join("\x1f")))?;
    step.finish("built");
    Ok(target_dir.join("release-lto/hanse"))
}

/// Returns the program in `LLVM_PROFDATA`, or else the toolchain's `llvm-profdata`, which rustup installs if it is
/// missing.
fn llvm_profdata() -> Result<PathBuf> {
    if let Some(program) = std::env::var_os("LLVM_PROFDATA") {
        let program = PathBuf::from(program);
        ensure!(
            program.is_file(),
            "LLVM_PROFDATA names {}, which is not a file; set it to the path of llvm-profdata",
            program.display()
        );
        return Ok(program);
    }

    let print = |what: &str| -> Result<String> {
        let output = Command::new("rustc")
            .args(["--print", what])
            .current_dir(cargo::root())
            .output();
        let output = output.context("run rustc")?;
        ensure!(output.status.success(), "rustc --print {what} failed");
        Ok(String::from_utf8(output.stdout)?.trim().to_owned())
    };

    let sysroot = print("sysroot")?;
    let host = print("host-tuple")?;
    let program = PathBuf::from(format!("{sysroot}/lib/rustlib/{host}/bin/llvm-profdata"));
    if !program.is_file() {
        let step = Step::start("llvm-profdata", "installing with rustup");
        step.run(
            Command::new("rustup")
                .args(["component", "add", "llvm-tools"])
                .current_dir(cargo::root()),
        )?;
        step.finish("installed");
    }
    ensure!(program.is_file(), "{} does not exist", program.display());
    Ok(program)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Stores a profile with this content in the checkout `root`.
    fn store_text(root: &Path, text: &str, inputs: &str) {
        let plain = root.join("counts");
        fs::write(&plain, text).unwrap();
        step::stdout(Command::new("xz").arg("--force").arg(&plain)).unwrap();
        store(root, &plain.with_extension("xz"), inputs).unwrap();
    }

    #[test]
    fn profile_is_used_only_with_the_inputs_of_its_recording() {
        let root = std::env::temp_dir().join(format!("hanse-pgo-{}", std::process::id()));
        fs::create_dir_all(&root).unwrap();
        let missing = load(&root, "old", &root).unwrap_err().to_string();
        assert!(missing.contains("cargo xtask record-profile"), "{missing}");

        store_text(&root, "first", "old");
        let first = load(&root, "old", &root).unwrap();
        assert_eq!(fs::read_to_string(&first).unwrap(), "first");

        let stale = load(&root, "new", &root).unwrap_err().to_string();
        assert!(stale.contains("another compiler"), "{stale}");

        store_text(&root, "second", "new");
        let second = load(&root, "new", &root).unwrap();
        assert_eq!(fs::read_to_string(&second).unwrap(), "second");
        assert_ne!(first, second, "Cargo would reuse what it built with the first profile");
        fs::remove_dir_all(root).unwrap();
    }
}

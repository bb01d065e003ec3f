//! `profile`: records what the program does under load, for release builds (`release.rs`). The loads are those that measure it.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context, Result, bail, ensure};

use crate::step::Step;
use crate::{bench, cargo, kube_tools, packages, release, rocksdb, root};

/// Requests of each kind to a tenant cluster.
const REQUESTS: &str = "300";
/// Each counts as so many. The compiler takes the most frequent code for the important one, and a real API server answers thousands of
/// requests in the time in which the store alone answers hundreds of thousands.
const GATEWAY_WEIGHT: u32 = 10;

/// Builds the program with counters, loads it, and writes the profile into the repository.
pub(crate) fn record() -> Result<()> {
    packages::install()?;
    rocksdb::ensure()?;
    kube_tools::ensure()?;
    let tool = llvm_profdata()?;
    let scratch = release::target_dir()?.join("profile/record");
    let counts = scratch.join("counts");
    // Those of another program do not fit.
    if counts.exists() {
        fs::remove_dir_all(&counts).context("remove old counts")?;
    }
    let program = counting(&scratch, &counts)?;
    let out = scratch.join("out");
    bench::store_load(&program, &out, ["--runs=1", "--seconds=1", "--kills=0", "--keys=0"])?;
    bench::api_load(&program, &out, ["--runs=1", "--seconds=1"])?;
    let others = scratch.join("store-and-api.profdata");
    merge(&tool, &[(1, &counts)], &others)?;
    fs::remove_dir_all(&counts).context("remove merged counts")?;
    bench::gateway_load(&program, &scratch, &[REQUESTS])?;
    let merged = scratch.join("hanse.profdata");
    merge(&tool, &[(1, &others), (GATEWAY_WEIGHT, &counts)], &merged)?;
    let step = Step::start("profile", "packing it");
    step.run(Command::new("xz").args(["-9", "--keep", "--force"]).arg(&merged))?;
    let written = release::profile();
    fs::copy(merged.with_extension("profdata.xz"), &written).context("write the profile")?;
    step.finish(&format!("written to {}", written.display()));
    Ok(())
}

/// Adds up `inputs`, files or folders of counts, each as often as its weight says.
fn merge(tool: &Path, inputs: &[(u32, &Path)], into: &Path) -> Result<()> {
    let step = Step::start("counts", "merging them");
    let mut command = Command::new(tool);
    command.args(["merge", "--sparse", "--output"]).arg(into);
    for (weight, path) in inputs {
        command.arg(format!("--weighted-input={weight},{}", path.display()));
    }
    step.run(&mut command)?;
    step.finish("merged");
    Ok(())
}

/// Builds the program so that it counts, into `counts`, how often each of its parts runs.
fn counting(scratch: &Path, counts: &Path) -> Result<PathBuf> {
    let step = Step::start("program", "building one that counts what it does, 15 minutes");
    let flags = release::rustflags(&[format!("-Cprofile-generate={}", counts.display())]);
    let mut build = Command::new(cargo());
    build.args(["build", "--release"]).args(release::PROGRAM).args(flags);
    step.run(build.arg("--target-dir").arg(scratch).current_dir(root()))?;
    step.finish("built");
    Ok(scratch.join("release/hanse"))
}

/// The program that merges counts. It comes with the compiler, for whoever asks for it.
fn llvm_profdata() -> Result<PathBuf> {
    let ask = |args: &[&str]| -> Result<String> {
        let said = Command::new("rustc").args(args).current_dir(root()).output();
        let said = said.context("run rustc")?;
        ensure!(said.status.success(), "rustc {args:?} failed");
        Ok(String::from_utf8(said.stdout)?.trim().to_owned())
    };
    let host = ask(&["--print", "host-tuple"])?;
    let place = format!("{}/lib/rustlib/{host}/bin/llvm-profdata", ask(&["--print", "sysroot"])?);
    let program = PathBuf::from(place);
    if !program.is_file() {
        let step = Step::start("llvm-profdata", "asking rustup for it");
        step.run(
            Command::new("rustup")
                .args(["component", "add", "llvm-tools"])
                .current_dir(root()),
        )?;
        step.finish("installed");
    }
    if !program.is_file() {
        bail!("there is no {}", program.display());
    }
    Ok(program)
}

//! `cargo xtask dist`: builds the optimized binary, optionally with profile-guided optimization (PGO), and packages it.
//!
//! A profile matches only the exact dependencies and compiler that recorded it, so each PGO build records its own.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context, Result, bail, ensure};

use crate::bench::{self, Benchmark};
use crate::build::{self, Profile};
use crate::cargo;
use crate::step::{self, Step};
use crate::{tools, web};

mod archive;
mod image;

const VERSION: &str = env!("CARGO_PKG_VERSION");
const CHARTS: [&str; 2] = ["hanse", "hanse-agent"];
const UNITS: [&str; 2] = ["hanse-server.service", "hanse-agent.service"];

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

/// Options of `cargo xtask dist`.
#[derive(clap::Args)]
pub(crate) struct Options {
    /// Record a profile under load and optimize with it. This takes about two hours on two cores
    #[arg(long)]
    pgo: bool,
    /// Package this build of the checkout, such as target/release/hanse, instead of building one
    #[arg(long, value_name = "FILE", conflicts_with = "pgo")]
    binary: Option<PathBuf>,
}

/// Builds the files of a release into `target/dist`.
pub(crate) fn run(options: &Options) -> Result<()> {
    let target = cargo::target_dir()?;
    let binary = if let Some(binary) = &options.binary {
        binary.clone()
    } else {
        tools::packages::install_build_packages()?;
        web::build()?;
        if options.pgo {
            build_with_pgo(&target.join("pgo"))?
        } else {
            build::binary("hanse", Profile::Dist)?
        }
    };
    let dist = target.join("dist");
    for file in package(&binary, &image_tools()?, &dist)? {
        println!("{}", dist.join(file).display());
    }
    Ok(())
}

/// Packages the unoptimized binary into the directory `dist` next to it, where the end-to-end tests look.
pub(crate) fn package_dev() -> Result<()> {
    let binary = build::binary("hanse", Profile::Dev)?;
    package(&binary, &image_tools()?, &binary.with_file_name("dist")).map(drop)
}

/// Installs and returns the other programs of the image.
pub(crate) fn image_tools() -> Result<Vec<image::Tool>> {
    tools::packages::install_image_packages()?;
    image::all_tools(tools::programs::helm()?, tools::programs::tofu()?)
}

/// Writes only an image of `binary` for agents, as `localhost/hanse:VERSION`.
pub(crate) fn write_image(binary: &Path, archive: &Path) -> Result<()> {
    let (helm, scratch) = (tools::programs::helm()?, archive.with_extension("part"));
    let step = Step::start("Hanse image", "writing");
    tools::cache::remove_dir(&scratch)?;
    image::write(binary, &image::agent_tools(helm), VERSION, &scratch, archive).context("write the image")?;
    tools::cache::remove_dir(&scratch)?;
    step.finish("written");
    Ok(())
}

/// Replaces `dist` with the binary, the image, the charts, the systemd units and their checksums. Returns their names.
pub(crate) fn package(binary: &Path, programs: &[image::Tool], dist: &Path) -> Result<Vec<String>> {
    reject_planted_bugs(binary)?;
    let step = Step::start("packages", "writing the image and the charts");
    let (out, deploy) = (dist.with_extension("part"), cargo::root().join("deploy"));
    let scratch = out.join("scratch");
    tools::cache::remove_dir(&out)?;
    fs::create_dir_all(&scratch).with_context(|| format!("create {}", scratch.display()))?;
    fs::copy(binary, out.join("hanse")).with_context(|| format!("copy {}", binary.display()))?;
    let image = format!("hanse-{VERSION}.oci.tar");
    image::write(&out.join("hanse"), programs, VERSION, &scratch, &out.join(&image)).context("write the image")?;
    tools::cache::remove_dir(&scratch)?;
    let mut files = vec!["hanse".to_owned(), image];
    for chart in CHARTS {
        let file = format!("{chart}-{VERSION}.tgz");
        step.run(archive::tar(&deploy.join("charts"), &out.join(&file)).args(["--gzip", "--dereference", chart]))?;
        files.push(file);
    }
    for unit in UNITS {
        fs::copy(deploy.join("systemd").join(unit), out.join(unit)).with_context(|| format!("copy {unit}"))?;
        files.push(unit.to_owned());
    }
    let checksums = step::stdout(Command::new("sha256sum").args(&files).current_dir(&out))?;
    fs::write(out.join("SHA256SUMS"), checksums).context("write the checksums")?;
    files.push("SHA256SUMS".to_owned());
    tools::cache::remove_dir(dist)?;
    fs::rename(&out, dist).with_context(|| format!("create {}", dist.display()))?;
    step.finish("written");
    Ok(files)
}

/// Fails for the binary of `e2e checkers`, which alone contains the name of the variable that plants bugs.
fn reject_planted_bugs(binary: &Path) -> Result<()> {
    let grep = Command::new("grep")
        .args(["-qF", "HANSE_PLANTED_BUG"])
        .arg(binary)
        .status();
    match grep.context("run grep")?.code() {
        Some(1) => Ok(()),
        Some(0) => bail!(
            "{} has bugs that are planted for tests; omit --binary",
            binary.display()
        ),
        _ => bail!("cannot read {}", binary.display()),
    }
}

fn build_with_pgo(work_dir: &Path) -> Result<PathBuf> {
    let mut merge = Command::new(llvm_profdata()?);
    // Counts of an earlier binary do not match this one.
    let counts = work_dir.join("counts");
    tools::cache::remove_dir(&counts)?;
    let live_counts = counts.join("live");
    let generate = [format!("-Cprofile-generate={}", live_counts.display())];
    let instrumented = build_with_flags("instrumented binary", &work_dir.join("instrumented"), &generate)?;
    let profile = work_dir.join("hanse.profdata");
    merge.args(["merge", "--sparse", "--output"]).arg(&profile);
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
    step.finish(&format!("written to {}", profile.display()));
    let flags = [
        format!("-Cprofile-use={}", profile.display()),
        "-Cllvm-args=-no-pgo-warn-mismatch".to_owned(),
        // In millionths of all counts; rarer code is optimized for size. LLVM's default of 95% would apply that to
        // code that runs once per request.
        "-Cllvm-args=-pgso-cutoff-instr-prof=999000".to_owned(),
    ];
    // Dependencies that were optimized with an earlier profile must not be reused.
    let optimized = work_dir.join("optimized");
    tools::cache::remove_dir(&optimized)?;
    build_with_flags("optimized binary", &optimized, &flags)
}

fn build_with_flags(name: &'static str, target_dir: &Path, flags: &[String]) -> Result<PathBuf> {
    let mut build = build::command("build", Profile::Dist)?;
    let step = Step::start(name, "building (about an hour on two cores)");
    build.args(["--package=hanse", "--bin=hanse", "--target-dir"]);
    // This variable takes precedence over RUSTFLAGS and allows spaces in paths.
    step.run(build.arg(target_dir).env("CARGO_ENCODED_RUSTFLAGS", flags.join("\x1f")))?;
    step.finish("built");
    Ok(target_dir.join("release-lto/hanse"))
}

/// Returns the toolchain's `llvm-profdata`, which rustup installs if it is missing.
fn llvm_profdata() -> Result<PathBuf> {
    let print = |what: &str| -> Result<String> {
        let output = Command::new("rustc")
            .args(["--print", what])
            .current_dir(cargo::root())
            .output();
        let output = output.context("run rustc")?;
        ensure!(output.status.success(), "rustc --print {what} failed");
        Ok(String::from_utf8(output.stdout)?.trim().to_owned())
    };
    let (sysroot, host) = (print("sysroot")?, print("host-tuple")?);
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

    #[test]
    fn binary_with_planted_bugs_is_not_packaged() {
        // This program contains the name too.
        let (program, unused) = (std::env::current_exe().unwrap(), Path::new("/dev/null/unused"));
        let error = package(&program, &[], unused).unwrap_err().to_string();
        assert!(error.contains("planted for tests"), "{error}");
    }

    #[test]
    fn packages_are_reproducible() {
        let dist = std::env::temp_dir().join(format!("hanse-dist-{}", std::process::id()));
        let checksums = || {
            let program = Path::new("/usr/bin/true");
            package(program, &image::agent_tools(program.into()), &dist).unwrap();
            fs::read_to_string(dist.join("SHA256SUMS")).unwrap()
        };
        let first = checksums();
        assert_eq!(first, checksums());
        assert_eq!(first.lines().count() + 1, fs::read_dir(&dist).unwrap().count());
        fs::remove_dir_all(dist).unwrap();
    }
}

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
mod baseline;
mod debian;
mod image;
pub(crate) mod inventory;
mod sbom;

const VERSION: &str = env!("CARGO_PKG_VERSION");
const CHARTS: [&str; 2] = ["hanse", "hanse-agent"];
const UNITS: [&str; 2] = ["hanse-server.service", "hanse-agent.service"];
const LICENSES: &str = "THIRD-PARTY-LICENSES.txt";
const IMAGE_LICENSES: &str = "THIRD-PARTY-LICENSES-IMAGE.txt";
const CHECKSUMS: &str = "SHA256SUMS";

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
    /// Optimize across crates. This takes about an hour on two cores
    #[arg(long)]
    lto: bool,
    /// Like --lto, and optimize with a profile that is recorded under load. This takes about two hours on two cores
    #[arg(long)]
    pgo: bool,
    /// Package this build of the checkout, such as target/release/hanse, instead of building one
    #[arg(long, value_name = "FILE", conflicts_with_all = ["lto", "pgo"])]
    binary: Option<PathBuf>,
    /// Package this build of the client alone instead of building one
    #[arg(long, value_name = "FILE")]
    client: Option<PathBuf>,
    /// Write only the programs and licences that deploy/Dockerfile copies, into target/image-files
    #[arg(long, conflicts_with = "client")]
    image_files: bool,
}

/// Builds the files of a release into `target/dist`, or those for the Dockerfile into `target/image-files`.
pub(crate) fn run(options: &Options) -> Result<()> {
    tools::packages::on_path("dpkg-deb").context("dpkg is missing; build on Debian 12, for example in a container")?;
    tools::packages::install_build_packages()?;
    baseline::check_settings()?;

    let target = cargo::target_dir()?;
    let binary = match &options.binary {
        Some(binary) => binary.clone(),
        None if options.pgo => {
            web::build()?;
            build_with_pgo(&target.join("pgo"))?
        }
        None if options.lto => build::hanse(Profile::Lto)?,
        None => build::hanse(Profile::Release)?,
    };
    baseline::check_program(&binary)?;

    if options.image_files {
        return write_image_files(&binary, &target.join("image-files"));
    }

    let client = match &options.client {
        Some(client) => client.clone(),
        None => build::client()?,
    };
    baseline::check_program(&client)?;

    let dist = target.join("dist");
    package(&binary, &client, &dist)?;
    for file in web::list_files(&dist)? {
        println!("{}", file.display());
    }
    Ok(())
}

/// Returns the directory of the artifacts that `e2e install` tests.
///
/// If `HANSE_BIN` is part of a release, that is its directory. Otherwise, this packages `HANSE_BIN` or a release build.
/// The result only has to run on this machine, so the baseline is not checked.
pub(crate) fn for_tests() -> Result<PathBuf> {
    let dist = cargo::target_dir()?.join("e2e-dist");
    if let Some(binary) = build::prebuilt()? {
        if let Some(dir) = binary.parent().filter(|dir| dir.join(CHECKSUMS).is_file()) {
            return Ok(dir.to_owned());
        }
        package(&binary, &binary, &dist)?;
    } else {
        package(&build::hanse(Profile::Release)?, &build::client()?, &dist)?;
    }
    Ok(dist)
}

/// Installs and returns the other programs of the image.
pub(crate) fn image_tools() -> Result<Vec<image::Tool>> {
    tools::packages::install_image_packages()?;
    image::all_tools(tools::programs::helm()?, tools::programs::tofu()?)
}

/// Writes only an image of `binary` for agents, as `localhost/hanse:VERSION`.
pub(crate) fn write_image(binary: &Path, archive: &Path) -> Result<()> {
    let helm = tools::programs::helm()?;
    let scratch = archive.with_extension("part");
    let step = Step::start("Hanse image", "writing");
    tools::cache::remove_dir(&scratch)?;
    image::write(binary, &image::agent_tools(helm), VERSION, &scratch, archive).context("write the image")?;
    tools::cache::remove_dir(&scratch)?;
    step.finish("written");
    Ok(())
}

/// Replaces `dist` with all files of a release.
fn package(binary: &Path, client: &Path, dist: &Path) -> Result<()> {
    reject_planted_bugs(binary)?;
    let kube_tools = tools::kubernetes::ensure_default()?.context("HANSE_KUBE_TOOLS must name a directory")?;
    let root = cargo::root();
    let kwok = kube_tools.join("bin/kwok");
    let mut programs = image_tools()?;
    baseline::check_program(&kwok)?;

    replace(dist, |out, scratch| {
        split_symbols(binary, &out.join("hanse"), &out.join("hanse.debug"))?;
        sbom::write(&kwok, &programs, out).context("write the SBOM and the licences")?;
        fs::copy(root.join("LICENSE"), out.join("LICENSE")).context("copy LICENSE")?;
        for unit in UNITS {
            fs::copy(root.join("deploy/systemd").join(unit), out.join(unit)).with_context(|| format!("copy {unit}"))?;
        }
        debian::write(&kube_tools, &scratch.join("debian"), out).context("write the Debian package")?;

        let name = format!("hanse-client-linux-{}", architecture()?);
        split_symbols(client, &scratch.join("hanse"), &out.join(format!("{name}.debug")))?;
        let mut tar = archive::tar(out, &out.join(format!("{name}.tar.gz")));
        step::stdout(
            tar.args(["--gzip", "LICENSE", LICENSES, "--directory"])
                .arg(scratch)
                .arg("hanse"),
        )?;

        for file in ["LICENSE", IMAGE_LICENSES] {
            programs.push(image::Tool::new(out.join(file), "/usr/share/doc/hanse"));
        }
        write_image_and_charts(&out.join("hanse"), &programs, scratch, out)
    })
}

/// Replaces `dir` with the files that `deploy/Dockerfile` adds to Debian, whose packages have their own licences.
fn write_image_files(binary: &Path, dir: &Path) -> Result<()> {
    reject_planted_bugs(binary)?;
    let helm = tools::programs::helm()?;
    let tofu = tools::programs::tofu()?;

    replace(dir, |out, scratch| {
        split_symbols(binary, &out.join("hanse"), &scratch.join("hanse.debug"))?;
        fs::copy(&helm, out.join("helm")).context("copy helm")?;
        fs::copy(&tofu, out.join("tofu")).context("copy tofu")?;
        fs::copy(cargo::root().join("LICENSE"), out.join("LICENSE")).context("copy LICENSE")?;
        sbom::write_image_licenses(&[&helm, &tofu], out).context("write the licences")
    })
}

/// Replaces `dist` with only the image and the charts.
pub(crate) fn package_for_kubernetes(binary: &Path, programs: &[image::Tool], dist: &Path) -> Result<()> {
    reject_planted_bugs(binary)?;
    replace(dist, |out, scratch| {
        write_image_and_charts(binary, programs, scratch, out)
    })
}

/// Calls `write` with an output and a scratch directory, adds the checksums, and moves the output to `dist`.
fn replace(dist: &Path, write: impl FnOnce(&Path, &Path) -> Result<()>) -> Result<()> {
    let step = Step::start("packages", "writing");
    let out = dist.with_extension("part");
    let scratch = out.join("scratch");
    tools::cache::remove_dir(&out)?;
    fs::create_dir_all(&scratch).with_context(|| format!("create {}", scratch.display()))?;
    write(&out, &scratch)?;
    tools::cache::remove_dir(&scratch)?;

    let files = web::list_files(&out)?;
    let names = files.iter().filter_map(|file| file.file_name());
    let checksums = step::stdout(Command::new("sha256sum").args(names).current_dir(&out))?;
    fs::write(out.join(CHECKSUMS), checksums).context("write the checksums")?;

    tools::cache::remove_dir(dist)?;
    fs::rename(&out, dist).with_context(|| format!("create {}", dist.display()))?;
    step.finish("written");
    Ok(())
}

fn write_image_and_charts(binary: &Path, programs: &[image::Tool], scratch: &Path, out: &Path) -> Result<()> {
    let image = out.join(format!("hanse-{VERSION}.oci.tar"));
    image::write(binary, programs, VERSION, scratch, &image).context("write the image")?;
    for chart in CHARTS {
        let mut tar = archive::tar(
            &cargo::root().join("deploy/charts"),
            &out.join(format!("{chart}-{VERSION}.tgz")),
        );
        step::stdout(tar.args(["--gzip", "--dereference", chart]))?;
    }
    Ok(())
}

/// Splits `binary` into its symbols, and a stripped program that names their file.
fn split_symbols(binary: &Path, stripped: &Path, symbols: &Path) -> Result<()> {
    let mut keep = Command::new("objcopy");
    let mut strip = Command::new("objcopy");
    step::stdout(
        keep.args(["--only-keep-debug", "--compress-debug-sections"])
            .args([binary, symbols]),
    )?;
    strip.args(["--strip-all", "--remove-section=.gnu_debuglink", "--add-gnu-debuglink"]);
    step::stdout(strip.args([symbols, binary, stripped])).map(drop)
}

/// Returns this machine's architecture, as Debian and OCI name it.
fn architecture() -> Result<&'static str> {
    match std::env::consts::ARCH {
        "x86_64" => Ok("amd64"),
        "aarch64" => Ok("arm64"),
        other => bail!("cannot build packages on {other}"),
    }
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

    #[test]
    fn binary_with_planted_bugs_is_not_packaged() {
        // This program contains the name too.
        let program = std::env::current_exe().unwrap();
        let unused = Path::new("/dev/null/unused");
        let error = package(&program, &program, unused).unwrap_err().to_string();
        assert!(error.contains("planted for tests"), "{error}");
    }

    #[test]
    fn packages_are_reproducible() {
        let dist = std::env::temp_dir().join(format!("hanse-dist-{}", std::process::id()));
        let checksums = || {
            let program = Path::new("/usr/bin/true");
            package_for_kubernetes(program, &image::agent_tools(program.into()), &dist).unwrap();
            fs::read_to_string(dist.join("SHA256SUMS")).unwrap()
        };
        let first = checksums();
        assert_eq!(first, checksums());
        assert_eq!(first.lines().count() + 1, fs::read_dir(&dist).unwrap().count());
        fs::remove_dir_all(dist).unwrap();
    }
}

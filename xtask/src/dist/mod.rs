//! `cargo xtask dist`: builds the optimized binary, optionally with profile-guided optimization (PGO), and packages it.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context, Result, bail};

use crate::build::{self, Profile};
use crate::cargo;
use crate::step::{self, Step};
use crate::{tools, web};

mod archive;
mod baseline;
mod debian;
mod image;
pub(crate) mod inventory;
pub(crate) mod pgo;
mod sbom;

const VERSION: &str = env!("CARGO_PKG_VERSION");
const CHARTS: [&str; 2] = ["hanse", "hanse-agent"];
const UNITS: [&str; 2] = ["hanse-server.service", "hanse-agent.service"];
const LICENSES: &str = "THIRD-PARTY-LICENSES.txt";
const IMAGE_LICENSES: &str = "THIRD-PARTY-LICENSES-IMAGE.txt";
const CHECKSUMS: &str = "SHA256SUMS";

/// Options of `cargo xtask dist`.
#[derive(clap::Args)]
pub(crate) struct Options {
    /// Optimize across crates. This takes about an hour on two cores
    #[arg(long)]
    lto: bool,
    /// Like --lto, and optimize with the profile that record-profile has written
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
        None if options.pgo => pgo::build()?,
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

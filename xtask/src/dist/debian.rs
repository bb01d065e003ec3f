//! Writes the Debian package. Its maintainer scripts are in `deploy/debian`.

use std::fs;
use std::path::Path;
use std::process::Command;

use anyhow::{Context, Result};

use super::{LICENSES, UNITS, VERSION, architecture, baseline};
use crate::cargo;
use crate::step::{FIXED_TIME, stdout};

/// Adds the package to `out`, which has the stripped binary and the licences. `root` is a new scratch directory.
pub(super) fn write(kube_tools: &Path, root: &Path, out: &Path) -> Result<()> {
    let checkout = cargo::root();
    let deploy = checkout.join("deploy");
    for (source, target) in [
        (deploy.join("debian"), "DEBIAN"),
        (out.join("hanse"), "usr/bin/hanse"),
        (deploy.join("systemd"), "usr/lib/systemd/system"),
        // For the simulated nodes of `hanse up`.
        (kube_tools.join("bin/kwok"), "usr/lib/hanse/bin/kwok"),
        (kube_tools.join("kwok-stages"), "usr/lib/hanse/kwok-stages"),
        (checkout.join("LICENSE"), "usr/share/doc/hanse/copyright"),
        (out.join(LICENSES), &format!("usr/share/doc/hanse/{LICENSES}")),
    ] {
        let target = root.join(target);
        fs::create_dir_all(target.parent().unwrap_or(root))?;
        stdout(Command::new("cp").arg("-RL").args([source, target]))?;
    }
    copy_tracked(&deploy.join("examples"), &root.join("usr/share/hanse/deploy/examples"))?;

    for unit in UNITS {
        let path = root.join("usr/lib/systemd/system").join(unit);
        let text = fs::read_to_string(&path)?;
        fs::write(path, text.replace("=/usr/local/bin/", "=/usr/bin/"))?;
    }

    let usage = stdout(Command::new("du").args(["-sk", "--apparent-size"]).arg(root))?;
    let (kibibytes, _) = usage.split_once('\t').context("du printed no size")?;
    fs::write(root.join("DEBIAN/control"), control(kibibytes)?)?;
    stdout(Command::new("chmod").args(["-R", "u+w,go=rX,g-s"]).arg(root))?;

    let package = out.join(format!("hanse_{VERSION}_{}.deb", architecture()?));
    let mut build = Command::new("dpkg-deb");
    build.args(["--root-owner-group", "-Zzstd", "-z9", "--build"]);
    stdout(build.arg(root).arg(package).envs([FIXED_TIME]))?;
    Ok(())
}

/// Copies the files that Git tracks. An example that has been run leaves others, such as OpenTofu state with secrets.
fn copy_tracked(source: &Path, target: &Path) -> Result<()> {
    let files = stdout(Command::new("git").args(["ls-files", "-z"]).current_dir(source))?;
    fs::create_dir_all(target)?;
    let mut copy = Command::new("cp");
    copy.args(["--parents", "--"]).args(files.split_terminator('\0'));
    stdout(copy.arg(target).current_dir(source)).map(drop)
}

fn control(kibibytes: &str) -> Result<String> {
    Ok(format!(
        "Package: hanse
Version: {version}
Architecture: {architecture}
Maintainer: The Hanse maintainers
Installed-Size: {kibibytes}
Depends: {libraries}, ca-certificates, passwd, tzdata
Suggests: git, openssh-client
Section: admin
Priority: optional
Description: multi-region control plane for tenant Kubernetes clusters
 The server, the agent and the command-line client, with systemd units.
 Installing this package starts nothing, and purging it deletes no data.
",
        // A tilde sorts a pre-release before its release.
        version = VERSION.replace('-', "~"),
        architecture = architecture()?,
        libraries = baseline::PACKAGES,
    ))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn untracked_files_are_not_packaged() {
        let dir = std::env::temp_dir().join(format!("hanse-debian-{}", std::process::id()));
        fs::create_dir_all(&dir).unwrap();
        let script = "git init -q && mkdir aws && touch aws/main.tf aws/terraform.tfstate && git add aws/main.tf";
        stdout(Command::new("sh").args(["-c", script]).current_dir(&dir)).unwrap();
        let out = dir.join("out");
        copy_tracked(&dir, &out).unwrap();
        assert!(out.join("aws/main.tf").is_file());
        assert!(!out.join("aws/terraform.tfstate").exists());
        fs::remove_dir_all(dir).unwrap();
    }
}

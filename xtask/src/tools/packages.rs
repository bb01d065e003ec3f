//! Installs missing system packages with apt-get.

use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::{Mutex, PoisonError};

use anyhow::{Context, Result, bail};

use crate::step::Step;

/// Lock for apt. A second `apt-get update` fails instead of waiting for the first.
static APT: Mutex<()> = Mutex::new(());

/// Required program or library, with the Debian package that provides it and a check for its presence.
struct Requirement {
    name: &'static str,
    package: &'static str,
    present: fn() -> bool,
}

const BUILD_PACKAGES: &[Requirement] = &[
    Requirement {
        name: "C++ compiler",
        package: "g++",
        present: || on_path("c++").is_some(),
    },
    Requirement {
        name: "C compiler",
        package: "gcc",
        present: || on_path("cc").is_some(),
    },
    Requirement {
        name: "cmake",
        package: "cmake",
        present: || on_path("cmake").is_some(),
    },
    Requirement {
        name: "ninja",
        package: "ninja-build",
        present: || on_path("ninja").is_some(),
    },
    Requirement {
        name: "libclang",
        package: "libclang-dev",
        present: has_libclang,
    },
    Requirement {
        name: "git",
        package: "git",
        present: || on_path("git").is_some(),
    },
];

const GO: Requirement = Requirement {
    name: "Go 1.21 or newer",
    package: "golang-go",
    present: has_go,
};

/// Packages that only the tests need.
const TEST_PACKAGES: &[Requirement] = &[
    Requirement {
        name: "Chromium",
        package: "chromium-headless-shell",
        present: || on_path("chromium-headless-shell").is_some(),
    },
    Requirement {
        name: "systemd-analyze",
        package: "systemd",
        present: || on_path("systemd-analyze").is_some(),
    },
    CURL,
    Requirement {
        name: "Python",
        package: "python3",
        present: || on_path("python3").is_some(),
    },
    NPM,
    XZ,
];

/// Packages that chaos runs need.
const CHAOS_PACKAGES: &[Requirement] = &[Requirement {
    name: "ip",
    package: "iproute2",
    present: || on_path("ip").is_some() || Path::new("/usr/sbin/ip").is_file(),
}];

/// Packages that the simulated machines of the `install` suite need.
const MACHINE_PACKAGES: &[Requirement] = &[
    Requirement {
        name: "systemd",
        package: "systemd",
        present: || Path::new("/lib/systemd/systemd").is_file(),
    },
    Requirement {
        name: "haproxy",
        package: "haproxy",
        present: || Path::new("/usr/sbin/haproxy").is_file(),
    },
    CURL,
];

const CURL: Requirement = Requirement {
    name: "curl",
    package: "curl",
    present: || Path::new("/usr/bin/curl").is_file(),
};

const NPM: Requirement = Requirement {
    name: "npm",
    package: "npm",
    present: || on_path("npm").is_some(),
};

const XZ: Requirement = Requirement {
    name: "xz",
    package: "xz-utils",
    present: || on_path("xz").is_some(),
};

/// Installs the missing packages that a build needs.
pub(crate) fn install_build_packages() -> Result<()> {
    install_all("system packages", BUILD_PACKAGES)
}

/// Installs the missing packages that the tests need.
pub(super) fn install_test_packages() -> Result<()> {
    install_all("test packages", TEST_PACKAGES)
}

/// Installs xz, if it is missing.
pub(crate) fn install_xz() -> Result<()> {
    install_all("xz", &[XZ])
}

/// Installs the missing packages that chaos runs need.
pub(crate) fn install_chaos_packages() -> Result<()> {
    install_all("chaos packages", CHAOS_PACKAGES)
}

/// Installs the missing packages that simulated machines need.
pub(crate) fn install_machine_packages() -> Result<()> {
    install_all("machine packages", MACHINE_PACKAGES)
}

/// Installs the missing packages whose programs the container image includes.
pub(crate) fn install_image_packages() -> Result<()> {
    let ssh = Requirement {
        name: "ssh",
        package: "openssh-client",
        present: || on_path("ssh").is_some(),
    };
    install_all("image packages", &[CURL, ssh])
}

/// Installs debootstrap if it is missing.
pub(super) fn install_debootstrap() -> Result<()> {
    let debootstrap = Requirement {
        name: "debootstrap",
        package: "debootstrap",
        present: || Path::new("/usr/sbin/debootstrap").is_file(),
    };
    install_all("debootstrap", &[debootstrap])
}

/// Installs the system's Go if there is no recent one.
pub(super) fn install_go() -> Result<()> {
    install_all("Go", &[GO]).context("install Go from https://go.dev/dl, or micromamba so that xtask can install it")
}

/// Installs the system's npm if there is none.
pub(super) fn install_npm() -> Result<()> {
    install_all("npm", &[NPM])
}

/// Unpacks `package` into `out`. Installing it would also start its service.
pub(super) fn unpack(step: &Step, package: &str, out: &Path) -> Result<()> {
    let _guard = APT.lock().unwrap_or_else(PoisonError::into_inner);
    if let Ok(prefix) = root_prefix() {
        step.run(&mut apt(&prefix, &["update"]))
            .context("refresh the package lists")?;
    }
    step.run(apt(&[], &["download", package]).current_dir(out))?;
    for entry in std::fs::read_dir(out)? {
        let file = entry?.path();
        if file.extension().is_some_and(|extension| extension == "deb") {
            step.run(Command::new("dpkg-deb").arg("--extract").arg(&file).arg(out))?;
            std::fs::remove_file(&file)?;
        }
    }
    Ok(())
}

fn install_all(title: &'static str, requirements: &[Requirement]) -> Result<()> {
    let missing = requirements.iter().filter(|n| !(n.present)()).collect::<Vec<_>>();
    if missing.is_empty() {
        return Ok(());
    }

    let packages = missing.iter().map(|n| n.package).collect::<Vec<_>>().join(" ");
    let step = Step::start(title, &format!("installing {packages}"));
    let prefix = match root_prefix() {
        Ok(prefix) => prefix,
        Err(error) => {
            let what = missing.iter().map(|n| n.name).collect::<Vec<_>>().join(", ");
            bail!("missing: {what}\n{error}; install them yourself, on Debian with: apt-get install {packages}")
        }
    };

    let _guard = APT.lock().unwrap_or_else(PoisonError::into_inner);
    step.run(&mut apt(&prefix, &["update"]))
        .context("refresh the package lists")?;
    let mut args = vec!["install", "--yes", "--no-install-recommends"];
    args.extend(missing.iter().map(|n| n.package));
    step.run(&mut apt(&prefix, &args)).context("install packages")?;

    if let Some(need) = missing.iter().find(|n| !(n.present)()) {
        bail!(
            "{} is still missing after the package {} was installed",
            need.name,
            need.package,
        );
    }
    step.finish(&format!("installed {packages}"));
    Ok(())
}

/// Returns the command prefix that runs `apt-get` as root. Fails if that is not possible without a password.
fn root_prefix() -> Result<Vec<&'static str>> {
    if on_path("apt-get").is_none() {
        bail!("this system has no apt-get");
    }
    if is_root()? {
        return Ok(vec![]);
    }
    // -n: a password prompt would hang a run without a terminal.
    let sudo = Command::new("sudo").args(["-n", "true"]).output();
    if sudo.is_ok_and(|o| o.status.success()) {
        return Ok(vec!["sudo", "-n"]);
    }
    bail!("not root, and sudo asks for a password")
}

/// Returns true if this process runs as root.
pub(crate) fn is_root() -> Result<bool> {
    let id = Command::new("id").arg("-u").output().context("run id")?;
    Ok(id.stdout.trim_ascii() == b"0")
}

fn apt(prefix: &[&str], args: &[&str]) -> Command {
    let words = [prefix, &["apt-get", "-q", "-o", "DPkg::Lock::Timeout=300"], args].concat();
    let mut command = Command::new(words[0]);
    command.args(&words[1..]).env("DEBIAN_FRONTEND", "noninteractive");
    command
}

/// Returns the first file called `name` on `PATH`.
pub(crate) fn on_path(name: &str) -> Option<PathBuf> {
    let path = std::env::var_os("PATH")?;
    std::env::split_paths(&path)
        .map(|dir| dir.join(name))
        .find(|file| file.is_file())
}

/// Returns true if libclang, which bindgen loads at build time, is in one of the usual directories.
fn has_libclang() -> bool {
    if std::env::var_os("LIBCLANG_PATH").is_some() {
        return true;
    }
    let mut dirs = vec![PathBuf::from("/usr/lib64"), PathBuf::from("/usr/local/lib")];
    for entry in std::fs::read_dir("/usr/lib").into_iter().flatten().flatten() {
        dirs.push(entry.path());
        dirs.push(entry.path().join("lib"));
    }
    dirs.iter().any(|dir| contains_libclang(dir))
}

fn contains_libclang(dir: &Path) -> bool {
    let names = std::fs::read_dir(dir).into_iter().flatten().flatten();
    names.map(|e| e.file_name()).any(|n| is_libclang(&n.to_string_lossy()))
}

/// Returns true for names like `libclang.so.1` and `libclang-14.so.1`. `libclang-cpp` is a different library.
fn is_libclang(file: &str) -> bool {
    let numbered = |rest: &str| rest.starts_with(|first: char| first.is_ascii_digit()) && rest.contains(".so");
    file.starts_with("libclang.so") || file.strip_prefix("libclang-").is_some_and(numbered)
}

/// Returns true if Go 1.21 or newer is installed. Those versions download the toolchain that a module requires.
pub(super) fn has_go() -> bool {
    let Ok(output) = Command::new("go").arg("version").output() else {
        return false;
    };
    go_is_new_enough(&String::from_utf8_lossy(&output.stdout))
}

fn go_is_new_enough(version: &str) -> bool {
    let number = version.split_whitespace().nth(2).and_then(|w| w.strip_prefix("go"));
    let mut parts = number.unwrap_or_default().split('.').map(|p| p.parse::<u32>().ok());
    matches!((parts.next().flatten(), parts.next().flatten()), (Some(1), Some(minor)) if minor >= 21)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn other_clang_libraries_are_not_libclang() {
        for (name, is) in [
            ("libclang-cpp.so.14", false),
            ("libclang-cpp.so", false),
            ("libclang-14.a", false),
            ("libclangBasic.so", false),
            ("libclang-14.so.1", true),
            ("libclang-14.so.14.0.6", true),
            ("libclang.so.1", true),
            ("libclang.so", true),
        ] {
            assert_eq!(is_libclang(name), is, "{name}");
        }
    }

    #[test]
    fn go_before_1_21_is_too_old() {
        assert!(go_is_new_enough("go version go1.26.8 linux/amd64"));
        assert!(!go_is_new_enough("go version go1.19.8 linux/amd64"));
        assert!(!go_is_new_enough(""));
    }
}

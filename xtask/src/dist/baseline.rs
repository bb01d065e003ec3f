//! Checks that a release runs on the stated baseline: x86-64-v2 with PCLMULQDQ, and the libraries of Debian 12.
//!
//! The instructions of a binary prove nothing, because several libraries select newer ones at run time. The CPU is
//! therefore checked in the settings of the build, and the libraries in its result.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context, Result, ensure};

use crate::cargo;
use crate::step::stdout;
use crate::tools::rocksdb;

/// The Debian packages that have [`LIBRARIES`] with [`SYMBOL_VERSIONS`].
pub(super) const PACKAGES: &str = "libc6 (>= 2.36), libgcc-s1 (>= 12), libstdc++6 (>= 12)";
const LIBRARIES: &str = "ld-linux-aarch64.so.1 ld-linux-x86-64.so.2 libc.so.6 libgcc_s.so.1 libm.so.6 libstdc++.so.6";
/// The newest symbol versions of Debian 12.
const SYMBOL_VERSIONS: [(&str, &[u32]); 4] = [
    ("GLIBC", &[2, 36]),
    ("GLIBCXX", &[3, 4, 30]),
    ("CXXABI", &[1, 3, 13]),
    ("GCC", &[12, 0, 0]),
];

/// Fails if the environment, Cargo's configuration or the C++ compiler's defaults select a CPU.
pub(super) fn check_settings() -> Result<()> {
    let mut settings = Vec::new();
    for (name, value) in std::env::vars_os() {
        let name = name.to_string_lossy().into_owned();
        ensure!(name != "GOAMD64", "a release must run on older CPUs; unset {name}");
        if name.contains("FLAGS") || name.split('_').any(|word| matches!(word, "CC" | "CXX")) {
            settings.push((name, value.to_string_lossy().into_owned()));
        }
    }

    let root = cargo::root();
    let home = std::env::var_os("CARGO_HOME").map(PathBuf::from);
    for dir in root.ancestors().map(|dir| dir.join(".cargo")).chain(home) {
        for file in ["config", "config.toml"].map(|name| dir.join(name)) {
            if file.is_file() {
                let text = fs::read_to_string(&file).with_context(|| format!("read {}", file.display()))?;
                settings.push((file.display().to_string(), text));
            }
        }
    }

    for (source, text) in settings {
        let flags = cpu_flags(&text).join(" ");
        ensure!(
            flags.is_empty(),
            "a release must run on older CPUs; remove `{flags}` from {source}"
        );
    }

    let macros = stdout(Command::new(rocksdb::cxx()).args(["-dM", "-E", "-xc++", "/dev/null"]))?;
    ensure!(
        !macros.contains("__AVX__"),
        "the C++ compiler requires AVX by default; build on Debian 12"
    );
    Ok(())
}

/// Returns the machine-dependent options of rustc, GCC and Clang in a variable or a configuration file.
fn cpu_flags(text: &str) -> Vec<&str> {
    let lines = text.lines().filter(|line| !line.trim_start().starts_with('#'));
    let words = lines.flat_map(|line| line.split([' ', '\t', '\x1f', '"', '\'']));
    Vec::from_iter(words.filter(|word| {
        let word = word.replace('_', "-");
        word.starts_with("-m") || word.contains("target-cpu=") || word.contains("target-feature=")
    }))
}

/// Fails if `program` needs a library or a symbol version that the baseline lacks.
pub(super) fn check_program(program: &Path) -> Result<()> {
    let mut objdump = Command::new("objdump");
    let headers = stdout(objdump.arg("--private-headers").arg(program).env("LC_ALL", "C"))?;
    let missing = beyond_baseline(&headers).join(", ");
    ensure!(
        missing.is_empty(),
        "{} needs {missing}, which a release cannot rely on; build it on Debian 12, for example in a container",
        program.display()
    );
    Ok(())
}

/// Returns the requirements in the output of `objdump --private-headers` that the baseline does not meet.
fn beyond_baseline(headers: &str) -> Vec<&str> {
    let (dynamic, versions) = headers.split_once("Version References:").unwrap_or((headers, ""));
    let libraries = dynamic.lines().filter_map(|line| match line.trim().split_once(' ')? {
        ("NEEDED" | "RPATH" | "RUNPATH", name) => Some(name.trim()),
        _ => None,
    });
    let versions = versions.lines().filter_map(|line| line.split_whitespace().nth(3));
    let libraries = libraries.filter(|name| !LIBRARIES.split(' ').any(|known| known == *name));
    Vec::from_iter(libraries.chain(versions.filter(|version| !has_version(version))))
}

fn has_version(version: &str) -> bool {
    let (family, number) = version.split_once('_').unwrap_or_default();
    let number = Vec::from_iter(number.split('.').map(|part| part.parse().unwrap_or(u32::MAX)));
    let mut known = SYMBOL_VERSIONS.into_iter();
    version == "GLIBC_ABI_DT_RELR" || known.any(|(name, newest)| name == family && number.as_slice() <= newest)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn flags_that_select_a_cpu_are_found() {
        for (text, flags) in [
            ("-C\x1ftarget-cpu=native", "target-cpu=native"),
            ("rustflags = ['-Ctarget_feature=+avx2']", "-Ctarget_feature=+avx2"),
            ("-O2 -march=haswell -mbmi2", "-march=haswell -mbmi2"),
            ("# -Ctarget-cpu=native\n-Clink-arg=-fuse-ld=mold", ""),
        ] {
            assert_eq!(cpu_flags(text).join(" "), flags);
        }
    }

    #[test]
    fn other_libraries_and_newer_symbols_are_found() {
        let headers = "Dynamic Section:
              NEEDED   libc.so.6
              NEEDED   liburing.so.2
            Version References:
              required from libc.so.6:
                0x0d696914 0x00 04 GLIBC_2.4
                0x069691b6 0x00 03 GLIBC_2.36
                0x069691b8 0x00 02 GLIBC_2.38
                0x0963cf85 0x00 05 GLIBC_PRIVATE";
        assert_eq!(
            beyond_baseline(headers),
            ["liburing.so.2", "GLIBC_2.38", "GLIBC_PRIVATE"]
        );
    }
}

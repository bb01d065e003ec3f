//! Locates the programs and files that tests and benchmarks use.
//!
//! The functions panic if a program is missing, so a test can never pass without the peer that it is meant to check.
//! `cargo xtask test` and `cargo xtask e2e` install the programs first.

use std::path::{Path, PathBuf};

/// Returns the path of a third-party program, such as `kubectl` or `etcd`.
///
/// The search order is `$HANSE_KUBE_TOOLS/bin` (or the default Kubernetes version in the cache), the other programs in
/// the cache, and `PATH`.
///
/// # Panics
///
/// Panics if the program is in none of these directories.
#[track_caller]
pub fn tool(name: &str) -> PathBuf {
    let kubernetes = variable("HANSE_KUBE_TOOLS").unwrap_or_else(|| cache_dir().join("kube-tools/current"));
    let dirs = [kubernetes.join("bin"), cache_dir().join("tools/bin")];
    let installed = dirs.into_iter().map(|dir| dir.join(name)).find(|file| file.is_file());
    match installed.or_else(|| which::which(name).ok()) {
        Some(program) => program,
        None => panic!("{name} is not installed; run this through `cargo xtask test`, `e2e` or `bench`"),
    }
}

/// Returns the path of a program on `PATH` that a benchmark can do without, such as `nginx`. Tests use [`tool`].
pub fn optional_tool(name: &str) -> Option<PathBuf> {
    which::which(name).ok()
}

/// Returns the directory that contains the `node_modules` of the OpenID provider for login tests.
///
/// # Panics
///
/// Panics if the provider is not installed.
#[track_caller]
pub fn oidc_provider_dir() -> PathBuf {
    let dir = cache_dir().join("oidc-provider/current");
    assert!(
        dir.join("node_modules").is_dir(),
        "the OpenID provider is not installed; run `cargo xtask test-tools`"
    );
    dir
}

/// Returns the directory with the programs and images of a node in local namespaces.
///
/// # Panics
///
/// Panics if they are not installed.
#[track_caller]
pub fn local_node_dir() -> PathBuf {
    let dir = cache_dir().join("local-node/current");
    assert!(
        dir.is_dir(),
        "the programs of a local node are not installed; run `cargo xtask e2e nodes`"
    );
    dir
}

/// Returns the `hanse` binary under test: `$HANSE_BIN`, or the one that Cargo built together with this program.
///
/// # Panics
///
/// Panics if the binary does not exist.
#[track_caller]
pub fn hanse_binary() -> PathBuf {
    let binary = variable("HANSE_BIN").unwrap_or_else(|| {
        // A test runs from target/<profile>/deps, and a benchmark from target/<profile>.
        let this_program = std::env::current_exe().unwrap_or_default();
        let profile_dir = this_program.ancestors().skip(1).find(|dir| !dir.ends_with("deps"));
        profile_dir.unwrap_or(Path::new("")).join("hanse")
    });
    assert!(
        binary.is_file(),
        "{} does not exist; run this through `cargo xtask test`",
        binary.display()
    );
    binary
}

/// Returns the absolute path of a file of the checkout, such as `deploy/charts`.
///
/// The checkout is found from the working directory, because a cached test binary may have been built in another one.
///
/// # Panics
///
/// Panics if the working directory is outside a checkout.
#[track_caller]
pub fn repo_path(relative: impl AsRef<Path>) -> PathBuf {
    let current = std::env::current_dir().unwrap_or_default();
    match current.ancestors().find(|dir| dir.join("Cargo.lock").is_file()) {
        Some(root) => root.join(relative),
        None => panic!("{} is not in a checkout of Hanse", current.display()),
    }
}

fn cache_dir() -> PathBuf {
    let xdg = variable("XDG_CACHE_HOME").filter(|dir| dir.is_absolute());
    xdg.unwrap_or_else(|| variable("HOME").unwrap_or_default().join(".cache"))
        .join("hanse")
}

fn variable(name: &str) -> Option<PathBuf> {
    std::env::var_os(name)
        .filter(|value| !value.is_empty())
        .map(PathBuf::from)
}

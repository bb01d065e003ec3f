//! Builds the static RocksDB library once per machine.
//!
//! The `librocksdb-sys` crate compiles 343 C++ files one by one, for each profile of each target directory. A unity
//! build of the same sources takes a third of the time, and its archive serves every checkout. The dev profile has an
//! unoptimized archive, at which `.cargo/local.toml` points Cargo. Without that file, the crate builds its own.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::atomic::{AtomicBool, Ordering};

use anyhow::{Context, Result, anyhow, bail};
use serde_json::Value;

use super::cache;
use crate::cargo::{self, root};
use crate::progress;
use crate::step::{self, Step};

/// Version of the build flags, which is part of the cache key. Increase it when they change.
const BUILD_FLAGS_VERSION: u32 = 2;
/// Value of RocksDB's `PORTABLE` option, which does not depend on the machine that builds. Westmere (x86-64-v2 with
/// PCLMULQDQ) is the oldest generation with fast CRC-32C in hardware. On arm64, the build turns that on by itself.
const CPU_BASELINE: &str = if cfg!(target_arch = "x86_64") { "westmere" } else { "1" };
/// Source files per unity translation unit. A build with 16 takes a third longer.
const UNITY_BATCH: u32 = 48;
/// Source files per unit of the unoptimized library, whose time goes into the headers that each unit compiles again.
const UNOPTIMIZED_UNITY_BATCH: u32 = 78;
/// Beginnings of the paths of sources that Hanse never calls. The C API refers to some of them, but only from functions
/// that the linker discards. If a link fails with an undefined symbol, remove its source from this list, and increase
/// [`BUILD_FLAGS_VERSION`].
const UNUSED_SOURCES: &[&str] = &[
    "table/sst_file_dumper",
    "test_util/testutil",
    "test_util/transaction_test_util",
    "tools/",
    "utilities/agg_merge/",
    "utilities/backup/",
    "utilities/blob_db/",
    "utilities/cache_dump_load",
    "utilities/cassandra/",
    "utilities/fault_injection_",
    "utilities/persistent_cache/",
    "utilities/secondary_index/",
    "utilities/simulator_cache/",
    "utilities/sorted_run_builder/",
    "utilities/transactions/lock/",
    "utilities/transactions/optimistic_",
    "utilities/transactions/pessimistic_",
    "utilities/transactions/transaction_",
    "utilities/transactions/write_",
];
/// Features of `librocksdb-sys` that this build supports.
const SUPPORTED_FEATURES: &[&str] = &[
    "default",
    "static",
    "bindgen-runtime",
    "bindgen-static",
    "lz4",
    "lz4-sys",
    "mt_static",
];

const REQUIRED_FILES: [&str; 2] = ["lib/librocksdb.a", "include/rocksdb/c.h"];
const CARGO_CONFIG: &str = ".cargo/local.toml";

struct Sources {
    version: String,
    dir: PathBuf,
    /// Directory of `lz4.h`, if LZ4 is enabled.
    lz4: Option<PathBuf>,
}

/// Makes the unoptimized library available to every Cargo command in this checkout.
///
/// If the unity build fails, this prints a warning and leaves the build to the crate.
pub(crate) fn ensure() -> Result<()> {
    // One attempt per process: it resolves the whole dependency graph, and a failed build would fail again.
    static IS_CONFIGURED: AtomicBool = AtomicBool::new(false);
    if !IS_CONFIGURED.load(Ordering::Relaxed) {
        configure()?;
        IS_CONFIGURED.store(true, Ordering::Relaxed);
    }
    Ok(())
}

fn configure() -> Result<()> {
    match locate_or_build(0) {
        Ok(dir) => write_cargo_config(Some(&dir)),
        // For example, a manifest is being edited. The library that worked before still works.
        Err(error) if configured_library().is_some_and(|dir| is_complete(&dir)) => {
            progress::print(&format!("RocksDB: keeping the configured library: {error:#}"));
            Ok(())
        }
        Err(error) => {
            progress::print(&format!(
                "RocksDB: the unity build failed, so Cargo will build it, which is slower: {error:#}"
            ));
            write_cargo_config(None)
        }
    }
}

/// Builds the optimized library, and returns the environment variables that make Cargo use it.
pub(crate) fn optimized() -> Result<[(&'static str, String); 3]> {
    Ok(variables(&locate_or_build(2)?))
}

fn variables(dir: &Path) -> [(&'static str, String); 3] {
    [
        ("ROCKSDB_LIB_DIR", dir.join("lib").display().to_string()),
        ("ROCKSDB_INCLUDE_DIR", dir.join("include").display().to_string()),
        ("ROCKSDB_STATIC", "1".to_owned()),
    ]
}

/// Returns the directory of the library that is compiled with `-O<opt_level>`.
fn locate_or_build(opt_level: u8) -> Result<PathBuf> {
    if cfg!(not(target_os = "linux")) {
        bail!("it is supported only on Linux");
    }

    let sources = sources()?;
    let compression = if sources.lz4.is_some() { "lz4" } else { "plain" };
    // state/build.rs recognizes the unoptimized library by the end of this name.
    let key = format!(
        "{}-{}-{CPU_BASELINE}-{compression}-r{BUILD_FLAGS_VERSION}-O{opt_level}",
        sources.version,
        compiler()?
    );

    let parent = cache::root()?.join("rocksdb");
    cache::ensure("RocksDB", &parent, &key, &REQUIRED_FILES, |step, out| {
        step.report("building");
        build(step, &sources, opt_level, out)
    })
}

fn is_complete(dir: &Path) -> bool {
    REQUIRED_FILES.iter().all(|file| dir.join(file).is_file())
}

/// Locates the sources through Cargo, which downloads them if necessary.
fn sources() -> Result<Sources> {
    let step = Step::start("crate sources", "");
    // Without the filter, Cargo also downloads the crates of all other platforms.
    let args = ["metadata", "--format-version=1", "--filter-platform=host-tuple"];
    let output = step::stdout(cargo::command().args(args).args(cargo::locked()))?;
    step.finish("ready");

    let graph: Value = serde_json::from_str(&output).context("read cargo metadata")?;
    let (version, dir) =
        package(&graph, "librocksdb-sys").ok_or_else(|| anyhow!("no crate of the workspace uses librocksdb-sys"))?;
    for feature in features(&graph, "librocksdb-sys") {
        if !SUPPORTED_FEATURES.contains(&feature.as_str()) {
            bail!("it does not support the feature `{feature}` of librocksdb-sys");
        }
    }
    let lz4 = package(&graph, "lz4-sys").map(|(_, dir)| dir.join("liblz4/lib"));
    Ok(Sources {
        version,
        dir: dir.join("rocksdb"),
        lz4,
    })
}

fn package(graph: &Value, name: &str) -> Option<(String, PathBuf)> {
    let package = graph["packages"].as_array()?.iter().find(|p| p["name"] == name)?;
    let manifest = Path::new(package["manifest_path"].as_str()?);
    Some((package["version"].as_str()?.to_owned(), manifest.parent()?.to_owned()))
}

fn features(graph: &Value, name: &str) -> Vec<String> {
    let package = graph["packages"]
        .as_array()
        .into_iter()
        .flatten()
        .find(|p| p["name"] == name);
    let nodes = graph["resolve"]["nodes"].as_array().into_iter().flatten();
    let is_package = |node: &&Value| package.is_some_and(|p| p["id"] == node["id"]);
    let features = nodes
        .filter(is_package)
        .flat_map(|n| n["features"].as_array())
        .flatten();
    features.filter_map(|f| f.as_str().map(str::to_owned)).collect()
}

/// Returns the C++ compiler's family and version, such as `gcc-12.2.0`.
fn compiler() -> Result<String> {
    let program = cxx();
    let query = |arg: &[&str]| -> Result<String> {
        let output = Command::new(&program)
            .args(arg)
            .output()
            .with_context(|| format!("run the C++ compiler `{program}`"))?;
        Ok(String::from_utf8_lossy(&output.stdout).trim().to_owned())
    };
    let family = if query(&["--version"])?.contains("clang") {
        "clang"
    } else {
        "gcc"
    };
    Ok(format!("{family}-{}", query(&["-dumpfullversion", "-dumpversion"])?))
}

/// Returns the C++ compiler.
pub(crate) fn cxx() -> String {
    std::env::var("CXX")
        .ok()
        .filter(|c| !c.is_empty())
        .unwrap_or_else(|| "c++".to_owned())
}

fn build(step: &Step, sources: &Sources, opt_level: u8, out: &Path) -> Result<()> {
    let scratch = out.join("scratch");
    fs::create_dir(&scratch).context("create the build directory")?;

    // The build writes next to its sources, so it works on a copy and leaves Cargo's downloads untouched.
    let source = scratch.join("src");
    let copy = |from: &Path, to: &Path| step.run(Command::new("cp").arg("-r").arg(from).arg(to));
    copy(&sources.dir, &source)?;
    if opt_level == 0 {
        leave_out_unused_sources(&source.join("CMakeLists.txt"))?;
    }

    let mut flags = format!("-O{opt_level} -w -DNDEBUG -ffunction-sections -fdata-sections");
    if let Some(headers) = &sources.lz4 {
        // Only the headers are needed. The library itself comes from the `lz4-sys` crate.
        let lz4 = scratch.join("lz4");
        fs::create_dir(&lz4).context("create a directory for lz4.h")?;
        for name in ["lz4.h", "lz4hc.h"] {
            copy(&headers.join(name), &lz4)?;
        }
        flags.push_str(&format!(" -DLZ4 -I{}", lz4.display()));
    }

    let build = scratch.join("build");
    let mut cmake = Command::new("cmake");
    // These could select a newer CPU, and are not part of the cache key.
    cmake.env_remove("CFLAGS").env_remove("CXXFLAGS");
    cmake.envs([step::FIXED_TIME]);
    cmake.arg("-S").arg(&source).arg("-B").arg(&build).args(["-G", "Ninja"]);
    cmake.args([
        "-DCMAKE_BUILD_TYPE=Release",
        "-DROCKSDB_BUILD_SHARED=0",
        "-DFAIL_ON_WARNINGS=0",
    ]);
    cmake
        .arg(format!("-DCMAKE_CXX_FLAGS_RELEASE={flags}"))
        .arg(format!("-DPORTABLE={CPU_BASELINE}"));
    cmake.arg("-DCMAKE_UNITY_BUILD=ON");
    let batch = if opt_level == 0 {
        UNOPTIMIZED_UNITY_BATCH
    } else {
        UNITY_BATCH
    };
    cmake.arg(format!("-DCMAKE_UNITY_BUILD_BATCH_SIZE={batch}"));
    for part in [
        "GFLAGS",
        "TESTS",
        "ALL_TESTS",
        "TOOLS",
        "BENCHMARK_TOOLS",
        "CORE_TOOLS",
        "TRACE_TOOLS",
    ] {
        cmake.arg(format!("-DWITH_{part}=0"));
    }
    step.run(&mut cmake)?;

    // By default, ninja runs two more compilers than there are cores, and each needs up to 2 GiB.
    let jobs = format!("-j{}", std::thread::available_parallelism().map_or(1, usize::from));
    // Through a pipe, ninja prints nothing until the first file is done.
    step.report("compiling the first of a few large files");
    step.run(Command::new("ninja").args([&jobs, "rocksdb"]).current_dir(&build))?;

    fs::create_dir_all(out.join("lib")).context("create the library directory")?;
    fs::rename(build.join("librocksdb.a"), out.join("lib/librocksdb.a")).context("the build left no librocksdb.a")?;
    fs::rename(source.join("include"), out.join("include")).context("keep the headers")?;
    cache::remove_dir(&scratch)
}

/// Edits RocksDB's CMake project so that the library does not contain [`UNUSED_SOURCES`].
fn leave_out_unused_sources(project: &Path) -> Result<()> {
    const LIBRARY: &str = "add_library(${ROCKSDB_STATIC_LIB} ";

    let text = fs::read_to_string(project).context("read CMakeLists.txt")?;
    let (before, after) = text.split_once(LIBRARY).context("find the library in CMakeLists.txt")?;

    let filter = format!("list(FILTER SOURCES EXCLUDE REGEX \"^({})\")", UNUSED_SOURCES.join("|"));
    fs::write(project, format!("{before}{filter}\n{LIBRARY}{after}")).context("write CMakeLists.txt")
}

/// Returns the library directory that `.cargo/local.toml` names.
fn configured_library() -> Option<PathBuf> {
    let text = fs::read_to_string(root().join(CARGO_CONFIG)).ok()?;
    let config: toml::Table = text.parse().ok()?;
    Some(
        Path::new(config.get("env")?.get("ROCKSDB_LIB_DIR")?.as_str()?)
            .parent()?
            .to_owned(),
    )
}

/// Points `.cargo/local.toml` at `dir`, or removes the file. An unchanged file is not rewritten.
fn write_cargo_config(dir: Option<&Path>) -> Result<()> {
    let path = root().join(CARGO_CONFIG);
    let Some(dir) = dir else {
        return match fs::remove_file(&path) {
            Err(e) if e.kind() != std::io::ErrorKind::NotFound => {
                Err(e).with_context(|| format!("remove {}", path.display()))
            }
            _ => Ok(()),
        };
    };

    let settings = variables(dir).map(|(name, value)| format!("{name} = {}\n", toml::Value::String(value)));
    let text = format!(
        "# Written by `cargo xtask rocksdb`. Delete it and cargo builds the library from source.\n[env]\n{}",
        settings.concat()
    );

    if fs::read_to_string(&path).is_ok_and(|old| old == text) {
        return Ok(());
    }
    fs::write(&path, text).with_context(|| format!("write {}", path.display()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn features_come_from_the_resolved_graph() {
        let graph = serde_json::json!({
            "packages": [{"name": "librocksdb-sys", "id": "x", "version": "1",
                          "manifest_path": "/r/librocksdb-sys-1/Cargo.toml"}],
            "resolve": {"nodes": [{"id": "y", "features": ["zstd"]},
                                  {"id": "x", "features": ["lz4", "bindgen-runtime"]}]},
        });
        assert_eq!(features(&graph, "librocksdb-sys"), ["lz4", "bindgen-runtime"]);
        let (version, dir) = package(&graph, "librocksdb-sys").unwrap();
        assert_eq!((version.as_str(), dir), ("1", PathBuf::from("/r/librocksdb-sys-1")));
    }
}

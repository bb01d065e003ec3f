//! Finds the third-party components of a release, and the files that have their licences.
//!
//! A scanner cannot do this from the artifacts: the binary has no list of its crates, and the image has no package
//! database.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context, Result};
use serde_json::Value;

use crate::step::stdout;
use crate::{cargo, web};

/// A crate that contains a C or C++ library.
struct NativeLibrary {
    package: &'static str,
    name: &'static str,
    license: &'static str,
}

/// The libraries that get their own entries. RocksDB offers Apache-2.0 or GPL-2.0.
const NATIVE: [NativeLibrary; 2] = [
    NativeLibrary {
        package: "librocksdb-sys",
        name: "rocksdb",
        license: "Apache-2.0 AND BSD-3-Clause",
    },
    NativeLibrary {
        package: "lz4-sys",
        name: "lz4",
        license: "BSD-2-Clause",
    },
];

/// A library or a program from a third party.
#[derive(Clone)]
pub(crate) struct Component {
    /// Type of its package URL, with the namespace if the name lacks it.
    pub(crate) kind: String,
    pub(crate) name: String,
    pub(crate) version: String,
    /// SPDX expression, if the package declares one.
    pub(super) license: Option<String>,
    /// Files with its licences and notices.
    pub(super) texts: Vec<PathBuf>,
}

impl Component {
    pub(crate) fn new(kind: &str, name: &str, version: &str, license: Option<&str>, texts: Vec<PathBuf>) -> Self {
        Self {
            kind: kind.to_owned(),
            name: name.to_owned(),
            version: version.to_owned(),
            // Old crates separate alternatives with a slash.
            license: license.map(|text| Vec::from_iter(text.split('/').map(str::trim)).join(" OR ")),
            texts,
        }
    }

    /// Returns the package URL, which identifies the component.
    pub(super) fn purl(&self) -> String {
        let encode = |text: &str| text.replace('@', "%40").replace('+', "%2B");
        format!("pkg:{}/{}@{}", self.kind, encode(&self.name), encode(&self.version))
    }
}

/// Returns the crates that are linked into `hanse` with these arguments of Cargo, without macros and build scripts.
pub(super) fn crates(selection: &[&str]) -> Result<Vec<Component>> {
    let metadata = stdout(cargo::command().args(["metadata", "--format-version=1"]))?;
    let metadata: Value = serde_json::from_str(&metadata)?;

    let mut tree = cargo::command();
    tree.args(["tree", "--edges=normal,no-proc-macro", "--prefix=none"]);
    let trees = stdout(tree.args(selection))?;
    // The tree of `hanse` comes first. That of `hanse-features` only affects the features.
    let lines = trees.lines().take_while(|line| !line.is_empty());
    let linked = BTreeSet::from_iter(lines.filter_map(|line| {
        let (name, rest) = line.split_once(" v")?;
        Some((name, rest.split(' ').next()?))
    }));

    let rustc = |arg| stdout(Command::new("rustc").arg(arg).current_dir(cargo::root()));
    let docs = Path::new(rustc("--print=sysroot")?.trim()).join("share/doc/rust");
    // The standard texts stand in for those that a crate does not include.
    let standard = |license: &str| {
        let files = license
            .split([' ', '/', '(', ')'])
            .map(|id| docs.join(format!("licenses/{id}.txt")));
        Vec::from_iter(files.filter(|file| file.is_file()))
    };

    let rust = rustc("--version")?;
    let license = "(MIT OR Apache-2.0) AND Unicode-3.0";
    let rust = rust.split(' ').nth(1).context("rustc printed no version")?;
    let mut found = vec![Component::new(
        "generic",
        "rust-std",
        rust,
        Some(license),
        standard(license),
    )];

    for package in metadata["packages"].as_array().into_iter().flatten() {
        let field = |name: &str| package[name].as_str().unwrap_or_default();
        let name = field("name");
        let version = field("version");
        if package["source"].is_null() || !linked.contains(&(name, version)) {
            continue;
        }

        let mut texts = license_files(&Path::new(field("manifest_path")).with_file_name(""))?;
        if let Some(library) = NATIVE.into_iter().find(|library| library.package == name) {
            let version = version.rsplit(['+', '-']).next().unwrap_or(version);
            found.push(Component::new(
                "generic",
                library.name,
                version,
                Some(library.license),
                texts.clone(),
            ));
        }

        if texts.is_empty() {
            texts = standard(field("license"));
        }
        found.push(Component::new(
            "cargo",
            name,
            version,
            package["license"].as_str(),
            texts,
        ));
    }
    Ok(found)
}

/// Returns the packages that the web UI needs at run time.
pub(super) fn npm_packages() -> Result<Vec<Component>> {
    let web = web::dir();
    web::install_packages(&web)?;
    let lock = read_json(&web.join("package-lock.json"))?;

    let mut found = Vec::new();
    for (path, package) in lock["packages"].as_object().into_iter().flatten() {
        if let Some((_, name)) = path.rsplit_once("node_modules/")
            && package["dev"] != true
            && package["devOptional"] != true
        {
            let version = package["version"].as_str().unwrap_or_default();
            let texts = license_files(&web.join(path))?;
            found.push(Component::new("npm", name, version, package["license"].as_str(), texts));
        }
    }
    Ok(found)
}

/// Returns a Go program's own module, those that are linked into it, and Go's standard library.
pub(crate) fn go_modules(program: &Path) -> Result<Vec<Component>> {
    // `go version -m` prints the same, but rejects conda-forge's build of OpenTofu.
    let find = |pattern| {
        let found = stdout(
            Command::new("grep")
                .args(["-aoP", pattern])
                .arg(program)
                .env("LC_ALL", "C"),
        );
        found.with_context(|| format!("find Go's build information in {}", program.display()))
    };
    let info = find(r"^(mod|dep|=>)\t[!-~]+\t[!-~]+")?;
    let release = find(r"Go buildinf:.{19}go\K[0-9.]+")?;

    let dirs = stdout(crate::tools::go::command("kube")?.args(["env", "GOMODCACHE", "GOROOT"]))?;
    let (cache, root) = dirs.trim().split_once('\n').context("go env printed no directories")?;

    let texts = license_files(&Path::new(root).join("LICENSE"))?;
    let mut found = vec![Component::new(
        "golang",
        "stdlib",
        release.trim(),
        Some("BSD-3-Clause"),
        texts,
    )];

    let conda = conda_package(program)?;
    for line in info.lines() {
        let [role, name, version] = Vec::from_iter(line.split_whitespace())[..] else {
            continue;
        };
        // Hanse's own modules are not third-party components.
        if name.starts_with("hanse.dev/") {
            continue;
        }
        // A module from a local directory has no version of its own.
        if version == "(devel)" && (role == "=>" || conda.is_some()) {
            continue;
        }
        // This line names the replacement of the previous module.
        if role == "=>" {
            found.pop();
        }

        // conda-forge collects the licences of all modules in the program's package.
        let texts = match &conda {
            Some(_) => Vec::new(),
            None => license_files(&Path::new(cache).join(escape_module(&format!("{name}@{version}"))))?,
        };
        found.push(Component::new("golang", name, version, None, texts));
    }

    let licensed = conda.as_ref().map_or(&found[..], std::slice::from_ref);
    if licensed.iter().any(|module| module.texts.is_empty()) {
        eprintln!(
            "warning: licences of {} are missing; see docs/RELEASING.md",
            program.display()
        );
    }

    found.extend(conda);
    Ok(found)
}

/// Returns the name of a module's directory in Go's cache.
fn escape_module(module: &str) -> String {
    let mut escaped = String::new();
    for c in module.chars() {
        if c.is_ascii_uppercase() {
            escaped.push('!');
        }
        escaped.push(c.to_ascii_lowercase());
    }
    escaped
}

/// Returns the conda package that has installed `program`, if any.
fn conda_package(program: &Path) -> Result<Option<Component>> {
    let program = fs::canonicalize(program)?;
    let records = web::list_files(&program.with_file_name("../conda-meta"))?;
    for record in records
        .iter()
        .filter(|file| file.extension().is_some_and(|kind| kind == "json"))
    {
        let record = read_json(record)?;

        let field = |name: &str| record[name].as_str().unwrap_or_default();
        let mut files = record["files"]
            .as_array()
            .into_iter()
            .flatten()
            .filter_map(Value::as_str);
        if files.any(|file| program.ends_with(file)) {
            let texts = license_files(&Path::new(field("extracted_package_dir")).join("info/licenses"))?;
            let license = record["license"].as_str();
            return Ok(Some(Component::new(
                "conda",
                field("name"),
                field("version"),
                license,
                texts,
            )));
        }
    }
    Ok(None)
}

/// Returns the Debian packages that own `files`.
pub(super) fn system_packages(files: &BTreeSet<PathBuf>) -> Result<Vec<Component>> {
    let vendor = stdout(Command::new("sh").args(["-c", ". /etc/os-release; printf deb/$ID"]))?;
    let format = "--showformat=\t${Package} ${Version}\n${db-fsys:Files}";
    let database = stdout(Command::new("dpkg-query").args(["--show", format]))?;

    let mut owners = BTreeMap::new();
    for (package, paths) in database.split('\t').filter_map(|entry| entry.split_once('\n')) {
        // /bin and /lib are links into /usr, and the database has either name.
        owners.extend(
            paths
                .lines()
                .map(|path| (path.trim().trim_start_matches("/usr"), package)),
        );
    }

    let mut packages = BTreeSet::new();
    for file in files {
        let file = fs::canonicalize(file)?.display().to_string();
        let owner = owners
            .get(file.trim_start_matches("/usr"))
            .and_then(|owner| owner.split_once(' '));
        packages.insert(owner.with_context(|| format!("{file} is in no Debian package; put /usr/bin first in PATH"))?);
    }

    let common = web::list_files(Path::new("/usr/share/common-licenses"))?;
    let mut found = Vec::new();
    for (name, version) in packages {
        let copyright = format!("/usr/share/doc/{name}/copyright");
        let text = fs::read(&copyright).with_context(|| format!("read {copyright}"))?;
        let text = String::from_utf8_lossy(&text);

        let mut texts = vec![PathBuf::from(copyright)];
        texts.extend(
            common
                .iter()
                .filter(|file| text.contains(&*file.to_string_lossy()))
                .cloned(),
        );
        found.push(Component::new(&vendor, name, version, None, texts));
    }
    Ok(found)
}

/// Returns the licences and notices at or below `path`, which include those of vendored code.
fn license_files(path: &Path) -> Result<Vec<PathBuf>> {
    let mut files = web::list_files(path)?;
    files.retain(|file| is_license(&file.file_name().unwrap_or_default().to_string_lossy()));
    Ok(files)
}

fn is_license(name: &str) -> bool {
    let name = name.to_lowercase();
    let mut prefixes = "license licence unlicense copying copyright notice".split(' ');
    let mut code = ".go .js .json .map .mjs .py .rs .sh .ts .yaml .yml".split(' ');
    prefixes.any(|prefix| name.starts_with(prefix)) && !code.any(|suffix| name.ends_with(suffix))
}

fn read_json(file: &Path) -> Result<Value> {
    let text = fs::read(file).with_context(|| format!("read {}", file.display()))?;
    serde_json::from_slice(&text).with_context(|| format!("parse {}", file.display()))
}

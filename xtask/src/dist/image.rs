//! Writes the container image as an archive in the OCI image layout, without a container daemon.
//!
//! Its one layer has the binary, its tools, and this machine's libraries, CA certificates and time zones.

use std::collections::BTreeSet;
use std::fs;
use std::os::unix::fs::symlink;
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context, Result, ensure};
use serde_json::{Value, json};

use super::archive::tar;
use crate::step::{sha256, stdout};
use crate::tools::packages::on_path;

const PROGRAM: &str = "/usr/local/bin/hanse";
/// The directory of helm and OpenTofu, which do not come from the distribution.
const GO_PROGRAMS: &str = "/usr/local/bin";
/// The programs of this machine that fetch OpenTofu modules, and that Git's scripts and `local-exec` provisioners use.
const SYSTEM_PROGRAMS: &str = "awk base64 basename bash cat chmod cp curl cut date dirname env git grep head ls mkdir
    mktemp mv rm sed sh sleep sort ssh tail timeout touch tr uname wc";
/// The files in `git --exec-path` that a clone needs. OpenTofu always runs `git submodule` after one.
const GIT_HELPERS: &str =
    "git-remote-http git-remote-https git-sh-i18n git-sh-i18n--envsubst git-sh-setup git-submodule";
/// Locations of the system trust store: on Debian and in the image, and on Fedora.
const CA_BUNDLES: [&str; 2] = ["/etc/ssl/certs/ca-certificates.crt", "/etc/pki/tls/certs/ca-bundle.crt"];
/// Debian's public CAs. The system trust store also has the private ones of this machine.
const PUBLIC_CAS: &str = "/usr/share/ca-certificates/mozilla";
/// Sleep schedules name time zones.
const TIME_ZONES: &str = "/usr/share/zoneinfo";
const FILES: [(&str, &str); 3] = [
    ("etc/passwd", "nonroot:x:65532:65532::/tmp:/sbin/nologin\n"),
    ("etc/group", "nonroot:x:65532:\n"),
    ("etc/nsswitch.conf", "hosts: files dns\n"),
];

/// A program or another file that is copied into the image.
pub(crate) struct Tool {
    /// Its path on this machine.
    pub(super) source: PathBuf,
    /// The directory that has it in the image.
    pub(super) dir: PathBuf,
}

impl Tool {
    pub(super) fn new(source: PathBuf, dir: impl Into<PathBuf>) -> Self {
        Self {
            source,
            dir: dir.into(),
        }
    }

    /// Returns true if it comes from the distribution.
    pub(super) fn is_from_system(&self) -> bool {
        self.dir != Path::new(GO_PROGRAMS)
    }
}

/// Returns the tools of an agent, which installs vClusters and apps.
pub(super) fn agent_tools(helm: PathBuf) -> Vec<Tool> {
    vec![Tool::new(helm, GO_PROGRAMS)]
}

/// Returns the tools of an agent and those of a server, which runs OpenTofu.
pub(super) fn all_tools(helm: PathBuf, tofu: PathBuf) -> Result<Vec<Tool>> {
    let mut tools = agent_tools(helm);
    tools.push(Tool::new(tofu, GO_PROGRAMS));
    for name in SYSTEM_PROGRAMS.split_whitespace() {
        let program = on_path(name).with_context(|| format!("the image needs {name}; install it"))?;
        tools.push(Tool::new(program, "/usr/bin"));
    }
    let git = PathBuf::from(stdout(Command::new("git").arg("--exec-path"))?.trim());
    tools.extend(GIT_HELPERS.split(' ').map(|name| Tool::new(git.join(name), &git)));
    Ok(tools)
}

/// Writes the image `localhost/hanse:VERSION` to `archive`. `scratch` is a directory for intermediate files.
pub(super) fn write(binary: &Path, tools: &[Tool], version: &str, scratch: &Path, archive: &Path) -> Result<()> {
    let root = scratch.join("root");
    let layout = scratch.join("layout");
    let blob = scratch.join("blob");
    fill_root(binary, tools, &root)?;

    fs::create_dir_all(layout.join("blobs/sha256"))?;
    let add_json = |kind: &str, content: Value| {
        fs::write(&blob, content.to_string())?;
        add_blob(&layout, kind, &blob)
    };

    // Tools compress the layer when they copy it to an image registry.
    stdout(tar(&root, &blob).arg("."))?;
    let layer = add_blob(&layout, "layer.v1.tar", &blob)?;

    let config = json!({
        "architecture": super::architecture()?,
        "os": "linux",
        "config": {
            "User": "65532:65532",
            "Entrypoint": [PROGRAM],
            "Env": ["PATH=/usr/local/bin:/usr/bin"],
            "Labels": { "org.opencontainers.image.title": "hanse", "org.opencontainers.image.version": version },
        },
        "rootfs": { "type": "layers", "diff_ids": [layer["digest"]] },
    });

    let manifest = json!({
        "schemaVersion": 2,
        "mediaType": "application/vnd.oci.image.manifest.v1+json",
        "config": add_json("config.v1+json", config)?,
        "layers": [layer],
    });
    let mut manifest = add_json("manifest.v1+json", manifest)?;
    manifest["annotations"] = json!({
        "io.containerd.image.name": format!("localhost/hanse:{version}"),
        "org.opencontainers.image.ref.name": version,
    });

    let index = json!({ "schemaVersion": 2, "manifests": [manifest] });
    fs::write(layout.join("index.json"), index.to_string())?;
    fs::write(layout.join("oci-layout"), r#"{"imageLayoutVersion":"1.0.0"}"#)?;
    stdout(tar(&layout, archive).args(["oci-layout", "index.json", "blobs"]))?;
    Ok(())
}

/// Moves `file` into the layout, and returns its descriptor.
fn add_blob(layout: &Path, kind: &str, file: &Path) -> Result<Value> {
    let digest = sha256(file)?;
    let size = fs::metadata(file)?.len();
    fs::rename(file, layout.join("blobs/sha256").join(&digest))?;
    let media_type = format!("application/vnd.oci.image.{kind}");
    Ok(json!({ "mediaType": media_type, "digest": format!("sha256:{digest}"), "size": size }))
}

fn fill_root(binary: &Path, tools: &[Tool], root: &Path) -> Result<()> {
    let target = |path: &str| {
        let path = root.join(path.trim_start_matches('/'));
        fs::create_dir_all(path.parent().unwrap_or(root)).map(|()| path)
    };
    stdout(
        Command::new("strip")
            .args(["--strip-debug", "-o"])
            .arg(target(PROGRAM)?)
            .arg(binary),
    )?;

    let mut needed = libraries(binary)?;
    // Before 2.34, glibc has this library, and loads its DNS resolver from another one that `ldd` does not list.
    ensure!(
        !needed.iter().any(|library| library.contains("libpthread.so")),
        "the image needs glibc 2.34 or later; use deploy/Dockerfile instead"
    );

    for Tool { source, dir } in tools {
        let path = dir.join(source.file_name().unwrap_or_default());
        fs::copy(source, target(&path.to_string_lossy())?).with_context(|| format!("copy {}", source.display()))?;
        needed.extend(libraries(source)?);
    }
    for library in &needed {
        fs::copy(library, target(library)?).with_context(|| format!("copy {library}"))?;
    }

    symlink("usr/bin", target("bin")?)?;
    fs::create_dir(target("usr/share/git-core/templates")?)?;
    symlink("git", target("usr/bin/git-upload-pack")?)?;

    let certificates: Result<Vec<_>, _> = ca_files()?.iter().map(fs::read).collect();
    fs::write(target(CA_BUNDLES[0])?, certificates?.join(&b'\n'))?;
    stdout(Command::new("cp").args(["-RP", TIME_ZONES]).arg(target(TIME_ZONES)?))
        .context("install the package tzdata")?;

    for (path, content) in FILES {
        fs::write(target(path)?, content)?;
    }
    Ok(())
}

fn ca_files() -> Result<Vec<PathBuf>> {
    let mut sources = [PUBLIC_CAS].into_iter().chain(CA_BUNDLES).map(Path::new);
    crate::web::list_files(
        sources
            .find(|path| path.exists())
            .context("install the package ca-certificates")?,
    )
}

/// Returns the distribution's files in the image. One file stands for all time zones.
pub(super) fn system_files(binary: &Path, tools: &[Tool]) -> Result<BTreeSet<PathBuf>> {
    let mut files = BTreeSet::from_iter(ca_files()?);
    files.insert(Path::new(TIME_ZONES).join("UTC"));
    files.extend(libraries(binary)?.into_iter().map(PathBuf::from));
    for tool in tools {
        files.extend(libraries(&tool.source)?.into_iter().map(PathBuf::from));
        if tool.is_from_system() {
            files.insert(tool.source.clone());
        }
    }
    Ok(files)
}

/// Returns the paths of the libraries and the loader of `program`.
fn libraries(program: &Path) -> Result<BTreeSet<String>> {
    // For a script or a static program, `ldd` fails and lists nothing.
    let ldd = Command::new("ldd").arg(program).env_remove("LD_LIBRARY_PATH").output();
    let ldd = String::from_utf8(ldd.context("run ldd")?.stdout)?;
    ensure!(
        !ldd.contains("not found"),
        "{} lacks a library:\n{ldd}",
        program.display()
    );
    let paths = ldd.split_whitespace().filter(|word| word.starts_with('/'));
    Ok(paths.map(str::to_owned).collect())
}

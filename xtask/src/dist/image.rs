//! Writes the container image as an archive in the OCI image layout, without a container daemon.
//!
//! Its one layer has the binary, helm, and this machine's libraries, CA certificates and time zones. It has no shell.

use std::fs;
use std::path::Path;
use std::process::Command;

use anyhow::{Context, Result, bail, ensure};
use serde_json::{Value, json};

use super::archive::{sha256, tar};
use crate::step::stdout;

const PROGRAM: &str = "/usr/local/bin/hanse";
/// The agent installs vClusters and apps with it. It is statically linked.
const HELM: &str = "/usr/local/bin/helm";
/// Locations of the system trust store: on Debian and in the image, and on Fedora.
const CA_BUNDLES: [&str; 2] = ["/etc/ssl/certs/ca-certificates.crt", "/etc/pki/tls/certs/ca-bundle.crt"];
/// Sleep schedules name time zones.
const TIME_ZONES: &str = "/usr/share/zoneinfo";
const FILES: [(&str, &str); 3] = [
    ("etc/passwd", "nonroot:x:65532:65532::/tmp:/sbin/nologin\n"),
    ("etc/group", "nonroot:x:65532:\n"),
    ("etc/nsswitch.conf", "hosts: files dns\n"),
];

/// Writes the image `localhost/hanse:VERSION` to `archive`. `scratch` is a directory for intermediate files.
pub(super) fn write(binary: &Path, helm: &Path, version: &str, scratch: &Path, archive: &Path) -> Result<()> {
    let architecture = match std::env::consts::ARCH {
        "x86_64" => "amd64",
        "aarch64" => "arm64",
        other => bail!("cannot build an image on {other}"),
    };
    let (root, layout, blob) = (scratch.join("root"), scratch.join("layout"), scratch.join("blob"));
    fill_root(binary, helm, &root)?;
    fs::create_dir_all(layout.join("blobs/sha256"))?;
    let add_json = |kind: &str, content: Value| {
        fs::write(&blob, content.to_string())?;
        add_blob(&layout, kind, &blob)
    };
    // Tools compress the layer when they copy it to a registry.
    stdout(tar(&root, &blob).arg("."))?;
    let layer = add_blob(&layout, "layer.v1.tar", &blob)?;
    let config = json!({
        "architecture": architecture,
        "os": "linux",
        "config": {
            "User": "65532:65532",
            "Entrypoint": [PROGRAM],
            "Env": ["PATH=/usr/local/bin"],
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
    stdout(tar(&layout, archive).args(["oci-layout", "index.json", "blobs"])).map(drop)
}

/// Moves `file` into the layout, and returns its descriptor.
fn add_blob(layout: &Path, kind: &str, file: &Path) -> Result<Value> {
    let (digest, size) = (sha256(file)?, fs::metadata(file)?.len());
    fs::rename(file, layout.join("blobs/sha256").join(&digest))?;
    let media_type = format!("application/vnd.oci.image.{kind}");
    Ok(json!({ "mediaType": media_type, "digest": format!("sha256:{digest}"), "size": size }))
}

fn fill_root(binary: &Path, helm: &Path, root: &Path) -> Result<()> {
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
    for library in libraries(&stdout(Command::new("ldd").arg(binary).env_remove("LD_LIBRARY_PATH"))?)? {
        fs::copy(library, target(library)?).with_context(|| format!("copy {library}"))?;
    }
    fs::copy(helm, target(HELM)?).context("copy helm")?;
    let bundle = CA_BUNDLES.into_iter().find(|file| Path::new(file).is_file());
    fs::copy(
        bundle.context("install the package ca-certificates")?,
        target(CA_BUNDLES[0])?,
    )?;
    stdout(Command::new("cp").args(["-RP", TIME_ZONES]).arg(target(TIME_ZONES)?))
        .context("install the package tzdata")?;
    for (path, content) in FILES {
        fs::write(target(path)?, content)?;
    }
    Ok(())
}

/// Returns the paths of the libraries and the loader in the output of `ldd`.
fn libraries(ldd: &str) -> Result<Vec<&str>> {
    ensure!(!ldd.contains("not found"), "a library of the binary is missing:\n{ldd}");
    // Before 2.34, glibc has this library, and loads its DNS resolver from another one that `ldd` does not list.
    ensure!(
        !ldd.contains("libpthread.so"),
        "the image needs glibc 2.34 or later; use deploy/Dockerfile instead"
    );
    Ok(ldd.split_whitespace().filter(|word| word.starts_with('/')).collect())
}

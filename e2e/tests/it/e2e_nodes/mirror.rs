//! An HTTP server with the programs of a node at the paths of their releases, which is also a registry of images.

use anyhow::{Context as _, Result};
use hanse_api::tenants::version_catalog::local_architecture;
use hanse_crypto::pki::sha256_hex;
use hanse_testkit::Run as _;
use http::header::CONTENT_TYPE;
use http::{StatusCode, Uri};
use serde_json::{Value, json};
use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::process::Command;
use tempfile::TempDir;
use tokio::runtime::Runtime;

/// Makes the archives of the releases, and unpacks the images.
const PREPARE: &str = r#"
    tar -I 'gzip -1' -chf containerd -C "$0" bin/containerd bin/containerd-shim-runc-v2
    tar -I 'gzip -1' -chf cni-plugins -C "$0/cni" ./bridge ./host-local ./loopback -C "$0/portmap" ./portmap
    ln -s "$0/bin/kubelet" "$0/bin/runc" .
    for image in pause busybox kube-proxy flannel kube-router; do
        tar -xf "$0/images/$image.tar" && tr -d '\n' <index.json && echo
    done"#;

pub struct Mirror {
    pub url: String,
    /// The KubernetesVersion that names this mirror.
    pub release: Value,
    _server: (Runtime, TempDir),
}

impl Mirror {
    /// Serves the files in `tools`, whose kubelet has `version`.
    pub fn start(tools: &Path, address: std::net::Ipv4Addr, version: &str) -> Result<Self> {
        let dir = tempfile::tempdir()?;
        let arch = local_architecture();
        let indexes = Command::new("sh")
            .args(["-ec", PREPARE])
            .arg(tools)
            .current_dir(dir.path())
            .run()?;
        let blobs = dir.path().join("blobs/sha256");
        let mut files = manifests(&indexes, &blobs)?;
        let github =
            |repository: &str, file: String| format!("/github.com/{repository}/releases/download/v1.0.0/{file}");
        let mut pins = json!({});
        for (name, path) in [
            (
                "kubelet",
                format!("/dl.k8s.io/release/v{version}/bin/linux/{arch}/kubelet"),
            ),
            (
                "containerd",
                github("containerd/containerd", format!("containerd-1.0.0-linux-{arch}.tar.gz")),
            ),
            ("runc", github("opencontainers/runc", format!("runc.{arch}"))),
            (
                "cni-plugins",
                github(
                    "containernetworking/plugins",
                    format!("cni-plugins-linux-{arch}-v1.0.0.tgz"),
                ),
            ),
        ] {
            pins[name] = sha256_hex(&std::fs::read(dir.path().join(name))?).into();
            files.insert(path, dir.path().join(name));
        }
        let respond = move |uri: Uri| {
            let blob = uri
                .path()
                .split_once("/sha256:")
                .map(|(_, digest)| blobs.join(digest.replace('/', "")));
            let content = files
                .get(uri.path())
                .or(blob.as_ref())
                .and_then(|file| std::fs::read(file).ok());
            let headers = [(CONTENT_TYPE, "application/vnd.oci.image.manifest.v1+json")];
            std::future::ready(content.map(|content| (headers, content)).ok_or(StatusCode::NOT_FOUND))
        };
        let runtime = Runtime::new()?;
        let listener = runtime.block_on(tokio::net::TcpListener::bind((address, 0)))?;
        let url = format!("http://{}", listener.local_addr()?);
        runtime.spawn(axum::serve(listener, axum::Router::new().fallback(respond)).into_future());
        let release = json!({
            "apiVersion": "hanse.dev/v1", "kind": "KubernetesVersion", "metadata": { "name": version },
            "spec": {
                "mirror": url, "containerd": "1.0.0", "runc": "1.0.0", "cniPlugins": "1.0.0", "sha256": { arch: pins },
            },
        });
        Ok(Self {
            url,
            release,
            _server: (runtime, dir),
        })
    }
}

/// Returns the manifests of images by their paths in a registry. `indexes` has one OCI index per line.
fn manifests(indexes: &str, blobs: &Path) -> Result<BTreeMap<String, PathBuf>> {
    let mut files = BTreeMap::new();
    for line in indexes.lines() {
        let index: Value = serde_json::from_str(line)?;
        for entry in index["manifests"].as_array().into_iter().flatten() {
            let reference = entry["annotations"]["io.containerd.image.name"].as_str();
            let (_, name) = reference
                .and_then(|text| text.split_once('/'))
                .context("an image has no name")?;
            let path = name.replace("pause:local", "pause:3.10").replace(':', "/manifests/");
            let digest = entry["digest"]
                .as_str()
                .unwrap_or_default()
                .trim_start_matches("sha256:");
            files.insert(format!("/v2/{path}"), blobs.join(digest));
        }
    }
    Ok(files)
}

//! Tests an unmodified kube-apiserver that connects to `hanse store` only through a Unix socket, as it can with etcd.

use anyhow::{Context as _, Result, ensure};
use hanse_e2e::Background;
use hanse_e2e::api_server::ApiServer;
use hanse_testkit::{hanse_binary, lease_port, tool};
use k8s_openapi::api::core::v1::ConfigMap;
use kube::api::{Api, PostParams};
use std::fs::File;
use std::process::{Command, Stdio};

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn kube_apiserver_connects_to_the_store_over_a_unix_socket() -> Result<()> {
    let dir = tempfile::tempdir()?;
    let url = format!("unix://{}", dir.path().join("store.sock").display());
    let peer = format!("http://127.0.0.1:{}", lease_port());
    let log = File::create(dir.path().join("log"))?;
    let child = Command::new(hanse_binary())
        .args(["store", "--initial-cluster", &format!("default={peer}")])
        .args(["--listen-client-urls", &url, "--advertise-client-urls", &url])
        .args(["--listen-peer-urls", &peer, "--initial-advertise-peer-urls", &peer])
        .arg("--data-dir")
        .arg(dir.path().join("data"))
        .stdin(Stdio::null())
        .stdout(log.try_clone()?)
        .stderr(log)
        .spawn()
        .context("start a store")?;
    let _store = Background(child);
    let mut server = ApiServer::start_on(&tool("kube-apiserver"), &url, dir.path(), &[])?;
    let create = async |client: &kube::Client| {
        let api: Api<ConfigMap> = Api::namespaced(client.clone(), "default");
        let mut object = ConfigMap::default();
        object.metadata.name = Some("by-socket".to_owned());
        match api.create(&PostParams::default(), &object).await {
            Ok(_) => Ok(()),
            Err(kube::Error::Api(status)) if status.reason == "AlreadyExists" => Ok(()),
            Err(error) => Err(error.into()),
        }
    };
    server.wait_ready(create).await?;
    let api: Api<ConfigMap> = Api::namespaced(server.client.clone(), "default");
    let stored = api.get("by-socket").await?;
    ensure!(
        stored.metadata.resource_version.is_some(),
        "the object has no resource version: {stored:?}"
    );
    Ok(())
}

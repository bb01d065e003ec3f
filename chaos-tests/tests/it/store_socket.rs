//! Tests an unmodified kube-apiserver that connects to `hanse store` only through a Unix socket, as it can with etcd.

use anyhow::{Context as _, Result, ensure};
use hanse_chaos_tests::api_server::ApiServer;
use hanse_testkit::{hanse_binary, tool};
use k8s_openapi::api::core::v1::ConfigMap;
use kube::api::{Api, PostParams};
use std::fs::File;
use std::net::TcpListener;
use std::process::{Child, Command, Stdio};

/// A store process that is killed on drop.
struct StoreProcess(Child);

impl Drop for StoreProcess {
    fn drop(&mut self) {
        if let Err(error) = self.0.kill().and_then(|()| self.0.wait().map(|_| ())) {
            eprintln!("the store: {error}");
        }
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn kube_apiserver_connects_to_the_store_over_a_unix_socket() -> Result<()> {
    let dir = tempfile::tempdir()?;
    let url = format!("unix://{}", dir.path().join("store.sock").display());
    let port = TcpListener::bind("127.0.0.1:0")?.local_addr()?;
    let peer = format!("http://{port}");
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
    let _store = StoreProcess(child);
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

//! Runs a real etcd from the project's pinned tools as a child process.

use hanse_state::pb::{self, maintenance_client::MaintenanceClient};
use hanse_testkit::{eventually, lease_port, tool};
use std::process::{Child, Command, Stdio};
use tonic::transport::{Channel, Endpoint};

pub(crate) struct Etcd {
    child: Child,
    _dir: tempfile::TempDir,
    pub(crate) channel: Channel,
}

impl Etcd {
    /// Starts an empty etcd.
    pub(crate) async fn start() -> Self {
        let program = tool("etcd");
        let dir = tempfile::tempdir().unwrap();
        let client = lease_port();
        let peer = lease_port();
        let urls = |port: u16| format!("http://127.0.0.1:{port}");
        let child = Command::new(program)
            .args([
                "--data-dir",
                dir.path().to_str().unwrap(),
                "--log-level",
                "error",
                "--unsafe-no-fsync",
            ])
            .args([
                "--listen-client-urls",
                &urls(client),
                "--advertise-client-urls",
                &urls(client),
            ])
            .args([
                "--listen-peer-urls",
                &urls(peer),
                "--initial-advertise-peer-urls",
                &urls(peer),
            ])
            .args(["--initial-cluster", &format!("default={}", urls(peer))])
            .stdout(Stdio::null())
            .stderr(Stdio::null())
            .spawn()
            .unwrap();
        let channel = Endpoint::from_shared(urls(client)).unwrap().connect_lazy();
        wait_until_ready(channel.clone()).await;
        Self {
            child,
            _dir: dir,
            channel,
        }
    }
}

pub(crate) async fn wait_until_ready(channel: Channel) {
    let mut client = MaintenanceClient::new(channel);
    let ready = async || match client.status(pb::StatusRequest {}).await {
        Ok(status) if status.get_ref().leader != 0 => Ok(()),
        other => Err(format!("{other:?}")),
    };
    eventually("the store to be ready", ready).await.unwrap();
}

impl Drop for Etcd {
    fn drop(&mut self) {
        // The process may already have exited.
        self.child.kill().ok();
        self.child.wait().ok();
    }
}

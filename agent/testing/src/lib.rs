//! A real etcd and kube-apiserver for the unit tests of the agent's crates, without controllers or kubelets.

#![allow(clippy::unwrap_used, reason = "only tests use this crate")]

use hanse_base::clock::SystemClock;
use hanse_crypto::pki::LeafSpec;
use hanse_k8s::{ApiClient, Limits};
use hanse_testkit::{eventually, lease_port, tool};
use hanse_tunnel::testing::TestPki;
use kube::config::{Config, KubeConfigOptions};
use serde_json::json;
use tempfile::TempDir;
use tokio::process::{Child, Command};

/// The processes, which end when it is dropped.
pub struct ApiServer {
    /// A client with all permissions.
    pub api: ApiClient,
    children: Vec<Child>,
    dir: TempDir,
}

impl ApiServer {
    /// Starts both programs, and waits until the API server serves. Panics on any failure.
    pub async fn start() -> Self {
        let dir = tempfile::tempdir().unwrap();
        let clock = SystemClock::shared();
        let pki = TestPki::new(clock.wall()).unwrap();
        let spec = LeafSpec {
            ips: vec![[127, 0, 0, 1].into()],
            server: true,
            days: 1,
            ..LeafSpec::default()
        };
        let leaf = pki.authority().issue(&spec, clock.wall()).unwrap();

        let port = lease_port();
        let server = format!("https://127.0.0.1:{port}");
        let kubeconfig = json!({
            "apiVersion": "v1", "kind": "Config", "current-context": "a",
            "clusters": [{ "name": "a", "cluster": { "server": server, "insecure-skip-tls-verify": true } }],
            "users": [{ "name": "a", "user": { "token": "test" } }],
            "contexts": [{ "name": "a", "context": { "cluster": "a", "user": "a" } }],
        });
        let write = |name: &str, text: &str| std::fs::write(dir.path().join(name), text).unwrap();
        write("cert", &leaf.cert);
        write("key", &leaf.key);
        write("tokens", "test,admin,admin,system:masters\n");
        write("kubeconfig", &kubeconfig.to_string());

        let store = lease_port();
        let peer = lease_port();
        let store = format!("http://127.0.0.1:{store}");
        let args = format!(
            "--listen-client-urls={store} --advertise-client-urls={store} --listen-peer-urls=http://127.0.0.1:{peer} \
             --unsafe-no-fsync"
        );
        let etcd = spawn(&dir, "etcd", &args);

        let args = format!(
            "--etcd-servers={store} --bind-address=127.0.0.1 --secure-port={port} --tls-cert-file=cert \
             --tls-private-key-file=key --token-auth-file=tokens --service-account-issuer=test \
             --service-account-key-file=cert --service-account-signing-key-file=key --endpoint-reconciler-type=none \
             --service-cluster-ip-range=10.96.0.0/16 --enable-priority-and-fairness=false \
             --disable-admission-plugins=ServiceAccount,Priority,TaintNodesByCondition,StorageObjectInUseProtection"
        );
        let api_server = spawn(&dir, "kube-apiserver", &args);

        let options = KubeConfigOptions::default();
        let config = Config::from_custom_kubeconfig(serde_json::from_value(kubeconfig).unwrap(), &options).await;
        let api = ApiClient::new(hanse_k8s::connect(config.unwrap(), Limits::TENANT).unwrap(), clock);
        eventually("the API server", async || {
            api.get_metadata("/api/v1/namespaces/default").await
        })
        .await
        .unwrap();

        Self {
            api,
            children: vec![api_server, etcd],
            dir,
        }
    }

    /// Starts another program, in a directory that has the file `kubeconfig`.
    pub fn run(&mut self, program: &str, args: &str) {
        self.children.push(spawn(&self.dir, program, args));
    }
}

fn spawn(dir: &TempDir, program: &str, args: &str) -> Child {
    let log = std::fs::File::create(dir.path().join(format!("{program}.log"))).unwrap();
    Command::new(tool(program))
        .args(args.split(' '))
        .current_dir(dir)
        .stderr(log)
        .kill_on_drop(true)
        .spawn()
        .unwrap()
}

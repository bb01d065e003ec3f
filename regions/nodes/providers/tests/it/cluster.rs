//! A real kube-apiserver that stands for a connected cluster.

use async_trait::async_trait;
use bytes::Bytes;
use hanse_base::BoxError;
use hanse_base::clock::SystemClock;
use hanse_crypto::pki::{Ca, LeafSpec};
use hanse_k8s::{ClusterApi, Recipient};
use hanse_net::http_client::{Client, Limits, Trust};
use hanse_testkit::{eventually, lease_port, tool};
use hanse_tunnel::{Body, full_body};
use http::{Request, Response};
use serde_json::{Value, json};
use std::fs::{self, File};
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;
use tempfile::TempDir;
use tokio::process::{Child, Command};

pub const SECRETS: &str = "/api/v1/namespaces/machines/secrets";
/// Variable that names a directory of definitions to test with, as docs/guides/node-providers.md describes.
const UPSTREAM_VARIABLE: &str = "HANSE_UPSTREAM_CRDS";
const LIMITS: Limits = Limits {
    timeout: Duration::from_secs(60),
    max_body_bytes: 16 << 20,
};

/// A kube-apiserver with its own etcd and the namespace `machines`. Both are killed on drop.
pub struct Cluster {
    client: Client,
    port: u16,
    _processes: [Child; 2],
    _dir: TempDir,
}

/// Returns the `clusterRef` of a provider that uses the cluster.
pub fn reference() -> Value {
    json!({ "cluster": "metal", "namespace": "machines" })
}

impl Cluster {
    pub async fn start() -> Arc<Self> {
        let dir = tempfile::tempdir().unwrap();
        let clock = SystemClock::shared();
        let ca = Ca::generate("test", 30, clock.wall()).unwrap();
        let spec = LeafSpec {
            ips: vec!["127.0.0.1".parse().unwrap()],
            server: true,
            days: 1,
            ..LeafSpec::default()
        };
        let leaf = ca.issue(&spec, clock.wall()).unwrap();
        fs::write(dir.path().join("tls.crt"), &leaf.cert).unwrap();
        fs::write(dir.path().join("tls.key"), &leaf.key).unwrap();
        fs::write(dir.path().join("tokens"), "admin,admin,admin,system:masters\n").unwrap();
        let [store, peer, port] = [(); 3].map(|()| lease_port());
        let store = format!("http://127.0.0.1:{store}");
        let peer = format!("http://127.0.0.1:{peer}");
        let run = |program: &str, arguments: String| {
            let log = File::create(dir.path().join(format!("{program}.log"))).unwrap();
            let mut command = Command::new(tool(program));
            command.args(arguments.split_whitespace()).current_dir(dir.path());
            command.stdout(log.try_clone().unwrap()).stderr(log);
            command.kill_on_drop(true).spawn().unwrap()
        };
        let etcd = format!(
            "--data-dir=etcd --unsafe-no-fsync --listen-client-urls={store} --advertise-client-urls={store}
             --listen-peer-urls={peer} --initial-advertise-peer-urls={peer} --initial-cluster=default={peer}"
        );
        let server = format!(
            "--etcd-servers={store} --bind-address=127.0.0.1 --secure-port={port} --tls-cert-file=tls.crt
             --tls-private-key-file=tls.key --token-auth-file=tokens --authorization-mode=RBAC
             --service-account-issuer=https://kubernetes.default.svc --service-account-key-file=tls.crt
             --service-account-signing-key-file=tls.key --service-cluster-ip-range=10.96.0.0/16
             --endpoint-reconciler-type=none"
        );
        let processes = [run("etcd", etcd), run("kube-apiserver", server)];
        let trust = Trust::Pinned(ca.cert_pem().to_owned());
        let cluster = Arc::new(Self {
            client: Client::new(&trust, LIMITS.timeout, clock).unwrap(),
            port,
            _processes: processes,
            _dir: dir,
        });
        cluster.wait_for("/readyz").await;
        let namespace = json!({ "metadata": { "name": "machines" } });
        cluster.create("/api/v1/namespaces", namespace).await;
        cluster
    }

    async fn wait_for(&self, path: &str) {
        eventually(path, async || {
            matches!(self.request("GET", path, None).await, Ok((200, _)))
        })
        .await
        .unwrap();
    }

    /// Installs a custom resource definition, with the schemas from [`UPSTREAM_VARIABLE`] if that is set.
    pub async fn define(&self, mut definition: Value) {
        let text = |pointer: &str| definition.pointer(pointer).unwrap().as_str().unwrap().to_owned();
        let [group, version, plural] = ["/spec/group", "/spec/versions/0/name", "/spec/names/plural"].map(text);
        if let Some(dir) = std::env::var_os(UPSTREAM_VARIABLE) {
            let file = Path::new(&dir).join(format!("{plural}.{group}.yaml"));
            let yaml = fs::read_to_string(&file).unwrap_or_else(|error| panic!("read {}: {error}", file.display()));
            let upstream: Value = serde_saphyr::from_str(&yaml).unwrap();
            definition["spec"]["versions"] = upstream["spec"]["versions"].clone();
        }
        self.create("/apis/apiextensions.k8s.io/v1/customresourcedefinitions", definition)
            .await;
        self.wait_for(&format!("/apis/{group}/{version}/{plural}")).await;
    }

    pub async fn send(&self, method: &str, path: &str, body: Option<Value>) -> (u16, Value) {
        self.request(method, path, body).await.unwrap()
    }

    pub async fn create(&self, path: &str, object: Value) {
        let (status, body) = self.send("POST", path, Some(object)).await;
        assert_eq!(status, 201, "{body}");
    }

    /// Lets the provider's user use `verb` on everything in the namespace.
    pub async fn grant(&self, verb: &str) {
        let path = "/apis/rbac.authorization.k8s.io/v1/namespaces/machines";
        let metadata = json!({ "name": verb });
        let rules = json!([{ "apiGroups": ["*"], "resources": ["*"], "verbs": [verb] }]);
        self.create(
            &format!("{path}/roles"),
            json!({ "metadata": metadata, "rules": rules }),
        )
        .await;
        let binding = json!({
            "metadata": metadata,
            "roleRef": { "kind": "Role", "name": verb },
            "subjects": [{ "kind": "User", "name": "hanse:node-provider" }],
        });
        self.create(&format!("{path}/rolebindings"), binding).await;
    }

    pub async fn list(&self, path: &str) -> Vec<Value> {
        self.send("GET", path, None).await.1["items"]
            .as_array()
            .unwrap()
            .clone()
    }

    /// Deletes all objects of the collection at `path`.
    pub async fn clear(&self, path: &str) {
        let (status, body) = self.send("DELETE", path, None).await;
        assert_eq!(status, 200, "{body}");
        assert_eq!(self.list(path).await, Vec::<Value>::new());
    }

    /// Returns true if a Secret with this key exists.
    pub async fn has_secret(&self, name: &Value, key: &str) -> bool {
        let secrets = self.list(SECRETS).await;
        secrets
            .iter()
            .any(|secret| secret["metadata"]["name"] == *name && secret["data"][key].is_string())
    }

    /// Changes the status of an object in the collection at `path`, unless the object has changed. Unknown fields
    /// are rejected, so a stand-in cannot share a wrong name with the provider that reads it.
    pub async fn set_status(&self, path: &str, object: &Value, status: Value) {
        let metadata = &object["metadata"];
        let name = metadata["name"].as_str().unwrap();
        let path = format!("{path}/{name}/status?fieldValidation=Strict");
        let patch = json!({ "metadata": { "resourceVersion": metadata["resourceVersion"] }, "status": status });
        let (status, body) = self.send("PATCH", &path, Some(patch)).await;
        assert!(matches!(status, 200 | 404 | 409), "{body}");
    }

    async fn request(&self, method: &str, path: &str, body: Option<Value>) -> Result<(u16, Value), BoxError> {
        let content_type = match method {
            "PATCH" => "application/merge-patch+json",
            _ => "application/json",
        };
        let request = Request::builder()
            .method(method)
            .uri(path)
            .header("content-type", content_type);
        let body = body.map(|body| body.to_string()).unwrap_or_default();
        let response = self.fetch(request.body(body.into())?).await?;
        let body: Value = serde_json::from_slice(response.body()).unwrap_or_default();
        Ok((response.status().as_u16(), body))
    }

    async fn fetch(&self, mut request: Request<Bytes>) -> Result<Response<Vec<u8>>, BoxError> {
        *request.uri_mut() = format!("https://127.0.0.1:{}{}", self.port, request.uri()).parse()?;
        request.headers_mut().insert("authorization", "Bearer admin".parse()?);
        Ok(self.client.fetch(request, LIMITS).await?)
    }
}

#[async_trait]
impl ClusterApi for Cluster {
    async fn send(&self, to: &Recipient, request: Request<Bytes>) -> Result<Response<Body>, BoxError> {
        assert_eq!(to.cluster, "metal");
        Ok(self.fetch(request).await?.map(full_body))
    }
}

/// A cluster that authorizes requests as the provider's user, as an agent would have it do.
pub struct Impersonating(pub Arc<Cluster>);

#[async_trait]
impl ClusterApi for Impersonating {
    async fn send(&self, to: &Recipient, mut request: Request<Bytes>) -> Result<Response<Body>, BoxError> {
        request
            .headers_mut()
            .insert("impersonate-user", to.principal.user.parse()?);
        ClusterApi::send(&*self.0, to, request).await
    }
}

/// Runs a test while the stand-in for an operator reconciles repeatedly.
pub async fn with_operator(mut reconcile: impl AsyncFnMut(), test: impl Future<Output = ()>) {
    let operator = async {
        loop {
            reconcile().await;
            tokio::time::sleep(Duration::from_millis(50)).await;
        }
    };
    tokio::select! {
        () = operator => {}
        () = test => {}
    }
}

//! The two systems under test: `hanse server`, and kube-apiserver on etcd serving the same kind as a custom resource.

use super::Programs;
use super::client::{ApiRequest, Connection, Target};
use super::projects::PROJECTS;
use anyhow::{Context as _, Result, ensure};
use hanse_e2e::api_server::{self, ApiServer, crd_resource, create_if_absent};
use hanse_e2e::hanse_servers::{self, HanseServers};
use hanse_e2e::store_cluster::{self, StoreCluster};
use kube::api::DynamicObject;
use serde_json::{Value, json};

/// Path prefix of the management API.
const MANAGEMENT_PREFIX: &str = "/kubernetes/management";
/// Maximum number of connections. Additional clients share them.
const MAX_CONNECTIONS: usize = 32;

/// System under test.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum System {
    /// kube-apiserver and etcd.
    Kubernetes,
    /// `hanse server`.
    Hanse,
}

impl System {
    /// Returns the name used in reports.
    pub const fn name(self) -> &'static str {
        match self {
            Self::Kubernetes => "kube-apiserver",
            Self::Hanse => "hanse server",
        }
    }
}

/// Processes of a system, which are killed on drop. API servers are dropped before their store.
enum Running {
    Kubernetes {
        servers: Vec<ApiServer>,
        store: StoreCluster,
    },
    Hanse(HanseServers),
}

/// A running deployment of one system.
pub(super) struct Deployment {
    running: Running,
}

impl Deployment {
    /// Starts `nodes` servers of `system`. For Kubernetes, also creates a CRD with `schema`.
    pub(super) async fn start(system: System, programs: &Programs, nodes: usize, schema: &Value) -> Result<Self> {
        let running = match system {
            System::Hanse => Running::Hanse(start_hanse(programs, nodes).await?),
            System::Kubernetes => {
                let stores = store_cluster::StorePrograms {
                    etcd: programs.etcd.clone(),
                    hanse: programs.hanse.clone(),
                    data: programs.data.clone(),
                };
                let store = StoreCluster::start(store_cluster::StoreKind::Etcd, &stores, nodes).await?;

                let mut servers = Vec::new();
                for _ in 0..nodes {
                    let mut server = ApiServer::start(&programs.kube_apiserver, &store, &[])?;
                    create_crd(&mut server, schema).await?;
                    servers.push(server);
                }
                Running::Kubernetes { servers, store }
            }
        };

        let deployment = Self { running };
        for target in deployment.targets() {
            let mut connection = Connection::open(&target).await?;
            connection
                .send(ApiRequest::get(format!("{PROJECTS}?limit=1")))
                .await
                .context("wait for the first list")?;
        }
        Ok(deployment)
    }

    /// Stops the deployment. Hanse is stopped gracefully, because an instrumented build writes its profile only on a
    /// clean exit.
    pub(super) async fn stop(self) -> Result<()> {
        match self.running {
            Running::Hanse(servers) => servers.stop().await,
            Running::Kubernetes { .. } => Ok(()),
        }
    }

    /// Returns the servers for clients to connect to.
    pub(super) fn targets(&self) -> Vec<Target> {
        match &self.running {
            Running::Hanse(servers) => targets(servers),
            Running::Kubernetes { servers, .. } => servers
                .iter()
                .map(|server| Target {
                    address: server.address,
                    ca_pem: server.ca_pem.clone(),
                    token: api_server::TOKEN.to_owned(),
                    prefix: "",
                })
                .collect(),
        }
    }

    /// Opens up to `count` connections, spread over the servers.
    pub(super) async fn connections(&self, count: usize) -> Result<Vec<Connection>> {
        let targets = self.targets();
        let mut all = Vec::new();
        for n in 0..count.min(MAX_CONNECTIONS) {
            let target = targets
                .get(n % targets.len().max(1))
                .context("no server is available")?;
            all.push(Connection::open(target).await?);
        }
        Ok(all)
    }

    /// Returns the PIDs of all its processes, including those of the store.
    pub(super) fn pids(&self) -> Vec<u32> {
        match &self.running {
            Running::Hanse(servers) => servers.pids(),
            Running::Kubernetes { servers, store } => {
                let servers = servers.iter().map(ApiServer::pid);
                servers.chain(store.pids()).collect()
            }
        }
    }
}

fn targets(servers: &HanseServers) -> Vec<Target> {
    let addresses = servers.addresses().into_iter();
    addresses
        .map(|address| Target {
            address,
            ca_pem: servers.ca_pem.clone(),
            token: hanse_servers::TOKEN.to_owned(),
            prefix: MANAGEMENT_PREFIX,
        })
        .collect()
}

async fn start_hanse(programs: &Programs, nodes: usize) -> Result<HanseServers> {
    let mut servers = HanseServers::start(&programs.hanse, &programs.data, nodes)?;
    let targets = targets(&servers);
    let ready = async |address| {
        let target = targets.iter().find(|target| target.address == address);
        let mut connection = Connection::open(target.context("unknown server address")?).await?;
        connection.send(ApiRequest::get(format!("{PROJECTS}?limit=1"))).await?;
        Ok(())
    };
    servers.wait_ready(ready).await?;
    Ok(servers)
}

/// Fetches the project schema that Hanse publishes and adapts it for a CRD.
pub(super) async fn schema(programs: &Programs) -> Result<Value> {
    let servers = start_hanse(programs, 1).await?;
    let targets = targets(&servers);
    let mut connection = Connection::open(targets.first().context("no server is running")?).await?;

    let path = "/openapi/v3/apis/management.loft.sh/v1".to_owned();
    let document = connection
        .send(ApiRequest::get(path))
        .await
        .context("read the schemas")?;
    let document: Value = serde_json::from_slice(&document).context("read the schemas")?;

    let mut schema = document["components"]["schemas"]["sh.loft.management.v1.Project"].clone();
    ensure!(
        schema["properties"]["spec"].is_object(),
        "there is no schema of projects"
    );

    schema["properties"]["metadata"] = json!({ "type": "object" });
    if let Some(schema) = schema.as_object_mut() {
        schema.remove("x-kubernetes-group-version-kind");
    }
    Ok(schema)
}

async fn create_crd(server: &mut ApiServer, schema: &Value) -> Result<()> {
    let kind = DynamicObject::new("projects.management.loft.sh", &crd_resource()).data(json!({ "spec": {
        "group": "management.loft.sh", "scope": "Cluster",
        "names": { "plural": "projects", "singular": "project", "kind": "Project", "listKind": "ProjectList" },
        "versions": [{ "name": "v1", "served": true, "storage": true, "subresources": { "status": {} },
                       "schema": { "openAPIV3Schema": schema } }],
    } }));
    server
        .wait_ready(async |client| {
            create_if_absent(client, &crd_resource(), &kind).await?;
            let list = http::Request::get(PROJECTS).body(Vec::new())?;
            client.request_text(list).await?;
            Ok(())
        })
        .await
}

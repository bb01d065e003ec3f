//! Requests to the connected cluster for the namespace of one control plane.

use super::manifests::{self, APP, LABEL, Manifests, PKI_SECRET, PULL_SECRET, STORE_SECRET};
use super::secrets;
use super::state::State;
use crate::connected_cluster::host_namespace::{self, Owner, OwnerKind};
use crate::connected_cluster::host_secrets::{Files, ensure};
use crate::paths::short_hash;
use crate::runtimes::hosted::ConnectedCluster;
use crate::runtimes::hosted::error::Error;
use crate::runtimes::hosted::observed::ANNOTATION_FINGERPRINT;
use crate::runtimes::hosted::reader::Reader;
use crate::runtimes::log_request::LogOptions;
use crate::store::service::StoreGrant;
use crate::tenant::component::Component;
use futures::future::join_all;
use futures::stream::{self, BoxStream, StreamExt};
use hanse_api::fleet::intent::TenantIntent;
use hanse_k8s::Selection;
use k8s_openapi::NamespaceResourceScope;
use k8s_openapi::api::apps::v1::Deployment;
use k8s_openapi::api::core::v1::{Namespace, Pod, Secret, Service};
use k8s_openapi::api::networking::v1::NetworkPolicy;
use k8s_openapi::api::policy::v1::PodDisruptionBudget;
use kube::api::{DeleteParams, ListParams, Patch, PatchParams};
use kube::{Api, Resource, ResourceExt};
use serde::de::DeserializeOwned;
use serde_json::{Value, json};
use std::fmt::Debug;

/// Name of the Secret with the [`State`], and of its only file. The state contains encryption keys.
const STATE: &str = "state";

/// The connected cluster, limited to the namespace of one tenant.
#[derive(Clone)]
pub(super) struct Cluster<'a> {
    pub(super) reader: Reader<'a>,
}

fn owner<'a>(connected: &'a ConnectedCluster, tenant: &'a str) -> Owner<'a> {
    Owner {
        kind: OwnerKind::ControlPlane,
        uid: tenant,
        cluster: &connected.name,
    }
}

fn prefix(tenant: &str) -> String {
    format!("hanse-cp-{}-", short_hash(tenant))
}

async fn live_namespaces(connected: &ConnectedCluster, labels: &str) -> Result<Vec<Namespace>, Error> {
    let api = Api::<Namespace>::all(connected.client().await?);
    let live = ListParams::default().labels(labels).fields("status.phase=Active");
    Ok(connected.bounded("list namespaces", api.list(&live)).await?.items)
}

/// Deletes the namespaces of the tenants for which `is_orphan` is true.
pub(super) async fn delete_orphans(
    connected: &ConnectedCluster,
    is_orphan: impl Fn(&str) -> bool,
) -> Result<(), Error> {
    let labels = host_namespace::selector(OwnerKind::ControlPlane, &connected.name);
    for namespace in live_namespaces(connected, &labels).await? {
        if let Some(tenant) = host_namespace::owner_uid(&namespace).filter(|tenant| is_orphan(tenant)) {
            Cluster::new(connected, tenant, namespace.name_any())
                .await?
                .delete()
                .await?;
        }
    }
    Ok(())
}

impl<'a> Cluster<'a> {
    async fn new(connected: &'a ConnectedCluster, tenant: &'a str, namespace: String) -> Result<Self, Error> {
        let reader = Reader {
            connected,
            client: connected.client().await?,
            owner: owner(connected, tenant),
            namespace,
            workloads: format!("{LABEL}={APP}"),
            pods: format!("{LABEL}={APP}"),
        };
        Ok(Self { reader })
    }

    /// Finds the tenant's namespace, unless that is terminating.
    pub(super) async fn find(connected: &'a ConnectedCluster, tenant: &'a str) -> Result<Option<Self>, Error> {
        let found = live_namespaces(connected, &owner(connected, tenant).selector()).await?;
        let found = found
            .iter()
            .map(ResourceExt::name_any)
            .find(|name| name.starts_with(&prefix(tenant)));
        match found {
            Some(name) => Self::new(connected, tenant, name).await.map(Some),
            None => Ok(None),
        }
    }

    /// Chooses a new name, so that a wake never waits for a terminating namespace.
    pub(super) async fn unused(connected: &'a ConnectedCluster, tenant: &'a str) -> Result<Self, Error> {
        let name = format!("{}{:.5}", prefix(tenant), connected.host.rng.uuid());
        Self::new(connected, tenant, name).await
    }

    /// Returns a stream that yields whenever the objects or the stored state may have changed.
    pub(super) fn watch(&self) -> BoxStream<'static, ()> {
        let state = Selection::of(Some(self.reader.namespace.as_str())).named(STATE);
        stream::select(self.reader.watch(false), self.reader.changes::<Secret>(state)).boxed()
    }

    /// Returns a stream that yields whenever the result of [`Self::find`] may have changed.
    pub(super) fn watch_namespaces(&self) -> BoxStream<'static, ()> {
        self.reader
            .changes::<Namespace>(Selection::of(None).labels(&self.reader.owner.selector()))
    }

    pub(super) async fn ensure_namespace(&self) -> Result<(), Error> {
        let ensure = host_namespace::ensure(&self.reader.client, &self.reader.namespace, self.reader.owner);
        self.reader
            .connected
            .bounded("create the host namespace", ensure)
            .await
            .map(drop)
    }

    /// Deletes the namespace, and its pods at once. They have lost their store, so they have nothing to finish.
    pub(super) async fn delete(&self) -> Result<(), Error> {
        let host = &self.reader.connected.host;
        host.leadership.confirm(&*host.clock).await?;
        let delete = async {
            if !host_namespace::delete(&self.reader.client, &self.reader.namespace, self.reader.owner).await? {
                let params = DeleteParams::default().grace_period(1);
                self.reader
                    .api::<Pod>()
                    .delete_collection(&params, &ListParams::default())
                    .await?;
            }
            Ok::<_, Error>(())
        };
        self.reader.connected.bounded("delete the host namespace", delete).await
    }

    pub(super) async fn has_running_pods(&self) -> Result<bool, Error> {
        let api = self.reader.api::<Pod>();
        let running = ListParams::default().fields("status.phase=Running");
        let pods = self
            .reader
            .connected
            .bounded("list pods", api.list_metadata(&running))
            .await?;
        Ok(!pods.items.is_empty())
    }

    /// Reads the stored state. A corrupt one is ignored, because the intent has what last worked.
    pub(super) async fn load_state(&self) -> Result<Option<State>, Error> {
        let api = self.reader.api::<Secret>();
        let secret = self
            .reader
            .connected
            .bounded("read a Secret", api.get_opt(STATE))
            .await?;
        let content = secret.and_then(|secret| secret.data?.remove(STATE));
        let parsed = content.map(|content| serde_json::from_slice(&content.0));
        Ok(parsed.transpose().unwrap_or_else(|_may_quote_a_key| {
            tracing::warn!(namespace = self.reader.namespace, "ignored the corrupt Secret {STATE}");
            None
        }))
    }

    pub(super) async fn save_state(&self, state: &State) -> Result<(), Error> {
        let api = self.reader.api();
        let save = ensure(&api, STATE, |_| {
            Ok(Files::from([(STATE.into(), json!(state).to_string())]))
        });
        self.reader.connected.bounded("write a Secret", save).await
    }

    async fn apply_object<K>(&self, mut object: Value) -> Result<(), kube::Error>
    where
        K: Resource<Scope = NamespaceResourceScope, DynamicType = ()> + Clone + Debug + DeserializeOwned,
    {
        object["apiVersion"] = K::api_version(&()).into();
        object["kind"] = K::kind(&()).into();
        let name = object["metadata"]["name"].as_str().unwrap_or_default();
        let params = PatchParams::apply("hanse-agent").force();
        self.reader
            .api::<K>()
            .patch(name, &params, &Patch::Apply(&object))
            .await
            .map(drop)
    }

    /// Copies the Secret `name` from the agent's namespace. Only the kubelet reads the copy.
    pub(super) async fn copy_pull_secret(&self, name: &str) -> Result<(), Error> {
        let copy = async {
            let source = Api::<Secret>::default_namespaced(self.reader.client.clone())
                .get(name)
                .await?;
            let copy = json!({"metadata": {"name": PULL_SECRET}, "type": source.type_, "data": source.data});
            self.apply_object::<Secret>(copy).await
        };
        self.reader.connected.bounded("copy the image pull Secret", copy).await
    }

    /// Creates or repairs all objects, and renews the certificates for the keys of each of the `intents`. No pod starts
    /// before its NetworkPolicy exists.
    pub(super) async fn apply(
        &self,
        intents: &[TenantIntent],
        manifests: &Manifests,
        grant: &StoreGrant,
    ) -> Result<(), Error> {
        let connected = self.reader.connected;
        let api = self.reader.api();
        let now = connected.host.clock.wall();
        let lifetime = connected.host.certificate_lifetime;

        let apply = async {
            let service = connected.store_service.as_deref().ok_or(Error::NoStoreService)?;
            let service = Api::<Service>::default_namespaced(self.reader.client.clone())
                .get(service)
                .await?;
            self.apply_object::<NetworkPolicy>(manifests::network_policy(&service))
                .await?;

            let pki = |mut files: Files| {
                files.extend(manifests.keys.clone());
                let issue = |files, intent| secrets::pki(files, intent, lifetime, now);
                intents.iter().try_fold(files, issue)
            };
            ensure(&api, PKI_SECRET, pki).await?;
            ensure(&api, STORE_SECRET, |files| secrets::store(files, grant, now)).await?;

            self.apply_object::<Secret>(manifests.config_secret.clone()).await?;
            self.apply_object::<Deployment>(manifests.deployment.clone()).await?;
            self.apply_object::<PodDisruptionBudget>(manifests::disruption_budget())
                .await?;
            Ok::<_, Error>(())
        };
        connected.bounded("apply the control plane", apply).await
    }

    /// Deletes the files of all configurations except the one with `fingerprint`.
    pub(super) async fn prune(&self, fingerprint: &str) -> Result<(), Error> {
        let others = format!("{ANNOTATION_FINGERPRINT},{ANNOTATION_FINGERPRINT}!={fingerprint}");
        let params = DeleteParams::default();
        let others = ListParams::default().labels(&others);
        let api = self.reader.api::<Secret>();
        let delete = api.delete_collection(&params, &others);
        self.reader
            .connected
            .bounded("delete old Secrets", delete)
            .await
            .map(drop)
    }

    /// Opens the log of every pod whose container has started and whose node responds.
    pub(super) async fn open_logs(&self, options: LogOptions) -> Result<Vec<kube::client::Body>, Error> {
        let container = options.component.unwrap_or(Component::ApiServer).name();
        let pods = self.reader.observe(false).await?.pods;
        let mut requests = Vec::new();
        for pod in &pods {
            requests.push(self.reader.stream_log(&pod.instance.name, container, options));
        }

        let mut logs = Vec::new();
        let mut failure = Error::NoPod;
        for opened in join_all(requests).await {
            match opened {
                Ok(log) => logs.push(log),
                Err(error) => failure = error,
            }
        }
        if logs.is_empty() { Err(failure) } else { Ok(logs) }
    }
}

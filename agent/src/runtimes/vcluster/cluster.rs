//! Requests to the connected cluster for the release of one tenant.

use super::record::Record;
use super::shared::HelmRuntime;
use crate::connected_cluster::host_namespace::{self, Owner, OwnerKind};
use crate::helm::{Destination, Release};
use crate::runtimes::hosted::ConnectedCluster;
use crate::runtimes::hosted::error::{Error, INSTALLER_GROUP};
use crate::runtimes::hosted::observed::{ANNOTATION_AWAKE_REPLICAS, Instance, Workload};
use crate::runtimes::hosted::reader::Reader;
use crate::runtimes::log_request::LogOptions;
use hanse_api::access::CLUSTER_ADMIN;
use hanse_api::tenants::helm_status::{LABEL_SYNCED, installer};
use k8s_openapi::NamespaceResourceScope;
use k8s_openapi::api::apps::v1::{Deployment, StatefulSet};
use k8s_openapi::api::core::v1::{ConfigMap, Pod, Secret, Service};
use k8s_openapi::api::networking::v1::Ingress;
use k8s_openapi::api::rbac::v1::RoleBinding;
use kube::api::{DeleteParams, ListParams, Patch, PatchParams, Preconditions};
use kube::{Api, Resource};
use serde::de::DeserializeOwned;
use serde_json::{Value, json};
use std::fmt::Debug;

/// Name of the RoleBinding that lets helm work in the host namespace.
const INSTALLER_BINDING: &str = "hanse-installer";
/// `minReadySeconds` of a held rollout. It must be below the default `progressDeadlineSeconds` of 600.
const HOLD_SECONDS: u32 = 590;
/// Container of the control plane pod that runs all of its components.
const CONTAINER: &str = "syncer";

/// The connected cluster, limited to the namespace of one tenant.
pub(super) struct Cluster<'a> {
    connected: &'a ConnectedCluster,
    pub(super) reader: Reader<'a>,
    /// The release, with credentials that are valid only in its namespace.
    pub(super) release: Release,
}

impl<'a> Cluster<'a> {
    pub(super) async fn connect(runtime: &'a HelmRuntime, tenant: &'a str, record: &Record) -> Result<Self, Error> {
        let connected = &*runtime.connected;
        let client = connected.client().await?;
        let target = &connected.host.cluster_access.wait().await.target;

        let workloads = format!("release={},!{LABEL_SYNCED}", record.release);
        Ok(Self {
            connected,
            reader: Reader {
                connected,
                client,
                owner: Owner {
                    kind: OwnerKind::Tenant,
                    uid: tenant,
                    cluster: &connected.name,
                },
                namespace: record.namespace.clone(),
                pods: format!("app=vcluster,{workloads}"),
                workloads,
            },
            release: Release {
                destination: Destination::new(target.clone(), &installer(tenant), &[INSTALLER_GROUP.to_owned()]),
                namespace: record.namespace.clone(),
                name: record.release.clone(),
            },
        })
    }

    fn api<K: Resource<Scope = NamespaceResourceScope, DynamicType = ()>>(&self) -> Api<K> {
        self.reader.api()
    }

    /// Ensures the namespace, and helm's rights in it.
    pub(super) async fn ensure_namespace(&self) -> Result<(), Error> {
        let ensure = host_namespace::ensure(&self.reader.client, &self.release.namespace, self.reader.owner);
        self.connected.bounded("create the host namespace", ensure).await?;

        let group = "rbac.authorization.k8s.io";
        let binding = Patch::Apply(json!({
            "apiVersion": format!("{group}/v1"),
            "kind": "RoleBinding",
            "metadata": {"name": INSTALLER_BINDING},
            "roleRef": {"apiGroup": group, "kind": "ClusterRole", "name": CLUSTER_ADMIN},
            "subjects": [{"apiGroup": group, "kind": "User", "name": installer(self.reader.owner.uid)}],
        }));
        let api = self.api::<RoleBinding>();
        let params = PatchParams::apply("hanse-agent").force();
        let apply = api.patch(INSTALLER_BINDING, &params, &binding);
        self.connected.bounded("authorize helm", apply).await.map(drop)
    }

    pub(super) async fn delete_namespace(&self) -> Result<(), Error> {
        let delete = host_namespace::delete(&self.reader.client, &self.release.namespace, self.reader.owner);
        self.connected
            .bounded("delete the host namespace", delete)
            .await
            .map(drop)
    }

    /// Deletes the revisions that an interrupted helm has left, because they block the next run.
    ///
    /// The next run takes over their objects. Uninstalling would delete a control plane that may already be in use, and
    /// a rollback would apply a manifest from a Secret that the tenant can forge.
    pub(super) async fn delete_unfinished_revisions(&self) -> Result<(), Error> {
        let unfinished = "status in (pending-install,pending-upgrade,pending-rollback,uninstalling)";
        let labels = format!("owner=helm,name={},{unfinished},!{LABEL_SYNCED}", self.release.name);
        let params = DeleteParams::default();
        let selected = ListParams::default().labels(&labels);
        let api = self.api::<Secret>();
        let delete = api.delete_collection(&params, &selected);
        self.connected.bounded("recover the release", delete).await.map(drop)
    }

    async fn patch(&self, workload: &Workload, patch: Value) -> Result<(), Error> {
        let name = &workload.name;
        let params = PatchParams::default();
        let patch = Patch::Merge(patch);
        let request = async {
            if workload.is_stateful {
                self.api::<StatefulSet>().patch(name, &params, &patch).await.map(drop)
            } else {
                self.api::<Deployment>().patch(name, &params, &patch).await.map(drop)
            }
        };
        self.connected.bounded("update the control plane", request).await
    }

    pub(super) async fn hold(&self, workload: &Workload, is_held: bool) -> Result<(), Error> {
        let seconds = is_held.then_some(HOLD_SECONDS);
        self.patch(workload, json!({"spec": {"minReadySeconds": seconds}}))
            .await
    }

    /// Sets the number of replicas, and in the same request the number to restore when the tenant wakes.
    pub(super) async fn scale(&self, workload: &Workload, replicas: i32, awake: Option<i32>) -> Result<(), Error> {
        let annotations = json!({ANNOTATION_AWAKE_REPLICAS: awake.map(|count| count.to_string())});
        let patch = json!({"metadata": {"annotations": annotations}, "spec": {"replicas": replicas}});
        self.patch(workload, patch).await
    }

    pub(super) async fn delete_pod(&self, pod: &Instance) -> Result<(), Error> {
        let params = DeleteParams::default().preconditions(Preconditions {
            uid: Some(pod.uid.clone()),
            resource_version: None,
        });
        let api = self.api::<Pod>();
        self.connected
            .bounded("delete a pod", api.delete(&pod.name, &params))
            .await
            .map(drop)
    }

    pub(super) async fn delete_synced_pods(&self) -> Result<(), Error> {
        self.delete_synced::<Pod>("delete the tenant's pods").await
    }

    /// Deletes the host copies that a restore has made obsolete. The syncer copies these kinds in both directions, and
    /// ignores a difference that arose while it was not running.
    pub(super) async fn delete_synced_settings(&self) -> Result<(), Error> {
        self.delete_synced::<ConfigMap>("delete synced ConfigMaps").await?;
        self.delete_synced::<Secret>("delete synced Secrets").await
    }

    /// Does the same for Ingresses and Services, which interrupts the traffic of running pods.
    pub(super) async fn delete_synced_routes(&self) -> Result<(), Error> {
        self.delete_synced::<Ingress>("delete synced Ingresses").await?;
        self.delete_synced::<Service>("delete synced Services").await
    }

    async fn delete_synced<K>(&self, action: &'static str) -> Result<(), Error>
    where
        K: Resource<Scope = NamespaceResourceScope, DynamicType = ()> + Clone + Debug + DeserializeOwned,
    {
        let params = DeleteParams::default();
        let synced = ListParams::default().labels(LABEL_SYNCED);
        let api = self.api::<K>();
        let delete = api.delete_collection(&params, &synced);
        self.connected.bounded(action, delete).await.map(drop)
    }

    /// Opens the log of a control plane pod, preferably a ready one.
    pub(super) async fn stream_log(&self, options: LogOptions) -> Result<kube::client::Body, Error> {
        let pods = self.reader.observe(false).await?.pods;
        let pod = pods
            .iter()
            .max_by_key(|pod| (pod.ready_address.is_some(), !pod.is_terminating));
        let name = &pod.ok_or(Error::NoPod)?.instance.name;
        self.reader.stream_log(name, CONTAINER, options).await
    }
}

//! Requests to the connected cluster for the release of one tenant, and the watches that announce changes.

use super::error::{Error, INSTALLER_GROUP};
use super::observed::{ANNOTATION_AWAKE_REPLICAS, Instance, NamespaceState, Observed, Workload, exit_cause, rejection};
use super::record::Record;
use super::shared::HelmRuntime;
use crate::helm::{Destination, Release};
use crate::host_namespace::{self, Owner, OwnerKind};
use futures::stream::{self, BoxStream, StreamExt};
use hanse_api::access::CLUSTER_ADMIN;
use hanse_k8s::{Event, Relayed, Selection};
use k8s_openapi::NamespaceResourceScope;
use k8s_openapi::api::apps::v1::{Deployment, ReplicaSet, StatefulSet};
use k8s_openapi::api::core::v1::{ConfigMap, Namespace, Pod, Secret, Service};
use k8s_openapi::api::networking::v1::Ingress;
use k8s_openapi::api::rbac::v1::RoleBinding;
use kube::api::{DeleteParams, ListParams, LogParams, PartialObjectMeta, Patch, PatchParams, Preconditions};
use kube::{Api, Client, Resource};
use serde::de::DeserializeOwned;
use serde_json::{Value, json};
use std::fmt::Debug;

/// Label that a vCluster puts on every object that it syncs to the host.
const LABEL_SYNCED: &str = "vcluster.loft.sh/managed-by";
/// Name of the RoleBinding that lets helm work in the host namespace.
const INSTALLER_BINDING: &str = "hanse-installer";
/// `minReadySeconds` of a held rollout. It must be below the default `progressDeadlineSeconds` of 600.
const HOLD_SECONDS: u32 = 590;
/// Container of the control plane pod that runs all of its components.
const CONTAINER: &str = "syncer";
/// Maximum number of workloads or pods of one release that the agent reads.
const MAX_OBJECTS: u32 = 64;
/// Maximum number of watch events that one observation covers.
const MAX_COALESCED_EVENTS: usize = 256;
/// Number of lines and bytes at the end of a log that are searched for the cause of an exit.
const EXIT_LOG_LINES: i64 = 100;
const EXIT_LOG_BYTES: i64 = 128 * 1024;

/// The connected cluster, limited to the namespace of one tenant.
pub(super) struct Cluster<'a> {
    runtime: &'a HelmRuntime,
    owner: Owner<'a>,
    pub(super) client: Client,
    /// The release, with credentials that are valid only in its namespace.
    pub(super) release: Release,
}

fn installer(tenant: &str) -> String {
    format!("hanse:vcluster-installer:{tenant}")
}

impl<'a> Cluster<'a> {
    pub(super) async fn connect(runtime: &'a HelmRuntime, tenant: &'a str, record: &Record) -> Result<Self, Error> {
        let access = async { Ok::<_, Error>(runtime.host.cluster_access.wait().await) };
        let (client, target) = runtime.bounded("load the agent's credentials", access).await?;
        Ok(Self {
            runtime,
            owner: Owner {
                kind: OwnerKind::Tenant,
                uid: tenant,
                cluster: &runtime.cluster,
            },
            client: client.clone(),
            release: Release {
                destination: Destination::new(target.clone(), &installer(tenant), &[INSTALLER_GROUP.to_owned()]),
                namespace: record.namespace.clone(),
                name: record.release.clone(),
            },
        })
    }

    fn api<K: Resource<Scope = NamespaceResourceScope, DynamicType = ()>>(&self) -> Api<K> {
        Api::namespaced(self.client.clone(), &self.release.namespace)
    }

    fn workload_selector(&self) -> String {
        format!("release={},!{LABEL_SYNCED}", self.release.name)
    }

    fn pod_selector(&self) -> String {
        format!("app=vcluster,{}", self.workload_selector())
    }

    fn changes<K>(&self, selection: Selection<PartialObjectMeta<K>>) -> BoxStream<'static, ()>
    where
        K: DeserializeOwned + Send + 'static,
    {
        // An error also counts as a change. The observation that follows reports it if it lasts.
        let events = self.runtime.host.watch(&self.client, selection).filter(|event| {
            if let Event::Reset(Some(error)) = event {
                tracing::debug!(%error, "a watch of the connected cluster failed and will be restarted");
            }
            std::future::ready(!matches!(event, Event::Renewed))
        });
        events.map(drop).boxed()
    }

    /// Returns a stream that yields whenever the result of [`Self::observe`] may have changed.
    pub(super) fn watch(&self, with_synced_pods: bool) -> BoxStream<'static, ()> {
        let (namespace, workloads) = (self.release.namespace.as_str(), self.workload_selector());
        let pods = if with_synced_pods {
            String::new()
        } else {
            self.pod_selector()
        };
        let merged = stream::select_all([
            self.changes::<Namespace>(Selection::of(None).named(namespace)),
            self.changes::<Deployment>(Selection::of(Some(namespace)).labels(&workloads)),
            self.changes::<ReplicaSet>(Selection::of(Some(namespace)).labels(&workloads)),
            self.changes::<StatefulSet>(Selection::of(Some(namespace)).labels(&workloads)),
            self.changes::<Pod>(Selection::of(Some(namespace)).labels(&pods)),
        ]);
        merged.ready_chunks(MAX_COALESCED_EVENTS).map(drop).boxed()
    }

    /// Reads the tenant's objects. Unlike a cache, the result includes the changes that helm has just made.
    pub(super) async fn observe(&self, with_synced_pods: bool) -> Result<Observed, Error> {
        let read = async {
            let namespace = Api::<Namespace>::all(self.client.clone())
                .get_opt(&self.release.namespace)
                .await?;
            let mut observed = Observed {
                namespace: NamespaceState::of(namespace.as_ref(), self.owner),
                ..Observed::default()
            };
            if !observed.namespace.is_usable() {
                return Ok::<_, kube::Error>(observed);
            }
            let select = |labels: &str| ListParams::default().labels(labels).limit(MAX_OBJECTS);
            let workloads = select(&self.workload_selector());
            // An evicted pod stays until it is garbage collected.
            let live = select(&self.pod_selector()).fields("status.phase!=Failed,status.phase!=Succeeded");
            let (deployments, sets, pods) = (self.api::<Deployment>(), self.api::<StatefulSet>(), self.api::<Pod>());
            let (deployments, sets, live) =
                tokio::try_join!(deployments.list(&workloads), sets.list(&workloads), pods.list(&live))?;
            observed.workloads.extend(deployments.into_iter().map(Workload::from));
            observed.workloads.extend(sets.into_iter().map(Workload::from));
            observed.pods = live.into_iter().map(Into::into).collect();
            let replica_sets = self.api::<ReplicaSet>().list(&workloads).await?;
            observed.rejections = replica_sets.into_iter().filter_map(rejection).collect();
            if with_synced_pods {
                let synced = pods.list_metadata(&select(LABEL_SYNCED).limit(1)).await?;
                observed.has_synced_pods = !synced.items.is_empty();
            }
            Ok(observed)
        };
        self.runtime.bounded("read the host namespace", read).await
    }

    /// Ensures the namespace, and helm's rights in it.
    pub(super) async fn ensure_namespace(&self) -> Result<(), Error> {
        let ensure = host_namespace::ensure(&self.client, &self.release.namespace, self.owner);
        self.runtime.bounded("create the host namespace", ensure).await?;
        let group = "rbac.authorization.k8s.io";
        let binding = Patch::Apply(json!({
            "apiVersion": format!("{group}/v1"),
            "kind": "RoleBinding",
            "metadata": {"name": INSTALLER_BINDING},
            "roleRef": {"apiGroup": group, "kind": "ClusterRole", "name": CLUSTER_ADMIN},
            "subjects": [{"apiGroup": group, "kind": "User", "name": installer(self.owner.uid)}],
        }));
        let (api, params) = (self.api::<RoleBinding>(), PatchParams::apply("hanse-agent").force());
        let apply = api.patch(INSTALLER_BINDING, &params, &binding);
        self.runtime.bounded("authorize helm", apply).await.map(drop)
    }

    pub(super) async fn delete_namespace(&self) -> Result<(), Error> {
        let delete = host_namespace::delete(&self.client, &self.release.namespace, self.owner);
        self.runtime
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
        let (params, selected) = (DeleteParams::default(), ListParams::default().labels(&labels));
        let api = self.api::<Secret>();
        let delete = api.delete_collection(&params, &selected);
        self.runtime.bounded("recover the release", delete).await.map(drop)
    }

    async fn patch(&self, workload: &Workload, patch: Value) -> Result<(), Error> {
        let (name, params, patch) = (&workload.name, PatchParams::default(), Patch::Merge(patch));
        let request = async {
            match workload.is_stateful {
                true => self.api::<StatefulSet>().patch(name, &params, &patch).await.map(drop),
                false => self.api::<Deployment>().patch(name, &params, &patch).await.map(drop),
            }
        };
        self.runtime.bounded("update the control plane", request).await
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
        self.runtime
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
        self.delete_synced::<Secret>("delete synced Secrets").await?;
        self.delete_synced::<Ingress>("delete synced Ingresses").await?;
        self.delete_synced::<Service>("delete synced Services").await
    }

    async fn delete_synced<K>(&self, action: &'static str) -> Result<(), Error>
    where
        K: Resource<Scope = NamespaceResourceScope, DynamicType = ()> + Clone + Debug + DeserializeOwned,
    {
        let (params, synced) = (DeleteParams::default(), ListParams::default().labels(LABEL_SYNCED));
        let api = self.api::<K>();
        let delete = api.delete_collection(&params, &synced);
        self.runtime.bounded(action, delete).await.map(drop)
    }

    /// Returns the line of a container's log that explains its last exit, if the log is available.
    pub(super) async fn exit_cause(&self, pod: &Instance, container: &str) -> Option<String> {
        let api = self.api::<Pod>();
        // Until the kubelet restarts a container, the run that has exited is the current one.
        for previous in [true, false] {
            let params = LogParams {
                container: Some(container.to_owned()),
                previous,
                tail_lines: Some(EXIT_LOG_LINES),
                limit_bytes: Some(EXIT_LOG_BYTES),
                ..LogParams::default()
            };
            match self.runtime.bounded("read a log", api.logs(&pod.name, &params)).await {
                Ok(log) if log.starts_with("unable to retrieve container logs") => {}
                Ok(log) => return exit_cause(&log).map(str::to_owned),
                Err(error) => tracing::debug!(pod = pod.name, %error, "cannot read the log of a failing pod"),
            }
        }
        None
    }

    /// Opens the log of a control plane pod, preferably a ready one.
    pub(super) async fn stream_log(&self, lines: Option<u64>, follow: bool) -> Result<kube::client::Body, Error> {
        let pods = self.observe(false).await?.pods;
        let pod = pods
            .iter()
            .max_by_key(|pod| (pod.ready_address.is_some(), !pod.is_terminating));
        let name = &pod.ok_or(Error::NoPod)?.instance.name;
        let params = LogParams {
            container: Some(CONTAINER.to_owned()),
            tail_lines: lines.and_then(|lines| lines.try_into().ok()),
            follow,
            ..LogParams::default()
        };
        let request = kube::core::Request::new(self.api::<Pod>().resource_url()).logs(name, &params);
        let mut request = request.map_err(kube::Error::BuildRequest)?.map(Into::into);
        request.extensions_mut().insert(Relayed);
        let response = self.runtime.bounded("read a log", self.client.send(request)).await?;
        match response.status().as_u16() {
            200 => Ok(response.into_body()),
            // The container has not started yet, or the pod has just been deleted.
            400 | 404 => Err(Error::NoPod),
            code => Err(Error::Api(format!("status {code}"))),
        }
    }
}

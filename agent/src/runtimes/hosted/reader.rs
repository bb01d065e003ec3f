//! Reads the objects and logs of one control plane, and watches for changes.

use super::ConnectedCluster;
use super::error::Error;
use super::observed::{Instance, NamespaceState, Observed, Problem, Workload, exit_cause, rejection};
use crate::connected_cluster::host_namespace::Owner;
use crate::runtimes::log_request::LogOptions;
use futures::stream::{self, BoxStream, StreamExt};
use hanse_api::tenants::helm_status::LABEL_SYNCED;
use hanse_k8s::{Event, Relayed, Selection};
use k8s_openapi::NamespaceResourceScope;
use k8s_openapi::api::apps::v1::{Deployment, ReplicaSet, StatefulSet};
use k8s_openapi::api::core::v1::{Namespace, Pod};
use kube::api::{ListParams, LogParams, PartialObjectMeta};
use kube::{Api, Client, Resource};
use serde::de::DeserializeOwned;

/// Maximum number of workloads or pods of one release that the agent reads.
const MAX_OBJECTS: u32 = 64;
/// Maximum number of watch events that one observation covers.
const MAX_COALESCED_EVENTS: usize = 256;
/// Number of lines and bytes at the end of a log that are searched for the cause of an exit.
const EXIT_LOG_LINES: i64 = 100;
const EXIT_LOG_BYTES: i64 = 128 * 1024;

/// The namespace of one control plane.
#[derive(Clone)]
pub(crate) struct Reader<'a> {
    pub(crate) connected: &'a ConnectedCluster,
    pub(crate) client: Client,
    pub(crate) owner: Owner<'a>,
    pub(crate) namespace: String,
    /// Label selector of its workloads.
    pub(crate) workloads: String,
    /// Label selector of its pods.
    pub(crate) pods: String,
}

impl Reader<'_> {
    pub(crate) fn api<K: Resource<Scope = NamespaceResourceScope, DynamicType = ()>>(&self) -> Api<K> {
        Api::namespaced(self.client.clone(), &self.namespace)
    }

    /// Returns a stream that yields whenever the objects of `selection` may have changed.
    pub(crate) fn changes<K>(&self, selection: Selection<PartialObjectMeta<K>>) -> BoxStream<'static, ()>
    where
        K: DeserializeOwned + Send + 'static,
    {
        // An error also counts as a change. The observation that follows reports it if it lasts.
        let events = self.connected.host.watch(&self.client, selection).filter(|event| {
            if let Event::Reset(Some(error)) = event {
                tracing::debug!(%error, "a watch of the connected cluster failed and will be restarted");
            }
            std::future::ready(!matches!(event, Event::Renewed))
        });
        events.map(drop).boxed()
    }

    /// Returns a stream that yields whenever the result of [`Self::observe`] may have changed.
    pub(crate) fn watch(&self, with_synced_pods: bool) -> BoxStream<'static, ()> {
        let namespace = self.namespace.as_str();
        let workloads = &self.workloads;
        let pods = if with_synced_pods { "" } else { &self.pods };
        let merged = stream::select_all([
            self.changes::<Namespace>(Selection::of(None).named(namespace)),
            self.changes::<Deployment>(Selection::of(Some(namespace)).labels(workloads)),
            self.changes::<ReplicaSet>(Selection::of(Some(namespace)).labels(workloads)),
            self.changes::<StatefulSet>(Selection::of(Some(namespace)).labels(workloads)),
            self.changes::<Pod>(Selection::of(Some(namespace)).labels(pods)),
        ]);
        merged.ready_chunks(MAX_COALESCED_EVENTS).map(drop).boxed()
    }

    /// Reads the tenant's objects. Unlike a cache, the result includes the changes that were just made.
    pub(crate) async fn observe(&self, with_synced_pods: bool) -> Result<Observed, Error> {
        let read = async {
            let namespace = Api::<Namespace>::all(self.client.clone())
                .get_opt(&self.namespace)
                .await?;
            let mut observed = Observed {
                namespace: NamespaceState::of(namespace.as_ref(), self.owner),
                ..Observed::default()
            };
            if !observed.namespace.is_usable() {
                return Ok::<_, kube::Error>(observed);
            }

            let select = |labels: &str| ListParams::default().labels(labels).limit(MAX_OBJECTS);
            let workloads = select(&self.workloads);
            // An evicted pod stays until it is garbage collected.
            let live = select(&self.pods).fields("status.phase!=Failed,status.phase!=Succeeded");
            let deployments = self.api::<Deployment>();
            let sets = self.api::<StatefulSet>();
            let pods = self.api::<Pod>();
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
        self.connected.bounded("read the host namespace", read).await
    }

    /// Reads the cause from the log of a failing pod into `last_exit`, once for each of its exits.
    pub(crate) async fn read_last_exit(&self, problem: Option<Problem>, last_exit: &mut Option<(Instance, String)>) {
        if let Some(Problem::Crashing { pod, container, .. }) = problem
            && last_exit.as_ref().is_none_or(|(known, _)| *known != pod)
            && let Some(cause) = self.exit_cause(&pod, &container).await
        {
            *last_exit = Some((pod, cause));
        }
    }

    /// Returns the line of a container's log that explains its last exit, if the log is available.
    async fn exit_cause(&self, pod: &Instance, container: &str) -> Option<String> {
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
            match self.connected.bounded("read a log", api.logs(&pod.name, &params)).await {
                Ok(log) if log.starts_with("unable to retrieve container logs") => {}
                Ok(log) => return exit_cause(&log).map(str::to_owned),
                Err(error) => tracing::debug!(pod = pod.name, %error, "cannot read the log of a failing pod"),
            }
        }
        None
    }

    /// Opens the log of `container` in the pod `name`.
    pub(crate) async fn stream_log(
        &self,
        name: &str,
        container: &str,
        options: LogOptions,
    ) -> Result<kube::client::Body, Error> {
        let params = LogParams {
            container: Some(container.to_owned()),
            tail_lines: options.lines.and_then(|lines| lines.try_into().ok()),
            follow: options.follow,
            ..LogParams::default()
        };
        let request = kube::core::Request::new(self.api::<Pod>().resource_url()).logs(name, &params);
        let mut request = request.map_err(kube::Error::BuildRequest)?.map(Into::into);
        request.extensions_mut().insert(Relayed);

        let response = self.connected.bounded("read a log", self.client.send(request)).await?;
        match response.status().as_u16() {
            200 => Ok(response.into_body()),
            // The container has not started yet, or the pod has just been deleted.
            400 | 404 => Err(Error::NoPod),
            code => Err(Error::Api(format!("status {code}"))),
        }
    }
}

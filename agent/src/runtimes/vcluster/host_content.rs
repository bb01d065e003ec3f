//! Keeps the `spaceTemplate` of a vCluster in its host namespace: the metadata, the objects and their secrets.
//!
//! The objects are applied as the vCluster's installer, which has rights only in that namespace. They do not wait for
//! the control plane, because its pod may mount them.

use super::shared::HelmRuntime;
use crate::connected_cluster::host_namespace;
use crate::tenant::Host;
use crate::tenant::health::Health;
use crate::tenant::objects::{self, ObjectSyncer, Storage};
use crate::tenant::secret_sync::{SecretScope, SecretSyncer};
use hanse_api::fleet::intent::{ApplyResult, TenantIntent};
use hanse_api::tenants::definition::Metadata;
use hanse_api::tenants::helm_status::confined_installer;
use hanse_base::backoff::Backoff;
use hanse_base::supervisor::error_chain;
use hanse_k8s::{ApiClient, ApiError, Confinement, Resource};
use k8s_openapi::api::core::v1::Namespace;
use std::convert::Infallible;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::watch;

/// Bounds of the backoff after the metadata could not be applied.
const RETRY_MIN: Duration = Duration::from_secs(1);
const RETRY_MAX: Duration = Duration::from_secs(60);

/// What a namespace should have.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Wanted {
    namespace: String,
    metadata: Metadata,
    objects_digest: String,
}

impl Wanted {
    pub(super) fn of(intent: &TenantIntent) -> Option<Self> {
        let created = intent.helm.as_ref().filter(|helm| helm.adoption.is_none());
        created.map(|helm| Self {
            namespace: helm.namespace.clone(),
            metadata: helm.host_metadata.clone(),
            objects_digest: helm.host_objects_digest.clone(),
        })
    }
}

/// The content of one tenant's namespace.
pub(super) struct HostContent<'a> {
    host: &'a Arc<Host>,
    tenant: &'a str,
}

impl<'a> HostContent<'a> {
    pub(super) fn new(runtime: &'a HelmRuntime, tenant: &'a str) -> Self {
        let host = &runtime.connected.host;
        Self { host, tenant }
    }

    /// Follows `wanted`, which the worker sets only while the namespace belongs to the tenant and is prepared.
    pub(super) async fn maintain(
        &self,
        mut wanted: watch::Receiver<Option<Wanted>>,
        desired: watch::Receiver<Option<TenantIntent>>,
    ) -> Infallible {
        loop {
            let current = wanted.borrow_and_update().clone();
            let work = async {
                if let Some(current) = &current {
                    Box::pin(self.keep(current, &desired)).await;
                }
                std::future::pending::<Infallible>().await
            };
            tokio::select! {
                Ok(()) = wanted.changed() => {}
                never = work => match never {},
            }
        }
    }

    /// Removes the agent's finalizers from the objects, which would block the deletion of `namespace`.
    pub(super) async fn release(&self, namespace: &str) {
        let api = ApiClient::new(self.host.cluster_client().await, self.host.clock.clone());
        let inventory = self.inventory(&api, namespace);
        if let Err(error) = objects::release(self.confined(api, namespace), inventory).await {
            tracing::debug!(namespace, error, "cannot release the objects of a host namespace");
        }
    }

    async fn keep(&self, wanted: &Wanted, desired: &watch::Receiver<Option<TenantIntent>>) {
        let host = self.host;
        let client = host.cluster_client().await;
        let api = ApiClient::new(client.clone(), host.clock.clone());
        self.ensure_metadata(&api, wanted).await;

        // The agent does not manage this API server, so failed requests reveal an outage.
        let (_health_sender, health) = watch::channel(Health {
            ready: true,
            ..Health::default()
        });

        let inventory = self.inventory(&api, &wanted.namespace);
        let objects = ObjectSyncer::new(host, self.tenant, desired, &health)
            .in_host_namespace()
            .run_with(self.confined(api, &wanted.namespace), move |_epoch| inventory.clone());

        let syncer = SecretSyncer {
            scope: SecretScope {
                namespace: Some(wanted.namespace.clone()),
                is_host_namespace: true,
                ..SecretScope::default()
            },
            tenant: self.tenant.to_owned(),
            desired: desired.clone(),
            health,
            uplink: host.uplink.clone(),
            clock: host.clock.clone(),
            rng: host.rng.clone(),
        };
        let secrets = async {
            // Most namespaces have no objects, and so need no watch.
            if wanted.objects_digest.is_empty() {
                return Ok(());
            }
            Box::pin(syncer.run(client)).await
        };

        if let Err(error) = futures::future::try_join(Box::pin(objects), secrets).await {
            let error = error_chain(&error);
            tracing::warn!(tenant = self.tenant, error, "stopped syncing a host namespace");
        }
    }

    /// Applies the labels and annotations, and retries until that succeeds.
    async fn ensure_metadata(&self, api: &ApiClient, wanted: &Wanted) {
        let mut backoff = Backoff::new(RETRY_MIN, RETRY_MAX);
        while let Err(error) = apply_metadata(api, wanted).await {
            let result = ApplyResult {
                digest: wanted.objects_digest.clone(),
                error: format!("cannot label and annotate the namespace: {error}"),
                ..ApplyResult::default()
            };
            self.host.status_cache.set_host_objects(self.tenant, Some(result));
            self.host.clock.sleep(backoff.next(&*self.host.rng)).await;
        }
    }

    fn confined(&self, api: ApiClient, namespace: &str) -> ApiClient {
        api.confined(Confinement {
            namespace: namespace.to_owned(),
            identity: confined_installer(self.tenant),
        })
    }

    /// Returns the place of the list of applied objects. The objects inside the vCluster may have theirs beside it.
    fn inventory(&self, api: &ApiClient, namespace: &str) -> Storage {
        Storage::in_namespace(api.clone(), namespace, &format!("host-{}", self.tenant))
    }
}

async fn apply_metadata(api: &ApiClient, wanted: &Wanted) -> Result<(), ApiError> {
    let path = Resource::core("namespaces", false).path("", &wanted.namespace);
    let namespace: Namespace = api.get(&path).await?;
    let Metadata { labels, annotations } = &wanted.metadata;
    host_namespace::apply_metadata(api, &namespace, labels, annotations).await
}

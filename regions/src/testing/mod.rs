//! Test helpers: caches built from plain objects, and a [`simulation`] of servers and agents that share one store.

pub(crate) mod simulation;

use hanse_api::Timestamp;
use hanse_api::access::project::AllowedCluster;
use hanse_api::access::{ProjectSpec, ProjectStatus};
use hanse_api::fleet::intent::{TenantReport, TenantState};
use hanse_api::fleet::internal::IntentSpec;
use hanse_api::fleet::{
    ClusterSpec, ClusterStatus, HostEpochs, RegionSpec, RegionStatus, ServerSpec, ServerStatus, TenantStoreSpec,
};
use hanse_api::kinds::{
    CLUSTERS, INTENTS, KindName, OBSERVATIONS, PROJECTS, REGIONS, SERVERS, TENANT_STORES, VIRTUAL_CLUSTER_INSTANCES,
};
use hanse_api::meta::{Object, ObjectMeta};
use hanse_api::ownership::{Propagation, ServedKind};
use hanse_api::status::ApiResult;
use hanse_api::tenants::VirtualClusterInstance;
use hanse_base::clock::{SharedClock, SystemClock};
use hanse_base::rng::{SharedRng, SystemRng};
use hanse_base::supervisor::Supervisor;
use hanse_controller::{Cache, Delta, ObjectRef};
use hanse_state::engine::memory::MemoryEngine;
use hanse_state::engine::{LogWriter, WriterOptions};
use hanse_state::objects::{ObjectKey, Objects, Op};
use hanse_state::{GroupId, LocalStore, LocalStoreDeps, Store};
use serde::Serialize;
use std::sync::Arc;

use crate::ApiServer;
use crate::agents::observation::ObservationSpec;
use crate::cache::{Change, ManagementCache};

/// The wall clock of a new [`hanse_base::clock::testing::ManualClock`].
pub(crate) const START: Timestamp = Timestamp::from_millis(1_700_000_000_000);

/// Returns in-memory stores for the management group and the tenant group.
pub(crate) fn stores(clock: &SharedClock, rng: &SharedRng) -> (Arc<dyn Store>, Arc<dyn Store>) {
    open_groups(clock, rng, [GroupId::MANAGEMENT, GroupId::TENANTS]).into()
}

/// Returns an in-memory store for each of `ids`.
pub(crate) fn open_groups<const N: usize>(
    clock: &SharedClock,
    rng: &SharedRng,
    ids: [GroupId; N],
) -> [Arc<dyn Store>; N] {
    let writer = LogWriter::start(Arc::new(MemoryEngine::new()), WriterOptions::default()).unwrap();
    let open = |group| {
        let deps = LocalStoreDeps {
            writer: writer.clone(),
            clock: Arc::clone(clock),
            rng: Arc::clone(rng),
            supervisor: Supervisor::default(),
        };
        LocalStore::open(group, deps).unwrap() as Arc<dyn Store>
    };
    ids.map(open)
}

/// Returns an empty management store.
pub(crate) fn objects() -> Objects {
    Objects::new(stores(&SystemClock::shared(), &SystemRng::shared()).0)
}

/// API server that serves no kinds, so the garbage collector has nothing to do.
pub(crate) struct NoApiServer;

#[async_trait::async_trait]
impl ApiServer for NoApiServer {
    fn kinds(&self) -> Vec<ServedKind> {
        Vec::new()
    }

    async fn prepare_delete(&self, _: &ObjectKey, _: Option<i64>, _: Propagation) -> ApiResult<Vec<Op>> {
        Ok(Vec::new())
    }
}

/// Builder for a test cache. Each object gets the next revision.
pub(crate) struct Fixture {
    pub(crate) cache: ManagementCache,
    revision: i64,
}

pub(crate) fn meta(name: &str) -> ObjectMeta {
    ObjectMeta {
        name: name.to_owned(),
        uid: format!("uid-{name}"),
        generation: 1,
        ..ObjectMeta::default()
    }
}

pub(crate) fn object<Spec, Stat: Default>(kind: KindName, metadata: ObjectMeta, spec: Spec) -> Object<Spec, Stat> {
    Object {
        api_version: kind.api_version(),
        kind: kind.kind.to_owned(),
        metadata,
        spec,
        status: Stat::default(),
    }
}

pub(crate) fn vci(name: &str) -> VirtualClusterInstance {
    let mut vci: VirtualClusterInstance = object(VIRTUAL_CLUSTER_INSTANCES, meta(name), Default::default());
    vci.metadata.namespace = Some("p-default".into());
    vci.status.default_simulated_nodes = 3;
    vci
}

pub(crate) fn tenant_ref(name: &str) -> ObjectRef {
    ObjectRef::new("p-default", name)
}

impl Fixture {
    /// Creates a cache with the default project and the regions eu and us, each with a server and an online cluster.
    pub(crate) fn new() -> Self {
        let mut fixture = Self {
            cache: ManagementCache::new(START),
            revision: 100,
        };
        for region in ["eu", "us"] {
            fixture
                .region(region)
                .server(&format!("{region}-1"), region)
                .cluster(region, region, true);
        }
        fixture.project("default", &["*"]);
        fixture
    }

    pub(crate) fn put<T: Serialize>(&mut self, kind: KindName, object_ref: &ObjectRef, object: &T) -> i64 {
        self.revision += 1;
        let value = serde_json::to_vec(object).unwrap();
        self.cache
            .apply(&Delta::put(kind, object_ref.clone(), value, self.revision));
        self.revision
    }

    /// Stores a value that cannot be decoded.
    pub(crate) fn corrupt(&mut self, kind: KindName, key: &ObjectRef) -> Option<Change> {
        self.cache.apply(&Delta::put(kind, key.clone(), "{", 900)).pop()
    }

    pub(crate) fn delete(&mut self, kind: KindName, key: &ObjectRef) -> Option<Change> {
        self.cache.apply(&Delta::delete(kind, key.clone(), "{}", 900)).pop()
    }

    pub(crate) fn region(&mut self, name: &str) -> &mut Self {
        let region: Object<RegionSpec, RegionStatus> = object(REGIONS, meta(name), Default::default());
        self.put(REGIONS, &ObjectRef::cluster_scoped(name), &region);
        self
    }

    pub(crate) fn server(&mut self, name: &str, region: &str) -> &mut Self {
        let spec = ServerSpec {
            region: region.into(),
            ..Default::default()
        };
        let server: Object<ServerSpec, ServerStatus> = object(SERVERS, meta(name), spec);
        self.put(SERVERS, &ObjectRef::cluster_scoped(name), &server);
        self
    }

    pub(crate) fn cluster(&mut self, name: &str, region: &str, online: bool) -> &mut Self {
        self.cluster_with(name, region, |_, status| {
            status.online = online;
            status.kubernetes_versions = vec!["1.36.3".into()];
            status.phase = "Initialized".into();
        })
    }

    pub(crate) fn cluster_with(
        &mut self,
        name: &str,
        region: &str,
        mutate: impl FnOnce(&mut ClusterSpec, &mut ClusterStatus),
    ) -> &mut Self {
        let mut cluster: Object<ClusterSpec, ClusterStatus> = object(CLUSTERS, meta(name), Default::default());
        cluster.spec.region = region.into();
        mutate(&mut cluster.spec, &mut cluster.status);
        self.put(CLUSTERS, &ObjectRef::cluster_scoped(name), &cluster);
        self
    }

    pub(crate) fn project(&mut self, name: &str, allowed: &[&str]) -> &mut Self {
        let allowed_clusters = allowed.iter().map(|c| AllowedCluster { name: (*c).into() }).collect();
        let spec = ProjectSpec {
            allowed_clusters,
            ..Default::default()
        };
        let project: Object<ProjectSpec, ProjectStatus> = object(PROJECTS, meta(name), spec);
        self.put(PROJECTS, &ObjectRef::cluster_scoped(name), &project);
        self
    }

    pub(crate) fn tenant(&mut self, vci: &VirtualClusterInstance) -> &mut Self {
        self.put(VIRTUAL_CLUSTER_INSTANCES, &tenant_ref(&vci.metadata.name), vci);
        self
    }

    pub(crate) fn store(&mut self, name: &str, cluster: &str) -> &mut Self {
        let tenant = format!("uid-{name}");
        let spec = TenantStoreSpec {
            tenant,
            cluster: cluster.into(),
            epochs: HostEpochs::FIRST,
            sealed_pki: "sealed".into(),
            limits: hanse_api::tenants::virtual_cluster_instance::DEFAULT_STORE_LIMITS,
            ..TenantStoreSpec::default()
        };
        let store: Object<TenantStoreSpec, ()> = object(TENANT_STORES, meta(name), spec);
        self.put(TENANT_STORES, &tenant_ref(name), &store);
        self
    }

    /// Adds the intent of `cluster` with `tenants`, as the `intents` controller would compile it.
    pub(crate) fn intent(&mut self, cluster: &str, tenants: &[&str]) -> i64 {
        let compiled = tenants.iter().map(|name| {
            let vci = self.cache.tenants.get(&tenant_ref(name)).unwrap();
            let store = self.cache.stores.get(&tenant_ref(name)).unwrap();
            crate::agents::intents::tenant_intent(&self.cache, &tenant_ref(name), &vci.object, &store.object)
        });
        let spec = IntentSpec {
            epoch: 7,
            tenants: compiled.collect(),
            ..IntentSpec::default()
        };
        let intent: Object<IntentSpec, ()> = object(INTENTS, meta(cluster), spec);
        self.put(INTENTS, &ObjectRef::cluster_scoped(cluster), &intent)
    }

    pub(crate) fn observed(&mut self, cluster: &str, revision: i64, tenants: &[(&str, TenantState)]) -> &mut Self {
        let tenants = tenants
            .iter()
            .map(|(name, state)| TenantReport {
                tenant: format!("uid-{name}"),
                epoch: 1,
                state: *state,
                kubernetes_version: "v1.36.3".into(),
                ..Default::default()
            })
            .collect();
        let spec = ObservationSpec {
            intent_epoch: 7,
            intent_revision: revision,
            tenants,
            ..Default::default()
        };
        let observation: Object<ObservationSpec, ()> = object(OBSERVATIONS, meta(cluster), spec);
        self.put(OBSERVATIONS, &ObjectRef::cluster_scoped(cluster), &observation);
        self
    }
}

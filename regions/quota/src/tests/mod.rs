//! Tests of the whole crate: several servers over one management store and two store groups.

mod allowances;
mod compute;
mod hosts;
mod simulation;
mod usage;

use crate::count::{has_revision, measure, txn};
use crate::holders::Accounts;
use crate::usage::{Container, Entry, Envelope, MAGIC, Pod, PodSpec, Requirements, Text};
use crate::{QuotaStore, Subject};
use bytes::Bytes;
use hanse_api::kinds::{KindName, PROJECTS, TENANT_STORES, VIRTUAL_CLUSTER_INSTANCES};
use hanse_api::quantity::Quantity;
use hanse_base::clock::SharedClock;
use hanse_base::clock::testing::PauseFreeClock;
use hanse_base::rng::SystemRng;
use hanse_base::supervisor::Supervisor;
use hanse_state::engine::{LogWriter, MemoryEngine, WriterOptions};
use hanse_state::objects::{ObjectKey, Objects, Op};
use hanse_state::pb::{self, request_op::Request};
use hanse_state::{Access, GroupId, KeySpaces, LocalKeySpaces, LocalStore, LocalStoreDeps, Store};
use hanse_telemetry::metrics::Registry;
use prost::Message as _;
use serde_json::{Value, json};
use std::sync::Arc;

const NAMESPACE: &str = "p-lab";

/// The project `lab`. The ID of each tenant's key space is its name.
struct World {
    objects: Objects,
    /// The built-in store group, and another.
    groups: [Arc<dyn Store>; 2],
    tenants: Arc<dyn KeySpaces>,
    _supervisor: Supervisor,
}

impl World {
    /// Creates tenants from their names and owners.
    async fn new(tenants: &[(&str, &str)]) -> Self {
        let supervisor = Supervisor::default();
        let open = |group: GroupId| -> Arc<dyn Store> {
            let deps = LocalStoreDeps {
                writer: LogWriter::start(Arc::new(MemoryEngine::new()), WriterOptions::default()).unwrap(),
                clock: PauseFreeClock::shared(),
                rng: SystemRng::shared(),
                supervisor: supervisor.clone(),
            };
            LocalStore::open(group, deps).unwrap()
        };
        let management = open(GroupId::MANAGEMENT);
        let groups = [GroupId::TENANTS, GroupId(2)].map(open);
        let world = Self {
            objects: Objects::new(management),
            tenants: LocalKeySpaces::of_groups(groups.to_vec()),
            groups,
            _supervisor: supervisor,
        };
        for (name, owner) in tenants {
            world
                .put(&VIRTUAL_CLUSTER_INSTANCES, name, json!({ "owner": { "user": owner } }))
                .await;
            world.put(&TENANT_STORES, name, json!({ "tenant": name })).await;
        }
        world
    }

    async fn put(&self, kind: &KindName, name: &str, spec: Value) {
        let key = ObjectKey::new(kind, if kind.namespaced { NAMESPACE } else { "" }, name);
        let revision = self.objects.get(&key).await.unwrap().map(|stored| stored.revision);
        let op = Op::put(key, &json!({ "spec": spec }), revision).unwrap();
        self.objects.commit(vec![op]).await.unwrap();
    }

    async fn set_quotas(&self, quotas: Value) {
        self.put(&PROJECTS, "lab", json!({ "quotas": quotas })).await;
    }

    /// Returns a server whose cache says that `limited` is limited.
    fn server(&self, limited: &'static [&'static str], clock: SharedClock) -> QuotaStore {
        let directory: crate::Directory = Box::new(move |tenant: &str| {
            Some(Subject {
                namespace: NAMESPACE.to_owned(),
                name: tenant.to_owned(),
                limited: limited.iter().map(|name| (*name).to_owned()).collect(),
            })
        });
        QuotaStore::new(
            Arc::clone(&self.groups[0]),
            Arc::clone(&self.tenants),
            self.objects.clone(),
            directory,
            clock,
            &Registry::new(),
        )
    }

    /// Returns what a tenant really uses.
    async fn actual(&self, tenant: &str, name: &str) -> Quantity {
        let access = Access::tenant(tenant);
        let names = [name.to_owned()].into();
        measure(self.tenants.as_ref(), &access, &names).await.unwrap()[name]
    }

    /// Returns what the accounts of all tenants hold.
    async fn charged(&self, name: &str) -> Quantity {
        let accounts = Accounts::load(&self.objects, NAMESPACE, 0).await.unwrap();
        let tenants = accounts
            .tenants
            .into_values()
            .flatten()
            .map(|(account, _)| account.holding());
        let spaces = accounts.spaces.into_values().map(|space| space.holding);
        let amounts = tenants
            .chain(spaces)
            .filter_map(|holding| holding.amounts.get(name).copied());
        amounts.fold(Quantity::ZERO, Quantity::plus)
    }

    async fn delete_pod(&self, tenant: &str, name: &str) {
        let delete = Request::RequestDeleteRange(pb::DeleteRangeRequest {
            key: pod_key(name),
            ..Default::default()
        });
        self.tenants
            .txn(&Access::tenant(tenant), txn(Vec::new(), delete))
            .await
            .unwrap();
    }
}

fn pod_key(name: &str) -> Bytes {
    format!("/registry/pods/default/{name}").into()
}

/// Returns the transaction with which kube-apiserver writes a pod that is at `revision`.
fn put_pod(name: &str, value: Bytes, revision: i64) -> pb::TxnRequest {
    let put = Request::RequestPut(pb::PutRequest {
        key: pod_key(name),
        value,
        ..Default::default()
    });
    txn(vec![has_revision(pod_key(name), revision)], put)
}

fn cpu_entry(amount: &str) -> Vec<Entry> {
    let text = Bytes::from(amount.to_owned());
    vec![Entry {
        name: Bytes::from_static(b"cpu"),
        quantity: Some(Text { text }),
    }]
}

fn requests(cpu: &str) -> Option<Requirements> {
    Some(Requirements {
        requests: cpu_entry(cpu),
        limits: Vec::new(),
    })
}

fn container(cpu: &str) -> Container {
    Container {
        resources: requests(cpu),
        ..Container::default()
    }
}

fn encode(pod: &Pod) -> Bytes {
    let raw = pod.encode_to_vec().into();
    [MAGIC, &Envelope { raw }.encode_to_vec()[..]].concat().into()
}

/// Returns a stored pod with one container.
fn pod(cpu: &str) -> Bytes {
    let spec = Some(PodSpec {
        containers: vec![container(cpu)],
        ..PodSpec::default()
    });
    encode(&Pod { spec, status: None })
}

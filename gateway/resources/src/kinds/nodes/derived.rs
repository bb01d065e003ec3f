//! Node types, environments and the state of pools, which controllers create.

use super::phase_cell;
use crate::admission::{AuthzContext, KindHooks};
use async_trait::async_trait;
use hanse_api::kinds::{KindName, NODE_CLAIMS, NODE_ENVIRONMENTS, NODE_POOL_SETS, NODE_TYPES};
use hanse_api::name::project_of_namespace;
use hanse_api::nodes::gpus;
use hanse_api::nodes::labels::{CAPACITY_TYPE, GPU_MODEL, ZONE};
use hanse_api::resources::NodeType;
use hanse_api::resources::node_environment::{NodeEnvironmentSpec, NodeEnvironmentStatus};
use hanse_api::resources::node_pool::NodePoolSetStatus;
use hanse_api::resources::node_type::{NodeTypeSpec, NodeTypeStatus};
use hanse_api::status::{ApiResult, Cause};
use hanse_apiserver::backend::Backend;
use hanse_apiserver::hooks::DeletePlan;
use hanse_apiserver::kind::schema::KindSchemas;
use hanse_apiserver::kind::{Column, Kind, READ_VERBS, Subresource, cell, column, typed, wide_column};
use hanse_apiserver::object;
use serde_json::Value;

/// Definition of a kind that clients cannot create or change.
pub(in crate::kinds) struct Derived {
    names: &'static KindName,
    singular: &'static str,
    description: &'static str,
    verbs: &'static [&'static str],
    subresources: &'static [Subresource],
    schemas: fn() -> KindSchemas,
    columns: &'static [Column],
    cells: fn(&Value) -> Vec<Value>,
}

pub(in crate::kinds) static TYPES: Derived = Derived {
    names: &NODE_TYPES,
    singular: "nodetype",
    description: "One kind of machine, named `PROVIDER.TYPE`. To change it, change its NodeProvider. Members see the \
         types that they may use in the subresource `nodetypes` of their project.",
    verbs: READ_VERBS,
    subresources: &[],
    schemas: KindSchemas::of::<NodeTypeSpec, NodeTypeStatus>,
    columns: &[
        column("CPU", "CPUs of one machine"),
        column("Memory", "Memory of one machine"),
        column("GPUs", "Number and model of its GPUs"),
        column("Cost", "Cost of one machine"),
        column("Claimed", "Machines that are claimed, and their maximum"),
        wide_column("Capacity Type", "On-demand or spot"),
        wide_column("Zone", "Zone of the machines"),
    ],
    cells: type_cells,
};

pub(in crate::kinds) static ENVIRONMENTS: Derived = Derived {
    names: &NODE_ENVIRONMENTS,
    singular: "nodeenvironment",
    description: "Infrastructure, such as a network, that the machines of one tenant cluster and provider share. The \
         server creates it for the first claim that needs it. It cannot be deleted while such claims exist.",
    verbs: &["delete", "get", "list", "watch"],
    subresources: &[super::views::LOG],
    schemas: KindSchemas::of::<NodeEnvironmentSpec, NodeEnvironmentStatus>,
    columns: &[
        column("Tenant", "Tenant cluster whose machines share it"),
        column("Provider", "Node provider"),
        column("Phase", "Lifecycle phase"),
        wide_column("Message", "What it waits for, or why it failed"),
    ],
    cells: environment_cells,
};

pub(in crate::kinds) static POOL_SETS: Derived = Derived {
    names: &NODE_POOL_SETS,
    singular: "nodepoolset",
    description: "The state of the node pools of the tenant cluster of the same name, and what its pending pods wait \
         for. The pools are declared in `privateNodes.autoNodes` of its `vcluster.yaml`.",
    verbs: READ_VERBS,
    subresources: &[],
    schemas: KindSchemas::of::<(), NodePoolSetStatus>,
    columns: &[
        column("Pools", "Number of pools"),
        column("Ready", "Ready nodes and all nodes"),
        column("Waiting", "Number of pending pods"),
    ],
    cells: pool_set_cells,
};

fn type_cells(object: &Value) -> Vec<Value> {
    let NodeType { spec, status, .. } = typed(object).unwrap_or_default();
    let property = |key: &str| spec.properties.get(key).map_or("", String::as_str);
    let gpus = match gpus::physical(&spec.properties, &spec.resources) {
        0 => String::new(),
        count => format!("{count} {}", property(GPU_MODEL)),
    };
    let total = spec.max_capacity.map(|total| format!("/{total}"));
    vec![
        cell(object, "/spec/resources/cpu"),
        cell(object, "/spec/resources/memory"),
        gpus.trim_end().into(),
        spec.cost.to_string().into(),
        format!("{}{}", status.capacity.claimed, total.unwrap_or_default()).into(),
        property(CAPACITY_TYPE).into(),
        property(ZONE).into(),
    ]
}

fn environment_cells(object: &Value) -> Vec<Value> {
    vec![
        cell(object, "/spec/vClusterRef"),
        cell(object, "/spec/providerRef"),
        phase_cell(object),
        cell(object, "/status/message"),
    ]
}

fn pool_set_cells(object: &Value) -> Vec<Value> {
    let NodePoolSetStatus { pools, waiting, .. } = typed(&object["status"]).unwrap_or_default();
    let ready: u64 = pools.iter().map(|pool| u64::from(pool.ready)).sum();
    let nodes: u64 = pools.iter().map(|pool| u64::from(pool.nodes)).sum();
    let pods: u64 = waiting.iter().map(|pods| u64::from(pods.count)).sum();
    let cells = [pools.len().to_string(), format!("{ready}/{nodes}"), pods.to_string()];
    cells.map(Value::from).to_vec()
}

impl Kind for Derived {
    fn names(&self) -> &'static KindName {
        self.names
    }

    fn singular(&self) -> &'static str {
        self.singular
    }

    fn description(&self) -> &'static str {
        self.description
    }

    fn verbs(&self) -> &'static [&'static str] {
        self.verbs
    }

    fn has_status(&self) -> bool {
        false
    }

    fn subresources(&self) -> &'static [Subresource] {
        self.subresources
    }

    fn project<'a>(&self, namespace: &'a str, _name: &'a str) -> Option<&'a str> {
        project_of_namespace(namespace).filter(|_| self.names.namespaced)
    }

    fn schemas(&self) -> KindSchemas {
        (self.schemas)()
    }

    fn is_served_as_stored(&self, _extended: bool) -> bool {
        true
    }

    fn columns(&self) -> &'static [Column] {
        self.columns
    }

    fn cells(&self, object: &Value) -> Vec<Value> {
        (self.cells)(object)
    }

    fn validate(&self, _object: &Value) -> Vec<Cause> {
        Vec::new()
    }
}

#[async_trait]
impl KindHooks for Derived {
    /// Only environments can be deleted. A project's deletion marks them at once, and their finalizer then waits.
    async fn admit_delete(
        &self,
        backend: &Backend,
        authz_context: Option<AuthzContext<'_>>,
        object: &Value,
    ) -> ApiResult<DeletePlan> {
        if authz_context.is_some() {
            let paths = ["/metadata/namespace", "/spec/providerRef", "/spec/vClusterRef"];
            let uses = |claim: &Value| paths.iter().all(|path| cell(claim, path) == cell(object, path));
            let prefix = format!("node environment {:?} still has node claims", object::name(object));
            backend.ensure_unused(&NODE_CLAIMS, &prefix, uses).await?;
        }
        Ok(DeletePlan::default())
    }
}

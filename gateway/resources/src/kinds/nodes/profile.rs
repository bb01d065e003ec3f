//! Node profiles.

use super::list;
use crate::admission::{AuthzContext, KindHooks};
use async_trait::async_trait;
use hanse_api::kinds::{KindName, NODE_CLAIMS, NODE_PROFILES, PROJECTS};
use hanse_api::resources::Project;
use hanse_api::resources::node_profile::NodeProfileSpec;
use hanse_api::resources::node_validation::validate_profile;
use hanse_api::status::{ApiResult, Cause, Reason, Status};
use hanse_apiserver::backend::Backend;
use hanse_apiserver::hooks::DeletePlan;
use hanse_apiserver::kind::schema::KindSchemas;
use hanse_apiserver::kind::{Column, Kind, cell, check, column, wide_column};
use hanse_apiserver::object;
use serde_json::{Value, json};

pub(in crate::kinds) struct NodeProfiles;

impl Kind for NodeProfiles {
    fn names(&self) -> &'static KindName {
        &NODE_PROFILES
    }

    fn singular(&self) -> &'static str {
        "nodeprofile"
    }

    fn description(&self) -> &'static str {
        "Labels, annotations and taints that nodes are kept in line with. It cannot be deleted while a claim uses it \
         or a project has it as its default."
    }

    fn example(&self) -> Value {
        json!({
            "metadata": { "name": "training" },
            "spec": { "nodeLabels": { "workload": "training" }, "taints": [{ "key": "nvidia.com/gpu" }] },
        })
    }

    fn has_status(&self) -> bool {
        false
    }

    fn schemas(&self) -> KindSchemas {
        KindSchemas::of::<NodeProfileSpec, ()>()
    }

    fn is_served_as_stored(&self, _extended: bool) -> bool {
        true
    }

    fn columns(&self) -> &'static [Column] {
        const COLUMNS: &[Column] = &[
            column("Display Name", "Human-readable name"),
            wide_column("Description", "Human-readable description"),
        ];
        COLUMNS
    }

    fn cells(&self, object: &Value) -> Vec<Value> {
        vec![cell(object, "/spec/displayName"), cell(object, "/spec/description")]
    }

    fn validate(&self, object: &Value) -> Vec<Cause> {
        check(object, validate_profile)
    }
}

#[async_trait]
impl KindHooks for NodeProfiles {
    async fn admit_delete(
        &self,
        backend: &Backend,
        _authz_context: Option<AuthzContext<'_>>,
        object: &Value,
    ) -> ApiResult<DeletePlan> {
        let name = object::name(object);
        let projects: Vec<Project> = list(backend, &PROJECTS, None).await?;
        if let Some(project) = projects.iter().find(|p| p.spec.default_node_profile == name) {
            let message = format!(
                "node profile {name:?} is the default of project {:?}; change its spec.defaultNodeProfile first",
                project.metadata.name
            );
            return Err(Box::new(Status::new(Reason::Conflict, message)));
        }
        let prefix = format!("node profile {name:?} is still used by node claims");
        let uses = |claim: &Value| claim["spec"]["profileRef"] == name;
        backend.ensure_unused(&NODE_CLAIMS, &prefix, uses).await?;
        Ok(DeletePlan::default())
    }
}

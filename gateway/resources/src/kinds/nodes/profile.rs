//! Node profiles.

use crate::admission::{AuthzContext, TypedKind};
use crate::columns::{Column, cell, column, wide_column};
use async_trait::async_trait;
use hanse_api::access::Project;
use hanse_api::kinds::{NODE_CLAIMS, NODE_PROFILES};
use hanse_api::nodes::NodeProfile;
use hanse_api::nodes::validation::validate_profile;
use hanse_api::status::{ApiResult, Cause, Reason, Status};
use hanse_apiserver::backend::Backend;
use hanse_apiserver::hooks::DeletePlan;
use hanse_apiserver::kind::{KindInfo, Listing};
use serde_json::{Value, json};

pub(in crate::kinds) struct NodeProfiles;

#[async_trait]
impl TypedKind for NodeProfiles {
    type Object = NodeProfile;

    const INFO: KindInfo = KindInfo {
        description: "Labels, annotations and taints that nodes are kept in line with. It cannot be deleted while a \
            claim uses it or a project has it as its default.",
        example: || {
            json!({
                "metadata": { "name": "training" },
                "spec": { "nodeLabels": { "workload": "training" }, "taints": [{ "key": "nvidia.com/gpu" }] },
            })
        },
        listing: Listing::Copied,
        ..KindInfo::of::<Self::Object>(&NODE_PROFILES)
    };
    const COLUMNS: &[Column<Self::Object>] = &[
        column("Display Name", "Human-readable name", |profile| {
            cell(&profile.spec.display_name)
        }),
        wide_column("Description", "Human-readable description", |profile| {
            cell(&profile.spec.description)
        }),
    ];

    fn validate(_old: Option<&NodeProfile>, new: &NodeProfile) -> Vec<Cause> {
        validate_profile(new)
    }

    async fn admit_delete(
        backend: &Backend,
        _authz: Option<AuthzContext<'_>>,
        object: &NodeProfile,
    ) -> ApiResult<DeletePlan> {
        let name = object.name();
        let projects = backend.objects.api::<Project>().select(|_| true).await?;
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

//! Node providers.

use super::{advance_ledger, check_update, phase_cell};
use crate::admission::{AuthzContext, KindHooks};
use async_trait::async_trait;
use hanse_api::access::PolicyRule;
use hanse_api::kinds::{KindName, NODE_CLAIMS, NODE_ENVIRONMENTS, NODE_PROVIDERS};
use hanse_api::resources::node_provider::{NodeProviderSpec, NodeProviderStatus};
use hanse_api::resources::node_validation::validate_provider;
use hanse_api::status::{ApiResult, Cause, Status};
use hanse_apiserver::backend::Backend;
use hanse_apiserver::hooks::DeletePlan;
use hanse_apiserver::kind::schema::KindSchemas;
use hanse_apiserver::kind::{Column, Kind, cell, check, column, wide_column};
use hanse_apiserver::object;
use serde_json::{Value, json};

const KIND: &KindName = &NODE_PROVIDERS;

pub(in crate::kinds) struct NodeProviders;

impl Kind for NodeProviders {
    fn names(&self) -> &'static KindName {
        KIND
    }

    fn singular(&self) -> &'static str {
        "nodeprovider"
    }

    fn description(&self) -> &'static str {
        "A source of machines, and the node types that it offers. Only administrators may create or change one, \
         because its modules run on the servers. It cannot be deleted while it has claims or environments."
    }

    fn example(&self) -> Value {
        let node_type = json!({
            "name": "h100x8", "maxCapacity": 4, "properties": { "hanse.dev/gpu-model": "h100" },
            "resources": { "cpu": "96", "memory": "1Ti", "nvidia.com/gpu": "8" },
        });
        json!({ "metadata": { "name": "lab" }, "spec": { "simulated": { "nodeTypes": [node_type] } } })
    }

    fn has_status(&self) -> bool {
        false
    }

    fn schemas(&self) -> KindSchemas {
        KindSchemas::of::<NodeProviderSpec, NodeProviderStatus>()
    }

    fn is_served_as_stored(&self, _extended: bool) -> bool {
        true
    }

    fn columns(&self) -> &'static [Column] {
        const COLUMNS: &[Column] = &[
            column("Kind", "Kind of provider"),
            column("Types", "Number of node types"),
            column("Phase", "Whether it can create machines"),
            wide_column("Display Name", "Human-readable name"),
        ];
        COLUMNS
    }

    fn cells(&self, object: &Value) -> Vec<Value> {
        let spec = &object["spec"];
        let mut kinds = ["simulated", "terraform", "kubeVirt", "metal3"].into_iter();
        let kind = kinds.find(|kind| spec[*kind].is_object()).unwrap_or_default();
        let types = spec[kind]["nodeTypes"].as_array().map_or(0, Vec::len);
        vec![
            kind.into(),
            types.to_string().into(),
            phase_cell(object),
            cell(object, "/spec/displayName"),
        ]
    }

    fn validate(&self, object: &Value) -> Vec<Cause> {
        check(object, |new| validate_provider(None, new))
    }

    fn validate_update(&self, old: &Value, new: &Value) -> Vec<Cause> {
        check_update(old, new, validate_provider)
    }
}

#[async_trait]
impl KindHooks for NodeProviders {
    /// A provider runs code on the servers, reads shared secrets and writes to connected clusters. Its author gains all
    /// permissions, and so must have them already.
    async fn admit_change(&self, authz_context: AuthzContext<'_>, _old: Option<&Value>, new: &Value) -> ApiResult<()> {
        let everything = PolicyRule::new(&["*"], &["*"], &["*"]);
        if authz_context.is_admin() || authz_context.covers_rule(&everything).await {
            return Ok(());
        }
        let reason = "only administrators may write node providers, because their modules run on the servers";
        Err(Box::new(Status::forbidden(
            KIND.group,
            KIND.plural,
            object::name(new),
            reason,
        )))
    }

    /// Without its provider, a machine could never be released.
    async fn admit_delete(
        &self,
        backend: &Backend,
        _authz_context: Option<AuthzContext<'_>>,
        object: &Value,
    ) -> ApiResult<DeletePlan> {
        let name = object::name(object);
        let guard = advance_ledger(backend).await?;
        for kind in [&NODE_CLAIMS, &NODE_ENVIRONMENTS] {
            let prefix = format!("node provider {name:?} still has {}", kind.plural);
            let uses = |user: &Value| user["spec"]["providerRef"] == name;
            backend.ensure_unused(kind, &prefix, uses).await?;
        }
        Ok(DeletePlan {
            guards: vec![guard],
            ..DeletePlan::default()
        })
    }
}

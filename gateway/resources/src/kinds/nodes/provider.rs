//! Node providers.

use crate::admission::{AuthzContext, Change, ServedCommand, TypedKind};
use crate::columns::{Column, cell, column, wide_column};
use crate::commands::{Apply, command};
use async_trait::async_trait;
use hanse_api::access::PolicyRule;
use hanse_api::commands::{DismissTest, ReleaseUnclaimed, ReturnMachines, Test, next_request};
use hanse_api::fleet::delegation::RegistryHeartbeat;
use hanse_api::kinds::{KindName, NODE_CLAIMS, NODE_ENVIRONMENTS, NODE_PROVIDERS};
use hanse_api::nodes::NodeProvider;
use hanse_api::nodes::validation::validate_provider;
use hanse_api::status::{ApiResult, Cause, Reason, Status};
use hanse_apiserver::backend::Backend;
use hanse_apiserver::errors;
use hanse_apiserver::hooks::DeletePlan;
use hanse_apiserver::kind::{KindInfo, Listing};
use hanse_ledger::{Scope, guard};
use serde_json::{Value, json};
use std::collections::BTreeSet;

const KIND: &KindName = &NODE_PROVIDERS;

pub(in crate::kinds) struct NodeProviders;

#[async_trait]
impl TypedKind for NodeProviders {
    type Object = NodeProvider;

    const INFO: KindInfo = KindInfo {
        description: "A source of machines, and the node types that it offers. Only administrators may create or \
            change one, because its modules run on the servers. It cannot be deleted while it has claims or \
            environments.",
        example: || {
            let node_type = json!({
                "name": "h100x8", "maxCapacity": 4, "properties": { "hanse.dev/gpu-model": "h100" },
                "resources": { "cpu": "96", "memory": "1Ti", "nvidia.com/gpu": "8" },
            });
            json!({ "metadata": { "name": "lab" }, "spec": { "simulated": { "nodeTypes": [node_type] } } })
        },
        listing: Listing::Copied,
        ..KindInfo::of::<Self::Object>(KIND)
    };
    const COMMANDS: &[&dyn ServedCommand] = &[
        command::<DismissTest, NodeProvider>(),
        command::<ReleaseUnclaimed, NodeProvider>(),
        command::<ReturnMachines, NodeProvider>(),
        command::<Test, NodeProvider>(),
    ];
    const COLUMNS: &[Column<Self::Object>] = &[
        column("Kind", "Kind of provider", kind_cell),
        column("Types", "Number of node types", |provider| {
            cell(provider.spec.node_types().len())
        }),
        column("Phase", "Whether it can create machines", |provider| {
            cell(hanse_api::nodes::provider::shown_phase(provider))
        }),
        wide_column("Display Name", "Human-readable name", |provider| {
            cell(&provider.spec.display_name)
        }),
    ];

    fn validate(old: Option<&NodeProvider>, new: &NodeProvider) -> Vec<Cause> {
        validate_provider(old, new)
    }

    /// A provider runs code on the servers, reads shared secrets and writes to connected clusters. Its author gains all
    /// permissions, and so must have them already.
    async fn admit_change(authz: AuthzContext<'_>, change: Change<'_, NodeProvider>) -> ApiResult<()> {
        let Change { new, .. } = change;
        let everything = PolicyRule::new(&["*"], &["*"], &["*"]);
        if authz.is_admin() || authz.covers_rule(&everything).await {
            return Ok(());
        }
        let reason = "only administrators may write node providers, because their modules run on the servers";
        Err(errors::forbidden(KIND, new.name(), reason))
    }

    /// Without its provider, a machine could never be released.
    async fn admit_delete(
        backend: &Backend,
        _authz: Option<AuthzContext<'_>>,
        object: &NodeProvider,
    ) -> ApiResult<DeletePlan> {
        let name = object.name();
        let heartbeats = backend.objects.api::<RegistryHeartbeat>();
        let now = backend.clock.wall();
        let cut_off = heartbeats.select(|one| one.spec.cut_off_since(now).is_some()).await?;
        if let Some(silent) = cut_off.first() {
            let message = format!(
                "region {} is cut off, and may have machines of node provider {name:?}; wait for it, or write it off",
                silent.spec.region
            );
            return Err(Box::new(Status::new(Reason::ServiceUnavailable, message)));
        }

        // The deletion fails after a concurrent allocation, and an allocation fails after the deletion.
        let revision = backend.objects.revision().await?;
        let mut guards = guard([&Scope::catalog()], revision);
        guards.push(Scope::allocations().unchanged_since(revision));

        for kind in [&NODE_CLAIMS, &NODE_ENVIRONMENTS] {
            let prefix = format!("node provider {name:?} still has {}", kind.plural);
            let uses = |user: &Value| user["spec"]["providerRef"] == name;
            backend.ensure_unused(kind, &prefix, uses).await?;
        }
        Ok(DeletePlan {
            guards,
            ..DeletePlan::default()
        })
    }
}

#[async_trait]
impl Apply<NodeProvider> for Test {
    async fn apply(self, _authz: AuthzContext<'_>, _kind: &KindName, provider: &mut NodeProvider) -> ApiResult<()> {
        let status = &mut provider.status;
        let observed = status.last_test.as_ref().map_or(0, |test| test.request);
        status.requested_test = next_request(status.requested_test, observed);
        Ok(())
    }
}

#[async_trait]
impl Apply<NodeProvider> for DismissTest {
    async fn apply(self, _authz: AuthzContext<'_>, _kind: &KindName, provider: &mut NodeProvider) -> ApiResult<()> {
        provider.status.requested_test = 0;
        Ok(())
    }
}

#[async_trait]
impl Apply<NodeProvider> for ReturnMachines {
    async fn apply(self, _authz: AuthzContext<'_>, _kind: &KindName, provider: &mut NodeProvider) -> ApiResult<()> {
        let returned = BTreeSet::from_iter(self.claim_uids);
        let quarantined = &mut provider.status.quarantined;
        quarantined.retain(|machine| !returned.contains(&machine.claim_uid));
        Ok(())
    }
}

#[async_trait]
impl Apply<NodeProvider> for ReleaseUnclaimed {
    async fn apply(self, _authz: AuthzContext<'_>, _kind: &KindName, provider: &mut NodeProvider) -> ApiResult<()> {
        provider.status.keeps_unclaimed_machines = false;
        Ok(())
    }
}

fn kind_cell(NodeProvider { spec, .. }: &NodeProvider) -> String {
    let kinds = [
        spec.simulated.as_ref().map(|_| "simulated"),
        spec.terraform.as_ref().map(|_| "terraform"),
        spec.kube_virt.as_ref().map(|_| "kubeVirt"),
        spec.metal3.as_ref().map(|_| "metal3"),
    ];
    cell(kinds.into_iter().flatten().next())
}

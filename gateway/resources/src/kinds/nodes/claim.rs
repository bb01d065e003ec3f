//! Node claims. Pools create theirs through the autoscaler, so admission here covers those that users create.

use super::phase_cell;
use crate::admission::{AuthzContext, ServedCommand, TypedKind, add_finalizer, default_to, find};
use crate::columns::{Column, cell, cell_if_set, column, wide_column};
use crate::commands::{Apply, command};
use crate::kinds::access::grants::take_over;
use crate::kinds::access::project::require_active_project;
use crate::kinds::tenants::template_admission::RESTRICTED;
use async_trait::async_trait;
use hanse_api::access::project::node_type_remedy;
use hanse_api::access::{Principal, Project};
use hanse_api::commands::TakeOverGrants;
use hanse_api::kinds::{KindName, NODE_CLAIMS, PROJECT_SECRETS, VIRTUAL_CLUSTER_INSTANCES};
use hanse_api::name::project_of_namespace;
use hanse_api::nodes::catalog::{node_types, split_type_name};
use hanse_api::nodes::claim::FINALIZER;
use hanse_api::nodes::pool::MAX_NODES;
use hanse_api::nodes::power::ANNOTATION_REBOOT;
use hanse_api::nodes::properties;
use hanse_api::nodes::user_data::is_user_data;
use hanse_api::nodes::validation::validate_claim;
use hanse_api::nodes::{NodeClaim, NodeProfile, NodeProvider};
use hanse_api::status::{ApiResult, Cause, Reason, Status};
use hanse_api::tenants::VirtualClusterInstance;
use hanse_api::tenants::config::TenantConfig;
use hanse_apiserver::backend::Backend;
use hanse_apiserver::errors;
use hanse_apiserver::hooks::DeletePlan;
use hanse_apiserver::kind::{KindInfo, Listing};
use hanse_state::objects::Op;
use serde_json::json;

const KIND: &KindName = &NODE_CLAIMS;
/// Pseudo-subresource on which the creation, power and deletion of a standalone machine are authorized.
const STANDALONE: &str = "standalone";

pub(in crate::kinds) struct NodeClaims;

#[async_trait]
impl TypedKind for NodeClaims {
    type Object = NodeClaim;

    const INFO: KindInfo = KindInfo {
        description: "A request for one machine, and the record that it exists. Deleting it drains its node and \
            releases the machine. Creating or deleting one requires `update` on its tenant cluster, or for a \
            standalone machine the same verb on `nodeclaims/standalone`. Power control requires `update` on that.",
        example: || {
            json!({
                "metadata": { "name": "workstation", "namespace": "p-default" },
                "spec": { "providerRef": "simulated", "desiredCapacity": { "nvidia.com/gpu": "1" } },
            })
        },
        subresources: &[super::views::LOG],
        listing: Listing::Copied,
        ..KindInfo::of::<Self::Object>(KIND)
    };
    const COMMANDS: &[&dyn ServedCommand] = &[command::<TakeOverGrants, NodeClaim>()];
    const COLUMNS: &[Column<Self::Object>] = &[
        column("Tenant", "Tenant cluster that the machine joins", |claim| {
            cell(&claim.spec.v_cluster_ref)
        }),
        column("Pool", "Pool that created the claim", |claim| cell(&claim.status.pool)),
        column("Type", "Node type", |claim| {
            let allocated = claim.status.allocation.as_ref().map(|machine| machine.type_label());
            cell(
                allocated
                    .as_ref()
                    .filter(|name| !name.is_empty())
                    .unwrap_or(&claim.spec.type_ref),
            )
        }),
        column("Phase", "Lifecycle phase", |claim| phase_cell(&claim.status.phase)),
        wide_column("GPUs", "Number of GPUs", |claim| {
            cell_if_set(claim.status.allocation.as_ref().map_or(0, |machine| machine.gpus))
        }),
        wide_column("Region", "Region of the machine", |claim| {
            cell(claim.status.allocation.as_ref().map(|machine| &machine.region))
        }),
        wide_column("Message", "What the claim waits for, or why it failed", |claim| {
            cell(&claim.status.message)
        }),
    ];

    fn prepare(old: Option<&NodeClaim>, new: &mut NodeClaim, _caller: &Principal) {
        if let Some(old) = old {
            // Keep what creation filled in, so that the original manifest can be applied again.
            default_to(&mut new.spec.provider_ref, &old.spec.provider_ref);
            default_to(&mut new.spec.profile_ref, &old.spec.profile_ref);
            return;
        }
        add_finalizer(&mut new.metadata, FINALIZER);
        new.status.phase = "Pending".to_owned();
        if let Some((provider, _)) = split_type_name(&new.spec.type_ref) {
            default_to(&mut new.spec.provider_ref, provider);
        }
    }

    fn validate(old: Option<&NodeClaim>, new: &NodeClaim) -> Vec<Cause> {
        validate_claim(old, new)
    }

    async fn mutate(authz: AuthzContext<'_>, old: Option<&NodeClaim>, new: &mut NodeClaim) -> ApiResult<()> {
        if let Some(old) = old {
            let reboots = |claim: &NodeClaim| claim.metadata.annotations.contains_key(ANNOTATION_REBOOT);
            if old.spec.power != new.spec.power || reboots(old) != reboots(new) {
                authorize(authz, "update", old).await?;
            }
            return Ok(());
        }
        if new.spec.provider_ref.is_empty() {
            if !new.spec.type_ref.is_empty() {
                let problem = "a node type is named PROVIDER.TYPE; `hanse node types` lists them";
                return Err(errors::invalid_field(KIND, new.name(), "spec.typeRef", problem));
            }
            let problem = "name a provider or a node type; to join a machine of your own, use `hanse node token`";
            return Err(errors::invalid_field(KIND, new.name(), "spec.providerRef", problem));
        }
        bind_to_tenant(authz, new).await?;
        // The machine reveals the secret to the caller.
        if !new.spec.user_data_secret.is_empty() {
            let namespace = new.namespace();
            let secret = Some(new.spec.user_data_secret.as_str());
            authz.require("get", &PROJECT_SECRETS, None, namespace, secret).await?;
        }
        authorize_outside_pools(authz, new).await
    }

    async fn admit_create(backend: &Backend, new: &NodeClaim) -> ApiResult<Vec<Op>> {
        let mut guards = require_active_project(backend, KIND, new.namespace(), new.name()).await?;

        let project = project_of(backend, new).await?;
        if !new.spec.provider_ref.is_empty() {
            guards.push(admit_provider(backend, new, &project).await?);
        }
        if !new.spec.profile_ref.is_empty() {
            guards.push(admit_profile(backend, new, &new.spec.profile_ref, &project).await?);
        }

        let claims = backend.objects.api::<NodeClaim>().within(new.namespace());
        let siblings = claims.select(|other| other.spec.v_cluster_ref == new.spec.v_cluster_ref);
        if siblings.await?.len() >= MAX_NODES {
            let reason = format!(
                "a tenant cluster has at most {MAX_NODES} claims, and a project as many standalone machines; delete \
                 another claim first"
            );
            return Err(forbidden(new, &reason));
        }
        Ok(guards)
    }

    async fn admit_delete(
        _backend: &Backend,
        authz: Option<AuthzContext<'_>>,
        object: &NodeClaim,
    ) -> ApiResult<DeletePlan> {
        if let Some(authz) = authz {
            authorize(authz, "delete", object).await?;
        }
        Ok(DeletePlan::default())
    }
}

fn forbidden(claim: &NodeClaim, reason: &str) -> Box<Status> {
    errors::forbidden(KIND, claim.name(), reason)
}

async fn project_of(backend: &Backend, claim: &NodeClaim) -> ApiResult<Project> {
    let namespace = claim.namespace();
    let project = project_of_namespace(namespace).ok_or_else(|| Status::not_found("", "namespaces", namespace))?;
    Ok(backend.objects.api::<Project>().get(project).await?.object)
}

/// Fails with 403 unless the caller may add or remove this machine. A node can read the secrets of its pods.
async fn authorize(authz: AuthzContext<'_>, verb: &str, claim: &NodeClaim) -> ApiResult<()> {
    let namespace = claim.namespace();
    let (result, needed) = match claim.spec.v_cluster_ref.as_str() {
        "" => (
            authz.require(verb, KIND, Some(STANDALONE), namespace, None).await,
            format!("a standalone machine requires {verb:?} on nodeclaims/{STANDALONE}; ask a project administrator"),
        ),
        tenant => (
            authz
                .require("update", &VIRTUAL_CLUSTER_INSTANCES, None, namespace, Some(tenant))
                .await,
            format!("changing the nodes of tenant cluster {tenant:?} requires \"update\" on it; ask its owner"),
        ),
    };
    result.map_err(|status| match status.reason {
        Reason::Forbidden => forbidden(claim, &needed),
        _ => status,
    })
}

/// Fails with 403 if the claim is for a tenant cluster, and the caller must follow a template. The claim would evade
/// the providers, node types and limits of the template's pools.
async fn authorize_outside_pools(authz: AuthzContext<'_>, claim: &NodeClaim) -> ApiResult<()> {
    if claim.spec.v_cluster_ref.is_empty() {
        return Ok(());
    }
    let result = authz
        .require(
            "create",
            &VIRTUAL_CLUSTER_INSTANCES,
            Some(RESTRICTED),
            claim.namespace(),
            None,
        )
        .await;
    let reason = "the project requires a template, so machines come from the template's pools; change the parameters \
                  of the tenant cluster, or ask a project administrator to create the claim";
    result.map_err(|status| match status.reason {
        Reason::Forbidden => forbidden(claim, reason),
        _ => status,
    })
}

/// Authorizes a new claim, and gives it the UID of its tenant cluster and the default profile of its project.
pub(super) async fn bind_to_tenant(authz: AuthzContext<'_>, claim: &mut NodeClaim) -> ApiResult<()> {
    // This comes first, so that errors do not reveal which tenant clusters exist.
    authorize(authz, "create", claim).await?;

    let backend = authz.backend;
    let name = claim.spec.v_cluster_ref.as_str();
    if name.is_empty() {
        return Ok(());
    }

    let namespace = claim.namespace();
    let found = find(backend.objects.api::<VirtualClusterInstance>().within(namespace), name).await?;
    let reject = |problem: &str| {
        let problem = format!("tenant cluster {name:?} {problem}");
        errors::invalid_field(KIND, claim.name(), "spec.vClusterRef", &problem)
    };
    let tenant = found.ok_or_else(|| reject("does not exist"))?;
    if tenant.metadata.deletion_timestamp.is_some() {
        return Err(reject("is being deleted"));
    }
    if tenant.status.helm.is_some() {
        return Err(reject(
            "has the helm runtime, which has no private nodes; create one with privateNodes.enabled",
        ));
    }
    if TenantConfig::of(&tenant).private_nodes.is_none() {
        return Err(reject(
            "has no private nodes; set privateNodes.enabled in its vcluster.yaml",
        ));
    }

    let project = project_of(backend, claim).await?;
    let profile = project
        .spec
        .node_profile(claim.spec.profile_ref.as_str())
        .map(str::to_owned);
    if let Some(profile) = profile {
        claim.spec.profile_ref = profile;
    }
    claim.status.tenant_uid = tenant.object.metadata.uid;
    Ok(())
}

/// Checks that the project may use a type of the claim's provider. Returns the precondition that it is unchanged.
async fn admit_provider(backend: &Backend, claim: &NodeClaim, project: &Project) -> ApiResult<Op> {
    let name = &claim.spec.provider_ref;
    let wanted = &claim.spec.type_ref;
    let found = find(backend.objects.api::<NodeProvider>(), name).await?;
    let Some(provider) = found.filter(|provider| provider.metadata.deletion_timestamp.is_none()) else {
        let problem =
            format!("node provider {name:?} does not exist; `hanse node types` lists what the project may use");
        return Err(errors::invalid_field(KIND, claim.name(), "spec.providerRef", &problem));
    };

    let mut types = node_types(&provider);
    types.retain(|node_type| wanted.is_empty() || node_type.metadata.name == *wanted);
    if types.is_empty() && !wanted.is_empty() {
        let problem = format!("node provider {name:?} has no node type {wanted:?}; `hanse node types` lists them");
        return Err(errors::invalid_field(KIND, claim.name(), "spec.typeRef", &problem));
    }

    let is_allowed = types
        .iter()
        .any(|node_type| project.spec.allows_node_type(&node_type.metadata.name));
    if !is_allowed {
        let (what, pattern) = match wanted.as_str() {
            "" => (format!("any node type of provider {name:?}"), format!("{name}.*")),
            wanted => (format!("node type {wanted:?}"), wanted.to_owned()),
        };
        let remedy = node_type_remedy(project.name(), &pattern);
        let reason = format!("the project may not use {what}; {remedy}");
        return Err(forbidden(claim, &reason));
    }

    for (key, value) in &claim.spec.properties {
        if !is_user_data(&claim.spec, key) && !properties::is_permitted(&provider, key, value) {
            let field = format!("spec.properties[{key}]");
            let problem = properties::not_permitted(name, Some(&provider.object), key);
            return Err(errors::invalid_field(KIND, claim.name(), &field, &problem));
        }
    }
    Ok(provider.require())
}

/// Checks that the project may use the profile `name`. Returns the precondition that it is unchanged.
async fn admit_profile(backend: &Backend, claim: &NodeClaim, name: &str, project: &Project) -> ApiResult<Op> {
    if !project.spec.allows_node_profile(name) {
        let reason = format!(
            "the project may not use node profile {name:?}; ask an administrator to change spec.allowedNodeProfiles"
        );
        return Err(forbidden(claim, &reason));
    }
    match find(backend.objects.api::<NodeProfile>(), name).await? {
        Some(profile) => Ok(profile.require()),
        None => Err(errors::invalid_field(
            KIND,
            claim.name(),
            "spec.profileRef",
            &format!("node profile {name:?} does not exist"),
        )),
    }
}

#[async_trait]
impl Apply<NodeClaim> for TakeOverGrants {
    async fn apply(self, authz: AuthzContext<'_>, _kind: &KindName, claim: &mut NodeClaim) -> ApiResult<()> {
        authorize(authz, "create", claim).await?;

        let caller = authz.authorizer.grantor(authz.principal).await?;
        take_over(authz, &mut claim.status.grantors, &self, &caller)
    }
}

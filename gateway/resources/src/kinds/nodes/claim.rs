//! Node claims. Pools create theirs through the autoscaler, so admission here covers those that users create.

use super::{check_update, find, invalid, list, phase_cell};
use crate::admission::{AuthzContext, KindHooks, TypedChange};
use crate::context::Context;
use crate::kinds::project::require_active_project;
use crate::kinds::template_admission::RESTRICTED;
use async_trait::async_trait;
use hanse_api::Timestamp;
use hanse_api::access::Principal;
use hanse_api::kinds::{KindName, NODE_CLAIMS, NODE_PROFILES, NODE_PROVIDERS, PROJECTS, VIRTUAL_CLUSTER_INSTANCES};
use hanse_api::name::project_of_namespace;
use hanse_api::nodes::pool::MAX_NODES;
use hanse_api::ownership::owners;
use hanse_api::resources::node_catalog::{node_types, split_type_name};
use hanse_api::resources::node_claim::{FINALIZER, NodeClaimSpec, NodeClaimStatus};
use hanse_api::resources::node_validation::validate_claim;
use hanse_api::resources::{NodeClaim, NodeProfile, NodeProvider, Project, VirtualClusterInstance};
use hanse_api::status::{ApiResult, Cause, Reason, Status};
use hanse_api::tenant_config::TenantConfig;
use hanse_apiserver::backend::{Backend, get_typed};
use hanse_apiserver::hooks::DeletePlan;
use hanse_apiserver::kind::schema::KindSchemas;
use hanse_apiserver::kind::{Column, Kind, Subresource, cell, check, column, wide_column};
use hanse_apiserver::object;
use hanse_state::objects::Op;
use serde_json::{Value, json};
use std::time::Duration;

const KIND: &KindName = &NODE_CLAIMS;
/// Pseudo-subresource on which the creation and deletion of a machine without a tenant cluster is authorized.
const STANDALONE: &str = "standalone";
/// Minimum time between two changes of one claim by members.
const EDIT_INTERVAL_SECONDS: u32 = 5;
const BEING_RELEASED: &str = "it cannot be changed while its machine is being released; wait until it is gone";

pub(in crate::kinds) struct NodeClaims;

fn spec_str<'a>(object: &'a Value, field: &str) -> &'a str {
    object["spec"][field].as_str().unwrap_or_default()
}

impl Kind for NodeClaims {
    fn names(&self) -> &'static KindName {
        KIND
    }

    fn singular(&self) -> &'static str {
        "nodeclaim"
    }

    fn description(&self) -> &'static str {
        "A request for one machine, and the record that it exists. Deleting it drains its node and releases the \
         machine. Creating or deleting one requires `update` on its tenant cluster, or for a standalone machine the \
         same verb on `nodeclaims/standalone`."
    }

    fn example(&self) -> Value {
        json!({
            "metadata": { "name": "workstation", "namespace": "p-default" },
            "spec": { "providerRef": "simulated", "desiredCapacity": { "nvidia.com/gpu": "1" } },
        })
    }

    fn has_status(&self) -> bool {
        false
    }

    fn subresources(&self) -> &'static [Subresource] {
        &[super::views::LOG]
    }

    fn project<'a>(&self, namespace: &'a str, _name: &'a str) -> Option<&'a str> {
        project_of_namespace(namespace)
    }

    fn schemas(&self) -> KindSchemas {
        KindSchemas::of::<NodeClaimSpec, NodeClaimStatus>()
    }

    fn is_served_as_stored(&self, _extended: bool) -> bool {
        true
    }

    fn columns(&self) -> &'static [Column] {
        const COLUMNS: &[Column] = &[
            column("Tenant", "Tenant cluster that the machine joins"),
            column("Pool", "Pool that created the claim"),
            column("Type", "Node type"),
            column("Phase", "Lifecycle phase"),
            wide_column("GPUs", "Number of GPUs"),
            wide_column("Region", "Region of the machine"),
            wide_column("Message", "What the claim waits for, or why it failed"),
        ];
        COLUMNS
    }

    fn cells(&self, object: &Value) -> Vec<Value> {
        let node_type = match cell(object, "/status/allocation/nodeType") {
            allocated if allocated == "" => cell(object, "/spec/typeRef"),
            allocated => allocated,
        };
        vec![
            cell(object, "/spec/vClusterRef"),
            cell(object, "/status/pool"),
            node_type,
            phase_cell(object),
            cell(object, "/status/allocation/gpus"),
            cell(object, "/status/allocation/region"),
            cell(object, "/status/message"),
        ]
    }

    fn prepare(&self, object: &mut Value, _caller: &Principal) {
        object::add_finalizer(object, FINALIZER);
        object["status"] = json!({ "phase": "Pending" });
        let provider = split_type_name(spec_str(object, "typeRef")).map(|(provider, _)| provider.to_owned());
        if let Some(provider) = provider.filter(|_| spec_str(object, "providerRef").is_empty()) {
            object::member_mut(object, "spec").insert("providerRef".into(), provider.into());
        }
    }

    /// Keeps what creation filled in, so that the original manifest can be applied again.
    fn prepare_update(&self, old: &Value, new: &mut Value) {
        for field in ["providerRef", "profileRef"] {
            if spec_str(new, field).is_empty() && !spec_str(old, field).is_empty() {
                object::member_mut(new, "spec").insert(field.into(), spec_str(old, field).into());
            }
        }
    }

    fn validate(&self, object: &Value) -> Vec<Cause> {
        check(object, |new| validate_claim(None, new))
    }

    fn validate_update(&self, old: &Value, new: &Value) -> Vec<Cause> {
        check_update(old, new, validate_claim)
    }
}

#[async_trait]
impl KindHooks for NodeClaims {
    async fn mutate(
        &self,
        context: &Context,
        principal: &Principal,
        old: Option<&Value>,
        new: &mut Value,
    ) -> ApiResult<()> {
        if let Some(old) = old {
            return match AuthzContext::new(context, principal).is_admin() {
                true => Ok(()),
                false => pace_edit(old, new, context.backend.clock.wall()),
            };
        }
        if spec_str(new, "providerRef").is_empty() {
            if !spec_str(new, "typeRef").is_empty() {
                let problem = "a node type is named PROVIDER.TYPE; `hanse node types` lists them";
                return Err(invalid(KIND, new, "spec.typeRef", problem));
            }
            let problem = "name a provider or a node type; to join a machine of your own, use `hanse node token`";
            return Err(invalid(KIND, new, "spec.providerRef", problem));
        }
        bind_to_tenant(AuthzContext::new(context, principal), new).await?;
        authorize_outside_pools(AuthzContext::new(context, principal), new).await
    }

    async fn admit_create(&self, backend: &Backend, object: &Value) -> ApiResult<Vec<Op>> {
        let mut guards = require_active_project(backend, KIND, object).await?;
        let claim: NodeClaim = TypedChange::decode(None, object)?.new;
        let project = project_of(backend, object).await?;
        if !claim.spec.provider_ref.is_empty() {
            guards.push(admit_provider(backend, object, &claim.spec, &project).await?);
        }
        if !claim.spec.profile_ref.is_empty() {
            guards.push(admit_profile(backend, object, &claim.spec.profile_ref, &project).await?);
        }
        let claims: Vec<NodeClaim> = list(backend, KIND, claim.metadata.namespace.as_deref()).await?;
        let siblings = claims
            .iter()
            .filter(|other| other.spec.v_cluster_ref == claim.spec.v_cluster_ref);
        if siblings.count() >= MAX_NODES {
            let reason = format!(
                "a tenant cluster has at most {MAX_NODES} claims, and a project as many standalone machines; delete \
                 another claim first"
            );
            return Err(forbidden(object, &reason));
        }
        Ok(guards)
    }

    async fn admit_delete(
        &self,
        _backend: &Backend,
        authz_context: Option<AuthzContext<'_>>,
        object: &Value,
    ) -> ApiResult<DeletePlan> {
        if let Some(authz_context) = authz_context {
            authorize(authz_context, "delete", object).await?;
            // Each change of the propagation policy would be another write. See `pace_edit`.
            if object::is_terminating(object) && !authz_context.is_admin() {
                return Err(forbidden(object, BEING_RELEASED));
            }
        }
        Ok(DeletePlan::default())
    }
}

/// Admits and records a member's change. Each one makes a controller's concurrent write fail, so continuous changes
/// could keep the machine from being released.
fn pace_edit(old: &Value, new: &mut Value, now: Timestamp) -> ApiResult<()> {
    if object::is_terminating(old) {
        return Err(forbidden(old, BEING_RELEASED));
    }
    let edited_at = TypedChange::<NodeClaim>::decode(None, old)?.new.status.edited_at;
    if edited_at.is_some_and(|time| now < time.plus(Duration::from_secs(EDIT_INTERVAL_SECONDS.into()))) {
        let message = format!("a node claim can be changed once in {EDIT_INTERVAL_SECONDS} seconds; try again");
        return Err(Box::new(
            Status::new(Reason::TooManyRequests, message).retry_after(EDIT_INTERVAL_SECONDS),
        ));
    }
    object::member_mut(new, "status").insert("editedAt".into(), json!(now));
    Ok(())
}

fn forbidden(claim: &Value, reason: &str) -> Box<Status> {
    Box::new(Status::forbidden(KIND.group, KIND.plural, object::name(claim), reason))
}

/// Rejects an object that would block the foreground deletion of a claim. A claim holds its GPUs until it is gone, so
/// this could keep them from other projects.
pub(in crate::kinds) fn admit_dependent(kind: &KindName, object: &Value) -> ApiResult<()> {
    let references = owners(&object["metadata"]);
    if references.iter().any(|owner| owner.kind == KIND.kind && owner.blocks()) {
        let problem = "the deletion of a node claim cannot be blocked; remove blockOwnerDeletion";
        return Err(invalid(kind, object, "metadata.ownerReferences", problem));
    }
    Ok(())
}

async fn project_of(backend: &Backend, claim: &Value) -> ApiResult<Project> {
    let namespace = object::meta_str(claim, "namespace");
    let project = project_of_namespace(namespace).ok_or_else(|| Status::not_found("", "namespaces", namespace))?;
    get_typed(backend, &PROJECTS, project).await
}

/// Fails with 403 unless the caller may add or remove this machine. A node can read the secrets of its pods.
async fn authorize(authz_context: AuthzContext<'_>, verb: &str, claim: &Value) -> ApiResult<()> {
    let namespace = object::meta_str(claim, "namespace");
    let (result, needed) = match spec_str(claim, "vClusterRef") {
        "" => (
            authz_context
                .require(verb, KIND, Some(STANDALONE), (namespace, None))
                .await,
            format!("a standalone machine requires {verb:?} on nodeclaims/{STANDALONE}; ask a project administrator"),
        ),
        tenant => (
            authz_context
                .require("update", &VIRTUAL_CLUSTER_INSTANCES, None, (namespace, Some(tenant)))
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
async fn authorize_outside_pools(authz_context: AuthzContext<'_>, claim: &Value) -> ApiResult<()> {
    if spec_str(claim, "vClusterRef").is_empty() {
        return Ok(());
    }
    let target = (object::meta_str(claim, "namespace"), None);
    let result = authz_context
        .require("create", &VIRTUAL_CLUSTER_INSTANCES, Some(RESTRICTED), target)
        .await;
    let reason = "the project requires a template, so machines come from the template's pools; change the parameters \
                  of the tenant cluster, or ask a project administrator to create the claim";
    result.map_err(|status| match status.reason {
        Reason::Forbidden => forbidden(claim, reason),
        _ => status,
    })
}

/// Authorizes a new claim, and gives it the UID of its tenant cluster and the default profile of its project.
pub(super) async fn bind_to_tenant(authz_context: AuthzContext<'_>, claim: &mut Value) -> ApiResult<()> {
    // This comes first, so that errors do not reveal which tenant clusters exist.
    authorize(authz_context, "create", claim).await?;
    let (backend, name) = (authz_context.backend, spec_str(claim, "vClusterRef"));
    if name.is_empty() {
        return Ok(());
    }
    let namespace = object::meta_str(claim, "namespace");
    let found = find::<VirtualClusterInstance>(backend, &VIRTUAL_CLUSTER_INSTANCES, namespace, name).await?;
    let reject = |problem: &str| {
        invalid(
            KIND,
            claim,
            "spec.vClusterRef",
            &format!("tenant cluster {name:?} {problem}"),
        )
    };
    let (tenant, _) = found.ok_or_else(|| reject("does not exist"))?;
    if tenant.metadata.deletion_timestamp.is_some() {
        return Err(reject("is being deleted"));
    }
    if tenant.status.helm.is_some() {
        return Err(reject(
            "has the helm runtime, which has no private nodes; use one with the process runtime",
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
        .node_profile(spec_str(claim, "profileRef"))
        .map(str::to_owned);
    if let Some(profile) = profile {
        object::member_mut(claim, "spec").insert("profileRef".into(), profile.into());
    }
    object::member_mut(claim, "status").insert("tenantUID".into(), tenant.metadata.uid.into());
    Ok(())
}

/// Checks that the project may use a type of the claim's provider. Returns the precondition that it is unchanged.
async fn admit_provider(backend: &Backend, claim: &Value, spec: &NodeClaimSpec, project: &Project) -> ApiResult<Op> {
    let (name, wanted) = (&spec.provider_ref, &spec.type_ref);
    let found = find::<NodeProvider>(backend, &NODE_PROVIDERS, "", name).await?;
    let Some((provider, guard)) = found.filter(|(provider, _)| provider.metadata.deletion_timestamp.is_none()) else {
        return Err(invalid(
            KIND,
            claim,
            "spec.providerRef",
            &format!("node provider {name:?} does not exist; `hanse node types` lists what the project may use"),
        ));
    };
    let mut types = node_types(&provider);
    types.retain(|node_type| wanted.is_empty() || node_type.metadata.name == *wanted);
    if types.is_empty() && !wanted.is_empty() {
        let problem = format!("node provider {name:?} has no node type {wanted:?}; `hanse node types` lists them");
        return Err(invalid(KIND, claim, "spec.typeRef", &problem));
    }
    if !types
        .iter()
        .any(|node_type| project.spec.allows_node_type(&node_type.metadata.name))
    {
        let what = match wanted.as_str() {
            "" => format!("any node type of provider {name:?}"),
            wanted => format!("node type {wanted:?}"),
        };
        let reason = format!("the project may not use {what}; ask an administrator to change spec.allowedNodeTypes");
        return Err(forbidden(claim, &reason));
    }
    let of_types = provider.spec.node_types().iter().map(|declared| &declared.properties);
    let mut configured = of_types
        .chain([&provider.spec.properties])
        .flat_map(|properties| properties.keys());
    if let Some(key) = configured.find(|key| spec.properties.contains_key(*key)) {
        let problem = format!("the provider sets the property {key:?}; select it in spec.requirements instead");
        return Err(invalid(KIND, claim, "spec.properties", &problem));
    }
    Ok(guard)
}

/// Checks that the project may use the profile `name`. Returns the precondition that it is unchanged.
async fn admit_profile(backend: &Backend, claim: &Value, name: &str, project: &Project) -> ApiResult<Op> {
    if !project.spec.allows_node_profile(name) {
        let reason = format!(
            "the project may not use node profile {name:?}; ask an administrator to change spec.allowedNodeProfiles"
        );
        return Err(forbidden(claim, &reason));
    }
    match find::<NodeProfile>(backend, &NODE_PROFILES, "", name).await? {
        Some((_, guard)) => Ok(guard),
        None => Err(invalid(
            KIND,
            claim,
            "spec.profileRef",
            &format!("node profile {name:?} does not exist"),
        )),
    }
}

//! The `importspace` subresource of projects, with which the clients of vCluster Platform adopt a namespace.

use super::adoption;
use super::space::SpaceInstances;
use crate::adapter::served;
use crate::admission::AuthzContext;
use crate::context::Context;
use crate::request::SpecialRequest;
use crate::request_schemas;
use hanse_api::access::Principal;
use hanse_api::kinds::{CLUSTERS, SPACE_INSTANCES};
use hanse_api::name::project_namespace;
use hanse_api::status::{ApiResult, Reason, Status};
use hanse_api::tenants::InstanceKind;
use hanse_api::tenants::adoption::AdoptionPlan;
use hanse_apiserver::hooks::Hooks;
use hanse_apiserver::kind::WriteInfo;
use hanse_apiserver::{errors, object};
use hanse_state::objects::{ObjectError, ObjectKey, Op, retry_on_conflict};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

/// The body of the request.
#[derive(Default, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", default)]
struct ImportSpace {
    /// The namespace to adopt.
    source_space: SourceSpace,
    /// Adopts it even if some of its pods could not be created again.
    accept_rejected_pods: bool,
}

/// A namespace of a connected cluster.
#[derive(Default, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", default)]
struct SourceSpace {
    /// Name of the namespace.
    name: String,
    /// Name of the connected cluster.
    cluster: String,
    /// Name of the new space. The default is that of the namespace.
    import_name: String,
}

/// Handles a request for the subresource. A dry run returns the plan even if the import would be refused.
pub(crate) async fn create(context: &Context, request: &SpecialRequest<'_>) -> ApiResult<Value> {
    let body: ImportSpace = request.decode(request.document(&request_schemas::flat::<ImportSpace>())?)?;
    let source = &body.source_space;
    let namespace = project_namespace(&request.info.name);

    let authz = AuthzContext::new(context, request.principal);
    authz
        .require("create", &SPACE_INSTANCES, None, &namespace, None)
        .await?;
    let cluster = Some(source.cluster.as_str()).filter(|name| !name.is_empty());
    authz.require("update", &CLUSTERS, None, "", cluster).await?;

    let plan = adoption::plan(context, &source.cluster, &source.name).await?;
    match refusal(&plan, body.accept_rejected_pods) {
        Some(_) if context.backend.objects.is_dry_run() => {}
        Some(reason) => {
            let message = format!("namespace {} cannot be imported: {reason}", source.name);
            return Err(Box::new(Status::new(Reason::Conflict, message)));
        }
        None => {
            let name = if source.import_name.is_empty() {
                &source.name
            } else {
                &source.import_name
            };
            let space = json!({
                "apiVersion": SPACE_INSTANCES.api_version(), "kind": SPACE_INSTANCES.kind,
                "metadata": { "name": name, "namespace": namespace }, "spec": plan.spec(&source.cluster),
            });
            let key = ObjectKey::new(&SPACE_INSTANCES, &namespace, name);
            retry_on_conflict(|| store(context, request.principal, key.clone(), space.clone())).await?;
        }
    }
    Ok(request.response("ProjectImportSpace", json!({ "sourceSpace": source, "status": plan })))
}

fn refusal(plan: &AdoptionPlan, accepts_rejected_pods: bool) -> Option<String> {
    if let Some(blocker) = plan.blockers.first() {
        return Some(blocker.clone());
    }
    if plan.kind() == InstanceKind::Tenant {
        return Some("it has a vCluster; use `hanse tenant adopt`".to_owned());
    }

    let pod = plan.rejected_pods.first().filter(|_| !accepts_rejected_pods)?;
    Some(format!(
        "pod {} could not be created again ({}); a dry run lists all such pods, and acceptRejectedPods overrides this",
        pod.name, pod.reason
    ))
}

/// Admits and stores `space`, as if `principal` had created it.
async fn store(context: &Context, principal: &Principal, key: ObjectKey, mut space: Value) -> Result<(), ObjectError> {
    let kind = served::<SpaceInstances>();
    let backend = &context.backend;
    let now = backend.clock.wall();
    object::init_metadata(&mut space, backend.rng.uuid(), now);
    kind.prepare(None, &mut space, principal)?;
    Hooks::mutate(context, kind, principal, None, &mut space).await?;

    let causes = [object::validate_metadata(&space), kind.validate(None, &space)].concat();
    errors::require_valid(&SPACE_INSTANCES, &key.name, causes)?;
    if backend.objects.get(&key).await?.is_some() {
        let status = Status::already_exists(SPACE_INSTANCES.group, SPACE_INSTANCES.plural, &key.name);
        return Err(ObjectError::Rejected(Box::new(status)));
    }

    let write = WriteInfo {
        user: principal.user.as_str(),
        user_agent: "",
        now,
    };
    kind.apply_commands(None, &mut space, write)?;
    Hooks::admit_change(context, kind, principal, None, &space).await?;

    let mut ops = Hooks::admit_create(context, kind, &space).await?;
    ops.insert(0, Op::put(key, &space, None)?);
    backend.objects.commit(ops).await.map(drop)
}

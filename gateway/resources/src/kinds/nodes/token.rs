//! The subresource `nodetoken` of tenant clusters, which joins a machine of the user's own.

use super::claim::{NodeClaims, bind_to_tenant};
use super::invalid;
use crate::admission::{AuthzContext, KindHooks, TypedChange};
use crate::context::Context;
use crate::kinds::credentials::TenantRef;
use crate::request::SpecialRequest;
use hanse_api::kinds::{KindName, NODE_CLAIMS};
use hanse_api::resources::NodeClaim;
use hanse_api::status::{ApiResult, Reason, Status};
use hanse_apiserver::backend::{new_meta, stored_json};
use hanse_apiserver::errors::method_not_allowed;
use hanse_apiserver::kind::{Kind, Subresource};
use hanse_apiserver::object;
use hanse_nodes::credentials::{CredentialError, Issuer, MANUAL_TOKEN_LIFETIME};
use hanse_state::objects::{ObjectError, ObjectKey, Op};
use serde_json::{Value, json};
use std::time::Duration;

/// Discovery information of the subresource.
pub(crate) const NODE_TOKEN: Subresource = Subresource {
    name: "nodetoken",
    kind: "NodeToken",
    verbs: &["create"],
    description: "Creates a node claim for a machine of the caller's own, and returns the command that joins it in \
         `status.command`. The command is shown once, and works for one machine within `spec.ttlSeconds` (one hour by \
         default). `spec.nodeName`, `spec.profileRef`, `spec.nodeLabels` and `spec.taints` describe the node. The \
         caller must also be allowed to use the tenant cluster and to create the claim.",
};

const KIND: &KindName = &NODE_CLAIMS;
/// Maximum lifetime of a token in seconds.
const MAX_TTL_SECONDS: u64 = 24 * 3600;
/// Maximum number of attempts when the project or the profile changes concurrently.
const MAX_ATTEMPTS: usize = 8;

/// Handles an authorized request for a token.
pub(crate) async fn create(context: &Context, request: &SpecialRequest<'_>) -> ApiResult<Value> {
    let (info, backend) = (request.info, &context.backend);
    if info.verb != "create" {
        return Err(method_not_allowed());
    }
    let authz_context = AuthzContext::new(context, request.principal);
    TenantRef::new(&info.namespace, &info.name)?
        .authorize(context, request.principal)
        .await?;
    authz_context
        .require("create", KIND, None, (&info.namespace, None))
        .await?;
    let body = request.json()?;
    let mut claim = new_claim(context, request, &body["spec"]);
    let lifetime = lifetime(&claim, &body["spec"]["ttlSeconds"])?;
    bind_to_tenant(authz_context, &mut claim).await?;
    let (name, errors) = (object::name(&claim), NodeClaims.validate(&claim));
    if !errors.is_empty() {
        return Err(Box::new(Status::invalid(KIND.group, KIND.kind, name, errors)));
    }
    let typed: NodeClaim = TypedChange::decode(None, &claim)?.new;
    let issuer = Issuer {
        sealer: backend.sealer.clone(),
        rng: backend.rng.clone(),
        ca_sha256: context.ca_sha256.to_string(),
    };
    let issued = issuer
        .issue(&backend.objects, &typed, lifetime, backend.clock.wall())
        .await;
    let (join, credential) = issued.map_err(|error| credential_error(&error))?;
    for _ in 0..MAX_ATTEMPTS {
        let (key, value) = (ObjectKey::new(KIND, &info.namespace, name), stored_json(&typed)?);
        let mut ops = vec![Op::Create { key, value }];
        ops.extend(NodeClaims.admit_create(backend, &claim).await?);
        ops.extend(credential.iter().cloned());
        match backend.objects.commit(ops).await {
            Ok(_) => {
                let command = (!backend.objects.is_dry_run()).then(|| join.command());
                return Ok(json!({
                    "kind": NODE_TOKEN.kind, "apiVersion": KIND.api_version(),
                    "metadata": { "name": info.name, "namespace": info.namespace },
                    "status": { "claim": name, "command": command.unwrap_or_default(), "expires": join.expires },
                }));
            }
            Err(ObjectError::PreconditionFailed { index: 0, .. }) => {
                return Err(Box::new(Status::already_exists(KIND.group, KIND.plural, name)));
            }
            Err(ObjectError::PreconditionFailed { .. }) => {}
            Err(error) => return Err(error.into()),
        }
    }
    Err(Box::new(Status::conflict(KIND.group, KIND.plural, name)))
}

/// Returns the claim that the `spec` of a request asks for.
fn new_claim(context: &Context, request: &SpecialRequest<'_>, spec: &Value) -> Value {
    let mut metadata = new_meta(&context.backend, spec["nodeName"].as_str().unwrap_or_default());
    if metadata.name.is_empty() {
        metadata.name = format!("node-{}", metadata.uid.split('-').next().unwrap_or_default());
    }
    metadata.namespace = Some(request.info.namespace.clone());
    let mut claim = json!({
        "apiVersion": KIND.api_version(), "kind": KIND.kind, "metadata": metadata,
        "spec": { "vClusterRef": request.info.name },
    });
    for field in ["profileRef", "nodeLabels", "taints"] {
        if !spec[field].is_null() {
            claim["spec"][field] = spec[field].clone();
        }
    }
    NodeClaims.prepare(&mut claim, request.principal);
    claim
}

fn lifetime(claim: &Value, seconds: &Value) -> ApiResult<Duration> {
    match seconds.as_u64() {
        _ if seconds.is_null() => Ok(MANUAL_TOKEN_LIFETIME),
        Some(seconds @ 1..=MAX_TTL_SECONDS) => Ok(Duration::from_secs(seconds)),
        _ => {
            let problem = format!("{seconds}: must be from 1 to {MAX_TTL_SECONDS}");
            Err(invalid(KIND, claim, "spec.ttlSeconds", &problem))
        }
    }
}

fn credential_error(error: &CredentialError) -> Box<Status> {
    match error {
        CredentialError::Management(error) => error.clone().into(),
        _ if error.retryable() => Box::new(Status::new(Reason::ServiceUnavailable, error.to_string())),
        _ => Box::new(Status::new(Reason::InternalError, error.to_string())),
    }
}

//! The subresource `nodetoken` of tenant clusters, which joins a machine of the user's own.

use super::claim::{NodeClaims, bind_to_tenant};
use crate::admission::AuthzContext;
use crate::admission::TypedKind;
use crate::context::Context;
use crate::kinds::access::credentials::TenantRef;
use crate::request::SpecialRequest;
use hanse_api::access::grantors::MACHINE;
use hanse_api::kinds::{KindName, NODE_CLAIMS};
use hanse_api::nodes::NodeClaim;
use hanse_api::nodes::claim::NodeClaimSpec;
use hanse_api::requests::{NodeTokenSpec, NodeTokenStatus};
use hanse_api::status::{ApiResult, Reason, Status};
use hanse_apiserver::backend::new_meta;
use hanse_apiserver::errors;
use hanse_apiserver::kind::Subresource;
use hanse_nodes::credentials::{CredentialError, Issuer, MANUAL_TOKEN_LIFETIME};
use hanse_state::objects::{ObjectError, ObjectKey, Op, retry_on_conflict};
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
const MAX_TTL_SECONDS: i64 = 24 * 3600;

/// Handles an authorized request for a token.
pub(crate) async fn create(context: &Context, request: &SpecialRequest<'_>) -> ApiResult<Value> {
    let info = request.info;
    let backend = &context.backend;
    let authz = AuthzContext::new(context, request.principal);
    TenantRef::new(&info.namespace, &info.name)?
        .authorize(context, request.principal)
        .await?;
    authz.require("create", KIND, None, &info.namespace, None).await?;

    let spec: NodeTokenSpec = request.spec()?;
    let ttl = spec.ttl_seconds;
    let mut claim = new_claim(context, request, spec);
    NodeClaims::prepare(None, &mut claim, request.principal);
    let lifetime = match ttl {
        None => MANUAL_TOKEN_LIFETIME,
        Some(seconds @ 1..=MAX_TTL_SECONDS) => Duration::from_secs(seconds.unsigned_abs()),
        Some(seconds) => {
            let problem = format!("{seconds}: must be from 1 to {MAX_TTL_SECONDS}");
            return Err(errors::invalid_field(KIND, claim.name(), "spec.ttlSeconds", &problem));
        }
    };

    bind_to_tenant(authz, &mut claim).await?;
    // The machines of a global administrator are the operator's, and must not depend on one employee.
    if !authz.is_admin() {
        let caller = context.authorizer.grantor(request.principal).await?;
        claim.status.grantors.set(MACHINE, &caller);
    }

    let name = claim.name();
    errors::require_valid(KIND, name, NodeClaims::validate(None, &claim))?;
    authz.record_contributor(&info.namespace, &info.name).await?;

    let issuer = Issuer {
        sealer: backend.sealer.clone(),
        rng: backend.rng.clone(),
        ca_sha256: context.ca_sha256.to_string(),
        ca_pem: context.ca_pem.to_string(),
        public_names: context.public_names.clone(),
    };
    let issued = issuer
        .issue(&backend.objects, &claim, lifetime, backend.clock.wall())
        .await;
    let (join, credential) = issued.map_err(|error| credential_error(&error))?;

    retry_on_conflict(|| async {
        let mut ops = vec![Op::put(ObjectKey::new(KIND, &info.namespace, name), &claim, None)?];
        ops.extend(NodeClaims::admit_create(backend, &claim).await?);
        ops.extend(credential.iter().cloned());

        backend.objects.commit(ops).await.map_err(|error| match error {
            ObjectError::PreconditionFailed { index: 0, .. } => {
                Status::already_exists(KIND.group, KIND.plural, name).into()
            }
            error => error,
        })
    })
    .await?;

    let command = if backend.objects.is_dry_run() {
        String::new()
    } else {
        join.command()
    };
    let status = NodeTokenStatus {
        claim: name.to_owned(),
        command,
        expires: join.expires,
    };
    Ok(request.response(NODE_TOKEN.kind, json!({ "status": status })))
}

/// Returns the claim that the `spec` of a request asks for.
fn new_claim(context: &Context, request: &SpecialRequest<'_>, spec: NodeTokenSpec) -> NodeClaim {
    let mut metadata = new_meta(&context.backend, &spec.node_name);
    if metadata.name.is_empty() {
        metadata.name = format!("node-{}", metadata.uid.split('-').next().unwrap_or_default());
    }
    metadata.namespace = Some(request.info.namespace.clone());
    let spec = NodeClaimSpec {
        v_cluster_ref: request.info.name.clone(),
        profile_ref: spec.profile_ref,
        node_labels: spec.node_labels,
        taints: spec.taints,
        ..NodeClaimSpec::default()
    };
    NodeClaim {
        metadata,
        ..NodeClaim::new(KIND, "", "", spec)
    }
}

fn credential_error(error: &CredentialError) -> Box<Status> {
    match error {
        CredentialError::Management(error) => error.clone().into(),
        _ if error.retryable() => Box::new(Status::new(Reason::ServiceUnavailable, error.to_string())),
        _ => Box::new(Status::new(Reason::InternalError, error.to_string())),
    }
}

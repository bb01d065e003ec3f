//! `GET /backup`: streams a backup of the whole store, or of one tenant's key space (`?project=P&name=N`).
//!
//! Only administrators may take backups, because no other role may read everything that one contains.

use crate::apiserver::backend::registry_error;
use crate::apiserver::method_not_allowed;
use crate::audit::AuditContext;
use crate::authn::Identity;
use crate::authz::{AuthzContext, forbidden};
use crate::body::{Body, Response};
use crate::parts::{BackupScope, BackupStream};
use crate::query::Query;
use crate::rights::{Grant, OwnedTarget, StreamPermit};
use crate::{Inner, answer};
use bytes::Bytes;
use futures::StreamExt as _;
use futures::future::BoxFuture;
use hanse_api::access::{Principal, Target};
use hanse_api::kinds::{TENANT_STORES, VIRTUAL_CLUSTER_INSTANCES};
use hanse_api::name::{check_label, project_namespace};
use hanse_api::resources::TenantStore;
use hanse_api::status::{Reason, Status};
use hanse_runtime::BoxError;
use hanse_runtime::clock::timeout;
use hanse_state::objects::{ObjectError, ObjectKey};
use http::header::{CONTENT_TYPE, HeaderValue};
use http::request::Parts;
use http::{Method, StatusCode};
use http_body::Frame;
use http_body_util::{BodyExt as _, StreamBody};
use std::sync::Arc;

const PATH: &str = "/backup";

/// Handles a backup request.
pub(crate) async fn serve(
    inner: Arc<Inner>,
    request: &Parts,
    identity: Identity,
    principal: Principal,
    audit_context: &AuditContext,
) -> Result<Response, Box<Status>> {
    let authz_context = AuthzContext {
        backend: &inner.backend,
        principal: &principal,
    };
    if !authz_context.is_admin() {
        return Err(forbidden(&principal, "get", &Target::Path(PATH)));
    }
    if request.method != Method::GET {
        return Err(method_not_allowed());
    }
    let query = Query::parse(request.uri.query().unwrap_or_default());
    let query = query.map_err(|error| Box::new(Status::new(Reason::BadRequest, error)))?;
    let scope = requested_scope(&inner, &query).await?;
    let permit = inner.acquire_stream_permit()?;
    inner.audit_request_start(audit_context).await?;
    let limit = inner.deps.limits.request;
    let started = timeout(inner.deps.clock.as_ref(), limit, inner.deps.backups.take(scope.clone())).await;
    let started = started.map_err(|_| {
        Box::new(Status::new(
            Reason::Timeout,
            "timed out waiting for the backup to start",
        ))
    })?;
    let stream = started.map_err(|error| registry_error(&ObjectError::Store(error)))?;
    tracing::info!(user = principal.user, ?scope, "streaming backup");
    let grant = Grant {
        principal,
        identity,
        verbs: vec!["get".to_owned()],
        target: OwnedTarget::Path(PATH),
        filtered: false,
        forwarded_groups: Vec::new(),
    };
    let mut response = answer::text_response(StatusCode::OK, "application/octet-stream", String::new());
    *response.body_mut() = into_body(inner, AuthorizedStream { stream, grant, permit });
    let headers = response.headers_mut();
    headers.insert(CONTENT_TYPE, HeaderValue::from_static("application/octet-stream"));
    Ok(response)
}

async fn requested_scope(inner: &Inner, query: &Query) -> Result<BackupScope, Box<Status>> {
    let (project, name) = match (query.non_empty("project"), query.non_empty("name")) {
        (None, None) => return Ok(BackupScope::Everything),
        (Some(project), Some(name)) if check_label(project).is_ok() && check_label(name).is_ok() => (project, name),
        _ => {
            let message = "project and name must both be valid names, or both be omitted";
            return Err(Box::new(Status::new(Reason::BadRequest, message)));
        }
    };
    tenant_key_space_id(inner, project, name).await.map(BackupScope::Tenant)
}

/// Returns the ID of a tenant cluster's key space.
pub(crate) async fn tenant_key_space_id(inner: &Inner, project: &str, name: &str) -> Result<String, Box<Status>> {
    let key = ObjectKey::new(&TENANT_STORES, project_namespace(project), name);
    let stored = inner
        .backend
        .objects
        .get(&key)
        .await
        .map_err(|error| registry_error(&error))?;
    let kind = VIRTUAL_CLUSTER_INSTANCES;
    let stored = stored.ok_or_else(|| Box::new(Status::not_found(kind.group, kind.plural, name)))?;
    let store: TenantStore = serde_json::from_slice(&stored.value).map_err(|error| {
        tracing::error!(project, name, %error, "cannot decode TenantStore object");
        Box::new(Status::new(Reason::InternalError, "the tenant's store cannot be read"))
    })?;
    Ok(store.spec.tenant)
}

/// A response stream that continues only while the caller remains authorized.
pub(crate) struct AuthorizedStream {
    pub(crate) stream: BackupStream,
    pub(crate) grant: Grant,
    pub(crate) permit: StreamPermit,
}

/// State of the response body: the stream, and the future that aborts it.
struct BodyState {
    stream: BackupStream,
    aborted: BoxFuture<'static, ()>,
    _permit: StreamPermit,
}

/// Builds a response body that is aborted when the caller loses authorization or the server drains.
pub(crate) fn into_body(inner: Arc<Inner>, authorized: AuthorizedStream) -> Body {
    let AuthorizedStream { stream, grant, permit } = authorized;
    let aborted = Box::pin(async move {
        tokio::select! {
            _ending = grant.revoked(Arc::clone(&inner)) => {}
            () = inner.drain() => {}
        }
    });
    let sending = BodyState {
        stream,
        aborted,
        _permit: permit,
    };
    let next = |state: Option<BodyState>| async move {
        let mut sending = state?;
        let item: Result<Bytes, BoxError> = tokio::select! {
            biased;
            () = &mut sending.aborted => Err("the response was aborted".into()),
            item = sending.stream.next() => item?,
        };
        let should_continue = item.is_ok();
        Some((item.map(Frame::data), should_continue.then_some(sending)))
    };
    StreamBody::new(futures::stream::unfold(Some(sending), next)).boxed_unsync()
}

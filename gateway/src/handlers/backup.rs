//! `GET /backup`: streams a backup of the installation, of a regional store group (`?storeGroup=G`), or of one tenant's
//! key space (`?project=P&name=N`).
//!
//! Only administrators may take backups, because no other role may read everything that one contains.

use crate::deps::{BackupScope, BackupStream};
use crate::middleware::{ApiError, Authenticated};
use crate::state::{GatewayState, StreamPermit};
use axum::extract::State;
use bytes::Bytes;
use futures::StreamExt as _;
use futures::future::BoxFuture;
use hanse_api::access::Target;
use hanse_api::fleet::TenantStore;
use hanse_api::fleet::store_group::StoreGroup;
use hanse_api::kinds::VIRTUAL_CLUSTER_INSTANCES;
use hanse_api::name::{check_label, project_namespace};
use hanse_api::status::{ApiResult, Reason, Status};
use hanse_api::tenants::VirtualClusterInstance;
use hanse_apiserver::body::{Body, Response};
use hanse_apiserver::errors::method_not_allowed;
use hanse_apiserver::query::Query;
use hanse_apiserver::response;
use hanse_auth::authz::long_running::{Grant, OwnedTarget};
use hanse_auth::authz::{forbidden, is_admin};
use hanse_base::BoxError;
use hanse_base::clock::timeout;
use hanse_state::objects::{ObjectError, Stored};
use http::header::{CONTENT_TYPE, HeaderValue};
use http::request::Parts;
use http::{Method, StatusCode};
use http_body::Frame;
use http_body_util::{BodyExt as _, StreamBody};
use std::sync::Arc;

const PATH: &str = "/backup";

/// Handles a backup request.
pub(crate) async fn serve(
    State(state): State<Arc<GatewayState>>,
    caller: Authenticated,
    request: Parts,
) -> Result<Response, ApiError> {
    Ok(backup(state, caller, &request).await?)
}

async fn backup(state: Arc<GatewayState>, caller: Authenticated, request: &Parts) -> ApiResult<Response> {
    let Authenticated {
        audit: audit_context,
        identity,
        principal,
        account,
        in_flight: _in_flight,
        ..
    } = caller;
    if !is_admin(&principal) {
        return Err(forbidden(&principal, "get", &Target::Path(PATH)));
    }
    if request.method != Method::GET {
        return Err(method_not_allowed());
    }

    let query = Query::parse(request.uri.query().unwrap_or_default())?;
    let scope = requested_scope(&state, &query).await?;
    let permit = state.acquire_stream_permit(&account)?;
    state.audit_request_start(&audit_context).await?;

    let limit = state.deps.limits.request;
    let create = state.deps.backups.create_backup(scope.clone());
    let Ok(started) = timeout(state.deps.clock.as_ref(), limit, create).await else {
        let message = "timed out waiting for the backup to start";
        return Err(Box::new(Status::new(Reason::Timeout, message)));
    };
    let stream = started.map_err(|error| Box::<Status>::from(ObjectError::Store(error)))?;
    tracing::info!(user = principal.user, ?scope, "streaming backup");

    let grant = Grant::new(identity, principal, "get", OwnedTarget::Path(PATH));
    let mut response = response::text_response(StatusCode::OK, "application/octet-stream", String::new());
    *response.body_mut() = into_body(state, AuthorizedStream { stream, grant, permit });
    let headers = response.headers_mut();
    headers.insert(CONTENT_TYPE, HeaderValue::from_static("application/octet-stream"));
    Ok(response)
}

async fn requested_scope(state: &GatewayState, query: &Query) -> ApiResult<BackupScope> {
    if let Some(name) = query.non_empty("storeGroup") {
        let group = state.deps.objects.api::<StoreGroup>().get(name).await?;
        if !group.spec.is_regional() || !group.status.established {
            let message = format!("store group {name} has no data outside the backup of the installation; take that");
            return Err(Box::new(Status::new(Reason::BadRequest, message)));
        }
        return Ok(BackupScope::Group(group.status.id));
    }
    let (project, name) = match (query.non_empty("project"), query.non_empty("name")) {
        (None, None) => return Ok(BackupScope::Everything),
        (Some(project), Some(name)) if check_label(project).is_ok() && check_label(name).is_ok() => (project, name),
        _ => {
            let message = "project and name must both be valid names, or both be omitted";
            return Err(Box::new(Status::new(Reason::BadRequest, message)));
        }
    };
    tenant_key_space_id(state, project, name).await.map(BackupScope::Tenant)
}

/// Returns the ID of a tenant cluster's key space. Fails if its state is elsewhere, because a backup would be empty.
pub(crate) async fn tenant_key_space_id(state: &GatewayState, project: &str, name: &str) -> ApiResult<String> {
    let objects = &state.deps.objects;
    let namespace = &project_namespace(project);
    let kind = VIRTUAL_CLUSTER_INSTANCES;
    let store = objects.api::<TenantStore>().within(namespace).get_opt(name).await?;
    let store = store.ok_or_else(|| Status::not_found(kind.group, kind.plural, name))?;

    let instance: Option<Stored<VirtualClusterInstance>> = objects.api().within(namespace).get_readable(name).await?;
    if instance.is_some_and(|instance| instance.status.has_state_in_cluster()) {
        let message = format!("the state of tenant cluster {name:?} is in its host cluster; use `vcluster snapshot`");
        return Err(Box::new(Status::new(Reason::BadRequest, message)));
    }
    Ok(store.object.spec.tenant)
}

/// A response stream that continues only while the caller remains authorized.
struct AuthorizedStream {
    stream: BackupStream,
    grant: Grant,
    permit: StreamPermit,
}

/// State of the response body: the stream, and the future that aborts it.
struct BodyState {
    stream: BackupStream,
    aborted: BoxFuture<'static, ()>,
    _permit: StreamPermit,
}

/// Builds a response body that is aborted when the caller loses authorization or the server drains.
fn into_body(state: Arc<GatewayState>, authorized: AuthorizedStream) -> Body {
    let AuthorizedStream { stream, grant, permit } = authorized;
    let aborted = Box::pin(async move {
        tokio::select! {
            _ending = state.context.authorizer.revoked(grant) => {}
            () = state.drain() => {}
        }
    });
    let sending = BodyState {
        stream,
        aborted,
        _permit: permit,
    };
    let next = |sending: Option<BodyState>| async move {
        let mut sending = sending?;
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

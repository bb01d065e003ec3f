//! `POST /restore?project=P&name=N`: restores one tenant's key space from the backup file in the request body. `GET`
//! checks the caller's permission and returns the ID of the key space. Like backups, restores are for administrators
//! only.
//!
//! The whole file is received and validated before anything changes, so an invalid file yields an ordinary error
//! response. After that the response is a stream of JSON lines: progress updates, then the result. The restore
//! continues if the client disconnects.

use super::backup::{AuthorizedStream, into_body, tenant_key_space_id};
use crate::deps::{PreparedRestore, ProgressFn};
use crate::middleware::{ApiError, Authenticated, request_body};
use crate::state::GatewayState;
use axum::extract::State;
use bytes::Bytes;
use futures::StreamExt as _;
use hanse_api::access::Target;
use hanse_api::kinds::VIRTUAL_CLUSTER_INSTANCES;
use hanse_api::name::{check_label, project_namespace};
use hanse_api::status::{ApiResult, Reason, Status};
use hanse_apiserver::backend::Backend;
use hanse_apiserver::body::{Body, Response};
use hanse_apiserver::errors::method_not_allowed;
use hanse_apiserver::object::is_terminating;
use hanse_apiserver::query::Query;
use hanse_apiserver::response;
use hanse_audit::context::AuditContext;
use hanse_auth::authz::long_running::{Grant, OwnedTarget};
use hanse_auth::authz::{forbidden, is_admin};
use hanse_runtime::BoxError;
use hanse_runtime::clock::timeout;
use hanse_runtime::supervisor::{TaskKind, error_chain};
use hanse_state::backup::{BackupError, RestoredSpace};
use hanse_state::objects::{ObjectError, ObjectKey};
use http::{Method, Request, StatusCode};
use http_body_util::BodyExt as _;
use serde_json::{Value, json};
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::mpsc;

const PATH: &str = "/restore";
/// Number of lines buffered for the client. Further progress updates are dropped.
const LINE_BUFFER: usize = 16;
/// Timeout for sending the result to a client that is not reading.
const RESULT_SEND_TIMEOUT: Duration = Duration::from_secs(60);

/// Handles a restore request.
pub(crate) async fn serve(
    State(state): State<Arc<GatewayState>>,
    caller: Authenticated,
    request: axum::extract::Request,
) -> Result<Response, ApiError> {
    Ok(restore(state, caller, request.map(request_body)).await?)
}

async fn restore(state: Arc<GatewayState>, caller: Authenticated, request: Request<Body>) -> ApiResult<Response> {
    let Authenticated {
        audit: audit_context,
        identity,
        principal,
        account,
        in_flight: _in_flight,
        ..
    } = caller;
    if !is_admin(&principal) {
        return Err(forbidden(&principal, "create", &Target::Path(PATH)));
    }
    let query = Query::parse(request.uri().query().unwrap_or_default())?;
    let (project, name) = match (query.non_empty("project"), query.non_empty("name")) {
        (Some(project), Some(name)) if check_label(project).is_ok() && check_label(name).is_ok() => (project, name),
        _ => {
            let message = "project and name are required and must be valid names";
            return Err(Box::new(Status::new(Reason::BadRequest, message)));
        }
    };
    let tenant = tenant_key_space_id(&state, project, name).await?;
    reject_if_terminating(&state, project, name).await?;
    match *request.method() {
        Method::GET => return Ok(response::json(StatusCode::OK, &json!({ "tenant": tenant }))),
        Method::POST => {}
        _ => return Err(method_not_allowed()),
    }
    let permit = state.acquire_stream_permit(&account)?;
    let file = request.into_body().into_data_stream().boxed();
    let prepared = state
        .deps
        .backups
        .stage_restore(&tenant, file)
        .await
        .map_err(receive_error)?;
    if !is_admin(&state.context.authorizer.current_principal(&identity).await?) {
        return Err(forbidden(&principal, "create", &Target::Path(PATH)));
    }
    reject_if_terminating(&state, project, name).await?;
    let restore = RestoreTask {
        state: Arc::clone(&state),
        audit_context,
        object: ObjectKey::new(&VIRTUAL_CLUSTER_INSTANCES, project_namespace(project), name),
        target: format!("tenant/{project}/{name}"),
    };
    restore.record(None).await?;
    tracing::info!(
        user = principal.user,
        project,
        name,
        tenant,
        "restoring tenant key space"
    );
    let (lines, mut receiver) = mpsc::channel(LINE_BUFFER);
    let task = async move {
        restore.run(prepared, lines).await;
        Ok(())
    };
    state.deps.supervisor.spawn(TaskKind::Request, "tenant restore", task);
    let grant = Grant::new(identity, principal, "create", OwnedTarget::Path(PATH));
    let mut response = response::text_response(StatusCode::OK, "application/x-ndjson", String::new());
    let stream = futures::stream::poll_fn(move |cx| receiver.poll_recv(cx)).boxed();
    *response.body_mut() = into_body(state, AuthorizedStream { stream, grant, permit });
    Ok(response)
}

/// Rejects the restore of a tenant cluster that is being deleted, whose data would be removed again.
async fn reject_if_terminating(state: &GatewayState, project: &str, name: &str) -> ApiResult<()> {
    let key = ObjectKey::new(&VIRTUAL_CLUSTER_INSTANCES, project_namespace(project), name);
    let stored = state.deps.objects.get(&key).await?;
    let instance = stored.and_then(|stored| Backend::parse(&stored).ok());
    if instance.is_some_and(|instance| is_terminating(&instance)) {
        let message = format!("tenant cluster {name} is being deleted, so it cannot be restored");
        return Err(Box::new(Status::new(Reason::Conflict, message)));
    }
    Ok(())
}

fn receive_error(error: BackupError) -> Box<Status> {
    match error {
        BackupError::Store(error) => Box::<Status>::from(ObjectError::Store(error)),
        BackupError::Io(error) => {
            tracing::error!(%error, "cannot stage the uploaded backup");
            let message = format!("the file could not be received: {error}");
            Box::new(Status::new(Reason::InternalError, message))
        }
        other => Box::new(Status::new(Reason::BadRequest, error_chain(&other))),
    }
}

fn json_line(value: &Value) -> Bytes {
    Bytes::from(format!("{value}\n"))
}

type LineSender = mpsc::Sender<Result<Bytes, BoxError>>;

/// A running restore. It continues whether or not the client is still connected.
struct RestoreTask {
    state: Arc<GatewayState>,
    audit_context: Arc<AuditContext>,
    object: ObjectKey,
    target: String,
}

impl RestoreTask {
    /// Records the start of the restore (`code` is `None`) or its result in the audit log.
    async fn record(&self, code: Option<u16>) -> ApiResult<()> {
        let now = self.state.deps.clock.wall();
        let event = self.audit_context.restore_event(&self.target, &self.object, code, now);
        self.state.recorder.record(event).await
    }

    async fn run(self, prepared: Box<dyn PreparedRestore>, lines: LineSender) {
        let progress = lines.clone();
        let on_progress: ProgressFn = Box::new(move |bytes| {
            // Drop the update if the client is not keeping up.
            progress.try_send(Ok(json_line(&json!({ "bytes": bytes })))).ok();
        });
        let outcome = prepared.run(on_progress).await;
        let (code, result_line) = match &outcome {
            Ok(replaced) => {
                tracing::info!(
                    target = self.target,
                    revision = replaced.revision,
                    "restored tenant key space"
                );
                (200, json!({ "restored": summary(replaced) }))
            }
            Err(error) => {
                tracing::error!(
                    target = self.target,
                    error = error_chain(error),
                    "failed to restore tenant key space"
                );
                (500, json!({ "failed": error_chain(error) }))
            }
        };
        if let Err(status) = self.record(Some(code)).await {
            tracing::error!(
                target = self.target,
                code,
                error = status.message,
                "cannot record the result of a restore in the audit log"
            );
        }
        // The client may have disconnected, so ignore errors.
        let clock = self.state.deps.clock.as_ref();
        timeout(clock, RESULT_SEND_TIMEOUT, lines.send(Ok(json_line(&result_line))))
            .await
            .ok();
    }
}

fn summary(replaced: &RestoredSpace) -> Value {
    json!({
        "keys": replaced.keys,
        "leases": replaced.leases,
        "bytes": replaced.bytes,
        "backupHash": format!("{:016x}", replaced.backup_hash),
        "hash": format!("{:016x}", replaced.hash),
        "revision": replaced.revision,
    })
}

//! `POST` on a subresource that is a command. It is authorized, admitted and audited as an update of its object.

use super::list::read;
use super::update::{check_repair, stored_form, write};
use super::{ApiRequest, ResourceRequest};
use crate::authorization::target;
use crate::body::{self, Response};
use crate::errors::{conflict, method_not_allowed, write_error};
use crate::kind::Kind;
use crate::options::WriteOptions;
use crate::request_info::RequestInfo;
use crate::server::ApiServer;
use crate::{negotiation, object, response};
use hanse_api::status::{ApiResult, Reason};
use hanse_state::objects::{ObjectError, retry_on_conflict};
use http::StatusCode;
use serde_json::{Value, json};

/// Returns true if the request names a command of `kind`.
pub(super) fn handles(kind: &dyn Kind, info: &RequestInfo) -> bool {
    !info.subresource.is_empty() && kind.commands().iter().any(|command| command.name == info.subresource)
}

/// Carries out a command, and responds with the changed object.
pub(super) async fn serve(server: &ApiServer, kind: &'static dyn Kind, request: ApiRequest<'_>) -> ApiResult<Response> {
    if request.info.verb != "create" {
        return Err(method_not_allowed());
    }

    let options = WriteOptions::read(request.query, &request.info.verb, false)?;
    let call = ResourceRequest {
        kind,
        info: request.info,
        query: request.query,
        headers: request.headers,
        principal: request.principal,
        dry_run: options.dry_run,
        validation: options.validation,
        filtered: false,
    };
    authorize(server, &call).await?;

    let bytes = body::read(request.headers, request.body, request.body_limit).await?;
    let mut body = if bytes.is_empty() {
        json!({})
    } else {
        negotiation::decode(request.headers, &bytes)?
    };
    object::drop_nulls(&mut body);

    let result = retry_on_conflict(|| attempt(server, &call, &body)).await;
    let written = result.map_err(|error| write_error(kind, call.name(), error))?;

    let rendered = call.renderer()?.object(written, server.backend.clock.wall());
    Ok(response::json(StatusCode::OK, &rendered))
}

/// Requires `patch` or `update` on the object itself, so that roles and access lists need not name each command.
async fn authorize(server: &ApiServer, call: &ResourceRequest<'_>) -> ApiResult<()> {
    let mut info = call.info.clone();
    info.subresource.clear();
    let object = target(&info);

    match server.access.authorize(call.principal, &["patch"], &object).await {
        Err(status) if status.reason == Reason::Forbidden => {
            server.access.authorize(call.principal, &["update"], &object).await
        }
        result => result,
    }
}

async fn attempt(server: &ApiServer, call: &ResourceRequest<'_>, body: &Value) -> Result<Value, ObjectError> {
    let (stored, current) = read(&server.backend, call).await?;
    check_repair(call, &current)?;

    for precondition in ["uid", "resourceVersion"] {
        let expected = object::meta_str(body, precondition);
        if !expected.is_empty() && expected != object::meta_str(&current, precondition) {
            return Err(conflict(call.kind, call.name()).into());
        }
    }

    let old = stored_form(call, &current)?;
    let mut new = old.clone();
    let hooks = &server.hooks;
    hooks
        .run_command(call.kind, call.principal, &call.info.subresource, body, &mut new)
        .await?;
    hooks.admit_change(call.kind, call.principal, Some(&old), &new).await?;

    write(&server.backend, call, &stored, &old, new).await
}

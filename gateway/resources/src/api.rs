//! The entry point of the management API.

use crate::context::Context;
use crate::custom_handlers;
use crate::kinds::access::audit::search;
use crate::kinds::dispatch::api_server;
use crate::request::ManagementRequest;
use hanse_api::status::ApiResult;
use hanse_apiserver::body::Response;
use hanse_apiserver::handlers;
use hanse_apiserver::options::WriteOptions;

/// Handles a management API request.
///
/// # Errors
///
/// Returns the status to send to the client if the request fails.
pub async fn serve(context: &Context, request: ManagementRequest<'_>) -> ApiResult<Response> {
    let info = request.api.info;
    if search::handles(&request.api) {
        return search::serve(context, request.api.principal, request.api.query).await;
    }
    if !info.is_resource || !custom_handlers::is_special(info) {
        return handlers::serve(&api_server(context), request.api).await;
    }

    handlers::check_resource_path(&request.api)?;
    if WriteOptions::read(request.api.query, &info.verb, false)?.dry_run {
        return custom_handlers::serve(&context.dry_run(), request).await;
    }
    custom_handlers::serve(context, request).await
}

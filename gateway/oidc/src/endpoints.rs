//! The entry point for login requests. It checks the method, reads the body and renders errors.

use crate::error::{LoginError, render_error};
use crate::handler::{LoginHandler, MAX_BODY_BYTES};
use crate::login::password;
use crate::route::LoginRoute;
use hanse_api::status::{ApiResult, Status};
use hanse_apiserver::body::{self, Body, Response};
use hanse_apiserver::errors::method_not_allowed;
use hanse_apiserver::query::Query;
use http::{HeaderMap, Method, Request};

/// Handles an unauthenticated login request.
///
/// # Errors
///
/// Returns the status to send to the client, unless the error is rendered as a page.
pub async fn serve(handler: LoginHandler<'_>, route: LoginRoute, request: Request<Body>) -> ApiResult<Response> {
    if let LoginRoute::Issuer(endpoint) = route {
        let (head, body) = request.into_parts();
        let result = handler.handle_issuer_request(endpoint, &head, body).await;
        return result.or_else(|error| render_error(error, route.is_browser_facing()));
    }

    let expected_method = if route.is_post() { Method::POST } else { Method::GET };
    if request.method() != expected_method {
        return Err(method_not_allowed());
    }

    let as_html = wants_html(&route, request.headers());
    let (head, body) = request.into_parts();
    let query = Query::parse(head.uri.query().unwrap_or_default()).unwrap_or_default();
    let result = if route.is_post() {
        let body = body::read(&head.headers, body, MAX_BODY_BYTES).await?;
        match route {
            LoginRoute::PasswordLogin => handler.password_login(&head.headers, &query, &body).await,
            LoginRoute::PasswordSession => handler.password_session(&head.headers, &body).await,
            LoginRoute::SetPassword => handler.reset_password(&head.headers, &body).await,
            _ => handler.handle_post(&route, &body).await,
        }
    } else {
        handler.handle_get(&route, &head.headers, &query).await
    };
    result.or_else(|error| render_error(error, as_html))
}

/// Returns true if the response should be HTML. Clients that send JSON get JSON.
fn wants_html(route: &LoginRoute, headers: &HeaderMap) -> bool {
    route.is_browser_facing() && !password::is_json(headers)
}

/// Renders the rejection of a login request as HTML or JSON, whichever the client expects.
///
/// # Errors
///
/// Returns `status` itself if the client expects JSON.
pub fn render_rejection(route: &LoginRoute, headers: &HeaderMap, status: Box<Status>) -> ApiResult<Response> {
    render_error(LoginError::Status(status), wants_html(route, headers))
}

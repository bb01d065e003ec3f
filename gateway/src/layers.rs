//! Selects the [`crate::middleware`] of an endpoint by who may call it.

use crate::route::Resolver;
use crate::state::GatewayState;
use crate::{middleware, proxy};
use axum::middleware::from_fn_with_state;
use axum::routing::MethodRouter;
use std::sync::Arc;

/// The handler of an endpoint, without its middleware.
pub(crate) type Handler = MethodRouter<Arc<GatewayState>>;

/// Who may call an endpoint.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Access {
    /// Anyone, without any limit or lookup.
    Public,
    /// Anyone, within the limit on requests in flight.
    Anonymous,
    /// Anyone, if login is enabled. Otherwise the endpoint is treated as unknown.
    Login,
    /// Anyone. The handler checks the credentials that the request contains, and applies further limits.
    Session,
    /// Authenticated callers. The handler authorizes them, and only then checks the method.
    Authenticated,
    /// Authenticated callers, and holders of a service account token that the addressed tenant cluster has signed.
    Tenant,
    /// The same callers, and holders of a client certificate of that tenant cluster. A session cookie does not count.
    HostName,
}

/// Wraps a handler in the middleware for its kind of access. The layer that is added last runs first.
pub(crate) fn with_middleware(
    state: &Arc<GatewayState>,
    access: Access,
    resolve: Resolver,
    mut handler: Handler,
) -> MethodRouter {
    if access != Access::Public {
        if !matches!(access, Access::Session | Access::Anonymous) {
            handler = handler.layer(from_fn_with_state(Arc::clone(state), middleware::authenticate));
        }
        if access == Access::Login {
            handler = handler.layer(from_fn_with_state(Arc::clone(state), middleware::login));
        }
        if matches!(access, Access::Tenant | Access::HostName) {
            handler = handler.layer(from_fn_with_state(Arc::clone(state), proxy::service_account::intercept));
        }
        handler = handler.layer(from_fn_with_state(Arc::clone(state), middleware::limit_in_flight));
    }
    let observe = from_fn_with_state((Arc::clone(state), resolve), middleware::observe);
    handler = handler.layer(observe);
    if matches!(access, Access::Authenticated | Access::Tenant) {
        handler = handler.layer(from_fn_with_state(Arc::clone(state), middleware::session_cookie));
    }
    handler.with_state(Arc::clone(state))
}

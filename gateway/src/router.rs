//! The table of all endpoints, and the axum router that is built from it.
//!
//! Every endpoint states who may call it, which selects its [`crate::middleware`]. Paths that are not listed require
//! credentials too, so an anonymous client cannot tell which ones exist.

use crate::handlers::{
    agent_values, backup, ca_bundle, diagnostics, heartbeat, issuer, keyring, management, node_join, ops, region,
    restore, session, storage, top, ui,
};
use crate::layers::{Access, Handler, with_middleware};
use crate::middleware::ApiError;
use crate::proxy;
use crate::route::{Resolver, Route};
use crate::state::GatewayState;
use axum::Router;
use axum::routing::{any, get};
use hanse_api::fleet::region::END_AUTONOMY_PATH;
use hanse_api::fleet::storage::STORAGE_PATH;
use hanse_api::services::top::TOP_PATH;
use hanse_apiserver::errors::{method_not_allowed, unknown_path};
use hanse_oidc::issuer::IssuerEndpoint;
use hanse_oidc::route::LoginRoute;
use std::sync::Arc;

/// One path pattern of the router.
struct Endpoint {
    pattern: &'static str,
    access: Access,
    resolve: Resolver,
    handler: Handler,
}

/// Returns all endpoints.
fn endpoints() -> Vec<Endpoint> {
    use Resolver::{Fixed, Parsed};
    let management = |pattern| authenticated(pattern, Parsed(Route::management), any(management::serve));
    let mut all = vec![
        public("/healthz", Route::Health, get(ops::live)),
        public("/livez", Route::Health, get(ops::live)),
        public("/readyz", Route::Health, get(ops::ready)),
        public("/readyz/regional", Route::Health, get(ops::regional)),
        public("/version", Route::Version, get(ops::version)),
        public("/version/", Route::Version, get(ops::version)),
        public("/", Route::Ui, get(ui::redirect)),
        public("/ui", Route::Ui, get(ui::redirect)),
        public("/ui/", Route::Ui, get(ui::serve)),
        public("/ui/{*rest}", Route::Ui, get(ui::serve)),
        tenant_issuer("/issuers/{uid}/.well-known/openid-configuration"),
        tenant_issuer("/issuers/{uid}/openid/v1/jwks"),
        Endpoint {
            access: Access::Session,
            ..authenticated("/auth/session", Fixed(Route::Session), any(session::serve))
        },
        authenticated("/auth/session/link", Fixed(Route::SessionLink), any(session::link)),
        authenticated("/heartbeat", Fixed(Route::Heartbeat), any(heartbeat::serve)),
        authenticated("/region", Fixed(Route::Heartbeat), any(region::serve)),
        authenticated(END_AUTONOMY_PATH, Fixed(Route::Heartbeat), any(region::end_autonomy)),
        authenticated("/metrics", Fixed(Route::Metrics), any(ops::metrics)),
        authenticated("/diagnostics", Fixed(Route::Diagnostics), any(diagnostics::serve)),
        authenticated(TOP_PATH, Fixed(Route::Top), any(top::serve)),
        authenticated("/backup", Fixed(Route::Backup), any(backup::serve)),
        authenticated("/restore", Fixed(Route::Restore), any(restore::serve)),
        authenticated(STORAGE_PATH, Fixed(Route::Backup), any(storage::serve)),
        authenticated("/keyring", Fixed(Route::Keyring), any(keyring::serve)),
        authenticated("/ca-bundle", Fixed(Route::CaBundle), any(ca_bundle::serve)),
        authenticated(
            "/clusters/agent-values/{cluster}",
            Fixed(Route::AgentValues),
            any(agent_values::serve),
        ),
        // Mount points. A wildcard does not match an empty remainder.
        management("/kubernetes/management"),
        management("/kubernetes/management/"),
        management("/kubernetes/management/{*rest}"),
        authenticated("/kubernetes/cluster/{*rest}", Parsed(Route::cluster), any(proxy::serve)),
        Endpoint {
            access: Access::Tenant,
            ..authenticated(
                "/kubernetes/project/{*rest}",
                Parsed(Route::instance),
                any(proxy::serve),
            )
        },
    ];

    all.extend(login_endpoints());
    all.extend(["/node/hanse/{architecture}", "/node/failure"].map(|pattern| Endpoint {
        access: Access::Session,
        ..authenticated(pattern, Fixed(Route::NodeJoin), any(node_join::serve))
    }));
    all
}

/// Returns the endpoints of login and of the OpenID Connect provider.
fn login_endpoints() -> Vec<Endpoint> {
    let issuer = |pattern, endpoint| login(pattern, LoginRoute::Issuer(endpoint));
    vec![
        login("/login", LoginRoute::LoginPage),
        login("/login/device", LoginRoute::DevicePage),
        login("/login/reset", LoginRoute::ResetPage),
        login("/spaces", LoginRoute::DonePage),
        login("/auth/info", LoginRoute::Info),
        login("/auth/info/", LoginRoute::Info),
        login("/auth/exchange", LoginRoute::Exchange),
        login("/auth/exchange/", LoginRoute::Exchange),
        login("/auth/password/login", LoginRoute::PasswordLogin),
        login("/auth/password/reset", LoginRoute::SetPassword),
        login("/auth/device/start", LoginRoute::DeviceStart),
        login("/auth/device/poll", LoginRoute::DevicePoll),
        login("/auth/device/confirm", LoginRoute::DeviceConfirm),
        provider("/auth/{provider}/login", |path| {
            Route::provider(path, LoginRoute::Start)
        }),
        provider("/auth/{provider}/callback", |path| {
            Route::provider(path, LoginRoute::Callback)
        }),
        provider("/auth/{provider}/backchannel-logout", |path| {
            Route::provider(path, LoginRoute::BackChannelLogout)
        }),
        provider("/auth/{provider}/frontchannel-logout", |path| {
            Route::provider(path, LoginRoute::FrontChannelLogout)
        }),
        issuer("/oidc/.well-known/openid-configuration", IssuerEndpoint::Discovery),
        issuer("/oidc/jwks", IssuerEndpoint::Keys),
        issuer("/oidc/authorize", IssuerEndpoint::Authorize),
        issuer("/oidc/token", IssuerEndpoint::Token),
        issuer("/oidc/userinfo", IssuerEndpoint::UserInfo),
        issuer("/oidc/revoke", IssuerEndpoint::Revoke),
    ]
}

fn public(pattern: &'static str, route: Route, handler: Handler) -> Endpoint {
    let handler = handler.fallback(async || ApiError(method_not_allowed()));
    Endpoint {
        pattern,
        access: Access::Public,
        resolve: Resolver::Fixed(route),
        handler,
    }
}

fn tenant_issuer(pattern: &'static str) -> Endpoint {
    Endpoint {
        access: Access::Anonymous,
        ..public(pattern, Route::Issuer, get(issuer::serve))
    }
}

/// [`crate::middleware::login`] serves these endpoints, so the handler runs only if login is disabled.
fn login(pattern: &'static str, route: LoginRoute) -> Endpoint {
    Endpoint {
        pattern,
        access: Access::Login,
        resolve: Resolver::Fixed(Route::Login(route)),
        handler: any(not_found),
    }
}

/// A login endpoint of one identity provider.
fn provider(pattern: &'static str, parse: fn(&str) -> Option<Route>) -> Endpoint {
    Endpoint {
        pattern,
        access: Access::Login,
        resolve: Resolver::Parsed(parse),
        handler: any(not_found),
    }
}

fn authenticated(pattern: &'static str, resolve: Resolver, handler: Handler) -> Endpoint {
    Endpoint {
        pattern,
        access: Access::Authenticated,
        resolve,
        handler,
    }
}

async fn not_found() -> ApiError {
    ApiError(unknown_path())
}

/// Builds the router.
pub(crate) fn router(state: &Arc<GatewayState>) -> Router {
    let unknown = with_middleware(
        state,
        Access::Authenticated,
        Resolver::Fixed(Route::Unknown),
        any(not_found),
    );
    let mut router = Router::new().fallback_service(unknown);
    for endpoint in endpoints() {
        let handler = with_middleware(state, endpoint.access, endpoint.resolve, endpoint.handler);
        router = router.route(endpoint.pattern, handler);
    }
    router
}

/// Builds the router for connections to host names. It has one endpoint, whose route the connection supplies.
pub(crate) fn host_name_router(state: &Arc<GatewayState>) -> Router {
    let resolve = Resolver::Fixed(Route::Unknown);
    Router::new().fallback_service(with_middleware(state, Access::HostName, resolve, any(proxy::serve)))
}

#[cfg(test)]
mod tests {
    use super::*;
    use axum::Extension;
    use axum::extract::Request;
    use tower::ServiceExt as _;

    /// Returns the route that the middleware would get for `path`.
    async fn resolve(path: &str) -> Route {
        let mut router = Router::new().fallback(async || Extension(Route::Unknown));
        for Endpoint { pattern, resolve, .. } in endpoints() {
            let report = move |uri: http::Uri| std::future::ready(Extension(resolve.route(uri.path())));
            router = router.route(pattern, any(report));
        }
        let request = Request::builder().uri(path).body(axum::body::Body::empty()).unwrap();
        router
            .oneshot(request)
            .await
            .unwrap()
            .extensions_mut()
            .remove()
            .unwrap()
    }

    #[test]
    fn only_probes_the_version_and_the_ui_are_public() {
        let public = endpoints()
            .into_iter()
            .filter(|endpoint| endpoint.access == Access::Public);
        let patterns: Vec<&str> = public.map(|endpoint| endpoint.pattern).collect();
        assert_eq!(
            patterns.join(" "),
            "/healthz /livez /readyz /readyz/regional /version /version/ / /ui /ui/ /ui/{*rest}"
        );
    }

    #[tokio::test]
    async fn known_paths_are_routed() {
        for (path, want) in [
            ("/healthz", Route::Health),
            ("/backup", Route::Backup),
            ("/restore", Route::Restore),
            ("/readyz", Route::Health),
            ("/version", Route::Version),
            ("/metrics", Route::Metrics),
            ("/heartbeat", Route::Heartbeat),
            ("/ca-bundle", Route::CaBundle),
            ("/auth/session", Route::Session),
            ("/auth/session/link", Route::SessionLink),
            ("/auth/session/login", Route::Login(LoginRoute::Start("session".into()))),
            ("/login", Route::Login(LoginRoute::LoginPage)),
            ("/login/device", Route::Login(LoginRoute::DevicePage)),
            ("/login/reset", Route::Login(LoginRoute::ResetPage)),
            ("/auth/password/login", Route::Login(LoginRoute::PasswordLogin)),
            ("/auth/password/reset", Route::Login(LoginRoute::SetPassword)),
            ("/spaces", Route::Login(LoginRoute::DonePage)),
            ("/auth/info", Route::Login(LoginRoute::Info)),
            ("/auth/exchange", Route::Login(LoginRoute::Exchange)),
            ("/auth/device/start", Route::Login(LoginRoute::DeviceStart)),
            ("/auth/device/poll", Route::Login(LoginRoute::DevicePoll)),
            ("/auth/device/confirm", Route::Login(LoginRoute::DeviceConfirm)),
            ("/auth/corp/login", Route::Login(LoginRoute::Start("corp".into()))),
            ("/auth/corp/callback", Route::Login(LoginRoute::Callback("corp".into()))),
            (
                "/auth/corp/backchannel-logout",
                Route::Login(LoginRoute::BackChannelLogout("corp".into())),
            ),
            (
                "/auth/corp/frontchannel-logout",
                Route::Login(LoginRoute::FrontChannelLogout("corp".into())),
            ),
            (
                "/oidc/.well-known/openid-configuration",
                Route::Login(LoginRoute::Issuer(IssuerEndpoint::Discovery)),
            ),
            ("/oidc/jwks", Route::Login(LoginRoute::Issuer(IssuerEndpoint::Keys))),
            (
                "/oidc/authorize",
                Route::Login(LoginRoute::Issuer(IssuerEndpoint::Authorize)),
            ),
            ("/oidc/token", Route::Login(LoginRoute::Issuer(IssuerEndpoint::Token))),
            (
                "/oidc/userinfo",
                Route::Login(LoginRoute::Issuer(IssuerEndpoint::UserInfo)),
            ),
            ("/oidc/revoke", Route::Login(LoginRoute::Issuer(IssuerEndpoint::Revoke))),
            ("/auth/device/login", Route::Login(LoginRoute::Start("device".into()))),
        ] {
            assert_eq!(resolve(path).await, want, "{path}");
        }
    }

    #[tokio::test]
    async fn kubernetes_paths_are_routed() {
        let management = |rest: &str| Route::Management { rest: rest.into() };
        let cluster = |rest: &str| Route::Cluster {
            name: "eu".into(),
            rest: rest.into(),
        };
        let tenant = |rest: &str| Route::Tenant {
            project: "p".into(),
            name: "v".into(),
            rest: rest.into(),
        };
        for (path, want) in [
            ("/kubernetes/management", management("")),
            ("/kubernetes/management/", management("/")),
            ("/kubernetes/management//a%2Fb/%ff", management("//a%2Fb/%ff")),
            ("/kubernetes/management/apis", management("/apis")),
            ("/kubernetes/cluster/eu", cluster("")),
            ("/kubernetes/cluster/eu/api/v1/pods", cluster("/api/v1/pods")),
            ("/kubernetes/project/p/virtualcluster/v", tenant("")),
            ("/kubernetes/project/p/virtualcluster/v/", tenant("/")),
            ("/kubernetes/project/p/virtualcluster/%76/api//x", tenant("/api//x")),
        ] {
            assert_eq!(resolve(path).await, want, "{path}");
        }
    }

    #[tokio::test]
    async fn unknown_paths_have_no_route() {
        for unknown in [
            "*",
            "/uix",
            "/issuers/",
            "/issuers/uid/api",
            "/kubernetes",
            "/kubernetes/",
            "/kubernetes/cluster",
            "/kubernetes/cluster/",
            "/kubernetes/cluster/..",
            "/kubernetes/cluster/a%2Fb/x",
            "/kubernetes/managementx",
            "/kubernetes/project/p",
            "/kubernetes/project/p/spaces/v/",
            "/kubernetes/project//virtualcluster/v",
            "/kubernetes//management",
            "/Healthz",
            "/healthz/",
            "/metrics/x",
            "/backup/",
            "/restore/x",
            "/login/",
            "/login/x",
            "/auth",
            "/auth/",
            "/auth/corp",
            "/auth/corp/login/",
            "/auth/corp/callback/x",
            "/auth/CORP/login",
            "/auth/%63orp/login",
            "/%68ealthz",
            "/auth/../login",
            "/auth/device/x",
            "/auth/password",
            "/auth/password/callback",
            "/oidc",
            "/oidc/",
            "/oidc/token/",
            "/oidc/.well-known",
            "/oidc/../login",
            "/kubernetes/project/p/virtualcluster/..%2f..",
            "/kubernetes/project/P/virtualcluster/v",
        ] {
            assert_eq!(resolve(unknown).await, Route::Unknown, "{unknown}");
        }
    }
}

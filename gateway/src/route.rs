//! Maps a request path to its handler. Unknown paths also require credentials.

use crate::oidc::LoginRoute;
use crate::query::decode;
use hanse_api::name::check_label;

/// Handler of a request.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Route {
    /// Health probe. Needs no credentials.
    Health(Probe),
    /// Server version. Needs no credentials.
    Version,
    /// Login endpoint. Needs no credentials if login is enabled, and is treated as unknown otherwise.
    Login(LoginRoute),
    /// Metrics, for members of the admin group.
    Metrics,
    /// A backup, for administrators.
    Backup,
    /// Restore of one tenant, for administrators.
    Restore,
    /// The management API; `rest` is the path below it.
    Management { rest: String },
    /// The API of a tenant cluster.
    Tenant {
        project: String,
        name: String,
        rest: String,
    },
    /// The API of a connected cluster.
    Cluster { name: String, rest: String },
    /// No handler matches.
    Unknown,
}

/// Kind of a health probe.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Probe {
    /// `/healthz` and `/livez`: the process is alive.
    Live,
    /// `/readyz`: the server can handle requests.
    Ready,
}

impl Route {
    /// Returns true if the route never needs credentials and must work even when the store does not.
    pub(crate) const fn is_public(&self) -> bool {
        matches!(self, Self::Health(_) | Self::Version)
    }

    /// Returns the route's metrics label.
    pub(crate) const fn label(&self) -> &'static str {
        match self {
            Self::Health(_) => "health",
            Self::Version => "version",
            Self::Login(_) => "login",
            Self::Metrics => "metrics",
            Self::Backup => "backup",
            Self::Restore => "restore",
            Self::Management { .. } => "management",
            Self::Tenant { .. } => "tenant",
            Self::Cluster { .. } => "cluster",
            Self::Unknown => "unknown",
        }
    }
}

/// Returns the route for a raw path without its query.
pub(crate) fn route(path: &str) -> Route {
    match path {
        "/healthz" | "/livez" => return Route::Health(Probe::Live),
        "/readyz" => return Route::Health(Probe::Ready),
        "/version" | "/version/" => return Route::Version,
        "/metrics" => return Route::Metrics,
        "/backup" => return Route::Backup,
        "/restore" => return Route::Restore,
        _ => {}
    }
    let Some(suffix) = path.strip_prefix("/kubernetes/") else {
        return LoginRoute::from_path(path).map_or(Route::Unknown, Route::Login);
    };
    let (area, rest) = split_segment(suffix);
    match area {
        "management" => Route::Management { rest: rest.to_owned() },
        "cluster" => {
            let (name, rest) = split_segment(rest.strip_prefix('/').unwrap_or_default());
            decode_label(name).map_or(Route::Unknown, |name| Route::Cluster {
                name,
                rest: rest.to_owned(),
            })
        }
        "project" => tenant_route(rest).unwrap_or(Route::Unknown),
        _ => Route::Unknown,
    }
}

fn tenant_route(rest: &str) -> Option<Route> {
    let (project, rest) = split_segment(rest.strip_prefix('/')?);
    let (area, rest) = split_segment(rest.strip_prefix('/')?);
    let (name, rest) = split_segment(rest.strip_prefix('/')?);
    let (project, name) = (decode_label(project)?, decode_label(name)?);
    (area == "virtualcluster").then(|| Route::Tenant {
        project,
        name,
        rest: rest.to_owned(),
    })
}

/// Splits off the first segment. The remainder keeps its leading slash.
fn split_segment(path: &str) -> (&str, &str) {
    path.find('/').map_or((path, ""), |at| path.split_at(at))
}

/// Decodes a path segment and returns it if it is a DNS label.
fn decode_label(segment: &str) -> Option<String> {
    decode(segment, false).ok().filter(|text| check_label(text).is_ok())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::oidc::IssuerEndpoint;

    #[test]
    fn known_paths_are_routed() {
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
            ("/healthz", Route::Health(Probe::Live)),
            ("/backup", Route::Backup),
            ("/restore", Route::Restore),
            ("/readyz", Route::Health(Probe::Ready)),
            ("/version", Route::Version),
            ("/metrics", Route::Metrics),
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
            ("/kubernetes/management", management("")),
            ("/kubernetes/management/apis", management("/apis")),
            ("/kubernetes/cluster/eu", cluster("")),
            ("/kubernetes/cluster/eu/api/v1/pods", cluster("/api/v1/pods")),
            ("/kubernetes/project/p/virtualcluster/v", tenant("")),
            ("/kubernetes/project/p/virtualcluster/v/", tenant("/")),
            ("/kubernetes/project/p/virtualcluster/%76/api//x", tenant("/api//x")),
        ] {
            assert_eq!(route(path), want, "{path}");
        }
    }

    #[test]
    fn unknown_paths_have_no_route() {
        for unknown in [
            "",
            "/",
            "/kubernetes",
            "/kubernetes/",
            "/kubernetes/cluster",
            "/kubernetes/cluster/",
            "/kubernetes/cluster/..",
            "/kubernetes/cluster/a%2Fb/x",
            "/kubernetes/managementx",
            "/kubernetes/project/p",
            "/kubernetes/project/p/space/v/",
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
            assert_eq!(route(unknown), Route::Unknown, "{unknown}");
        }
    }
}

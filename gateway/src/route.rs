//! What a request is addressed to, and the strict parsers for the paths that name a cluster or an identity provider.
//!
//! They read the raw path. The router's own path parameters are percent-decoded, which would hide the difference
//! between a slash and `%2F`.

use hanse_api::access::Target;
use hanse_api::name::{check_label, project_of_namespace};
use hanse_apiserver::query::decode;
use hanse_audit::context::Destination;
use hanse_oidc::route::LoginRoute;

/// The endpoint of a request, as the router has resolved it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Route {
    /// Health probe. Needs no credentials.
    Health,
    /// Server version. Needs no credentials.
    Version,
    /// A file of the web UI. Needs no credentials.
    Ui,
    /// A document of a tenant cluster's service account issuer. Needs no credentials.
    Issuer,
    /// Login endpoint. Needs no credentials if login is enabled, and is treated as unknown otherwise.
    Login(LoginRoute),
    /// The start or end of a browser session. The handler checks the credentials.
    Session,
    /// Creation of a one-time sign-in link.
    SessionLink,
    /// A request of the script that joins a machine. The handler checks its token.
    NodeJoin,
    /// The endpoints that tell whether this server's data is current, and the one that ends its region's autonomy.
    Heartbeat,
    /// Metrics, for members of the admin group.
    Metrics,
    /// Diagnostics, for administrators.
    Diagnostics,
    /// The load on the tenant clusters that the caller may see.
    Top,
    /// Default values for the agent chart.
    AgentValues,
    /// The certificates of the installation's CAs.
    CaBundle,
    /// A backup or the settings of its storage, for administrators.
    Backup,
    /// Key rotation, for administrators.
    Keyring,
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
    /// The namespace of a space.
    Space {
        project: String,
        name: String,
        rest: String,
    },
    /// The API of a connected cluster.
    Cluster { name: String, rest: String },
    /// No handler matches.
    Unknown,
}

impl Route {
    /// Returns true if the route never needs credentials and is neither audited nor traced.
    pub(crate) const fn is_public(&self) -> bool {
        matches!(self, Self::Health | Self::Version | Self::Ui | Self::Issuer)
    }

    /// Returns the project that the path names. It may not exist, and the caller may have no access to it.
    pub(crate) fn project(&self) -> Option<&str> {
        match self {
            Self::Tenant { project, .. } | Self::Space { project, .. } => Some(project),
            Self::Management { rest } => {
                let (_, below) = rest.split_once("/namespaces/")?;
                project_of_namespace(split_segment(below).0)
            }
            _ => None,
        }
    }

    /// Parses `/kubernetes/management[/...]`.
    pub(crate) fn management(path: &str) -> Option<Self> {
        let rest = path.strip_prefix("/kubernetes/management")?.to_owned();
        Some(Self::Management { rest })
    }

    /// Parses `/kubernetes/cluster/NAME[/...]`.
    pub(crate) fn cluster(path: &str) -> Option<Self> {
        let (name, rest) = split_segment(path.strip_prefix("/kubernetes/cluster/")?);
        Some(Self::Cluster {
            name: decode_label(name)?,
            rest: rest.to_owned(),
        })
    }

    /// Parses `/kubernetes/project/PROJECT/{virtualcluster,space}/NAME[/...]`.
    pub(crate) fn instance(path: &str) -> Option<Self> {
        let (project, rest) = split_segment(path.strip_prefix("/kubernetes/project/")?);
        let (kind, rest) = split_segment(rest.strip_prefix('/')?);
        let (name, rest) = split_segment(rest.strip_prefix('/')?);

        let project = decode_label(project)?;
        let name = decode_label(name)?;
        let rest = rest.to_owned();
        match kind {
            "virtualcluster" => Some(Self::Tenant { project, name, rest }),
            "space" => Some(Self::Space { project, name, rest }),
            _ => None,
        }
    }

    /// Parses `/auth/PROVIDER/...` as the login endpoint `step`. The ID `password` is reserved for password login.
    pub(crate) fn provider(path: &str, step: fn(String) -> LoginRoute) -> Option<Self> {
        let (id, _) = split_segment(path.strip_prefix("/auth/")?);
        (id != "password" && check_label(id).is_ok()).then(|| Self::Login(step(id.to_owned())))
    }

    /// Returns the cluster that the request is proxied to, if any.
    pub(crate) fn cluster_target(&self) -> Option<Target<'_>> {
        match self {
            Self::Tenant { project, name, .. } => Some(Target::Tenant { project, name }),
            Self::Space { project, name, .. } => Some(Target::Space { project, name }),
            Self::Cluster { name, .. } => Some(Target::Cluster { name }),
            _ => None,
        }
    }

    /// Describes the route for the audit log.
    pub(crate) fn audit_destination(&self, method: &http::Method) -> Destination {
        match self.clone() {
            Self::Management { rest } => Destination::Management { path: rest },
            Self::Tenant { project, name, rest } => Destination::Tenant {
                project,
                name,
                path: rest,
            },
            Self::Space { project, name, rest } => Destination::Space {
                project,
                name,
                path: rest,
            },
            Self::Cluster { name, rest } => Destination::Cluster { name, path: rest },
            Self::Login(login) => Destination::Login { verb: login.verb() },
            Self::Session if *method == http::Method::DELETE => Destination::Login { verb: "logout" },
            Self::Session => Destination::Login { verb: "login" },
            Self::SessionLink
            | Self::Heartbeat
            | Self::NodeJoin
            | Self::Keyring
            | Self::Diagnostics
            | Self::Top
            | Self::CaBundle
            | Self::AgentValues => Destination::Server,
            Self::Health
            | Self::Version
            | Self::Ui
            | Self::Issuer
            | Self::Metrics
            | Self::Backup
            | Self::Restore
            | Self::Unknown => Destination::Server,
        }
    }

    /// Returns the route's metrics label.
    pub(crate) const fn label(&self) -> &'static str {
        match self {
            Self::Health => "health",
            Self::Version => "version",
            Self::Ui => "ui",
            Self::Issuer => "issuer",
            Self::Login(_) | Self::Session | Self::SessionLink => "login",
            Self::Heartbeat => "heartbeat",
            Self::NodeJoin => "node-join",
            Self::Metrics => "metrics",
            Self::Diagnostics => "diagnostics",
            Self::Top => "top",
            Self::Backup => "backup",
            Self::Keyring => "keyring",
            Self::Restore => "restore",
            Self::Management { .. } | Self::AgentValues | Self::CaBundle => "management",
            Self::Tenant { .. } => "tenant",
            Self::Space { .. } => "space",
            Self::Cluster { .. } => "cluster",
            Self::Unknown => "unknown",
        }
    }
}

/// The way in which an endpoint of the router gets its [`Route`].
#[derive(Clone)]
pub(crate) enum Resolver {
    /// The path has no parameters.
    Fixed(Route),
    /// A parser reads them from the raw path.
    Parsed(fn(&str) -> Option<Route>),
}

impl Resolver {
    /// Returns the route for a raw path that the router has matched. A path with an invalid name is unknown.
    pub(crate) fn route(&self, path: &str) -> Route {
        match self {
            Self::Fixed(route) => route.clone(),
            Self::Parsed(parse) => parse(path).unwrap_or(Route::Unknown),
        }
    }
}

/// Splits off the first segment. The remainder keeps its leading slash.
fn split_segment(path: &str) -> (&str, &str) {
    path.find('/').map_or((path, ""), |at| path.split_at(at))
}

/// Decodes a path segment and returns it if it is a DNS label.
fn decode_label(segment: &str) -> Option<String> {
    decode(segment, false).ok().filter(|text| check_label(text).is_ok())
}

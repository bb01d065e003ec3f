//! The target of a request, and the targets that need no role.

/// The target of a request.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Target<'a> {
    /// An object or collection of the management API.
    Resource {
        /// API group, empty for core.
        group: &'a str,
        /// Plural resource name.
        resource: &'a str,
        /// Subresource, if any.
        subresource: Option<&'a str>,
        /// Namespace, if any.
        namespace: Option<&'a str>,
        /// Object name, if any.
        name: Option<&'a str>,
    },
    /// A non-resource path, such as `/apis`.
    Path(&'a str),
    /// The API of a tenant cluster.
    Tenant {
        /// Project.
        project: &'a str,
        /// Name of the VirtualClusterInstance.
        name: &'a str,
    },
    /// The namespace of a space.
    Space {
        /// Project.
        project: &'a str,
        /// Name of the SpaceInstance.
        name: &'a str,
    },
    /// The API of a connected cluster.
    Cluster {
        /// Name of the Cluster.
        name: &'a str,
    },
}

/// Root paths of discovery and health endpoints, which reveal no object data.
pub(super) const DISCOVERY_PATHS: &[&str] = &["/api", "/apis", "/openapi", "/version", "/healthz", "/livez", "/readyz"];

pub(super) fn is_discovery(path: &str) -> bool {
    let below = |root: &str| {
        path.strip_prefix(root)
            .is_some_and(|rest| rest.is_empty() || rest.starts_with('/'))
    };
    path == "/" || DISCOVERY_PATHS.iter().any(|root| below(root))
}

/// Resources that only read or change the caller's own data.
pub(super) const SELF_RESOURCES: &[(&str, &str)] = &[
    ("management.loft.sh", "selves"),
    ("management.loft.sh", "selfsubjectaccessreviews"),
    ("management.loft.sh", "ownedaccesskeys"),
    ("management.loft.sh", "rendervirtualclustertemplates"),
    ("hanse.dev", "projectinvitations"),
    ("hanse.dev", "scopedtokens"),
    ("authorization.k8s.io", "selfsubjectaccessreviews"),
    ("authorization.k8s.io", "selfsubjectrulesreviews"),
    ("authentication.k8s.io", "selfsubjectreviews"),
];

/// Resources that describe the system and contain no user data, or whose handler shows only that of the caller's
/// projects. Every authenticated user may read them.
pub(super) const PUBLIC_RESOURCES: &[(&str, &str)] = &[
    ("management.loft.sh", "announcements"),
    ("management.loft.sh", "features"),
    ("hanse.dev", "costreports"),
    ("hanse.dev", "gpucapacities"),
];

//! The kinds that `kind_table.rs` declares, and the names of annotations and finalizers.

use hanse_meta::kinds::served;
pub use hanse_meta::kinds::{
    AUDIT_CHAINS, AUDIT_EVENTS, Access, Audit, Control, HANSE_GROUP, InProject, KindName, LOFT_GROUP, STORAGE_GROUP,
    Subjects, Traits,
};

/// API group of Kubernetes' roles and role bindings.
pub const RBAC_GROUP: &str = "rbac.authorization.k8s.io";

/// The properties that apply to a kind that is not served.
#[derive(Clone, Copy)]
struct Internal {
    namespaced: bool,
    audit: Audit,
    subjects: Subjects,
    sealed: bool,
}

const fn internal(kind: &'static str, plural: &'static str, internal: Internal) -> KindName {
    let Internal {
        namespaced,
        audit,
        subjects,
        sealed,
    } = internal;
    let traits = Traits {
        audit,
        access: Access::None,
        subjects,
        project: InProject::No,
        control: Control::None,
        shareable: false,
        sealed,
        secret: true,
    };
    KindName {
        namespaced,
        ..served(HANSE_GROUP, kind, plural, traits)
    }
}

/// The properties that apply to a resource that is not stored.
#[derive(Clone, Copy)]
struct Computed {
    namespaced: bool,
    secret: bool,
}

const fn computed(group: &'static str, kind: &'static str, plural: &'static str, computed: Computed) -> KindName {
    let Computed { namespaced, secret } = computed;
    let traits = Traits {
        audit: Audit::Requests,
        access: Access::None,
        subjects: Subjects::None,
        project: InProject::No,
        control: Control::None,
        shareable: false,
        sealed: false,
        secret,
    };
    KindName {
        namespaced,
        ..served(group, kind, plural, traits)
    }
}

macro_rules! constants {
    ($($(#[$doc:meta])* $name:ident: $writer:ident $type:tt = $class:ident $arguments:tt;)*) => {
        $($(#[$doc])* pub const $name: KindName = $class $arguments;)*

        /// All kinds, in the order of the table of kinds.
        pub static ALL: &[KindName] = &[$($name,)* AUDIT_EVENTS, AUDIT_CHAINS];

        /// Returns the kinds that are declared as stored and served.
        pub fn declared_as_served() -> Vec<KindName> {
            [$((stringify!($class) == "served").then_some($name)),*].into_iter().flatten().collect()
        }
    };
}
crate::kind_table::with_kinds!(constants);

/// Access keys as they are served.
pub const STORAGE_ACCESS_KEYS: KindName = KindName {
    group: STORAGE_GROUP,
    ..ACCESS_KEYS
};

/// The kinds of `management.loft.sh` that are also served in `storage.loft.sh`.
pub const STORAGE_ALIASES: [KindName; 11] = [
    CLUSTER_ACCESSES,
    CLUSTER_ROLE_TEMPLATES,
    CLUSTERS,
    PROJECTS,
    SHARED_SECRETS,
    SPACE_INSTANCES,
    SPACE_TEMPLATES,
    TEAMS,
    USERS,
    VIRTUAL_CLUSTER_INSTANCES,
    VIRTUAL_CLUSTER_TEMPLATES,
];

/// Returns the kinds whose properties pass `test`, in the order of the table of kinds.
pub fn with(test: fn(Traits) -> bool) -> Vec<&'static KindName> {
    ALL.iter().filter(|kind| test(kind.traits)).collect()
}

/// Returns the kind that a request names.
pub fn find(group: &str, plural: &str) -> Option<&'static KindName> {
    ALL.iter().find(|kind| kind.plural == plural && kind.group == group)
}

/// Namespace for objects that belong to the installation and not to a project. vCluster Platform clients expect this
/// name.
pub const PLATFORM_NAMESPACE: &str = "vcluster-platform";

/// The `warn-agent` (RFC 7234, section 5.5) of the warnings that say what a revocation has not reached. The CLI and the
/// web UI show these for every request.
pub const REVOCATION_WARNING_AGENT: &str = "hanse-revocation";

/// Annotation of the placeholder that lists and watches show for a stored object that cannot be decoded.
pub const ANNOTATION_UNDECODABLE: &str = "hanse.dev/undecodable";
/// Prefix of the finalizers that Hanse's controllers remove once they have released an object's resources.
pub const FINALIZER_PREFIX: &str = "hanse.dev/";
/// Finalizer that keeps a tenant cluster's object until its processes are stopped and its key space is fenced.
pub const FINALIZER_TENANT: &str = "hanse.dev/tenant";
/// Finalizer that keeps a space's object until its namespace is gone.
pub const FINALIZER_SPACE: &str = "hanse.dev/space";
/// Finalizer that keeps a project until its contents are deleted.
pub const FINALIZER_CONTENTS: &str = "hanse.dev/contents";
/// Tenant cluster or project annotation: `true` prevents deletion of the object and of the project that contains it.
pub const ANNOTATION_NON_DELETABLE: &str = "loft.sh/non-deletable";

//! The description of a kind, and the kinds that the store itself writes. `hanse_api::kinds` lists all other kinds.

/// Names and properties of one kind.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct KindName {
    /// API group.
    pub group: &'static str,
    /// API version.
    pub version: &'static str,
    /// CamelCase kind.
    pub kind: &'static str,
    /// Plural resource name in URLs and keys.
    pub plural: &'static str,
    /// Whether objects live in a namespace.
    pub namespaced: bool,
    /// How the rest of the system treats the objects.
    pub traits: Traits,
}

impl KindName {
    /// `group/version`.
    pub fn api_version(&self) -> String {
        format!("{}/{}", self.group, self.version)
    }
}

/// The properties of a kind. None has a default, so a new kind does not compile until it states them all.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Traits {
    /// Which changes have an audit event.
    pub audit: Audit,
    /// What grants access to one object, besides roles.
    pub access: Access,
    /// How objects refer to users and teams.
    pub subjects: Subjects,
    /// Whether objects belong to a project, and what its deletion does to them.
    pub project: InProject,
    /// What a project's members may not do to objects, because controllers depend on them.
    pub control: Control,
    /// True if a project's members can share objects. Each share then has a grantor, and is indexed.
    pub shareable: bool,
    /// True if objects are sealed whole in the store, because they can contain a password parameter, something that
    /// was rendered from one, an error that quotes that, or a URL that is a credential.
    pub sealed: bool,
    /// True if the audit log never records the bodies of requests and responses.
    pub secret: bool,
}

/// The changes of a kind that are audited.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Audit {
    /// Changes by requests, and creations and deletions by a server, such as those of the garbage collector.
    Always,
    /// Only changes by requests. For records that servers maintain, and that clients cannot delete.
    Requests,
    /// None. For objects that change constantly and grant nothing.
    Never,
}

/// The access rules that the objects of a kind carry.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Access {
    /// None: only management roles and the membership in a project grant access.
    None,
    /// `spec.owner` and `spec.access`. Rules in a template's definition apply to its instances, not to the template.
    List,
    /// As `List`, and the subjects of the rules for roles inside a cluster may get and use the object.
    ListAndRules,
    /// Those of the tenant cluster that the object was taken from.
    OfTenant,
}

impl Access {
    /// Returns true if each object has its own access rules.
    pub const fn has_rules(self) -> bool {
        matches!(self, Self::List | Self::ListAndRules)
    }
}

/// The references from the objects of a kind to users and teams.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Subjects {
    /// There are none that outlive the subject.
    None,
    /// Owners, members or access rules name them. The names of deleted subjects are removed.
    Named,
    /// Each object is a credential of one subject, and is deleted with it.
    Credential,
}

/// What the deletion of a project does to the objects of a kind.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum InProject {
    /// Nothing, because they do not belong to a project.
    No,
    /// They are deleted.
    Deleted,
    /// They run nothing, and stay until the project is purged, so that a restore finds them.
    Kept,
    /// They are short-lived, and are deleted regardless of finalizers and of the caller's permissions on them.
    Ephemeral,
}

/// The part that controllers have in objects that the members of a project can change or delete.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Control {
    /// No rule applies, because the members cannot reach the objects, or can delay only their own work through them.
    None,
    /// Controllers write the objects too, or require their revision. Each change by a member fails a concurrent commit,
    /// so its rate is limited.
    Shared,
    /// As `Shared`, and controllers also create and remove the objects. Nothing else may delay their removal: clients
    /// cannot add finalizers, and no deletion waits for a dependent.
    Owned,
}

/// Describes a kind that the management API serves. It is namespaced if it belongs to a project.
pub const fn served(group: &'static str, kind: &'static str, plural: &'static str, traits: Traits) -> KindName {
    KindName {
        group,
        version: "v1",
        kind,
        plural,
        namespaced: !matches!(traits.project, InProject::No),
        traits,
    }
}

/// API group of the kinds shared with vCluster Platform.
pub const LOFT_GROUP: &str = "management.loft.sh";
/// API group of vCluster Platform's storage kinds.
pub const STORAGE_GROUP: &str = "storage.loft.sh";
/// API group of the kinds that are specific to Hanse.
pub const HANSE_GROUP: &str = "hanse.dev";

/// The audit log is not audited, because trimming it would then make it grow.
const AUDIT_LOG: Traits = Traits {
    audit: Audit::Never,
    access: Access::None,
    subjects: Subjects::None,
    project: InProject::No,
    control: Control::None,
    shareable: false,
    sealed: false,
    secret: false,
};
/// Audit log events, by sequence number.
pub const AUDIT_EVENTS: KindName = served(LOFT_GROUP, "Event", "events", AUDIT_LOG);
/// Start and end positions of the audit log's hash chain.
pub const AUDIT_CHAINS: KindName = served(HANSE_GROUP, "AuditChain", "auditchains", AUDIT_LOG);

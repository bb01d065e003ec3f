//! Names of API groups, and of the kinds that the store itself writes. `hanse_api::kinds` lists all other kinds.

/// Names of one kind.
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
}

impl KindName {
    /// `group/version`.
    pub fn api_version(&self) -> String {
        format!("{}/{}", self.group, self.version)
    }
}

/// API group of the kinds shared with vCluster Platform.
pub const LOFT_GROUP: &str = "management.loft.sh";
/// API group of vCluster Platform's storage kinds.
pub const STORAGE_GROUP: &str = "storage.loft.sh";
/// API group of the kinds that are specific to Hanse.
pub const HANSE_GROUP: &str = "hanse.dev";

/// Audit log events, by sequence number.
pub const AUDIT_EVENTS: KindName = KindName {
    group: LOFT_GROUP,
    version: "v1",
    kind: "Event",
    plural: "events",
    namespaced: false,
};
/// Start and end positions of the audit log's hash chain.
pub const AUDIT_CHAINS: KindName = KindName {
    group: HANSE_GROUP,
    version: "v1",
    kind: "AuditChain",
    plural: "auditchains",
    namespaced: false,
};

//! The two kinds of instances in a project: tenant clusters and spaces.
//!
//! A space has a subset of the fields of a tenant cluster, and the same rules for templates, access and sleep. The two
//! kinds therefore share their Rust types, and differ in `kind`, which only the server sets. The types are the
//! `Resource` of tenant clusters and their templates, so use `api_of` for spaces.

use crate::kinds::{KindName, SPACE_INSTANCES, SPACE_TEMPLATES, VIRTUAL_CLUSTER_INSTANCES, VIRTUAL_CLUSTER_TEMPLATES};

/// The kind of an instance.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum InstanceKind {
    /// A tenant cluster.
    Tenant,
    /// A space.
    Space,
}

impl InstanceKind {
    /// Returns the kind of an instance whose `kind` field has this value.
    pub fn named(kind: &str) -> Self {
        if kind == SPACE_INSTANCES.kind {
            Self::Space
        } else {
            Self::Tenant
        }
    }

    /// Returns the API names of the instances.
    pub const fn instances(self) -> &'static KindName {
        match self {
            Self::Tenant => &VIRTUAL_CLUSTER_INSTANCES,
            Self::Space => &SPACE_INSTANCES,
        }
    }

    /// Returns the API names of their templates.
    pub const fn templates(self) -> &'static KindName {
        match self {
            Self::Tenant => &VIRTUAL_CLUSTER_TEMPLATES,
            Self::Space => &SPACE_TEMPLATES,
        }
    }

    /// Returns the field of `status` that has the definition that was rendered from a template.
    pub const fn rendered_field(self) -> &'static str {
        match self {
            Self::Tenant => "virtualCluster",
            Self::Space => "space",
        }
    }

    /// Returns the beginning of the commands that manage such an instance, for messages.
    pub const fn command(self) -> &'static str {
        match self {
            Self::Tenant => "hanse",
            Self::Space => "hanse space",
        }
    }
}

impl std::fmt::Display for InstanceKind {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str(match self {
            Self::Tenant => "tenant cluster",
            Self::Space => "space",
        })
    }
}

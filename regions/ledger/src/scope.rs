//! Scopes and their guards.
//!
//! A guard is an empty object, of which only the revision matters. It is never read: a transaction compares it with
//! the revision of its count. Each guard has a namespace of its own, because that comparison applies to a namespace.

use std::collections::BTreeSet;
use std::fmt;

use bytes::Bytes;
use hanse_api::kinds::{QUOTA_GUARDS, QUOTA_SWEEPS};
use hanse_crypto::pki::sha256_hex;
use hanse_state::objects::{ObjectKey, Op};

/// Number of hexadecimal digits in the name of a [`Scope::hashed`].
const HASH_DIGITS: usize = 32;

/// What a [`Scope`] limits.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Class {
    /// The objects that one identity has stored.
    Identity,
    /// The objects in a project's namespace. With a hashed name, only those of one kind or one tenant cluster.
    Objects,
    /// The tenant clusters and spaces in a project's namespace.
    Instances,
    /// The pods, volume claims and host namespaces of those.
    Compute,
    /// The machines in a project's namespace. With the platform's namespace, those of all projects.
    Nodes,
    /// The machines in the pools of one tenant cluster.
    Pools,
    /// The machines of some node types that have a capacity.
    Capacity,
    /// Something of which a registry has only one.
    Fleet,
}

impl Class {
    /// The classes whose limits are divided between regions. Their scopes are named after namespaces.
    pub const DIVIDED: [Self; 3] = [Self::Instances, Self::Compute, Self::Nodes];

    /// Returns the first part of the names of its guards and allowances.
    pub const fn name(self) -> &'static str {
        match self {
            Self::Identity => "identity",
            Self::Objects => "objects",
            Self::Instances => "instances",
            Self::Compute => "compute",
            Self::Nodes => "nodes",
            Self::Pools => "pools",
            Self::Capacity => "capacity",
            Self::Fleet => "fleet",
        }
    }
}

/// A set of limits and the holders that share them. Reservations conflict only if they have a scope in common.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Scope {
    pub(crate) class: Class,
    pub(crate) name: String,
}

impl Scope {
    /// Returns the scope with a `name` that contains no slash, such as a namespace.
    pub fn new(class: Class, name: impl Into<String>) -> Self {
        let name = name.into();
        Self { class, name }
    }

    /// Returns the scope that is identified by an arbitrary `text`.
    pub fn hashed(class: Class, text: &str) -> Self {
        let name: String = sha256_hex(text.as_bytes()).chars().take(HASH_DIGITS).collect();
        Self::new(class, name)
    }

    /// Returns the scope of node types and GPU reservations, from which the capacities follow.
    pub fn catalog() -> Self {
        Self::new(Class::Fleet, "catalog")
    }

    /// Returns the scope that every allocation of a machine advances. No allocation depends on it.
    pub fn allocations() -> Self {
        Self::new(Class::Fleet, "allocations")
    }

    /// Returns the scope that every take-back of a tenant cluster advances, and that every allotment depends on.
    pub(crate) fn take_backs() -> Self {
        Self::new(Class::Fleet, "take-backs")
    }

    /// Returns the write that fails every transaction that depends on an earlier count of this scope. The write itself
    /// never conflicts.
    pub fn advance(&self) -> Op {
        rewrite(ObjectKey::new(&QUOTA_GUARDS, self.to_string(), "guard"))
    }

    /// Returns the precondition that the scope has not advanced after `revision`. The transaction must also have a
    /// [`guard`] with that revision, which notices deleted guards.
    pub fn unchanged_since(&self, revision: i64) -> Op {
        Op::none_modified_since(&QUOTA_GUARDS, &self.to_string(), revision)
    }
}

impl fmt::Display for Scope {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}.{}", self.class.name(), self.name)
    }
}

/// Returns the operations for a transaction that raises the usage of `scopes`. Its decision must have seen all commits
/// up to `revision`. Of two transactions that have a scope in common and have not seen each other, the second fails.
pub fn guard<'a>(scopes: impl IntoIterator<Item = &'a Scope>, revision: i64) -> Vec<Op> {
    let mut ops = vec![Op::none_modified_since(&QUOTA_SWEEPS, "", revision)];
    for scope in BTreeSet::from_iter(scopes) {
        ops.push(scope.unchanged_since(revision));
        ops.push(scope.advance());
    }
    ops
}

/// Returns the write that must accompany the deletion of guards. A deleted guard would otherwise look unchanged.
pub(crate) fn record_sweep() -> Op {
    rewrite(ObjectKey::new(&QUOTA_SWEEPS, "", "latest"))
}

fn rewrite(key: ObjectKey) -> Op {
    let value = Bytes::from_static(b"{}");
    Op::Overwrite { key, value }
}

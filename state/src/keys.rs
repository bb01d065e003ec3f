//! Layout of all keys: registry keys, key space prefixes and engine keys. No other module builds keys.
//!
//! Every engine key starts with the group ID (4 bytes, big-endian), so that all groups of a server can share one
//! engine. Within a group, each key space has its own prefix, and no such prefix is a prefix of another. After the
//! group ID, the column families use these keys:
//!
//! - `key`: key space, escaped user key, inverted revision. The newest version of a key sorts first.
//! - `rev`: key space, revision, sub-revision. The events of a key space sort in order.
//! - `lease`: key space, lease ID.
//! - `meta`: record name.

use crate::error::StoreError;
use bytes::Bytes;
use hanse_meta::kinds::{AUDIT_CHAINS, AUDIT_EVENTS, KindName};

pub use crate::group::GroupId;

/// Maximum length of a tenant ID in bytes. The length must fit in one byte of the prefix.
pub const MAX_TENANT_ID: usize = 253;

/// An isolated set of keys. The key spaces of a group share its revision counter.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum KeySpace {
    /// Objects of the management API in group 0, or the regional registry of a group that is not built in.
    Registry,
    /// The etcd data of one tenant cluster, in any group but 0.
    Tenant(String),
}

impl KeySpace {
    /// Returns the built-in group for this type of key space.
    pub fn default_group(&self) -> GroupId {
        match self {
            Self::Registry => GroupId::MANAGEMENT,
            Self::Tenant(_) => GroupId::TENANTS,
        }
    }

    /// Returns the tenant ID as it appears in commands. It is empty for the registry.
    pub fn tenant(&self) -> &str {
        match self {
            Self::Registry => "",
            Self::Tenant(id) => id,
        }
    }

    /// Parses the tenant ID of a command.
    ///
    /// # Errors
    ///
    /// Returns [`StoreError::InvalidTenant`] if the ID is too long.
    pub fn from_tenant(tenant: &str) -> Result<Self, StoreError> {
        if tenant.is_empty() {
            return Ok(Self::Registry);
        }
        let space = Self::Tenant(tenant.to_owned());
        space.check()?;
        Ok(space)
    }

    /// Validates the tenant ID.
    ///
    /// # Errors
    ///
    /// Returns [`StoreError::InvalidTenant`] if the ID is empty or too long.
    pub fn check(&self) -> Result<(), StoreError> {
        match self {
            Self::Tenant(id) if id.is_empty() || id.len() > MAX_TENANT_ID => Err(StoreError::InvalidTenant(id.clone())),
            Self::Registry | Self::Tenant(_) => Ok(()),
        }
    }

    /// Validates the tenant ID, and checks that `group` can store this type of key space.
    ///
    /// # Errors
    ///
    /// Returns [`StoreError::InvalidTenant`] or [`StoreError::WrongGroup`].
    pub fn check_group(&self, group: GroupId) -> Result<(), StoreError> {
        self.check()?;
        if group > GroupId::TENANTS || (*self == Self::Registry) == (group == GroupId::MANAGEMENT) {
            return Ok(());
        }
        let requested = self.default_group();
        let actual = group;
        Err(StoreError::WrongGroup { requested, actual })
    }

    /// Returns the prefix of the key space, including the group ID, in the column families `key`, `rev` and `lease`.
    pub(crate) fn engine_prefix(&self, group: GroupId) -> Vec<u8> {
        let mut out = group.prefix().to_vec();
        match self {
            Self::Registry => out.push(b'r'),
            Self::Tenant(id) => {
                out.push(b't');
                // `check` limits the length, so a longer ID cannot have been stored.
                out.push(u8::try_from(id.len()).unwrap_or(u8::MAX));
                out.extend_from_slice(id.as_bytes());
            }
        }
        out
    }

    /// Splits an engine key into its key space and the bytes after [`KeySpace::engine_prefix`].
    pub(crate) fn split(key: &[u8]) -> Option<(Self, &[u8])> {
        let rest = key.get(4..)?;
        match rest.first()? {
            b'r' => Some((Self::Registry, &rest[1..])),
            b't' => {
                let len = usize::from(*rest.get(1)?);
                let id = std::str::from_utf8(rest.get(2..2 + len)?).ok()?;
                Some((Self::Tenant(id.to_owned()), &rest[2 + len..]))
            }
            _ => None,
        }
    }
}

/// Returns the smallest key that is greater than all keys starting with `prefix`, or an empty key if there is none.
pub fn prefix_end(prefix: &[u8]) -> Vec<u8> {
    let mut end = prefix.to_vec();
    while let Some(last) = end.pop() {
        if last < u8::MAX {
            end.push(last + 1);
            return end;
        }
    }
    end
}

/// Returns the key of a group's named record in the `meta` column family. This crate uses names that start with
/// [`META_MACHINE`], and `consensus` uses `raft/`.
pub fn meta_key(group: GroupId, name: &[u8]) -> Vec<u8> {
    [group.prefix().as_slice(), name].concat()
}

/// Name prefix of all `meta` records that belong to a group's state machine and are included in its snapshots.
pub const META_MACHINE: &[u8] = b"m/";
/// Name of the group's state record in the `meta` column family.
pub(crate) const META_STATE: &[u8] = b"m/state";
/// Name of the `meta` record that stores the marker of the last applied batch.
pub const META_MARKER: &[u8] = b"m/marker";
/// Name of the `meta` record that stores the group's feature level.
pub(crate) const META_LEVEL: &[u8] = b"m/level";
/// Name of the empty `meta` record that exists from a full restore until the next command.
pub(crate) const META_RESTORED: &[u8] = b"m/restored";
/// Name of the empty `meta` record that exists once group 1 serves only the key spaces that it owns.
pub(crate) const META_OWNERSHIP: &[u8] = b"m/ownership";
/// Name prefix of the key space records in the `meta` column family. The tenant ID follows it.
pub(crate) const META_SPACE: &[u8] = b"m/space/";

/// Returns the key of a key space's record in the `meta` column family.
pub(crate) fn space_meta_key(group: GroupId, space: &KeySpace) -> Vec<u8> {
    let mut name = META_SPACE.to_vec();
    name.extend_from_slice(space.tenant().as_bytes());
    meta_key(group, &name)
}

/// Returns the key of one version of a user key in the `key` column family. Zero bytes are escaped and two zero bytes
/// terminate the user key, so that engine keys sort by user key regardless of the revision.
pub(crate) fn version_key(space_prefix: &[u8], key: &[u8], revision: i64) -> Vec<u8> {
    let mut out = Vec::with_capacity(space_prefix.len() + key.len() + 12);
    out.extend_from_slice(space_prefix);

    for &byte in key {
        out.push(byte);
        if byte == 0 {
            out.push(0xff);
        }
    }

    out.extend_from_slice(&[0, 0]);
    // The revision is inverted, so that the newest version of a key sorts first.
    out.extend_from_slice(&(!revision.cast_unsigned()).to_be_bytes());
    out
}

/// Decodes the user key and revision that follow the key space prefix in the `key` column family.
pub(crate) fn split_version_key(rest: &[u8]) -> Option<(Bytes, i64)> {
    let cut = rest.len().checked_sub(10)?;
    let (escaped, tail) = rest.split_at(cut);
    let revision = u64::from_be_bytes(tail.get(2..)?.try_into().ok()?);
    if tail[..2] != [0, 0] {
        return None;
    }
    let revision = (!revision).cast_signed();

    // Fast path: almost no key has an escaped byte, and startup decodes every key.
    if !escaped.contains(&0) {
        return Some((Bytes::copy_from_slice(escaped), revision));
    }

    let mut key = Vec::with_capacity(escaped.len());
    let mut bytes = escaped.iter();
    while let Some(&byte) = bytes.next() {
        key.push(byte);
        if byte == 0 && bytes.next() != Some(&0xff) {
            return None;
        }
    }
    Some((key.into(), revision))
}

/// Returns the key of an event in the `rev` column family.
pub(crate) fn event_key(space_prefix: &[u8], revision: i64, sub: u32) -> Vec<u8> {
    [space_prefix, &revision.to_be_bytes(), &sub.to_be_bytes()].concat()
}

/// Decodes the revision and sub-revision that follow the key space prefix in the `rev` column family.
pub(crate) fn split_event_key(rest: &[u8]) -> Option<(i64, u32)> {
    let (revision, sub) = rest.split_at_checked(8)?;
    Some((
        i64::from_be_bytes(revision.try_into().ok()?),
        u32::from_be_bytes(sub.try_into().ok()?),
    ))
}

/// Returns the key of a lease in the `lease` column family.
pub(crate) fn lease_key(space_prefix: &[u8], id: i64) -> Vec<u8> {
    [space_prefix, &id.to_be_bytes()].concat()
}

/// Decodes the lease ID that follows the key space prefix in the `lease` column family.
pub(crate) fn split_lease_key(rest: &[u8]) -> Option<i64> {
    Some(i64::from_be_bytes(rest.try_into().ok()?))
}

/// Prefix of all object keys. It is never itself the key of an object.
pub const REGISTRY_PREFIX: &str = "/registry/";

/// Returns the key prefix of all objects of a kind.
pub fn kind_prefix(kind: &KindName) -> String {
    format!("/registry/{}/{}/", kind.group, kind.plural)
}

/// Returns the [`kind_prefix`] with which `key` begins, or `None` if it is not the key of an object.
pub(crate) fn kind_prefix_of(key: &[u8]) -> Option<&[u8]> {
    let rest = key.strip_prefix(REGISTRY_PREFIX.as_bytes())?;
    let mut slashes = rest.iter().enumerate().filter(|(_, byte)| **byte == b'/');
    let (after_plural, _) = slashes.nth(1)?;
    key.get(..=REGISTRY_PREFIX.len() + after_plural)
}

/// Returns the key prefix of a kind's objects in one namespace.
pub fn namespace_prefix(kind: &KindName, namespace: &str) -> String {
    format!("/registry/{}/{}/{namespace}/", kind.group, kind.plural)
}

/// Returns the key of an object: `/registry/<group>/<resource>/<namespace>/<name>`. Cluster-scoped kinds omit the
/// namespace.
pub fn object_key(kind: &KindName, namespace: &str, name: &str) -> String {
    if namespace.is_empty() {
        kind_prefix(kind) + name
    } else {
        namespace_prefix(kind, namespace) + name
    }
}

/// Extracts the namespace and name from an object key. The namespace is empty for cluster-scoped kinds.
pub fn split_object_key<'a>(kind: &KindName, key: &'a [u8]) -> Option<(&'a str, &'a str)> {
    // Strip the prefix piece by piece to avoid allocating it: this runs for every event of every watch.
    let rest = std::str::from_utf8(key).ok()?.strip_prefix(REGISTRY_PREFIX)?;
    let rest = rest.strip_prefix(kind.group)?.strip_prefix('/')?;
    let rest = rest.strip_prefix(kind.plural)?.strip_prefix('/')?;
    if kind.namespaced {
        rest.split_once('/')
    } else {
        Some(("", rest))
    }
}

/// Returns the key of an audit event.
pub(crate) fn audit_event_key(name: &str) -> String {
    object_key(&AUDIT_EVENTS, "", name)
}

/// Returns the key of the object that records the start or the head of the audit hash chain.
pub(crate) fn audit_chain_key(name: &str) -> String {
    object_key(&AUDIT_CHAINS, "", name)
}

#[cfg(test)]
mod tests {
    use super::*;
    use hanse_meta::kinds::LOFT_GROUP;
    use proptest::prelude::*;

    const PROJECTS: KindName = KindName {
        group: LOFT_GROUP,
        kind: "Project",
        plural: "projects",
        namespaced: false,
        ..hanse_meta::kinds::AUDIT_CHAINS
    };
    const VIRTUAL_CLUSTER_INSTANCES: KindName = KindName {
        group: LOFT_GROUP,
        kind: "VirtualClusterInstance",
        plural: "virtualclusterinstances",
        namespaced: true,
        ..hanse_meta::kinds::AUDIT_CHAINS
    };

    #[test]
    fn prefix_end_is_the_next_key_that_does_not_match() {
        assert_eq!(prefix_end(b"ab"), b"ac");
        assert_eq!(prefix_end(&[b'a', 0xff]), b"b");
        assert_eq!(prefix_end(&[0xff, 0xff]), b"");
    }

    #[test]
    fn object_keys_round_trip() {
        let key = object_key(&VIRTUAL_CLUSTER_INSTANCES, "p-default", "demo");
        assert_eq!(
            key,
            "/registry/management.loft.sh/virtualclusterinstances/p-default/demo"
        );
        assert_eq!(
            split_object_key(&VIRTUAL_CLUSTER_INSTANCES, key.as_bytes()),
            Some(("p-default", "demo"))
        );
        let key = object_key(&PROJECTS, "", "default");
        assert_eq!(split_object_key(&PROJECTS, key.as_bytes()), Some(("", "default")));
        assert_eq!(split_object_key(&PROJECTS, b"/registry/other/x"), None);
    }

    #[test]
    fn no_key_space_prefix_is_a_prefix_of_another() {
        let spaces = ["a", "ab", "b", "r"].map(|id| KeySpace::Tenant(id.into()));
        for one in &spaces {
            for other in &spaces {
                assert_eq!(
                    other
                        .engine_prefix(GroupId(2))
                        .starts_with(&one.engine_prefix(GroupId(2))),
                    one == other
                );
            }
            let key = [one.engine_prefix(GroupId(2)).as_slice(), b"rest"].concat();
            assert_eq!(KeySpace::split(&key), Some((one.clone(), b"rest".as_slice())));
        }
        assert!(KeySpace::from_tenant(&"x".repeat(254)).is_err());
    }

    proptest! {
        #[test]
        fn version_keys_sort_by_key_then_newest_first(
            a in proptest::collection::vec(prop_oneof![Just(0u8), Just(1), Just(0xff), any::<u8>()], 0..5),
            b in proptest::collection::vec(prop_oneof![Just(0u8), Just(1), Just(0xff), any::<u8>()], 0..5),
            ra in 1i64..1000, rb in 1i64..1000,
        ) {
            let ka = version_key(b"p", &a, ra);
            let kb = version_key(b"p", &b, rb);
            prop_assert_eq!(ka.cmp(&kb), a.cmp(&b).then(rb.cmp(&ra)));
            prop_assert_eq!(split_version_key(&ka[1..]), Some((Bytes::from(a), ra)));
        }
    }
}

//! Quotas on the number and size of stored objects. The gateway measures their usage, and the ledger enforces them
//! (docs/design/quotas.md#limits-on-stored-objects).

use super::{Limit, LimitValues, MIB, UNLIMITED, identity, project};
use crate::kinds::{
    ACCESS_KEYS, AGENT_KEYS, KindName, OIDC_GRANTS, PASSWORDS, PROJECT_SECRETS, SHARED_SECRETS, SIGN_OUTS, SNAPSHOTS,
    SPACE_INSTANCES, VIRTUAL_CLUSTER_INSTANCES,
};
use crate::meta::Object;
use serde::{Deserialize, Serialize};

/// A pair of limits on one class of objects.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Quota {
    /// Maximum number of objects.
    pub count: Limit,
    /// Maximum total size of the objects, as they are stored.
    pub bytes: Limit,
}

const ACCESS_KEY_QUOTA: Quota = Quota {
    count: identity("access-keys", 250),
    bytes: identity("access-key-bytes", MIB),
};
/// Login keys of a user.
pub const SESSIONS: Quota = Quota {
    count: identity("sessions", 100).within(1, 1 << 20),
    bytes: identity("session-bytes", MIB).within(64 << 10, 1 << 40),
};
/// Grants that a user has given to OIDC clients.
pub const GRANTS: Quota = Quota {
    count: identity("oidc-grants", 200).within(1, 1 << 20),
    bytes: identity("oidc-grant-bytes", MIB).within(64 << 10, 1 << 40),
};
const TENANTS: Quota = Quota {
    count: identity("tenants", 50),
    bytes: identity("tenant-bytes", 4 * MIB),
};
const SECRETS: Quota = Quota {
    count: identity("secrets", 200),
    bytes: identity("secret-bytes", 8 * MIB),
};
const KUBERNETES_OBJECTS: Quota = Quota {
    count: identity("kubernetes-objects", 3000),
    bytes: identity("kubernetes-object-bytes", 64 * MIB),
};
const OTHER_OBJECTS: Quota = Quota {
    count: identity("other-objects", 200),
    bytes: identity("other-object-bytes", 4 * MIB),
};
const PROJECT_TENANTS: Quota = Quota {
    count: project("tenants", 200),
    bytes: project("tenant-bytes", 16 * MIB),
};
const PROJECT_SECRET_QUOTA: Quota = Quota {
    count: project("secrets", 500),
    bytes: project("secret-bytes", 16 * MIB),
};
const PROJECT_KUBERNETES_OBJECTS: Quota = Quota {
    count: project("kubernetes-objects", 1000),
    bytes: project("kubernetes-object-bytes", 32 * MIB),
};
/// Snapshots of a project. The bytes are those of the objects, not of the files.
pub const PROJECT_SNAPSHOTS: Quota = Quota {
    count: project("snapshots", 2000),
    bytes: project("snapshot-object-bytes", 64 * MIB),
};

pub(super) const ALL: &[Quota] = &[
    ACCESS_KEY_QUOTA,
    SESSIONS,
    GRANTS,
    TENANTS,
    SECRETS,
    KUBERNETES_OBJECTS,
    OTHER_OBJECTS,
    PROJECT_TENANTS,
    PROJECT_SECRET_QUOTA,
    PROJECT_KUBERNETES_OBJECTS,
    PROJECT_SNAPSHOTS,
];

/// A number of objects and their total size.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Usage {
    /// Number of objects.
    pub objects: u64,
    /// Size in bytes.
    pub bytes: u64,
}

impl std::iter::Sum for Usage {
    fn sum<I: Iterator<Item = Self>>(parts: I) -> Self {
        parts.fold(Self::default(), |sum, part| Self {
            objects: sum.objects.saturating_add(part.objects),
            bytes: sum.bytes.saturating_add(part.bytes),
        })
    }
}

impl Quota {
    /// Returns the quota of the identity that writes the stored object `value`. A kind that is not named here belongs
    /// to a catch-all, so that a new kind is never unlimited.
    pub fn of_identity(kind: &KindName, value: &[u8]) -> Option<Self> {
        let is_login =
            || serde_json::from_slice::<serde_json::Value>(value).is_ok_and(|v| v["spec"]["type"] == "Login");
        match *kind {
            // There is one small object per user or cluster, and writing it revokes access, which must always work.
            PASSWORDS | SIGN_OUTS | AGENT_KEYS => None,
            ACCESS_KEYS if is_login() => Some(SESSIONS),
            ACCESS_KEYS => Some(ACCESS_KEY_QUOTA),
            OIDC_GRANTS => Some(GRANTS),
            SPACE_INSTANCES | VIRTUAL_CLUSTER_INSTANCES => Some(TENANTS),
            PROJECT_SECRETS | SHARED_SECRETS => Some(SECRETS),
            _ if kind.namespaced => Some(KUBERNETES_OBJECTS),
            _ => Some(OTHER_OBJECTS),
        }
    }

    /// Returns the quota for the objects of `kind` in one project.
    pub fn of_project(kind: &KindName) -> Self {
        match *kind {
            SPACE_INSTANCES | VIRTUAL_CLUSTER_INSTANCES => PROJECT_TENANTS,
            PROJECT_SECRETS => PROJECT_SECRET_QUOTA,
            SNAPSHOTS => PROJECT_SNAPSHOTS,
            _ => PROJECT_KUBERNETES_OBJECTS,
        }
    }

    /// Returns true if [`super::MAX_OBJECT_SIZE`] applies. Secrets and ConfigMaps hold as much as in Kubernetes.
    pub fn limits_object_size(&self) -> bool {
        ![SECRETS, KUBERNETES_OBJECTS].contains(self)
    }

    /// Returns true if usage need not be measured.
    pub fn is_unlimited(&self, limits: &LimitValues) -> bool {
        limits.get(&self.count) == UNLIMITED && limits.get(&self.bytes) == UNLIMITED
    }
}

/// The record of what one identity has added to one object. Its namespace names the identity and the quota.
pub type Charge = Object<ChargeSpec, ()>;

/// The object that an identity is charged for, and the amount.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct ChargeSpec {
    /// Key of the object in the store.
    pub key: String,
    /// UID of the object.
    pub uid: String,
    /// True if the identity created the object, which then counts against its number of objects.
    pub created: bool,
    /// Bytes that the identity has added.
    pub bytes: u64,
}

#[derive(Deserialize)]
struct WithUid {
    metadata: UidOnly,
}

#[derive(Deserialize)]
struct UidOnly {
    #[serde(default)]
    uid: String,
}

/// Returns the UID of a stored object, or `None` if it cannot be decoded.
pub fn stored_uid(value: &[u8]) -> Option<String> {
    let object: WithUid = serde_json::from_slice(value).ok()?;
    Some(object.metadata.uid)
}

impl ChargeSpec {
    /// Returns what is left of the charge, given the value that is now stored under its key. Returns `None` if the
    /// object was deleted.
    pub fn remaining(&self, value: Option<&[u8]>) -> Option<Self> {
        let value = value.filter(|value| stored_uid(value).is_none_or(|uid| uid == self.uid))?;
        Some(Self {
            bytes: self.bytes.min(value.len() as u64),
            ..self.clone()
        })
    }

    /// Returns the usage that the charge stands for.
    pub fn usage(&self) -> Usage {
        Usage {
            objects: self.created.into(),
            bytes: self.bytes,
        }
    }
}

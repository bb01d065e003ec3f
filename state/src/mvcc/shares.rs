//! Divides a tenant's keys by their purpose, so that the [limits](super::limits) can treat them differently.
//!
//! Only the key decides, because values may be encrypted.

/// Prefix of the objects that kube-apiserver stores. The following prefixes are relative to it.
pub(crate) const OBJECTS: &[u8] = b"/registry/";
const EVENTS: &[u8] = b"events/";
/// Objects that are created or grow when a control plane starts or is upgraded, when a node joins, when the agent
/// restores the access of administrators or updates its records, or when a namespace is deleted.
const SYSTEM_OBJECTS: [&[u8]; 26] = [
    b"apiregistration.k8s.io/",
    b"certificatesigningrequests/",
    b"clusterrolebindings/",
    b"clusterroles/",
    b"configmaps/kube-system/hanse-",
    b"csinodes/",
    b"flowschemas/",
    b"ipaddresses/",
    b"leases/kube-node-lease/",
    b"leases/kube-system/",
    b"masterleases/",
    b"minions/",
    b"mutatingadmissionpolicies/",
    b"mutatingwebhookconfigurations/",
    b"namespaces/",
    b"priorityclasses/",
    b"prioritylevelconfigurations/",
    b"ranges/",
    b"rolebindings/kube-public/",
    b"rolebindings/kube-system/",
    b"roles/kube-public/",
    b"roles/kube-system/",
    b"secrets/kube-system/bootstrap-token-",
    b"serviceaccounts/kube-system/",
    b"validatingadmissionpolicies/",
    b"validatingwebhookconfigurations/",
];
/// Prefixes of the keys that Hanse keeps in a key space, and the key that kube-apiserver writes before it compacts.
const SYSTEM_KEYS: [&[u8]; 3] = [b"hanse/", b"!hanse/", b"compact_rev_key"];

/// One value for each share of a key space.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Shares<T> {
    /// Kubernetes Events, which can be lost without harm.
    pub(crate) events: T,
    /// What the control plane and Hanse must be able to write in a full key space.
    pub(crate) system: T,
    /// All other keys.
    pub(crate) workloads: T,
}

impl<T> Shares<T> {
    /// Returns the value of the share that `key` belongs to.
    pub(crate) fn of_key(&mut self, key: &[u8]) -> &mut T {
        let has_prefix = |key: &[u8], prefixes: &[&[u8]]| prefixes.iter().any(|prefix| key.starts_with(prefix));
        match key.strip_prefix(OBJECTS) {
            Some(object) if object.starts_with(EVENTS) => &mut self.events,
            Some(object) if has_prefix(object, &SYSTEM_OBJECTS) => &mut self.system,
            None if has_prefix(key, &SYSTEM_KEYS) => &mut self.system,
            Some(_) | None => &mut self.workloads,
        }
    }
}

/// Size and number of live keys with their current values.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct LiveUsage {
    pub(crate) bytes: u64,
    pub(crate) keys: u64,
}

impl LiveUsage {
    pub(crate) const fn plus(self, other: Self) -> Self {
        Self {
            bytes: self.bytes.saturating_add(other.bytes),
            keys: self.keys.saturating_add(other.keys),
        }
    }
}

impl Shares<LiveUsage> {
    pub(crate) const fn total(self) -> LiveUsage {
        self.without_events().plus(self.events)
    }

    pub(crate) const fn without_events(self) -> LiveUsage {
        self.workloads.plus(self.system)
    }
}
